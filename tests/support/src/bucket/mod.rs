//! A fake bucket for tests and benchmarks, which can count, delay, throttle and fail requests.
//!
//! A [`Bucket`] is one *connection* to a *server*, and [`Bucket::connect`] opens another:
//!
//! - The server keeps the objects in an underlying store, and timestamps them with its own clock.
//!   Its [`Profile`] describes how it differs from an ideal store, for example in its [`Limits`].
//!   Each [`Cloud`] has a profile.
//! - Each connection has its own latency, request counts and faults. A hook chooses the
//!   [`RequestOutcome`] of each request, and there are shortcuts for injecting the common faults.
//!
//! `benches/` includes this directory as a module, and builds it against older commits of the
//! library. This module must therefore use only the library's public API, and nothing else from
//! this crate.

mod cloud;
mod connection;
mod limits;
mod profile;
mod request;
mod server;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use leaselock::clock::Clock;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    UpdateVersion,
};

pub use self::cloud::Cloud;
use self::connection::Connection;
pub use self::connection::Line;
pub use self::limits::{Counted, Limiter, Limits};
pub use self::profile::{Dates, Keys, Profile};
use self::request::STORE;
pub use self::request::{Counts, FailKind, Request, RequestOutcome, Verb};
use self::server::Server;

/// A connection to a server.
///
/// Clones share the connection, so a test can keep one clone and pass another to the library. All
/// settings take effect from the moment they're set.
#[derive(Clone)]
pub struct Bucket {
    connection: Arc<Connection>,
    ignored: Option<Arc<str>>,
}

impl Bucket {
    /// Creates a server that keeps its objects in `objects`. If `objects` is another bucket, each
    /// request passes through both.
    pub fn new(objects: Arc<dyn ObjectStore>) -> Self {
        Self::connected_to(Arc::new(Server::new(objects)))
    }

    /// Creates a server that keeps its objects in memory.
    pub fn in_memory() -> Self {
        Self::new(Arc::new(InMemory::new()))
    }

    /// Opens another connection to the same server, with no latency or faults.
    #[must_use]
    pub fn connect(&self) -> Self {
        Self::connected_to(Arc::clone(&self.connection.server))
    }

    /// Ignores keys that contain `text`.
    ///
    /// Requests for those keys aren't counted, delayed, held, throttled or passed to hooks, and
    /// fail only if the whole [`Line`] does. Applies to this handle and to clones made from it
    /// later.
    #[must_use]
    pub fn ignoring(mut self, text: &str) -> Self {
        self.ignored = Some(text.into());
        self
    }

    /// Returns a clone of this handle as the trait object that the library takes.
    pub fn as_store(&self) -> Arc<dyn ObjectStore> {
        Arc::new(self.clone())
    }

    /// Returns the number of live handles to this connection, including this one.
    pub fn handles(&self) -> usize {
        Arc::strong_count(&self.connection)
    }

    /// Deletes the object if it has the given version.
    ///
    /// This is atomic only if the objects are in memory and are used by a single thread.
    ///
    /// # Errors
    /// Returns `Precondition` if the object has a different version or doesn't exist.
    pub async fn delete_if(&self, key: &Path, version: &UpdateVersion) -> Result<()> {
        let request = Request { is_conditional: true, ..Request::new(Verb::Delete, key) };
        let serve = |server: Arc<Server>| {
            let (key, version) = (key.clone(), version.clone());
            async move { server.delete_if(&key, &version).await }
        };
        self.send(request, serve).await
    }
}

/// Controls for the server, which all connections share.
impl Bucket {
    /// Changes how the server behaves.
    pub fn configure(&self, change: impl FnOnce(&mut Profile)) {
        change(&mut self.server().state().profile);
    }

    /// Gives the server the profile of `cloud`. Must be called before the first write.
    ///
    /// An `ObjectStore` doesn't expose a response's `Date` header, so only the proxy imitates
    /// lagging dates.
    pub fn imitate(&self, cloud: Cloud) {
        self.configure(|profile| *profile = cloud.profile());
    }

    /// Makes the server use `clock` instead of the host's clock for object timestamps and rate
    /// limits.
    pub fn stamp_by(&self, clock: &(impl Clock + Clone)) {
        self.server().state().clock = Some(Arc::new(clock.clone()));
    }

    /// Gives the object at `key` this ETag, until it's next written. Needs
    /// [`Profile::versions_are_digests`].
    pub fn set_etag(&self, key: &Path, etag: &str) {
        self.server().state().set_digest(key, etag);
    }

    /// Makes the server use `clock`, and sets its [`Limits::write_interval`].
    pub fn limit_writes(&self, clock: &(impl Clock + Clone), interval: Duration) {
        self.stamp_by(clock);
        self.configure(|profile| profile.limits.write_interval = interval);
    }

    /// Makes all later listings show the objects as they are now.
    ///
    /// # Panics
    /// Panics if the objects can't be listed.
    pub async fn freeze_listings(&self) {
        self.server().freeze_listings().await.expect("lists");
    }

    /// Makes all reads of `key` return its current contents until [`thaw_reads`](Self::thaw_reads)
    /// is called.
    ///
    /// # Panics
    /// Panics if the object can't be read.
    pub async fn freeze_reads(&self, key: &Path) {
        let found = self.server().get(key, GetOptions::default()).await.expect("exists");
        let meta = found.meta.clone();
        let body = found.bytes().await.expect("reads");
        self.server().state().frozen_reads.insert(key.clone(), (meta, body));
    }

    /// Makes all reads return up-to-date objects again.
    pub fn thaw_reads(&self) {
        self.server().state().frozen_reads.clear();
    }

    /// Returns how many times an out-of-date listing has shown a deleted object.
    pub fn listed_after_deletion(&self) -> usize {
        self.server().state().listed_after_deletion
    }
}

/// Latency, request counts and hooks for this connection. Setting a hook replaces the previous one.
/// Hooks must not block.
impl Bucket {
    /// Makes every request take `time` on `clock`. Half of that passes before the server acts.
    pub fn answer_after(&self, clock: &(impl Clock + Clone), time: Duration) {
        self.delay_each_way(clock, move |_| time / 2);
    }

    /// Sets the one-way latency, as measured on `clock`. `delay` is called once for the request's
    /// trip to the server, and again for the response's trip back.
    pub fn delay_each_way(
        &self,
        clock: &(impl Clock + Clone),
        delay: impl Fn(&Request) -> Duration + Send + Sync + 'static,
    ) {
        let mut state = self.connection.state();
        state.clock = Some(Arc::new(clock.clone()));
        state.one_way_delay = Some(Arc::new(delay));
    }

    /// Returns the counts of requests sent since the start or the last [`Bucket::reset`].
    ///
    /// A write is counted before it's applied, so a test that needs its effect must wait for the
    /// object instead.
    pub fn counts(&self) -> Counts {
        self.connection.state().counts
    }

    /// Resets the counts to zero.
    pub fn reset(&self) {
        self.connection.state().counts = Counts::default();
    }

    /// Calls `hook` to choose the outcome of each request as it's sent.
    pub fn on_request(&self, hook: impl Fn(&Request) -> RequestOutcome + Send + Sync + 'static) {
        self.connection.state().on_request = Some(Arc::new(hook));
    }

    /// Like [`Bucket::on_request`], but for a hook that only observes writes.
    pub fn on_put(&self, hook: impl Fn(&Path, &PutOptions, &[u8]) + Send + Sync + 'static) {
        self.on_request(move |request| {
            if request.verb == Verb::Put {
                hook(&request.key, &request.options, &request.body);
            }
            RequestOutcome::Plain
        });
    }

    /// Denies any request for which `permits` returns `false`.
    ///
    /// If a read finds no object, `permits` is called again with `true` as its second argument, to
    /// decide whether the caller may learn that.
    pub fn authorize(&self, permits: impl Fn(&Request, bool) -> bool + Send + Sync + 'static) {
        self.connection.state().authorizer = Some(Arc::new(permits));
    }

    /// Calls `hook` as soon as the server has successfully served a request, or a copy of one.
    pub fn on_applied(&self, hook: impl Fn(&Request) + Send + Sync + 'static) {
        self.connection.state().on_applied = Some(Arc::new(hook));
    }
}

/// Shortcuts for injecting common faults into this connection.
impl Bucket {
    /// Cuts or restores the connection.
    pub fn set_line(&self, line: Line) {
        self.connection.gates.send_modify(|gates| gates.line = line);
    }

    /// Makes the next `n` writes fail. Replaces any failures left over from an earlier call.
    pub fn fail_next_puts(&self, n: u64, kind: FailKind) {
        self.fail_next(Verb::Put, n, kind);
    }

    /// While `on`, every read fails with a generic error.
    pub fn fail_gets(&self, on: bool) {
        self.fail_next(Verb::Get, if on { u64::MAX } else { 0 }, FailKind::BeforeGeneric);
    }

    /// Denies all deletes.
    pub fn deny_deletes(&self) {
        self.fail_next(Verb::Delete, u64::MAX, FailKind::BeforeDenied);
    }

    /// Denies all listings.
    pub fn deny_lists(&self) {
        self.fail_next(Verb::List, u64::MAX, FailKind::BeforeDenied);
    }

    /// Holds every write until [`Bucket::release_puts`] is called.
    pub fn hold_puts(&self) {
        self.connection.gates.send_modify(|gates| gates.holds_puts = true);
    }

    /// Lets the server apply every write, but holds the response until [`Bucket::release_puts`] is
    /// called.
    pub fn hold_put_answers(&self) {
        self.connection.gates.send_modify(|gates| gates.holds_put_answers = true);
    }

    /// Forwards all held writes and responses, and stops holding new ones.
    ///
    /// A write whose caller was dropped isn't forwarded. See [`Bucket::apply_abandoned`].
    pub fn release_puts(&self) {
        self.connection.gates.send_modify(|gates| {
            gates.holds_puts = false;
            gates.holds_put_answers = false;
        });
    }

    /// While `on`, holds every delete.
    pub fn hold_deletes(&self, on: bool) {
        self.connection.gates.send_modify(|gates| gates.holds_deletes = on);
    }

    /// Returns the number of requests and responses currently held.
    pub fn held(&self) -> usize {
        *self.connection.held.borrow()
    }

    /// Waits until at least `n` requests or responses are held.
    pub async fn wait_for_held(&self, n: usize) {
        // This can't fail, because our handle keeps the sender alive.
        let _ = self.connection.held.subscribe().wait_for(|held| *held >= n).await;
    }

    /// Returns the number of held writes whose callers were dropped, and that haven't been applied.
    pub fn abandoned(&self) -> usize {
        self.connection.state().abandoned.len()
    }

    /// Forwards the held writes whose callers were dropped, to simulate writes that are applied
    /// late. They keep their preconditions, and are sent in the order in which they were dropped.
    pub async fn apply_abandoned(&self) -> Vec<Result<PutResult>> {
        let writes = std::mem::take(&mut self.connection.state().abandoned);
        let mut results = Vec::with_capacity(writes.len());
        for write in writes {
            results.push(self.server().put(&write).await);
        }
        results
    }
}

impl Bucket {
    fn connected_to(server: Arc<Server>) -> Self {
        Self { connection: Arc::new(Connection::to(server)), ignored: None }
    }

    fn server(&self) -> &Server {
        &self.connection.server
    }

    fn fail_next(&self, verb: Verb, n: u64, kind: FailKind) {
        self.connection.state().failures.insert(verb, (n, kind));
    }

    fn ignores(&self, key: &Path) -> bool {
        self.ignored.as_deref().is_some_and(|text| key.as_ref().contains(text))
    }

    async fn send<T, F>(
        &self,
        request: Request,
        serve: impl Fn(Arc<Server>) -> F + Send + Sync,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        if !self.connection.is_up().await {
            return Err(Error::Generic { store: STORE, source: "it is cut off".into() });
        }
        if self.ignores(&request.key) {
            return serve(Arc::clone(&self.connection.server)).await;
        }
        self.connection.send(request, serve).await
    }

    /// Lists lazily, sending one request for each page that the caller reaches.
    fn list_after(&self, folder: Option<&Path>, after: Option<Path>) -> Listing {
        let (this, folder) = (self.clone(), folder.cloned().unwrap_or_default());
        // The state is `Some(after)` while pages remain, and `None` after the last page.
        let pages = stream::try_unfold(Some(after), move |next| {
            let (this, folder) = (this.clone(), folder.clone());
            async move {
                let Some(after) = next else { return Ok::<_, Error>(None) };
                let serve = |server: Arc<Server>| {
                    let (folder, after) = (folder.clone(), after.clone());
                    async move { server.list(&folder, after.as_ref()).await }
                };
                let page = this.send(Request::new(Verb::List, &folder), serve).await?;
                Ok(Some((stream::iter(page.objects).map(Ok), page.continues_after.map(Some))))
            }
        });
        pages.try_flatten().boxed()
    }
}

type Listing = BoxStream<'static, Result<ObjectMeta>>;

#[async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(
        &self,
        key: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let is_conditional = options.mode != PutMode::Overwrite;
        let (key, body) = (key.clone(), payload.into());
        let request = Request { verb: Verb::Put, key, is_conditional, body, options };
        let serve = |server: Arc<Server>| {
            let request = request.clone();
            async move { server.put(&request).await }
        };
        self.send(request.clone(), serve).await
    }

    async fn get_opts(&self, key: &Path, options: GetOptions) -> Result<GetResult> {
        let is_conditional = options.if_match.is_some()
            || options.if_none_match.is_some()
            || options.if_modified_since.is_some()
            || options.if_unmodified_since.is_some();
        let request = Request { is_conditional, ..Request::new(Verb::Get, key) };
        let serve = |server: Arc<Server>| {
            let (key, options) = (key.clone(), options.clone());
            async move { server.get(&key, options).await }
        };
        let result = self.send(request, serve).await;
        if matches!(result, Err(Error::NotModified { .. })) && !self.ignores(key) {
            self.connection.state().counts.not_modified += 1;
        }
        result
    }

    fn delete_stream(
        &self,
        keys: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let delete = move |key: Path| {
            let this = this.clone();
            async move {
                let serve = |server: Arc<Server>| {
                    let key = key.clone();
                    async move { server.delete(&key).await }
                };
                this.send(Request::new(Verb::Delete, &key), serve).await?;
                Ok(key)
            }
        };
        keys.and_then(delete).boxed()
    }

    fn list(&self, folder: Option<&Path>) -> Listing {
        self.list_after(folder, None)
    }

    fn list_with_offset(&self, folder: Option<&Path>, offset: &Path) -> Listing {
        self.list_after(folder, Some(offset.clone()))
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        unreachable!("the library lists without a delimiter")
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unreachable!("the library sends no multipart uploads")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unreachable!("the library copies no objects")
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bucket").field("counts", &self.counts()).finish_non_exhaustive()
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(STORE)
    }
}
