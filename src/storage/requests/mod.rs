//! Every request to the object store: `GET`, `PUT`, `DELETE` and listings, each with a timeout.

pub(super) mod cause;
pub(super) mod failure;
pub(super) mod response;
pub(super) mod retry;
pub(super) mod write_pace;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt, future};
use http::Extensions;
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, GetOptions, ObjectMeta, ObjectStoreExt, PutMode, PutOptions,
};

use crate::runtime::backoff::{Backoff, RETRYING};
use crate::runtime::clock::timeout;
use crate::storage::requests::failure::{Failure, NOT_THE_STORE, WithoutETag};
use crate::storage::requests::response::{Exchange, ObservedResponse, SharedExchange};
use crate::storage::{Backend, RecordStore, StoreTimeBounds, Version};
use crate::types::error::{ErrorKind, Result};

/// The first and the shortest timeout. It applies while responses take less than a third of it.
pub(crate) const MIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times longer than the last response the next one may take.
const MARGIN: u32 = 3;
/// Up to this limit, the read after an unanswered write gets its whole limit at the first attempt.
const LONGEST_READ_BACK: Duration = Duration::from_secs(60);
/// How long a listing waits for its next object.
const LISTING_TIMEOUT: Duration = Duration::from_secs(20);

/// An object as it was read.
#[derive(Debug)]
pub(crate) struct FetchedObject {
    pub(crate) meta: ObjectMeta,
    pub(crate) attributes: Attributes,
    /// `None` if it is larger than the caller's limit.
    pub(crate) body: Option<Bytes>,
    /// The response, if our connector observed it.
    pub(crate) response: Option<ObservedResponse>,
    /// The store's time, if the response had a trustworthy date.
    pub(crate) now: Option<StoreTimeBounds>,
}

impl RecordStore {
    /// Writes an object under a condition. Waits for the response as long as the store usually needs, and at
    /// most for `limit`.
    pub(crate) async fn put(
        &self,
        key: &Path,
        body: Bytes,
        mode: PutMode,
        attributes: Attributes,
        limit: Duration,
    ) -> Result<Version, Failure> {
        let kind = if mode == PutMode::Create { "create" } else { "update" };
        let options = PutOptions { attributes: attributes.clone(), ..mode.into() };
        let request = |extensions| {
            self.objects.put_opts(key, body.clone().into(), PutOptions { extensions, ..options })
        };
        let (result, exchange) = match self.send(kind, limit, request).await {
            Err(Failure::Absent { .. }) => Err(Failure::Refused("nothing to update".into())),
            Err(failure) if failure.timed_out() => {
                // The read-back follows. A lease has no time to find its timeout by doubling.
                self.reads.lock().timed_out(limit.min(LONGEST_READ_BACK) / 3);
                Err(failure)
            }
            answer => answer,
        }?;
        let is_page = exchange.response.as_ref().is_some_and(|response| response.is_page);
        if result.e_tag.is_none() && result.version.is_none() && !is_page {
            return Err(Failure::Unclear(WithoutETag.into()));
        }
        let mut version = Version { e_tag: result.e_tag, version: result.version };
        if let Some(response) = exchange.response {
            if !response.is_usual() {
                let found = Box::pin(self.confirm(key, body, &attributes, limit)).await;
                version = found.ok_or_else(|| Failure::Unclear(NOT_THE_STORE.into()))?;
            }
            response.learn();
        }
        Ok(version)
    }

    /// Reads an object of up to `max_bytes`. A read that exceeds the store's usual response time is retried
    /// until `limit` has passed, because a read changes nothing.
    pub(crate) async fn get(
        &self,
        key: &Path,
        if_none_match: Option<String>,
        max_bytes: usize,
        limit: Duration,
    ) -> Result<FetchedObject, Failure> {
        let kind = if if_none_match.is_some() { "poll" } else { "get" };
        let options = &GetOptions { if_none_match, ..GetOptions::default() };
        let request = |extensions| async move {
            let options = GetOptions { extensions, ..options.clone() };
            let mut found = self.objects.get_opts(key, options).await?;
            let (meta, attributes) = (found.meta.clone(), std::mem::take(&mut found.attributes));
            let fits = meta.size <= max_bytes as u64;
            Ok((meta, attributes, if fits { Some(found.bytes().await?) } else { None }))
        };
        let end = self.clock.now().boot.plus(limit);
        let ((meta, attributes, body), Exchange { response, .. }) = loop {
            let left = end.since(self.clock.now().boot);
            match self.send(kind, left, request).await {
                Err(failure) if failure.timed_out() && self.clock.now().boot < end => {}
                Err(Failure::Absent { may_exist: true, .. }) if self.may_list(key, left).await => {
                    let cause = "the store lists this object, but does not find it";
                    return Err(Failure::Unclear(cause.into()));
                }
                // A refusal has no meaning for a read.
                Err(Failure::Refused(cause)) => return Err(Failure::Unclear(cause)),
                answer => break answer?,
            }
        };
        // Without an ETag or a version, no conditional write can replace the object.
        if meta.e_tag.is_none() && meta.version.is_none() {
            return Err(Failure::Unclear(WithoutETag.into()));
        }
        let now = response.as_ref().and_then(|response| response.now);
        Ok(FetchedObject { meta, attributes, body, response, now })
    }

    /// Deletes a scratch object or the record of an ended session, if the store permits it. No other record is
    /// ever deleted: this one means the same as none.
    pub(crate) async fn delete(&self, key: &Path, limit: Duration) {
        let deleted = timeout(&*self.clock, limit, self.objects.delete(key)).await;
        tracing::trace!(%key, ?deleted, "deleted an object");
    }

    /// Deletes an object. An absent object is no error.
    pub(crate) async fn try_delete(&self, key: &Path, limit: Duration) -> Result<()> {
        match self.send("delete", limit, |_| self.objects.delete(key)).await {
            Ok(_) | Err(Failure::Absent { .. }) => Ok(()),
            Err(failure) => Err(failure.into_error(key)),
        }
    }

    /// Lists all objects below `prefix`. An error is the last item. A store that sends nothing for
    /// [`LISTING_TIMEOUT`] is an error.
    pub(crate) fn list(&self, prefix: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let state = (self.objects.list(Some(prefix)), Arc::clone(&self.clock));
        let listing = stream::try_unfold(state, |(mut listing, clock)| async move {
            let next = timeout(&*clock, LISTING_TIMEOUT, listing.try_next()).await;
            let next = next.map_err(|late| Failure::Unclear(late.into()))?;
            Ok(next.map_err(Failure::of_listing)?.map(|meta| (meta, (listing, clock))))
        });
        let prefix = prefix.clone();
        listing.map_err(move |failure: Failure| failure.into_error(&prefix)).boxed()
    }

    /// Sends one request, and learns the store's response time from it.
    async fn send<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        kind: &'static str,
        limit: Duration,
        request: impl FnOnce(Extensions) -> F,
    ) -> Result<(T, Exchange), Failure> {
        let is_read = matches!(kind, "get" | "poll");
        let limit = self.timeout(is_read, limit);
        let mut extensions = Extensions::new();
        let shared = matches!(self.backend, Backend::Cloud { .. })
            .then(|| Arc::clone(extensions.get_or_insert_default::<SharedExchange>()));
        let sent = self.clock.now().boot;
        let answer = timeout(&*self.clock, limit, request(extensions)).await;
        // A pause of this process does not count: it says nothing about the store.
        let took = self.clock.now().boot.since(sent).min(limit);
        let exchange = shared.map(|shared| std::mem::take(&mut *shared.lock()));
        let result = match answer {
            Ok(Ok(value)) => Ok((value, exchange.unwrap_or_default())),
            Ok(Err(error)) => Err(Failure::of(error, exchange, self.is_direct)),
            Err(timed_out) => Err(Failure::unanswered(timed_out.into(), exchange)),
        };
        let outcome = result.as_ref().map_or_else(Failure::metric_label, |_| "ok");
        metrics::counter!("leaselock_store_requests_total", "kind" => kind, "outcome" => outcome)
            .increment(1);
        let mut times = if is_read { self.reads.lock() } else { self.writes.lock() };
        match &result {
            Err(failure) if failure.timed_out() => times.timed_out(limit),
            Err(Failure::Unclear(_) | Failure::NotApplied { .. }) => {}
            _ => times.responded(took),
        }
        result
    }

    /// Reads an object back after an unusual acknowledgement (hazard H30). Returns its version if it holds
    /// what was written.
    async fn confirm(
        &self,
        key: &Path,
        body: Bytes,
        attributes: &Attributes,
        limit: Duration,
    ) -> Option<Version> {
        let limit = self.timeout(false, limit);
        let object = self.get(key, None, body.len(), limit).await.ok()?;
        let mut metadata = attributes.iter().filter(|it| matches!(it.0, Attribute::Metadata(_)));
        let is_kept = metadata.all(|(name, value)| object.attributes.get(name) == Some(value));
        (is_kept && object.body == Some(body)).then(|| Version::of(&object.meta))
    }

    /// Whether the store lists the object at `key`, or fails to list (hazard H40).
    async fn may_list(&self, key: &Path, limit: Duration) -> bool {
        let mut before = key.to_string();
        before.pop();
        let listing = self.objects.list_with_offset(key.parent().as_ref(), &Path::from(before));
        let mut listing = listing.try_filter(|meta| future::ready(meta.location >= *key));
        let Ok(first) = timeout(&*self.clock, limit, listing.try_next()).await else { return true };
        match first.map_err(Failure::of_listing) {
            Ok(first) => first.is_some_and(|meta| meta.location == *key),
            Err(failure) => failure.into_error(key).kind() != ErrorKind::PermissionDenied,
        }
    }

    /// The timeout of one attempt within `limit`. It is the whole limit if no longer attempt could follow.
    fn timeout(&self, is_read: bool, limit: Duration) -> Duration {
        // A link that is slow for reads is also slow for writes, but not vice versa.
        let of_writes = if is_read { MIN_TIMEOUT } else { self.writes.lock().limit() };
        let usual = self.reads.lock().limit().max(of_writes);
        if limit <= usual.saturating_mul(2) { limit } else { usual }
    }

    /// How long to wait for one response to a read that the caller retries: at most `limit`.
    pub(crate) fn read_attempt_timeout(&self, limit: Duration) -> Duration {
        limit.min(self.reads.lock().limit())
    }

    /// How long a read usually takes; zero before the first.
    pub(crate) fn round_trip(&self) -> Duration {
        self.reads.lock().average.unwrap_or_default()
    }

    /// How long a write usually takes; zero before the first.
    pub(crate) fn write_time(&self) -> Duration {
        self.writes.lock().average.unwrap_or_default()
    }

    /// The pauses between attempts of a request that failed. The first one may last for a round trip, because
    /// stores that are far away limit the writes of an object to a few in a second.
    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(RETRYING.at_least(self.round_trip()), self.rng.clone())
    }
}

/// A timeout that follows the store, like TCP's retransmission timer (RFC 6298). A fixed one would be too short
/// for a slow link, or waste the whole limit on a lost packet.
#[derive(Debug, Default)]
pub(crate) struct ResponseTime {
    limit: Duration,
    /// The average, in which a response counts an eighth, as in TCP. `None` before the first response.
    average: Option<Duration>,
}

impl ResponseTime {
    /// How long to wait for the next response.
    fn limit(&self) -> Duration {
        self.limit.max(MIN_TIMEOUT)
    }

    /// Records that a response took this long.
    fn responded(&mut self, took: Duration) {
        self.limit = (self.limit - self.limit / 8).max(took.saturating_mul(MARGIN));
        self.average = Some(self.average.map_or(took, |average| average - average / 8 + took / 8));
    }

    /// Records that no response came within this time.
    fn timed_out(&mut self, after: Duration) {
        // Several requests may have timed out together: they must not double the limit more than once.
        self.limit = self.limit.max(after.saturating_mul(2));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_secs(6);

    #[test]
    fn slow_store_succeeds_at_the_second_attempt() {
        let mut timeout = ResponseTime::default();
        timeout.timed_out(timeout.limit());
        assert!(timeout.limit() > SLOW);
        timeout.responded(SLOW);
        assert_eq!(timeout.limit(), SLOW * MARGIN);
    }

    #[test]
    fn simultaneous_timeouts_count_once() {
        let mut timeout = ResponseTime::default();
        for _ in 0..8 {
            timeout.timed_out(MIN_TIMEOUT);
        }
        assert_eq!(timeout.limit(), MIN_TIMEOUT * 2);
    }

    #[test]
    fn timeout_falls_slowly_after_quick_responses() {
        let mut timeout = ResponseTime::default();
        timeout.responded(SLOW);
        timeout.responded(Duration::from_millis(1));
        assert!(timeout.limit() > SLOW);
        for _ in 0..32 {
            timeout.responded(Duration::from_millis(1));
        }
        assert_eq!(timeout.limit(), MIN_TIMEOUT);
    }
}
