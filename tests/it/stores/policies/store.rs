//! A store that applies access rules.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use leaselock::internals::ConditionalDelete;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    Result, UpdateVersion,
};

use super::rules::{Request, Rules};

/// Objects in memory behind access rules. Clones share them.
#[derive(Clone)]
pub(crate) struct PolicyStore {
    inner: Arc<InMemory>,
    rules: Arc<dyn Rules>,
    log: Arc<RequestLog>,
    /// Keeps writes from coming between the two steps of a conditional delete.
    writing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct RequestLog {
    refused: Mutex<Vec<String>>,
    written: AtomicU64,
}

impl PolicyStore {
    pub(crate) fn new(inner: Arc<InMemory>, rules: Arc<dyn Rules>) -> Self {
        Self { inner, rules, log: Arc::default(), writing: Arc::default() }
    }

    /// The requests that the rules refused.
    pub(crate) fn refused(&self) -> Vec<String> {
        self.log.refused.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// How many writes and deletions the rules granted.
    pub(crate) fn written(&self) -> u64 {
        self.log.written.load(Ordering::SeqCst)
    }

    fn check(&self, request: &Request, key: &str) -> Result<()> {
        if self.rules.permits(request, key) {
            if !matches!(request, Request::Get { .. } | Request::List) {
                self.log.written.fetch_add(1, Ordering::SeqCst);
            }
            return Ok(());
        }
        let mut refused = self.log.refused.lock().unwrap_or_else(PoisonError::into_inner);
        refused.push(format!("{request:?} {key}"));
        Err(Error::PermissionDenied { path: key.to_owned(), source: "403 Forbidden".into() })
    }
}

impl fmt::Debug for PolicyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PolicyStore")
    }
}

impl fmt::Display for PolicyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PolicyStore")
    }
}

#[async_trait]
impl ConditionalDelete for PolicyStore {
    async fn delete_if(&self, key: &Path, version: &UpdateVersion) -> Result<()> {
        self.check(&Request::DeleteIf, key.as_ref())?;
        let _writing = self.writing.lock().await;
        if self.inner.head(key).await?.e_tag != version.e_tag {
            return Err(Error::Precondition { path: key.to_string(), source: "changed".into() });
        }
        self.inner.delete(key).await
    }
}

#[async_trait]
impl ObjectStore for PolicyStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let request = match options.mode {
            PutMode::Create => Request::Create,
            PutMode::Update(_) => Request::Update,
            PutMode::Overwrite => Request::Overwrite,
        };
        self.check(&request, location.as_ref())?;
        let _writing = self.writing.lock().await;
        self.inner.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        _options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        panic!("the library never uploads in parts, as here {location}")
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let got = self.inner.get_opts(location, options).await;
        let absent = matches!(got, Err(Error::NotFound { .. }));
        self.check(&Request::Get { absent }, location.as_ref())?;
        got
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let granted = locations.map(move |location| {
            location.and_then(|location| {
                this.check(&Request::Delete, location.as_ref()).map(|()| location)
            })
        });
        self.inner.delete_stream(granted.boxed())
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        // `object_store` sends the prefix with a slash at its end.
        let sent = prefix.map(|prefix| format!("{prefix}/")).unwrap_or_default();
        match self.check(&Request::List, &sent) {
            Ok(()) => self.inner.list(prefix),
            Err(error) => futures::stream::once(async { Err(error) }).boxed(),
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        panic!("the library never lists one level, as here {prefix:?}")
    }

    async fn copy_opts(&self, from: &Path, _to: &Path, _options: CopyOptions) -> Result<()> {
        panic!("the library never copies, as here {from}")
    }
}
