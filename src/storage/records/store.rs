//! [`RecordStore`] reads and writes the records under one prefix.
//!
//! A lock is one small JSON object, its *record*. The whole protocol is built on two operations:
//!
//! - [`read`](RecordStore::read) is a `GET`, with `If-None-Match` if the caller has a cached
//!   version.
//! - [`compare_and_swap`](RecordStore::compare_and_swap) is a `PUT` of the whole record, with
//!   `If-Match` on the expected version, or `If-None-Match: *` if the record must not exist yet.
//!
//! The difficulty is that a response doesn't always reveal what happened. A write may be applied
//! even though it timed out or reported a failed precondition, and a response may come from a login
//! page instead of the store. This module reduces such cases to a few results that callers can rely
//! on: [`Read`] and [`WriteOutcome`].
//!
//! `RecordStore` itself only remembers whether updates can create objects, and counts inspections.
//! The rest of its mutable state is in four components:
//!
//! - [`Transport`] sends individual requests, chooses their timeouts and classifies their errors.
//! - [`Verifier`] tracks whether the store has been verified to honour conditional writes.
//! - [`StoreClock`] reads the store's clock.
//! - [`ReplicaWatch`] warns if the bucket is a replica of another.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::TryFutureExt;
use futures::stream::BoxStream;
use leaselock_io::backend::identity::StoreIdentity;
use leaselock_io::backend::version::{last_modified, version_of};
use leaselock_io::runtime::clock::{BootTime, Clock, WallTime};
use leaselock_io::time::store_clock::StoreClock;
use leaselock_io::transport::error::{OnAbsence, RequestError};
use leaselock_io::transport::hedge::Class;
use leaselock_io::transport::retry::{OnOutage, ReadRetrier};
use leaselock_io::transport::transfers::Transfers;
use leaselock_io::transport::{FetchedObject, Transport, uncached};
use object_store::ObjectMeta;
use object_store::path::{Path, PathPart};
use proto::record::{Kind, Mode, Record, RecordError, SalvagedFields, Ticket};
use proto::storage::{Read, RetryPolicy, Version, WriteOutcome};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::{HolderId, Nonce};
use proto::types::rng::Randomness;
use proto::types::token::FencingToken;
use tokio::sync::OnceCell;

use crate::storage::check::replica::ReplicaWatch;
use crate::storage::check::verifier::Verifier;
use crate::storage::key;
use crate::storage::objects::{
    self, ConflictingObject, FencedObject, NewObject, ObjectWrite, Padding,
};
use crate::storage::records::check::StoreCheck;
use crate::storage::records::latency::Latency;
use crate::storage::records::listing::ListedRecord;
use crate::storage::records::time::StoreTime;
use crate::storage::records::{codec, listing, tickets};
use crate::storage::write::attempt::ConditionalWrite;
use crate::storage::write::read_back::{Found, Retries};

/// The concurrent request limit assumed for a store that has none. It's the default on most hosts.
const USUAL_MAX_REQUESTS: usize = 128;

/// The records under one prefix of an object store.
#[derive(Debug)]
pub(crate) struct RecordStore {
    // These four fields never change, and higher layers read them directly.
    pub(crate) prefix: Path,
    /// `None` for in-memory stores and user-supplied clients, which have no address.
    pub(crate) identity: Option<StoreIdentity>,
    /// This host's clocks. The simulation replaces both these and `rng`.
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<dyn Randomness>,

    pub(in crate::storage) transport: Transport,
    pub(in crate::storage) verifier: Verifier,
    store_clock: StoreClock,
    replica: ReplicaWatch,
    /// Whether updating a missing object creates it. Determined on first use.
    updates_create: OnceCell<bool>,
    /// Number of records read for display.
    inspections: AtomicU64,
}

impl RecordStore {
    pub(in crate::storage) fn new(
        transport: Transport,
        verifier: Verifier,
        identity: Option<StoreIdentity>,
    ) -> Self {
        Self {
            prefix: transport.prefix().clone(),
            identity,
            clock: Arc::clone(transport.clock()),
            rng: Arc::clone(transport.rng()),
            transport,
            verifier,
            store_clock: StoreClock::default(),
            replica: ReplicaWatch::default(),
            updates_create: OnceCell::new(),
            inspections: AtomicU64::new(0),
        }
    }

    pub(crate) fn check(&self) -> StoreCheck<'_> {
        StoreCheck { transport: &self.transport, verifier: &self.verifier, replica: &self.replica }
    }

    pub(crate) fn time(&self) -> StoreTime<'_> {
        StoreTime { transport: &self.transport, store_clock: &self.store_clock }
    }

    pub(crate) fn latency(&self) -> Latency<'_> {
        Latency { transport: &self.transport }
    }

    /// Whether any given name definitely refers to the same record in both stores. A store without
    /// an identity, such as an in-memory one, matches only itself.
    pub(crate) fn has_same_records(&self, other: &Self) -> bool {
        let has_same_identity = self.identity.is_some() && self.identity == other.identity;
        std::ptr::eq(self, other) || (has_same_identity && self.prefix == other.prefix)
    }

    pub(crate) fn count_inspection(&self) {
        self.inspections.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn inspections(&self) -> u64 {
        self.inspections.load(Ordering::Relaxed)
    }

    pub(crate) fn requests_sent(&self) -> u64 {
        self.transport.requests_sent()
    }

    /// Returns the underlying client, bypassing the transport. Used by tests against real buckets.
    #[cfg(feature = "__internals")]
    pub(crate) fn raw_client(&self) -> Arc<dyn object_store::ObjectStore> {
        self.transport.raw_client()
    }

    // Records.

    /// Reads the record at `key`. If it still has the `cached` version, only reports that it's
    /// unchanged.
    ///
    /// # Errors
    /// Fails if the request fails or the response doesn't appear to come from the store. A corrupt
    /// record isn't an error; it's reported in [`Read::corruption`].
    pub(crate) async fn read(
        &self,
        key: &Path,
        cached: Option<&Version>,
        on_absence: OnAbsence,
        timeout: Duration,
    ) -> Result<Read> {
        let if_none_match = cached.and_then(Version::e_tag);
        let max_bytes = key::kind_of(key).max_bytes();

        // Take `received` after the response, because contenders use it to measure how long a lease
        // has gone unrenewed. The record may have been renewed while our request was in flight, so
        // measuring from the send would overstate the lease's age and cause an early takeover.
        let result = self.transport.get_hedged(key, if_none_match, max_bytes, timeout).await;
        let received = self.clock.now().boot;

        match result {
            Ok(object) => self.interpret_object(key, cached, &object, received, timeout).await,
            // The usual response to a poll: the record still has the `cached` version.
            Err(RequestError::NotModified { now }) if cached.is_some() => {
                Ok(Read::unchanged(received, now))
            }
            // We sent no condition, so "not modified" is meaningless. The caller has no cached
            // record to fall back on, and would retry forever.
            Err(RequestError::NotModified { .. }) => {
                let message = "the store responded to an unconditional read with 304 Not Modified";
                Err(Error::new(ErrorKind::UnfitStore, message))
            }
            Err(error @ RequestError::NotFound { now, .. }) if error.shows_absence(on_absence) => {
                Ok(Read::absent(received, now))
            }
            Err(error) => Err(error.into_error(key)),
        }
    }

    /// Converts a fetched object into a [`Read`] that holds either the record or a corruption
    /// report.
    pub(super) async fn interpret_object(
        &self,
        key: &Path,
        cached: Option<&Version>,
        object: &FetchedObject,
        received: BootTime,
        timeout: Duration,
    ) -> Result<Read> {
        let version = version_of(&object.meta);
        let last_modified = last_modified(&object.meta);

        self.replica.on_read(key, object);
        // A waiter can be admitted without writing anything, so its polls must also detect that
        // versioning was enabled. That takes two reads: a single object may date from before the
        // store check.
        if version.shows_versioning() && cached.is_some_and(|cached| !cached.shows_versioning()) {
            self.verifier.on_recent_write(&self.transport, &version);
        }

        // Some servers ignore `If-None-Match` and return the same version with status 200. Without
        // this test, every poll of such a server would look like another process's write.
        if cached.is_some_and(|cached| cached.is(&version)) {
            return Ok(Read::unchanged(received, object.now));
        }

        // The transport omits a body that is too large for a record. Treat that as corruption.
        let decoded = match &object.body {
            Some(body) => codec::decode(&self.transport, key, body, timeout).await?,
            None => Err(RecordError::oversized(object.meta.size, key::kind_of(key).max_bytes())),
        };
        let read =
            Read { version: Some(version), last_modified, ..Read::absent(received, object.now) };

        match decoded {
            Ok(mut record) => {
                // A body that parses as a record can't be a proxy's error page. Remember this
                // response's headers so that we can recognise responses that aren't from the store.
                if let Some(response) = &object.response {
                    response.learn_as_authentic();
                }
                // The version has changed, so another process has probably written the record. If
                // we're pacing our writes to it, skip the next pause, which would only delay the
                // processes that alternate with us.
                if cached.is_some() {
                    self.transport.pacer().on_foreign_write(key);
                }
                // Save `Last-Modified` in the entries. Our next write will update the object's,
                // even if it only adds a waiter, and would otherwise make a dead holder's lease
                // look renewed (hazard H45).
                if let Some(last_modified) = last_modified {
                    record.save_last_modified(last_modified);
                }
                Ok(Read { record: Some(Arc::new(record)), ..read })
            }
            // This is more likely a login page than a corrupt record, so fail the read. Callers
            // retry a failed read, but would treat corruption as a fact about the record (hazard
            // H30).
            Err(_) if object.is_suspect() => {
                Err(RequestError::not_from_the_store().into_error(key))
            }
            Err(error) => {
                // The store really does hold these bytes. Report their version and any fields that
                // still parse, so that an operator's break can replace them.
                let salvaged = object.body.as_deref().map_or_default(SalvagedFields::from_bytes);
                Ok(Read { corruption: Some(Box::new((error, salvaged))), ..read })
            }
        }
    }

    /// Writes `record` if the object still has the `expected` version, or if it doesn't exist and
    /// `expected` is `None`. This is the only function that writes a record that is in use.
    ///
    /// `record` must have a fresh nonce, which is how we recognise this write if we have to read it
    /// back.
    pub(crate) async fn compare_and_swap(
        &self,
        key: &Path,
        expected: Option<&Version>,
        record: &Record,
        policy: RetryPolicy,
    ) -> WriteOutcome {
        let body = match codec::encode(&self.transport, key, record, policy.request).await {
            Ok(body) => body,
            // The record is too large, otherwise unreadable, or out of tokens. Nothing was sent, so
            // the write has definitely failed.
            Err(error) => return WriteOutcome::Failed(error),
        };
        let write = ConditionalWrite {
            key,
            expected,
            body,
            attributes: uncached("application/json"),
            kms_key: None,
            transfers: None,
        };
        self.send_hedged(&write, record.nonce, policy).await
    }

    /// Determines the outcome of a record write whose first attempt ended in `error`.
    ///
    /// Even "precondition failed" may be the response to a duplicate of our own write, so we read
    /// the record and look for our `nonce`. If it's there, the write was applied. Without this
    /// read, we could mistake our own entry for another contender's (hazard H1).
    pub(super) async fn read_back(
        &self,
        write: &ConditionalWrite<'_>,
        nonce: Nonce,
        error: RequestError,
        policy: RetryPolicy,
    ) -> WriteOutcome {
        let read =
            |timeout| self.read(write.key, None, write.on_absence(), timeout).map_ok(Box::new);

        let mut retries = Retries::new(&self.transport, policy);
        let outcome =
            retries.resolve(&self.verifier, write, error, read, |read| Found::in_read(read, nonce));
        outcome.await
    }

    /// Deletes an ended ticket, ignoring failures.
    ///
    /// An ended ticket is equivalent to a missing one, so leaving it is harmless. Never use this on
    /// a lock's record, which may have gained a holder in the meantime.
    pub(crate) async fn delete(&self, key: &Path, timeout: Duration) {
        self.transport.delete_best_effort(key, timeout).await;
    }

    /// Recursively lists all objects under `folder`, whether or not they're records. Retries
    /// through a short outage, and ends after any other error.
    pub(crate) fn list(&self, folder: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.transport.list_matching(folder, &PathPart::default(), OnOutage::Retry)
    }

    /// Lists the records whose names start with `prefix`. See [`listing::list`].
    pub(crate) fn list_records(&self, prefix: &str) -> BoxStream<'static, Result<ListedRecord>> {
        listing::list(&self.transport, prefix)
    }

    // The user's own objects.

    /// Reads a fenced user object, separating its content from the fencing token and write ids in
    /// its metadata. Returns `None` if it doesn't exist. Retries outages as `policy` allows.
    pub(crate) async fn read_object(
        &self,
        path: &Path,
        on_absence: OnAbsence,
        policy: RetryPolicy,
        transfers: &Transfers,
    ) -> Result<Option<FencedObject>> {
        objects::read(&self.transport, path, on_absence, policy, transfers).await
    }

    /// Writes a fenced user object if it still has the `expected` version, or if it doesn't exist
    /// and `expected` is `None`. The caller must already have compared fencing tokens for that
    /// version.
    ///
    /// `padding` says which content may be padded on stores such as S3, where an identical body
    /// would keep its ETag and let a former holder's write succeed. See [`ObjectWrite`].
    pub(crate) async fn compare_and_swap_object(
        &self,
        path: &Path,
        expected: Option<&Version>,
        new: &NewObject,
        padding: Padding,
        policy: RetryPolicy,
        transfers: &Transfers,
    ) -> WriteOutcome<ConflictingObject> {
        let write = ObjectWrite { path, expected, new, padding };
        let outcome =
            write.compare_and_swap(&self.transport, &self.verifier, policy, transfers).await;

        // This write may have revealed that the bucket has changed since its check. Unless the
        // store passes again, the write may have overwritten a later holder's.
        if matches!(outcome, WriteOutcome::Applied(_))
            && let Err(error) = self.check().ensure_unchanged().await
        {
            return WriteOutcome::Unknown(error);
        }
        outcome
    }

    /// Returns how many listed records to process concurrently.
    ///
    /// This exceeds the share of the request limit that reads may use, so that more reads are
    /// always ready to go. Renewals have their own share.
    pub(crate) fn concurrent_records(&self) -> usize {
        self.transport.max_requests().unwrap_or(USUAL_MAX_REQUESTS) / 4 * 3
    }

    /// Returns the retrier for read-only calls.
    pub(crate) fn retrier(&self) -> &ReadRetrier {
        self.transport.retrier()
    }

    // Tickets, which make up the queue of a lock.

    /// Deletes the ticket at `key`, which ends the entries under it. Succeeds if it doesn't exist.
    ///
    /// # Errors
    /// After an error, the ticket may still exist.
    pub(crate) async fn delete_ticket(&self, key: &Path, timeout: Duration) -> Result<()> {
        debug_assert!(key::ticket_at(key).is_some(), "a record needs a conditional delete");
        // Ticket names are never reused, so a hedged copy is harmless however late it arrives.
        let delete = || self.transport.delete(key, timeout);
        self.transport.hedged_by_copy(Class::Write, delete, Result::is_ok).await
    }

    /// Lists the tickets queued for the lock at `lock`. See [`tickets::list`].
    pub(crate) async fn list_tickets(
        &self,
        lock: &Path,
        from: Option<WallTime>,
        timeout: Duration,
    ) -> Result<Vec<(Ticket, Option<WallTime>)>> {
        self.transport.hedged_listing(|| tickets::list(&self.transport, lock, from, timeout)).await
    }

    // Other processes' tickets.

    /// Deletes another process's ticket, which must already have been ended by a write. `version`
    /// can be any version that the ticket has had.
    ///
    /// Ticket names are never reused, so the delete is unconditional. But the owner may just be
    /// frozen, and send a late renewal. If that would recreate the ticket on this store, we leave
    /// the ticket in place so that the renewal finds it ended (hazard H66).
    ///
    /// # Errors
    /// After an error, the ticket may still exist, which is harmless.
    pub(crate) async fn delete_ended_ticket(
        &self,
        key: &Path,
        version: &Version,
        timeout: Duration,
    ) -> Result<()> {
        debug_assert_eq!(key::kind_of(key), Kind::Ticket, "a lock needs a conditional deletion");
        if may_be_renewed_late(key) {
            let test = || self.does_update_create_ticket(key, version, timeout);
            if *self.updates_create.get_or_try_init(test).await? {
                return Ok(());
            }
        }
        self.transport.delete(key, timeout).await
    }

    /// Whether we already know that [`delete_ended_ticket`](Self::delete_ended_ticket) would leave
    /// the ticket at `key` in place.
    pub(crate) fn keeps_ended_ticket(&self, key: &Path) -> bool {
        may_be_renewed_late(key) && self.updates_create.get() == Some(&true)
    }

    /// Runs [`does_update_create`](Self::does_update_create) on an unused ticket key next to
    /// `model`. A process that deletes tickets has permission there, but may not have it for
    /// scratch objects.
    async fn does_update_create_ticket(
        &self,
        model: &Path,
        version: &Version,
        timeout: Duration,
    ) -> Result<bool> {
        let id = HolderId::from_random(self.rng.bits());
        // If we can't run the test, assume yes. That's the safe answer, since it keeps the ended
        // ticket.
        let Some(key) = key::ticket_key_with_id(model, id) else { return Ok(true) };
        let until = self.clock.now().boot.plus(timeout);
        let policy = RetryPolicy {
            request: timeout,
            until,
            attempts: 1,
            throttling_retry_timeout: Duration::ZERO,
        };

        let creates = self.does_update_create(&key, version, policy).await?;
        if creates {
            self.delete(&key, timeout).await;
        }
        Ok(creates)
    }

    /// Tests whether updating a missing object creates it, as it did on MinIO until 2025.
    ///
    /// `version` can be any version that the store has issued. If this returns true, an object now
    /// exists at `missing`, and the caller must delete it.
    ///
    /// # Errors
    /// Fails if the store gives no definite response.
    pub(in crate::storage) async fn does_update_create(
        &self,
        missing: &Path,
        version: &Version,
        policy: RetryPolicy,
    ) -> Result<bool> {
        let record = self.empty_record(missing);
        let body = codec::encode(&self.transport, missing, &record, policy.request).await?;
        let attributes = uncached("application/json");
        let write = ConditionalWrite {
            key: missing,
            expected: Some(version),
            body,
            attributes,
            kms_key: None,
            transfers: None,
        };

        // Only an explicit rejection counts as "no". Don't use `compare_and_swap`: it assumes that
        // updates can't create objects, so it would also report a conflict for a lost request.
        let is_accepted = |_timeout| async {
            match write.send(&self.transport, &self.verifier, policy).await {
                Ok(_) => Ok(true),
                Err(error) if error.is_precondition_failure() => Ok(false),
                Err(error) => Err(error.into_error(missing)),
            }
        };
        let mut retries = Retries::new(&self.transport, policy);
        if retries.read(is_accepted, Error::is_transient).await? {
            return Ok(true);
        }

        // The store may have rejected a duplicate after the original created the object (hazard
        // H1).
        let read = |timeout| self.read(missing, None, OnAbsence::Act, timeout);
        let found = retries.read(read, Error::is_transient).await?;
        Ok(matches!(Found::in_read(&found, record.nonce), Found::OurWrite(_)))
    }

    /// Returns a record with no holders, for use in probes.
    pub(in crate::storage) fn empty_record(&self, key: &Path) -> Record {
        let mut record = Record::free(key::kind_of(key), 1, FencingToken::ZERO);
        record.nonce = Nonce::from_random(self.rng.bits());
        record
    }
}

/// Whether the owner of the ticket at `key` might try to renew it after its deadline. This never
/// happens to an exclusive waiter's ticket, because that waiter gets its own lease as a holder.
fn may_be_renewed_late(key: &Path) -> bool {
    key::ticket_at(key).is_none_or(|ticket| ticket.mode == Mode::Shared)
}

#[cfg(test)]
mod tests {
    use object_store::ObjectStoreExt;
    use object_store::memory::InMemory;

    use super::*;
    use crate::storage::open;

    const TIMEOUT: Duration = Duration::from_secs(5);

    #[tokio::test]
    async fn read_tells_absent_corrupt_and_unchanged_objects_apart() {
        let objects = Arc::new(InMemory::new());
        let (store, _) = open::object_store(objects.clone(), Default::default()).unwrap();
        let key = Path::from("x.lock");

        let absent = store.read(&key, None, OnAbsence::Report, TIMEOUT).await.unwrap();
        assert!(absent.version.is_none() && absent.corruption.is_none());

        objects.put(&key, "not a record".into()).await.unwrap();
        let corrupt = store.read(&key, None, OnAbsence::Report, TIMEOUT).await.unwrap();
        assert!(corrupt.record.is_none() && corrupt.corruption.is_some());

        let again =
            store.read(&key, corrupt.version.as_ref(), OnAbsence::Act, TIMEOUT).await.unwrap();
        assert!(again.is_unchanged);
    }
}
