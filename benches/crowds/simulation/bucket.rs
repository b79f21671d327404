//! A bucket in memory with the latency and the limits of a cloud, which counts each process's
//! requests. It loses no request and no answer, and its listings are never stale.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use bytes::Bytes;
use chrono::DateTime;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    Attributes, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};

use super::clock::{EPOCH, now, sleep};
use super::limits::{Limits, StoreModel};

/// The mean round trip of a read, in seconds.
pub(crate) const READ: f64 = 0.025;
/// That of a write or a deletion.
pub(crate) const WRITE: f64 = 0.060;
/// That of one page of a listing.
pub(crate) const LIST: f64 = 0.050;
/// The most objects on one page of a listing.
const PAGE: usize = 1000;

/// Requests that have reached the store, whatever it answered.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Requests {
    pub(super) reads: u64,
    pub(super) writes: u64,
    pub(super) listings: u64,
    pub(super) deletions: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Bucket {
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    objects: BTreeMap<String, Object>,
    last_version: u64,
    limits: Limits,
    clients: Vec<Client>,
    total_requests: u64,
}

#[derive(Clone, Debug)]
struct Object {
    meta: ObjectMeta,
    body: Bytes,
    attributes: Attributes,
}

#[derive(Debug, Default)]
struct Client {
    requests: Requests,
    is_disconnected: bool,
}

impl Bucket {
    pub(super) fn new(model: StoreModel) -> Self {
        let state = State {
            objects: BTreeMap::new(),
            last_version: 0,
            limits: Limits::new(model),
            clients: Vec::new(),
            total_requests: 0,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Returns the connection of a new process. Connections are numbered from 0.
    pub(super) fn connect(&self) -> Connection {
        let mut state = self.state();
        state.clients.push(Client::default());
        Connection { bucket: self.clone(), number: state.clients.len() - 1 }
    }

    /// The number of all requests since the start.
    pub(super) fn total_requests(&self) -> u64 {
        self.state().total_requests
    }

    /// Returns the requests of each connection, and begins to count them from zero again.
    pub(super) fn take_requests(&self) -> Vec<Requests> {
        self.state().clients.iter_mut().map(|client| std::mem::take(&mut client.requests)).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the program")
    }
}

/// The bucket as one process sees it.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    bucket: Bucket,
    number: usize,
}

#[derive(Clone, Copy)]
enum Request<'a> {
    Read(&'a Path),
    Write(&'a Path, &'a PutMode),
    Delete(&'a Path),
    List,
}

impl Connection {
    pub(super) fn number(&self) -> usize {
        self.number
    }

    /// From now on, the process sends and hears nothing. The library's tasks outlive a simulated
    /// process, and could otherwise still release its locks.
    pub(super) fn disconnect(&self) {
        self.bucket.state().clients[self.number].is_disconnected = true;
    }

    /// Lets the store `serve` a request after half of the round trip, unless it is throttled.
    async fn send<T>(
        &self,
        request: Request<'_>,
        serve: impl FnOnce(&mut State) -> Result<T>,
    ) -> Result<T> {
        self.hang_if_disconnected().await;
        if request.is_time_probe() {
            return serve(&mut self.bucket.state());
        }

        sleep(request.one_way_delay()).await;
        let answer = {
            let mut state = self.bucket.state();
            state.count(self.number, request);
            if state.admit(request) { serve(&mut state) } else { Err(throttled()) }
        };
        sleep(request.one_way_delay()).await;

        self.hang_if_disconnected().await;
        answer
    }

    async fn hang_if_disconnected(&self) {
        let is_disconnected = self.bucket.state().clients[self.number].is_disconnected;
        if is_disconnected {
            std::future::pending::<()>().await;
        }
    }

    /// Lists the keys behind `after`, with one request for each page that the caller gets to.
    fn list_after(&self, folder: Option<&Path>, after: &str) -> Listing {
        let prefix = folder.map(|folder| format!("{folder}/")).unwrap_or_default();
        let first_cursor = Some(after.max(prefix.as_str()).to_owned());
        let connection = self.clone();
        let pages = stream::try_unfold(first_cursor, move |cursor| {
            let connection = connection.clone();
            let prefix = prefix.clone();
            async move {
                let Some(cursor) = cursor else { return Ok::<_, Error>(None) };
                let serve = |state: &mut State| Ok(state.page(&prefix, &cursor));
                let page = connection.send(Request::List, serve).await?;
                Ok(Some((stream::iter(page.objects).map(Ok), page.next_cursor)))
            }
        });
        pages.try_flatten().boxed()
    }
}

impl Request<'_> {
    /// A cloud tells its time in every answer. The library must instead write a probe to learn the
    /// time of a custom store such as this one, so we make probes free.
    fn is_time_probe(self) -> bool {
        match self {
            Self::Read(path) | Self::Write(path, _) | Self::Delete(path) => {
                path.as_ref().starts_with(".leaselock/time-")
            }
            Self::List => false,
        }
    }

    /// Half of the mean round trip, give or take a quarter.
    fn one_way_delay(self) -> f64 {
        let round_trip = match self {
            Self::Read(_) => READ,
            Self::Write(..) | Self::Delete(_) => WRITE,
            Self::List => LIST,
        };
        // Tokio rounds each sleep up to a millisecond, which adds half of one on average.
        round_trip / 2.0 * (0.75 + fastrand::f64() / 2.0) - 0.0005
    }
}

struct Page {
    objects: Vec<ObjectMeta>,
    /// The last key of this page, if more follow.
    next_cursor: Option<String>,
}

impl State {
    fn count(&mut self, client: usize, request: Request<'_>) {
        self.total_requests += 1;
        let requests = &mut self.clients[client].requests;
        match request {
            Request::Read(_) => requests.reads += 1,
            Request::Write(..) => requests.writes += 1,
            Request::Delete(_) => requests.deletions += 1,
            Request::List => requests.listings += 1,
        }
    }

    fn admit(&mut self, request: Request<'_>) -> bool {
        match request {
            Request::Read(_) | Request::List => self.limits.admit_read(),
            Request::Write(path, mode) => {
                let would_change = self.check_condition(path, mode).is_ok();
                self.limits.admit_write(path.as_ref(), would_change)
            }
            Request::Delete(path) => {
                let exists = self.objects.contains_key(path.as_ref());
                self.limits.admit_write(path.as_ref(), exists)
            }
        }
    }

    fn check_condition(&self, path: &Path, mode: &PutMode) -> Result<()> {
        let current = self.objects.get(path.as_ref()).and_then(|object| object.meta.e_tag.as_ref());
        match mode {
            PutMode::Create if current.is_some() => {
                Err(Error::AlreadyExists { path: path.to_string(), source: "412".into() })
            }
            PutMode::Update(expected) if current != expected.e_tag.as_ref() => {
                Err(Error::Precondition { path: path.to_string(), source: "412".into() })
            }
            _ => Ok(()),
        }
    }

    fn insert(&mut self, path: &Path, body: Bytes, attributes: Attributes) -> PutResult {
        self.last_version += 1;
        let e_tag = Some(self.last_version.to_string());
        let meta = ObjectMeta {
            location: path.clone(),
            // Whole seconds, as on S3.
            last_modified: DateTime::from_timestamp(EPOCH + now() as i64, 0).expect("is in range"),
            size: body.len() as u64,
            e_tag: e_tag.clone(),
            version: None,
        };
        self.objects.insert(path.to_string(), Object { meta, body, attributes });
        PutResult { e_tag, version: None, extensions: Default::default() }
    }

    fn page(&self, prefix: &str, after: &str) -> Page {
        let mut remaining = self
            .objects
            .range::<str, _>((Bound::Excluded(after), Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(_, object)| object.meta.clone());
        let objects: Vec<_> = remaining.by_ref().take(PAGE).collect();
        let mut next_cursor = None;
        if objects.len() == PAGE && remaining.next().is_some() {
            next_cursor = Some(objects[PAGE - 1].location.to_string());
        }
        Page { objects, next_cursor }
    }
}

type Listing = BoxStream<'static, Result<ObjectMeta>>;

#[async_trait]
impl ObjectStore for Connection {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let serve = |state: &mut State| {
            state.check_condition(path, &options.mode)?;
            Ok(state.insert(path, payload.into(), options.attributes))
        };
        self.send(Request::Write(path, &options.mode), serve).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let serve = |state: &mut State| Ok(state.objects.get(path.as_ref()).cloned());
        let Some(object) = self.send(Request::Read(path), serve).await? else {
            return Err(Error::NotFound { path: path.to_string(), source: "404".into() });
        };
        options.check_preconditions(&object.meta)?;
        Ok(GetResult {
            payload: GetResultPayload::Stream(stream::iter([Ok(object.body)]).boxed()),
            range: 0..object.meta.size,
            meta: object.meta,
            attributes: object.attributes,
            extensions: Default::default(),
        })
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let connection = self.clone();
        let delete = move |path: Path| {
            let connection = connection.clone();
            async move {
                let serve = |state: &mut State| Ok(state.objects.remove(path.as_ref()));
                connection.send(Request::Delete(&path), serve).await?;
                Ok(path)
            }
        };
        paths.and_then(delete).boxed()
    }

    fn list(&self, folder: Option<&Path>) -> Listing {
        self.list_after(folder, "")
    }

    fn list_with_offset(&self, folder: Option<&Path>, offset: &Path) -> Listing {
        self.list_after(folder, offset.as_ref())
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        unreachable!("the library lists without a delimiter")
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unreachable!("locks need no uploads in parts")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unreachable!("locks copy nothing")
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("simulated bucket")
    }
}

/// The library recognises throttling by this text.
fn throttled() -> Error {
    Error::Generic { store: "simulated bucket", source: "503 Service Unavailable".into() }
}
