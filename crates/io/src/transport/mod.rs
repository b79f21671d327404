//! Sends individual requests to the object store: `GET`, `PUT`, `DELETE` and listings.
//!
//! [`Transport`] knows nothing about records. It wraps the `object_store` client and adds:
//!
//! - **Timeouts.** The caller gives a total timeout. A single attempt may get less, to leave time
//!   for a retry if a packet is lost. [`timeouts`] adapts it to the store's latency, and
//!   [`transfers`] to the size of the user's objects.
//! - **A concurrency limit.** Each request in flight occupies a *slot* in the [`RequestLimiter`].
//!   Other requests wait for a slot, and their timeouts start once they have one.
//! - **Hedging.** If the caller asks for it, [`hedge`] sends a copy of a slow request long before
//!   the original times out.
//! - **Error classification.** Most importantly, [`RequestError`] says whether the request may have
//!   been applied. [`error_codes`] knows which store errors are permanent, and [`hints`] tells the
//!   user how to fix them.
//! - **Response validation.** A login page or proxy can respond in place of the store, and appear
//!   to acknowledge a write that never happened. [`response`] flags a response as *suspect* if it
//!   doesn't look like the store's, and we then read the object back (hazard H30).
//!
//! The transport also owns the [`Pacer`], which spaces out conditional writes after the store has
//! throttled one. It never retries a write, because only the caller can recognise its own write in
//! the store.

mod client_errors;
pub mod error;
mod error_codes;
pub(crate) mod error_parsing;
pub mod hedge;
pub mod hints;
mod listing;
mod pacer;
mod pages;
pub mod providers;
pub mod response;
pub mod retry;
mod rtt;
mod timeouts;
pub mod transfers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self};
use futures::{FutureExt, StreamExt, TryStreamExt};
use http::Extensions;
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, GetOptions, GetResult, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode,
    PutOptions,
};
use proto::storage::{StoreTimeBounds, Version};
use proto::types::backoff::THROTTLING_RETRY_TIMEOUT;
use proto::types::error::{ErrorKind, Result};
use proto::types::rng::Randomness;

use crate::backend::delete::{DeleteTarget, Deleter, unsupported};
use crate::backend::limit::{Access, RequestLimiter, Slot};
use crate::backend::unsigned::UnsignedClient;
use crate::backend::version::{created_version, version_of};
use crate::backend::{Backend, BoxError, BucketListing, Delivery, OpenedStore};
use crate::runtime::clock::{self, BootTime, Clock, TimedOut};
use crate::runtime::mutex::Mutex;
use crate::transport::error::{MissingETag, MissingLastModified, RequestError};
use crate::transport::hedge::{Budget, Certainty, Class, HedgedAttempt};
use crate::transport::pacer::Pacer;
use crate::transport::response::{Exchange, ObservedResponse, SharedExchange};
use crate::transport::retry::ReadRetrier;
use crate::transport::rtt::RttEstimator;
use crate::transport::transfers::{LARGE_DOWNLOAD, StreamLargeBody, Transfers, is_large_upload};

/// The folder for the library's own objects, such as tickets and probes. A name's leading dots are
/// encoded in its key, so this folder never contains a lock.
pub const SCRATCH: &str = ".leaselock";
/// The timeout for each request of the store check, and for caching its result. It's generous
/// because the check sends many requests at once, and an inconclusive check blocks all
/// acquisitions.
pub const CHECK_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How many distinct `Server` header values we track. A store with more than this is using the
/// header for something else.
const MAX_SERVERS: usize = 8;

/// The client for one store, along with estimates of the store's latency.
#[derive(Debug)]
pub struct Transport {
    objects: Arc<dyn ObjectStore>,
    deleter: Option<Deleter>,
    backend: Backend,
    listing: Option<BucketListing>,
    unsigned: Option<Arc<dyn UnsignedClient>>,
    delivery: Delivery,
    prefix: Path,
    clock: Arc<dyn Clock>,
    rng: Arc<dyn Randomness>,

    /// Reads and writes have separate estimates, because reads may be served from a cache while
    /// writes wait for a disk.
    read_rtt: Mutex<RttEstimator>,
    write_rtt: Mutex<RttEstimator>,
    /// The latency of queue listings. Only used to decide when to hedge them.
    listing_rtt: Mutex<RttEstimator>,
    /// Whether slow requests are hedged. Off for memory and directory stores, where the copy would
    /// only queue behind the original.
    hedges: bool,
    /// One budget per [`Class`], so that consistently slow listings can't use up the budget for
    /// reads.
    hedge_budgets: [Budget; 3],
    pacer: Pacer,
    retrier: ReadRetrier,
    /// The distinct `Server` headers seen on acknowledged writes.
    servers: Mutex<Vec<String>>,
    /// See [`take_new_server`](Self::take_new_server).
    has_new_server: AtomicBool,
    /// Whether any read has returned an object with all the headers that we need.
    has_read_object: AtomicBool,
    /// The number of attempts that have ended, not counting listings.
    requests_sent: AtomicU64,
    /// `None` if concurrency is unlimited. It's in an `Arc` because listings outlive their borrow
    /// of the transport.
    limiter: Option<Arc<RequestLimiter>>,
}

/// The result of a successful read.
#[derive(Debug)]
pub struct FetchedObject {
    /// The object's size, version and timestamp.
    pub meta: ObjectMeta,
    /// The object's content type and user metadata.
    pub attributes: Attributes,
    /// `None` if the body exceeds the caller's size limit.
    pub body: Option<Bytes>,
    /// The HTTP response, if it came through our connector.
    pub response: Option<ObservedResponse>,
    /// The store's time, if the response had a trustworthy date.
    pub now: Option<StoreTimeBounds>,
}

impl FetchedObject {
    /// Whether the response appears to come from something other than the store. If a suspect body
    /// doesn't parse, the reader reports a failed read rather than a corrupt record.
    ///
    /// Always false for non-cloud backends, which have no HTTP response to inspect.
    pub fn is_suspect(&self) -> bool {
        self.response.as_ref().is_some_and(|response| !response.looks_authentic())
    }
}

/// The outcome of one attempt at a request.
struct Attempt<T> {
    /// On success, includes the HTTP response if our connector observed one.
    result: Result<(T, Option<ObservedResponse>), RequestError>,
    /// Capped at the timeout, and equal to it if there was no response.
    latency: Duration,
}

/// The state of an object's body when its `GET` request returns.
enum Body<'a> {
    Received(Bytes),
    /// The body is large and hasn't been downloaded yet.
    Pending(Box<GetResult>, &'a Transfers),
    AboveLimit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Get,
    /// A `GET` with `If-None-Match`.
    Poll,
    Create,
    Update,
    Delete,
    /// A conditional `DELETE`.
    DeleteIf,
}

impl RequestKind {
    /// Whether the request counts towards the read latency. Everything else, including deletes,
    /// counts as a write. Writes are often slower, so including them would make reads slow to
    /// detect a lost packet.
    fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::Poll)
    }

    /// Returns the `kind` label for the `leaselock_store_requests_total` metric.
    fn metric_label(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Poll => "poll",
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete | Self::DeleteIf => "delete",
        }
    }
}

impl Transport {
    /// Creates a transport that knows nothing about the store's latency yet.
    pub fn new(opened: OpenedStore, clock: Arc<dyn Clock>, rng: Arc<dyn Randomness>) -> Self {
        let OpenedStore { objects, deleter, backend, listing, unsigned, prefix, limiter, .. } =
            opened;
        let is_remote = matches!(backend, Backend::Cloud { .. } | Backend::Custom);
        Self {
            limiter,
            objects,
            deleter,
            delivery: backend.delivery(),
            backend,
            listing,
            unsigned,
            prefix,
            retrier: ReadRetrier::new(Arc::clone(&clock), Arc::clone(&rng)),
            clock,
            rng,
            read_rtt: Mutex::default(),
            write_rtt: Mutex::default(),
            listing_rtt: Mutex::default(),
            hedges: is_remote,
            hedge_budgets: Default::default(),
            pacer: Pacer::default(),
            servers: Mutex::default(),
            has_new_server: AtomicBool::new(false),
            has_read_object: AtomicBool::new(false),
            requests_sent: AtomicU64::new(0),
        }
    }

    /// Returns the number of attempts that have ended, not counting listings.
    pub fn requests_sent(&self) -> u64 {
        self.requests_sent.load(Ordering::Relaxed)
    }

    /// Disables hedging if `allowed` is false.
    pub fn with_hedging(self, allowed: bool) -> Self {
        Self { hedges: self.hedges && allowed, ..self }
    }

    /// Returns the client itself, whose requests have no timeouts.
    #[cfg(feature = "__internals")]
    pub fn raw_client(&self) -> Arc<dyn ObjectStore> {
        Arc::clone(&self.objects)
    }

    /// Returns the kind of storage behind the store.
    pub fn backend(&self) -> &Backend {
        &self.backend
    }

    /// Returns the client for requests that aren't for an object. Only an S3 store has one.
    pub fn unsigned(&self) -> Option<&dyn UnsignedClient> {
        self.unsigned.as_deref()
    }

    /// Returns whether a request can reach the store twice, which is possible on every backend
    /// except memory and local disk. If it can, a rejection may be the response to a duplicate, and
    /// doesn't prove that the write had no effect.
    pub fn delivery(&self) -> Delivery {
        self.delivery
    }

    /// Returns the prefix at which the store was opened. Keys passed to the transport already
    /// include it.
    pub fn prefix(&self) -> &Path {
        &self.prefix
    }

    /// Returns the folder that holds the check cache and the objects used to probe the store.
    pub fn scratch_folder(&self) -> Path {
        self.prefix.clone().join(SCRATCH)
    }

    /// Returns the clock that times the requests.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    /// Returns the current time on this host's monotonic clock.
    pub fn now(&self) -> BootTime {
        self.clock.now().boot
    }

    /// Returns the store's source of nonces, ids and jitter.
    pub fn rng(&self) -> &Arc<dyn Randomness> {
        &self.rng
    }

    /// Returns the pacer that all of this store's requests share.
    pub fn pacer(&self) -> &Pacer {
        &self.pacer
    }

    /// Sends one conditional write and returns the new version.
    ///
    /// The wait for a response adapts to the store's usual latency, and is at most `timeout`. If
    /// the acknowledgement is suspect, this also reads the object back.
    ///
    /// # Errors
    /// Fails if the write wasn't acknowledged. It may still have been applied: see
    /// [`RequestError::may_have_been_applied`].
    pub async fn put(
        &self,
        key: &Path,
        body: Bytes,
        mode: PutMode,
        attributes: Attributes,
        timeout: Duration,
    ) -> Result<Version, RequestError> {
        self.put_with(key, body, PutOptions { attributes, ..mode.into() }, timeout, None).await
    }

    /// Like [`put`](Self::put), but a large body gets extra time if `transfers` is given.
    pub async fn put_with(
        &self,
        key: &Path,
        body: Bytes,
        mut options: PutOptions,
        timeout: Duration,
        transfers: Option<&Transfers>,
    ) -> Result<Version, RequestError> {
        let is_create = options.mode == PutMode::Create;
        let kind = if is_create { RequestKind::Create } else { RequestKind::Update };
        let attributes = options.attributes.clone();
        let request = |extensions| {
            if let Some(transfers) = transfers {
                transfers.on_write_begun();
            }
            options.extensions.extend(extensions);
            self.objects.put_opts(key, body.clone().into(), options)
        };

        // Each branch releases its slot when it ends, because the read-back below needs a slot too.
        // If every write held on to its slot, none of them could get a second one.
        let answer = if let Some(transfers) = transfers
            && is_large_upload(body.len())
        {
            let began = self.now();
            let _slot = self.wait_for_transfer_slot(Access::Upload, timeout, transfers).await?;
            let usual_timeout = self.attempt_timeout(kind, timeout);
            let upload_timeout = transfers.upload_timeout(body.len(), usual_timeout, self.now());
            // Don't use `send`, which would record the upload's duration as store latency.
            let attempt = self.attempt(kind, upload_timeout, request).await;
            transfers.allow_for_upload(self.now().since(began));
            attempt.result
        } else {
            let _slot = self.wait_for_slot(Access::Write, timeout).await?;
            self.send(kind, timeout, request).await
        };

        let (result, response) = match answer {
            Ok(acknowledged) => acknowledged,
            // S3 returns 404 instead of 412 if the object being updated was deleted (hazard H5).
            // Both mean that the precondition failed, so callers get the same error. A bare 404 is
            // excluded: it's probably from a proxy, and says nothing about the precondition (hazard
            // H30).
            Err(RequestError::NotFound { is_bare: false, .. }) => {
                return Err(RequestError::PreconditionFailed("nothing to update".into()));
            }
            Err(error) => {
                // Only a timeout suggests a slow link. Raising the read timeout after other errors
                // would just make reads slow to detect a lost packet.
                if error.is_timeout() {
                    self.extend_read_back_timeout(timeout);
                }
                return Err(error);
            }
        };

        // The caller needs a version to replace the object later. An HTML page has no version
        // either, but don't return `MissingETag` for it, or the store check would blame the store.
        // Such a page never looks authentic, so the read-back below either finds the version or
        // fails.
        let mut version = created_version(result);
        let is_html_page = response.as_ref().is_some_and(|response| response.is_html_page);
        if version.is_empty() && !is_html_page {
            return Err(RequestError::Indeterminate(MissingETag.into()));
        }

        // Only cloud stores have an HTTP response to validate. Other backends are trusted.
        if let Some(response) = response {
            // Trusting a login page would leave us holding a lease that isn't in the record (hazard
            // H30). But the store may simply have changed its headers, so read back before failing.
            if !response.looks_authentic() {
                let found = self.find_written(key, body, &attributes, timeout, transfers);
                version = Box::pin(found).await.ok_or_else(RequestError::not_from_the_store)?;
            }
            // Either the response looked authentic or the read-back confirmed the write. Future
            // responses with these headers won't need a read-back.
            response.learn_as_authentic();
            self.on_server_seen(response.server);
        }
        Ok(version)
    }

    fn on_server_seen(&self, server: String) {
        let mut servers = self.servers.lock();
        if servers.contains(&server) || servers.len() >= MAX_SERVERS {
            return;
        }
        if !servers.is_empty() {
            self.has_new_server.store(true, Ordering::Relaxed);
        }
        servers.push(server);
    }

    /// Whether a write was acknowledged with a new `Server` header, other than the very first,
    /// since the last call. Servers that alternate behind a load balancer are therefore reported
    /// only once.
    pub fn take_new_server(&self) -> bool {
        self.has_new_server.swap(false, Ordering::Relaxed)
    }

    /// Reads the object back, and returns its version if its body and metadata match our write.
    ///
    /// Returns `None` if they differ or the read fails. The write then counts as possibly applied.
    async fn find_written(
        &self,
        key: &Path,
        body: Bytes,
        attributes: &Attributes,
        timeout: Duration,
        transfers: Option<&Transfers>,
    ) -> Option<Version> {
        // This read belongs to a single write attempt, so limit it to that attempt's timeout.
        let timeout = self.attempt_timeout(RequestKind::Update, timeout);
        let object = self.get_with(key, None, body.len(), timeout, transfers).await.ok()?;

        // A fenced write may change only the metadata, so a matching body isn't proof. Ignore the
        // other attributes: a store may rewrite or drop the content type, which would make our own
        // write look unconfirmed.
        let has_our_metadata = attributes
            .iter()
            .filter(|(attribute, _)| matches!(attribute, Attribute::Metadata(_)))
            .all(|(attribute, value)| object.attributes.get(attribute) == Some(value));
        if has_our_metadata && object.body == Some(body) {
            Some(version_of(&object.meta))
        } else {
            None
        }
    }

    /// Reads an object, unless its ETag equals `if_none_match`.
    ///
    /// A body larger than `max_bytes` is omitted, so that a huge object at a lock's key can't
    /// exhaust our memory. Reads have no side effects, so an unusually slow attempt is retried
    /// until `timeout` elapses.
    ///
    /// # Errors
    /// In addition to real failures, returns [`RequestError::NotModified`] and
    /// [`RequestError::NotFound`].
    pub async fn get(
        &self,
        key: &Path,
        if_none_match: Option<String>,
        max_bytes: usize,
        timeout: Duration,
    ) -> Result<FetchedObject, RequestError> {
        self.get_with(key, if_none_match, max_bytes, timeout, None).await
    }

    /// Like [`get`](Self::get), but if `transfers` is given, `timeout` acts as an idle timeout
    /// while a large body is downloaded.
    pub async fn get_with(
        &self,
        key: &Path,
        if_none_match: Option<String>,
        max_bytes: usize,
        timeout: Duration,
        transfers: Option<&Transfers>,
    ) -> Result<FetchedObject, RequestError> {
        let kind = if if_none_match.is_some() { RequestKind::Poll } else { RequestKind::Get };
        let options = &GetOptions { if_none_match, ..GetOptions::default() };
        // Read a small body as part of the request, so that the timeout applies if it stalls.
        let request = |mut extensions: Extensions| async move {
            if transfers.is_some() {
                extensions.insert(StreamLargeBody);
                // Only the user's objects have transfers. Nobody puts a record there by hand.
                #[cfg(unix)]
                extensions.insert(leaselock_directory::ReportPlainFile);
            }
            let options = GetOptions { extensions, ..options.clone() };
            let mut found = self.objects.get_opts(key, options).await?;
            let meta = found.meta.clone();
            let attributes = std::mem::take(&mut found.attributes);
            let body = if meta.size > max_bytes as u64 {
                Body::AboveLimit
            } else if let Some(transfers) = transfers
                && meta.size > LARGE_DOWNLOAD
            {
                Body::Pending(Box::new(found), transfers)
            } else {
                Body::Received(found.bytes().await?)
            };
            Ok((meta, attributes, body))
        };

        let began = self.now();
        let _slot = match transfers {
            Some(transfers) => {
                let slot =
                    self.wait_for_transfer_slot(Access::Download, timeout, transfers).await?;
                // Even a read of a small or absent object can queue for minutes behind large ones.
                // Allow for that wait, or the call would have no time left for retries.
                transfers.allow_for_download(self.now().since(began));
                slot
            }
            None => self.wait_for_slot(Access::Read, timeout).await?,
        };
        let deadline = self.now().plus(timeout);
        let ((meta, attributes, body), response) = loop {
            let time_left = deadline.since(self.now());
            let attempt = self.attempt(kind, self.attempt_timeout(kind, time_left), request).await;
            let is_large = matches!(attempt.result, Ok(((_, _, Body::Pending(..)), _)));
            if !is_large {
                self.learn_latency(kind, &attempt);
            }
            let error = match attempt.result {
                Ok(fetched) => break fetched,
                Err(error) => error,
            };
            // Retry if only this attempt timed out and the caller still has time. The next attempt
            // gets a longer timeout. The caller retries other errors itself, with backoff.
            if error.is_timeout() && self.now() < deadline {
                continue;
            }

            return Err(match error {
                // A read has no precondition that can fail this way, so the response tells us
                // nothing. The store check would otherwise count it as a correct "not modified".
                RequestError::PreconditionFailed(cause) => RequestError::Indeterminate(cause),
                RequestError::Indeterminate(cause)
                    if cause.is::<MissingETag>() || cause.is::<MissingLastModified>() =>
                {
                    self.missing_header(cause)
                }
                other => other,
            });
        };

        // Without an ETag or a version, no conditional write could replace the object.
        if meta.e_tag.is_none() && meta.version.is_none() {
            if response.is_some_and(|response| response.is_html_page) {
                return Err(RequestError::not_from_the_store());
            }
            return Err(self.missing_header(MissingETag.into()));
        }
        self.has_read_object.store(true, Ordering::Relaxed);
        let now = response.as_ref().and_then(|response| response.now);
        let body = match body {
            Body::Received(bytes) => Some(bytes),
            Body::AboveLimit => None,
            Body::Pending(found, transfers) => {
                // A write's read-back gets its full timeout, even past the user's deadline.
                let deadline = transfers.users_deadline().map(|users| users.max(deadline));
                let downloaded = Box::pin(self.download(*found, timeout, deadline)).await;
                transfers.allow_for_download(self.now().since(began));
                Some(downloaded?)
            }
        };
        Ok(FetchedObject { meta, attributes, body, response, now })
    }

    /// Downloads a large body. Fails if no data arrives for `max_silence`, or at `deadline`.
    async fn download(
        &self,
        found: GetResult,
        max_silence: Duration,
        deadline: Option<BootTime>,
    ) -> Result<Bytes, RequestError> {
        let clock = &*self.clock;
        let unanswered = |timed_out: TimedOut| RequestError::Indeterminate(timed_out.into());
        let size = found.meta.size;
        let pieces = stream::try_unfold(found.into_stream(), |mut pieces| async move {
            let piece =
                clock::timeout(clock, max_silence, pieces.try_next()).await.map_err(unanswered)?;
            let piece =
                piece.map_err(|error| RequestError::classify(error, None, self.delivery))?;
            // Report progress, so that requests queued behind a long download don't assume that the
            // store is down.
            if let Some(limiter) = &self.limiter {
                limiter.on_finished_in_time();
            }
            Ok(piece.map(|piece| (piece, pieces)))
        });

        let whole = object_store::collect_bytes(pieces.fuse().boxed(), Some(size));
        let Some(deadline) = deadline else { return whole.await };
        clock::timeout(clock, deadline.since(self.now()), whole).await.map_err(unanswered)?
    }

    /// Like [`get`](Self::get), but hedges the read if it's slow.
    pub async fn get_hedged(
        &self,
        key: &Path,
        if_none_match: Option<&str>,
        max_bytes: usize,
        timeout: Duration,
    ) -> Result<FetchedObject, RequestError> {
        let get = || self.get(key, if_none_match.map(str::to_owned), max_bytes, timeout);
        let is_clear = |result: &Result<FetchedObject, RequestError>| match result {
            Ok(object) => !object.is_suspect(),
            Err(RequestError::NotModified { .. }) => true,
            Err(RequestError::NotFound { is_suspect, .. }) => !is_suspect,
            Err(_) => false,
        };
        self.hedged_by_copy(Class::Read, get, is_clear).await
    }

    /// Returns the error for an object that arrived without a required header.
    ///
    /// The error is transient if earlier objects had the header. Otherwise we assume that the store
    /// never sends it, so the caller shouldn't retry.
    fn missing_header(&self, cause: BoxError) -> RequestError {
        if self.has_read_object.load(Ordering::Relaxed) {
            return RequestError::Indeterminate(cause);
        }
        let message = "the store does not report the version of its objects";
        RequestError::NotApplied { kind: ErrorKind::UnfitStore, message, cause }
    }

    /// Deletes an object. Succeeds if the object doesn't exist.
    ///
    /// # Errors
    /// After an error, the object may still exist.
    pub async fn delete(&self, key: &Path, timeout: Duration) -> Result<()> {
        let slot = self.wait_for_slot(Access::Write, timeout).await;
        let _slot = slot.map_err(|error| error.into_error(key))?;
        match self.send(RequestKind::Delete, timeout, |_| self.plain_delete(key)).await {
            // Don't trust a bare 404, which is probably from a proxy. A ticket that we wrongly
            // considered deleted would keep its locks until it expired (hazard H30).
            Ok(_) | Err(RequestError::NotFound { is_bare: false, .. }) => Ok(()),
            Err(error) => Err(error.into_error(key)),
        }
    }

    /// Returns the request that deletes `key` unconditionally. A user-supplied store decides for
    /// itself how to send it.
    fn plain_delete<'a>(&'a self, key: &'a Path) -> BoxFuture<'a, object_store::Result<()>> {
        match &self.deleter {
            Some(Deleter::ByAddress(bucket)) => bucket.delete(key),
            _ => Box::pin(self.objects.delete(key)),
        }
    }

    /// Whether the backend supports [`delete_if`](Self::delete_if). The store may still ignore the
    /// condition.
    pub fn has_conditional_delete(&self) -> bool {
        self.deleter.is_some()
    }

    /// Sends one conditional delete.
    ///
    /// # Errors
    /// Returns [`RequestError::PreconditionFailed`] if the object has a different version or
    /// doesn't exist.
    pub async fn delete_if(
        &self,
        target: &DeleteTarget,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        let request = |extensions| async move {
            match &self.deleter {
                Some(deleter) => deleter.send(target, extensions).await,
                None => Err(unsupported("the store has no conditional delete")),
            }
        };

        let _slot = self.wait_for_slot(Access::Write, timeout).await?;
        match self.send(RequestKind::DeleteIf, timeout, request).await {
            Ok(_) => Ok(()),
            Err(RequestError::NotFound { is_bare: false, .. }) => {
                Err(RequestError::PreconditionFailed("nothing to delete".into()))
            }
            Err(error) => Err(error),
        }
    }

    /// Tries to delete an object that is harmless to leave behind.
    ///
    /// Locks work without delete permission, so the result is only logged, and doesn't affect
    /// metrics or latency estimates.
    ///
    /// A throttled delete is retried for a while, within `timeout`. These objects have usually just
    /// been written, so a store that allows one write per second would otherwise keep them all.
    pub async fn delete_best_effort(&self, key: &Path, timeout: Duration) {
        let retry_deadline = self.now().plus(timeout.min(THROTTLING_RETRY_TIMEOUT));
        let mut backoff = self.backoff();
        loop {
            let Ok(slot) = self.wait_for_slot(Access::Write, timeout).await else { return };
            let deleted = clock::timeout(&*self.clock, timeout, self.plain_delete(key)).await;
            drop(slot);
            tracing::trace!(%key, ?deleted, "deleted an object");

            let Ok(Err(error)) = deleted else { return };
            let is_throttled = RequestError::classify_unobserved(error).is_throttled();
            if !is_throttled {
                return;
            }
            let resume = self.now().plus(backoff.next_delay());
            if resume >= retry_deadline {
                return;
            }
            self.clock.sleep_until(resume).await;
        }
    }

    /// Runs `list`, which lists a queue, and hedges it if it's slower than usual for queue
    /// listings.
    pub async fn hedged_listing<T, F: Future<Output = Result<T>>>(
        &self,
        list: impl Fn() -> F,
    ) -> Result<T> {
        let list = &list;
        let timed = move || async move {
            let began = self.now();
            let result = list().await;
            // Count slow failures too: if listings always time out, that is their usual latency. A
            // fast error says nothing about how long a response takes.
            let took = self.now().since(began);
            if result.is_ok() || took > self.hedge_delay(Class::Listing) {
                self.listing_rtt.lock().on_response(took);
            }
            result
        };
        self.hedged_by_copy(Class::Listing, timed, Result::is_ok).await
    }

    /// Runs `request`, and runs it again concurrently if it's slow. An error from `request` must
    /// not be a promise that it had no effect, since the other attempt may still be applied.
    pub async fn hedged_by_copy<T, F: Future<Output = T>>(
        &self,
        class: Class,
        request: impl Fn() -> F,
        is_clear: impl Fn(&T) -> bool,
    ) -> T {
        let copy = || Some(request().map(Some));
        self.hedged(class, &request, copy, |result| Certainty::clear_if(is_clear(result))).await
    }

    /// Runs `original`. If it's slow, [races](hedge::race) it against the request that `copy`
    /// returns.
    pub async fn hedged<T, F: Future<Output = T>, C: Future<Output = Option<T>>>(
        &self,
        class: Class,
        original: impl Fn() -> F,
        copy: impl FnOnce() -> Option<C>,
        certainty: impl Fn(&T) -> Certainty,
    ) -> T {
        // Don't hedge the read-back of a request that is itself a copy.
        if !self.hedges || HedgedAttempt::current().is_some_and(|attempt| attempt.is_copy()) {
            return original().await;
        }
        let budget = &self.hedge_budgets[class as usize];
        budget.on_request();

        let copy_if_allowed = move || {
            let access = if class == Class::Write { Access::Write } else { Access::Read };
            if self.limiter.as_ref().is_some_and(|limiter| !limiter.has_free_slot(access)) {
                return None;
            }
            let copy = copy()?;
            if budget.try_spend() { Some(copy) } else { None }
        };
        // Box the race, so that it doesn't enlarge the futures of requests to an in-memory store.
        let delay = self.hedge_delay(class);
        Box::pin(hedge::race(&*self.clock, class, delay, original(), copy_if_allowed, certainty))
            .await
    }

    /// Returns the limit on in-flight requests, if there is one.
    pub fn max_requests(&self) -> Option<usize> {
        self.limiter.as_ref().map(|limiter| limiter.slots)
    }

    fn hedge_delay(&self, class: Class) -> Duration {
        let rtt = match class {
            Class::Read => &self.read_rtt,
            Class::Write => &self.write_rtt,
            Class::Listing => &self.listing_rtt,
        };
        let usual = rtt.lock().usual();
        hedge::delay(usual, self.usual_read_time())
    }

    /// Waits for a request slot. The wait doesn't count towards the request's `timeout`.
    async fn wait_for_slot(
        &self,
        access: Access,
        timeout: Duration,
    ) -> Result<Slot<'_>, RequestError> {
        // With a long TTL, `timeout` can be hours. Shorten it so that an outage is detected sooner.
        let timeout = self.read_attempt_timeout(timeout);
        wait_for_slot(self.limiter.as_deref(), access, &*self.clock, timeout).await
    }

    /// Like [`wait_for_slot`](Self::wait_for_slot), but also gives up at the user's deadline, if
    /// any, since the transfers ahead of us can take minutes.
    async fn wait_for_transfer_slot(
        &self,
        access: Access,
        timeout: Duration,
        transfers: &Transfers,
    ) -> Result<Slot<'_>, RequestError> {
        // Allow the full timeout. On a saturated link, a few seconds without a response isn't an
        // outage.
        let slot = Box::pin(wait_for_slot(self.limiter.as_deref(), access, &*self.clock, timeout));
        let Some(deadline) = transfers.users_deadline() else { return slot.await };
        clock::timeout(&*self.clock, deadline.since(self.now()), slot).await.map_err(no_slot)?
    }

    /// Sends one request and updates the latency estimate. `timeout` is the caller's total timeout.
    async fn send<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        kind: RequestKind,
        timeout: Duration,
        request: impl FnOnce(Extensions) -> F,
    ) -> Result<(T, Option<ObservedResponse>), RequestError> {
        let attempt = self.attempt(kind, self.attempt_timeout(kind, timeout), request).await;
        self.learn_latency(kind, &attempt);
        attempt.result
    }

    /// Sends one request with exactly this `timeout`, and counts it in the metrics.
    ///
    /// `request` should attach the `Extensions` that it receives to its HTTP request.
    async fn attempt<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        kind: RequestKind,
        timeout: Duration,
        request: impl FnOnce(Extensions) -> F,
    ) -> Attempt<T> {
        // Only create an `Exchange` if our connector will fill it in. An empty one means "never
        // sent", so an applied write could be reported as failed. That rules out other backends,
        // and also unconditional deletes, for which `object_store` takes no extensions.
        let mut extensions = Extensions::new();
        let shared_exchange = match self.backend {
            Backend::Cloud { .. } if kind != RequestKind::Delete => {
                Some(Arc::clone(extensions.get_or_insert_default::<SharedExchange>()))
            }
            _ => None,
        };

        let sent = self.now();
        let answer = clock::timeout(&*self.clock, timeout, request(extensions)).await;
        // The elapsed time only exceeds the timeout if this process was suspended or its timer
        // fired late. That says nothing about the store, so it must not inflate later timeouts.
        let latency = self.now().since(sent).min(timeout);

        match (&self.limiter, &answer) {
            (Some(limiter), Ok(_)) => limiter.on_finished_in_time(),
            (Some(limiter), Err(_timed_out)) => limiter.on_timed_out(),
            (None, _) => {}
        }

        let mut exchange: Option<Exchange> =
            shared_exchange.map(|shared| std::mem::take(&mut *shared.lock()));
        // At any other endpoint, a proxy may have written the date (hazard H44).
        if let Some(Exchange { response: Some(response), .. }) = &mut exchange
            && providers::is_own_endpoint(&self.backend, response)
            && let Some(now) = &mut response.now
        {
            now.is_confirmed = true;
        }
        // The outer error is our own timeout, and the inner error comes from the client.
        let result = match answer {
            Ok(Ok(value)) => Ok((value, exchange.and_then(|exchange| exchange.response))),
            Ok(Err(error)) if kind == RequestKind::Delete => {
                Err(RequestError::classify_unobserved(error))
            }
            Ok(Err(error)) => Err(RequestError::classify(error, exchange, self.delivery)),
            Err(timed_out) => Err(RequestError::classify_by_exchange(timed_out.into(), exchange)),
        };

        self.requests_sent.fetch_add(1, Ordering::Relaxed);
        let outcome = result.as_ref().map_or_else(RequestError::metric_label, |_| "ok");
        metrics::counter!(
            "leaselock_store_requests_total",
            "kind" => kind.metric_label(),
            "outcome" => outcome,
        )
        .increment(1);

        Attempt { result, latency }
    }

    /// Returns the retry state that all of this store's readers share.
    pub fn retrier(&self) -> &ReadRetrier {
        &self.retrier
    }

    /// Sleeps between two requests.
    pub async fn pause_until(&self, resume: BootTime) {
        self.clock.sleep_until(resume).await;
    }
}

/// Waits for a slot in `limiter`, if the store has one.
///
/// # Errors
/// Fails if the store has stopped responding to the requests ahead of this one. This request is
/// then never sent.
async fn wait_for_slot<'a>(
    limiter: Option<&'a RequestLimiter>,
    access: Access,
    clock: &dyn Clock,
    timeout: Duration,
) -> Result<Slot<'a>, RequestError> {
    let Some(limiter) = limiter else { return Ok(Slot::default()) };
    limiter.wait_for_slot(access, clock, timeout).await.map_err(no_slot)
}

fn no_slot(timed_out: TimedOut) -> RequestError {
    RequestError::NotApplied {
        kind: ErrorKind::Unavailable,
        message: "timed out waiting to send the request: the store is not responding to earlier \
                  requests",
        cause: timed_out.into(),
    }
}

/// Returns the attributes for our own objects. They disable caching, because a stale cached record
/// would hide renewals and releases from readers.
pub fn uncached(content_type: &'static str) -> Attributes {
    let pairs = [(Attribute::ContentType, content_type), (Attribute::CacheControl, "no-store")];
    Attributes::from_iter(pairs)
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;
    use proto::storage::USUAL_REQUEST;

    use super::*;
    use crate::runtime::clock::SystemClock;
    use crate::runtime::rng::SystemRandomness;

    impl Transport {
        /// Creates a transport for an empty in-memory store that is treated as `backend`.
        pub(crate) fn in_memory(backend: Backend) -> Self {
            let opened = OpenedStore::custom(Arc::new(InMemory::new()), Path::default());
            Self::new(
                OpenedStore { backend, ..opened },
                Arc::new(SystemClock),
                Arc::new(SystemRandomness),
            )
        }
    }

    #[test]
    fn memory_and_directories_do_not_hedge() {
        assert!(Transport::in_memory(Backend::Custom).hedges);
        assert!(!Transport::in_memory(Backend::Memory).hedges);
        #[cfg(unix)]
        {
            let root = tempfile::tempdir().unwrap();
            let directory = crate::platform::DirectoryStore::open(root.path()).unwrap();
            assert!(!Transport::in_memory(Backend::Directory(directory)).hedges);
        }
    }

    #[tokio::test]
    async fn body_above_the_limit_is_left_out() {
        let transport = Transport::in_memory(Backend::Memory);
        let key = Path::from("x");
        let attributes = Attributes::new();
        transport
            .put(&key, "four".into(), PutMode::Create, attributes, USUAL_REQUEST)
            .await
            .unwrap();

        assert!(transport.get(&key, None, 4, USUAL_REQUEST).await.unwrap().body.is_some());
        assert!(transport.get(&key, None, 3, USUAL_REQUEST).await.unwrap().body.is_none());
    }
}
