//! The [`ObjectStore`] that the library uses in the simulation.
//!
//! It holds no objects itself. It passes each of its process's requests to the simulated network
//! (`world::wire`), and waits for a response that may never come.

use std::fmt;
use std::future::ready;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use leaselock::clock::BootTime;
use leaselock::internals::ConditionalDelete;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, Extensions, GetOptions, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result, UpdateVersion,
};

use super::connector::SimulatedConnector;
use crate::objects::{Answer, DatedReply, Operation};
use crate::process::history::History;
use crate::world::{Shared, lock};

/// Connects one process to the store. Dropping a request's future doesn't cancel the request once
/// it has been sent.
#[derive(Clone)]
pub(crate) struct SimStore {
    pub(crate) world: Shared,
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    pub(crate) role: Role,
    pub(crate) connector: Arc<SimulatedConnector>,
}

/// Who uses a store handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    User,
    /// An operator, who breaks leases.
    Operator,
    Pruner,
}

impl fmt::Debug for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimStore({})", self.process)
    }
}

impl SimStore {
    async fn request(&self, operation: Operation) -> Result<Answer> {
        self.observed_request(operation, &Extensions::new()).await
    }

    /// Sends a request, and reports its progress and the response's date to the library, as the
    /// HTTP connector would.
    async fn observed_request(
        &self,
        operation: Operation,
        extensions: &Extensions,
    ) -> Result<Answer> {
        self.connector.on_send(extensions);
        let sent = self.now();
        let DatedReply { reply, date } = self.send(operation).await;
        if let Some(date) = date {
            self.connector.on_response(extensions, date, sent, self.now());
        }
        reply
    }

    async fn send(&self, operation: Operation) -> DatedReply {
        // Bypass the network for the store check before pruning. Its hundreds of requests would
        // make up much of the run, and the pruner would never race with the users that wake up at
        // the same time.
        if self.role == Role::Pruner && operation.is_check() {
            let mut world = lock(&self.world);
            let now = world.now;
            return DatedReply { reply: world.objects.serve(&operation, now, 0), date: None };
        }

        let operator = self.role == Role::Operator;
        let answer = lock(&self.world).send(self.process, self.incarnation, operator, operation);
        match answer.await {
            Ok(reply) => reply,
            // No response will ever come. A real connection can hang forever too.
            Err(_) => std::future::pending().await,
        }
    }

    fn now(&self) -> BootTime {
        lock(&self.world).read_clock(self.process).boot
    }
}

#[async_trait]
impl ObjectStore for SimStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let (key, body) = (location.clone(), Bytes::from(payload));
        let PutOptions { mode, attributes, extensions, .. } = options;
        let put = Operation::Put { key, body, attributes, mode };
        match self.observed_request(put, &extensions).await? {
            Answer::Written { e_tag } => {
                Ok(PutResult { e_tag: Some(e_tag), version: None, extensions: Default::default() })
            }
            other => Err(unexpected(&other)),
        }
    }

    async fn put_multipart_opts(
        &self,
        _location: &Path,
        _options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Err(Error::NotImplemented { operation: "multipart".into(), implementer: "SimStore".into() })
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let get = Operation::Get { key: location.clone(), if_none_match: options.if_none_match };
        match self.observed_request(get, &options.extensions).await? {
            Answer::Found { meta, attributes, body } => Ok(GetResult {
                range: 0..meta.size,
                payload: GetResultPayload::Stream(stream::iter([Ok(body)]).boxed()),
                meta,
                attributes,
                extensions: Default::default(),
            }),
            other => Err(unexpected(&other)),
        }
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        locations
            .and_then(move |key| {
                let store = store.clone();
                async move {
                    store.request(Operation::Delete { key: key.clone() }).await?;
                    Ok(key)
                }
            })
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (store, prefix) = (self.clone(), prefix.map_or_default(ToString::to_string));
        let history = History::below(&prefix, &self.world);
        stream::once(async move {
            match store.request(Operation::List { prefix }).await? {
                Answer::Listed(metas) => Ok(stream::iter(metas.into_iter().chain(history).map(Ok))),
                other => Err(unexpected(&other)),
            }
        })
        .try_flatten()
        .boxed()
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        lock(&self.world).count("listings with an offset");
        let offset = offset.clone();
        self.list(prefix).try_filter(move |object| ready(object.location > offset)).boxed()
    }

    async fn list_with_delimiter(&self, _prefix: Option<&Path>) -> Result<ListResult> {
        Err(Error::NotImplemented { operation: "list".into(), implementer: "SimStore".into() })
    }

    async fn copy_opts(&self, _from: &Path, _to: &Path, _options: CopyOptions) -> Result<()> {
        Err(Error::NotImplemented { operation: "copy".into(), implementer: "SimStore".into() })
    }
}

#[async_trait]
impl ConditionalDelete for SimStore {
    async fn delete_if(&self, key: &Path, version: &UpdateVersion) -> Result<()> {
        let e_tag = version.e_tag.clone();
        self.request(Operation::DeleteIf { key: key.clone(), e_tag }).await?;
        Ok(())
    }
}

fn unexpected(answer: &Answer) -> Error {
    Error::Generic { store: "SimStore", source: format!("not an answer: {answer:?}").into() }
}
