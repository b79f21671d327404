//! [`RecordStore`]: reads and writes the records below one prefix.
//!
//! A lock is one small JSON object, its *record*. [`RecordStore`] offers the two operations on
//! which the whole protocol rests:
//!
//! - [`read`](RecordStore::read) is a `GET`, with `If-None-Match` if the caller has a version.
//! - [`compare_and_swap`](RecordStore::compare_and_swap) is a `PUT` of the whole record, with
//!   `If-Match` on the expected version, or with `If-None-Match: *` if there must be no record yet.
//!
//! Both are harder than they look, because a response does not always tell what happened. A write
//! may be applied although it timed out, or although we were told that its condition failed, and a
//! response may come from a login page instead of the store. This file sorts such cases into the
//! few results that callers can rely on, [`Read`] and [`WriteOutcome`].
//!
//! `RecordStore` itself only remembers whether updates can create objects. Four parts have the rest
//! of its changing state:
//!
//! - [`Transport`] sends single requests, chooses their timeouts and classifies their errors.
//! - [`Verifier`] knows whether the store has been verified to honour conditional writes.
//! - [`StoreClock`] tells the time by the store's clock.
//! - [`ReplicaWatch`] warns if the bucket is a replica of another.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::TryFutureExt;
use futures::stream::BoxStream;
use object_store::ObjectMeta;
use object_store::path::{Path, PathPart};
use proto::record::{Kind, Mode, Record, RecordError, SalvagedFields, Ticket};
use proto::storage::{Read, RetryPolicy, StoreTimeBounds, Version, WriteOutcome};
use proto::types::backoff::Backoff;
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::{HolderId, Nonce};
use proto::types::rng::Randomness;
use proto::types::token::FencingToken;
use tokio::sync::OnceCell;

use crate::runtime::clock::{BootTime, Clock, WallTime};
use crate::storage::backend::identity::StoreIdentity;
use crate::storage::backend::version::{last_modified, version_of};
use crate::storage::check::diagnosis::{Diagnosis, Steps};
use crate::storage::check::replica::ReplicaWatch;
use crate::storage::check::verifier::{Purpose, Verifier};
use crate::storage::objects::{
    self, ConflictingObject, FencedObject, NewObject, ObjectWrite, Padding,
};
use crate::storage::records::listing::ListedRecord;
use crate::storage::records::{codec, listing, tickets};
use crate::storage::time::store_clock::{self, StoreClock};
use crate::storage::transport::error::{OnAbsence, RequestError};
use crate::storage::transport::hedge::Class;
use crate::storage::transport::retry::{OnOutage, ReadRetrier};
use crate::storage::transport::transfers::Transfers;
use crate::storage::transport::{FetchedObject, Transport, uncached};
use crate::storage::write::attempt::ConditionalWrite;
use crate::storage::write::read_back::{Found, Retries};
use crate::storage::{check, key};

/// The bound on requests that we assume for a store without one. It is the default on most hosts.
const USUAL_MAX_REQUESTS: usize = 128;

/// The records below one prefix of an object store.
#[derive(Debug)]
pub(crate) struct RecordStore {
    // These four never change, and the layers above read them directly.
    pub(crate) prefix: Path,
    /// `None` for a store in memory and for the caller's own, which have no address.
    pub(crate) identity: Option<StoreIdentity>,
    /// The clocks of this host. A simulation replaces them, and the randomness too.
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<dyn Randomness>,

    pub(in crate::storage) transport: Transport,
    pub(in crate::storage) verifier: Verifier,
    store_clock: StoreClock,
    replica: ReplicaWatch,
    /// Whether the store takes the update of a missing object for a creation, once we have had to
    /// find that out.
    updates_create: OnceCell<bool>,
    /// How many records have been read for display.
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

    /// Whether a name certainly means the same record in both. A store without an identity, such
    /// as one in memory, is only the same as itself.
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

    /// The client below the transport, for the tests of real buckets.
    #[cfg(feature = "__internals")]
    pub(crate) fn raw_client(&self) -> Arc<dyn object_store::ObjectStore> {
        self.transport.raw_client()
    }

    // Records.

    /// Reads the record at `key`, or only confirms that it still has the version `cached`.
    ///
    /// # Errors
    /// The request failed, or the response does not seem to come from the store. A corrupt record
    /// is not an error, but is reported in [`Read::corruption`].
    pub(crate) async fn read(
        &self,
        key: &Path,
        cached: Option<&Version>,
        on_absence: OnAbsence,
        timeout: Duration,
    ) -> Result<Read> {
        let if_none_match = cached.and_then(Version::e_tag);
        let max_bytes = key::kind_of(key).max_bytes();

        // Contenders measure a holder's silence from `received`, so we take it after the response.
        // The record may have been renewed while our request was in flight. Measured from the
        // sending, that lease would seem older than it is, and would be taken over too early.
        let result = self.transport.get_hedged(key, if_none_match, max_bytes, timeout).await;
        let received = self.clock.now().boot;

        match result {
            Ok(object) => self.interpret_object(key, cached, &object, received, timeout).await,
            // The usual answer to a poll: the record still has the version `cached`.
            Err(RequestError::NotModified { now }) if cached.is_some() => {
                Ok(Read::unchanged(received, now))
            }
            // We sent no condition, so there is no version that could be unchanged. The caller has
            // no record to fall back on, and could only ask again forever.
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

    /// Turns the object that a read has returned into a record, or into a report of corruption.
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
        // A waiter can be admitted without a write of its own, so its polls have to notice a change
        // too. A single read would not tell, because its object may be from an earlier time.
        if version.shows_versioning() && cached.is_some_and(|cached| !cached.shows_versioning()) {
            self.verifier.on_recent_write(&self.transport, &version);
        }

        // Some servers ignore `If-None-Match`, and send the same version again with status 200.
        // Without this test, each poll of such a server would look like a write by somebody else.
        if cached.is_some_and(|cached| cached.is(&version)) {
            return Ok(Read::unchanged(received, object.now));
        }

        // The transport leaves out a body that is too large for a record, and that counts as
        // corrupt.
        let decoded = match &object.body {
            Some(body) => codec::decode(&self.transport, key, body, timeout).await?,
            None => Err(RecordError::oversized(object.meta.size, key::kind_of(key).max_bytes())),
        };
        let read =
            Read { version: Some(version), last_modified, ..Read::absent(received, object.now) };

        match decoded {
            Ok(mut record) => {
                // A body that parses as a record cannot be a proxy's error page. We remember the
                // headers of this response, to recognise those that are not the store's.
                if let Some(response) = &object.response {
                    response.learn_as_authentic();
                }
                // The caller knew another version, so most likely somebody else has written since.
                // If we are spacing out our writes of this record, the next one goes without a
                // pause, which would only delay the processes that take turns with us.
                if cached.is_some() {
                    self.transport.pacer().on_foreign_write(key);
                }
                // Our next write will give the object a new `Last-Modified`, even if it only adds
                // a waiter. The entries keep the old one, or a dead holder's lease would seem to
                // have been renewed by every such write (hazard H45).
                if let Some(last_modified) = last_modified {
                    record.save_last_modified(last_modified);
                }
                Ok(Read { record: Some(Arc::new(record)), ..read })
            }
            // This is more likely a login page than a corrupt record. Callers retry a failed read,
            // but would act on corruption as a fact about the record (hazard H30).
            Err(_) if object.is_suspect() => {
                Err(RequestError::not_from_the_store().into_error(key))
            }
            Err(error) => {
                // The store really holds these bytes. We report their version and whatever fields
                // still parse, so that an operator's break can replace them.
                let salvaged =
                    object.body.as_deref().map(SalvagedFields::from_bytes).unwrap_or_default();
                Ok(Read { corruption: Some(Box::new((error, salvaged))), ..read })
            }
        }
    }

    /// Writes `record` if the object still has the `expected` version, or if it is absent and
    /// `expected` is `None`. No other function writes a record that is in use.
    ///
    /// The record must have a fresh nonce, because that is how we recognise this write when we
    /// have to read it back.
    pub(crate) async fn compare_and_swap(
        &self,
        key: &Path,
        expected: Option<&Version>,
        record: &Record,
        policy: RetryPolicy,
    ) -> WriteOutcome {
        let body = match codec::encode(&self.transport, key, record, policy.request).await {
            Ok(body) => body,
            // The record is too large or otherwise unreadable, or its tokens are used up. Nothing
            // was sent, so the failure is certain.
            Err(error) => return WriteOutcome::Failed(error),
        };
        let write = ConditionalWrite {
            key,
            expected,
            body,
            attributes: uncached("application/json"),
            transfers: None,
        };
        self.send_hedged(&write, record.nonce, policy).await
    }

    /// Finds the outcome of a record's write whose first attempt ended in `error`.
    ///
    /// Even "precondition failed" may be the response to a duplicate of our own write. If we find
    /// our `nonce` in the store, the write was applied. Without this, we would take our own entry
    /// for a rival's success (hazard H1).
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

    /// Tries to delete the record of a ticket that has ended, and ignores failures.
    ///
    /// Such a record means the same as none, so it does no harm if it stays. The record of a lock
    /// must never be deleted in this way, because a holder may have entered it meanwhile.
    pub(crate) async fn delete(&self, key: &Path, timeout: Duration) {
        self.transport.delete_best_effort(key, timeout).await;
    }

    /// Lists all objects below `folder`, also those in its subfolders and those that are no
    /// records. It tolerates a short outage, and ends after any other error.
    pub(crate) fn list(&self, folder: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.transport.list_matching(folder, &PathPart::default(), OnOutage::Retry)
    }

    /// The records whose names start with `prefix`. See [`listing::list`].
    pub(crate) fn list_records(&self, prefix: &str) -> BoxStream<'static, Result<ListedRecord>> {
        listing::list(&self.transport, prefix)
    }

    // The user's own objects.

    /// Reads one of the user's fenced objects, and separates its content from the fencing token and
    /// write ids in its metadata. `None` if it is absent. Outages are retried as `policy` allows.
    pub(crate) async fn read_object(
        &self,
        path: &Path,
        on_absence: OnAbsence,
        policy: RetryPolicy,
        transfers: &Transfers,
    ) -> Result<Option<FencedObject>> {
        objects::read(&self.transport, path, on_absence, policy, transfers).await
    }

    /// Writes one of the user's fenced objects if it still has the `expected` version, or is absent
    /// if that is `None`. It does not compare fencing tokens: the caller has done that for this
    /// version. `padding` says which content may be padded on stores such as S3, where an equal body
    /// would keep its ETag and so let a former holder's write succeed. See [`ObjectWrite`].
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

        // This very write may have shown that the bucket has changed since its check. Unless it
        // passes again, the write may have replaced that of a later holder.
        if matches!(outcome, WriteOutcome::Applied(_))
            && let Err(error) = self.ensure_unchanged().await
        {
            return WriteOutcome::Unknown(error);
        }
        outcome
    }

    /// How many listed records to work on at a time. It is more than the share of reads in the bound on
    /// requests, so that the next ones are ready. Renewals have a share of their own.
    pub(crate) fn concurrent_records(&self) -> usize {
        self.transport.max_requests().unwrap_or(USUAL_MAX_REQUESTS) / 4 * 3
    }

    /// The retries of calls that only read.
    pub(crate) fn retrier(&self) -> &ReadRetrier {
        self.transport.retrier()
    }

    // Tickets, which make up the queue of a lock.

    /// Deletes the ticket at `key`, which ends the entries under it. An absent one is no error.
    ///
    /// # Errors
    /// The ticket may still exist.
    pub(crate) async fn delete_ticket(&self, key: &Path, timeout: Duration) -> Result<()> {
        debug_assert!(key::ticket_at(key).is_some(), "a record needs a conditional delete");
        // No ticket's name is used twice, so a copy does no harm however late it arrives.
        let delete = || self.transport.delete(key, timeout);
        self.transport.hedged_by_copy(Class::Write, delete, Result::is_ok).await
    }

    /// The tickets in the queue of the lock at `lock`. See [`tickets::list`].
    pub(crate) async fn list_tickets(
        &self,
        lock: &Path,
        from: Option<WallTime>,
        timeout: Duration,
    ) -> Result<Vec<(Ticket, Option<WallTime>)>> {
        self.transport.hedged_listing(|| tickets::list(&self.transport, lock, from, timeout)).await
    }

    // The tickets of other processes.

    /// Deletes the record of another owner's ticket, which a write must have ended.
    /// `version` is any version that this record has had.
    ///
    /// No ticket's name is used twice, so the deletion needs no condition. But the owner may only
    /// be paused, and send a late renewal. Where that would create the record again, we leave it,
    /// so that the renewal finds it ended (hazard H66).
    ///
    /// # Errors
    /// The record may still exist, which does no harm.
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

    /// Whether we know already that [`delete_ended_ticket`](Self::delete_ended_ticket) would
    /// leave the record at `key`.
    pub(crate) fn keeps_ended_ticket(&self, key: &Path) -> bool {
        may_be_renewed_late(key) && self.updates_create.get() == Some(&true)
    }

    /// Asks [`does_update_create`](Self::does_update_create) about a ticket that nobody uses, beside
    /// the one at `model`. Whoever deletes that one has the rights for it, but perhaps not for
    /// scratch objects.
    async fn does_update_create_ticket(
        &self,
        model: &Path,
        version: &Version,
        timeout: Duration,
    ) -> Result<bool> {
        let id = HolderId::from_random(self.rng.bits());
        // If we cannot ask, the cautious answer keeps the ended ticket.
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

    /// Finds out whether the store takes the update of a missing object for a creation, as MinIO
    /// did until 2025. `version` is any that the store has issued. If the answer is yes, there is
    /// now an object at `missing`, which the caller deletes.
    ///
    /// # Errors
    /// The store gave no clear answer.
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
            transfers: None,
        };

        // Only the store's own refusal counts as a no. `compare_and_swap` would also report a conflict
        // if the request had been lost, because it assumes that no update can create an object.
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

        // The refusal may be that of a duplicate, whose original has created the object (hazard H1).
        let read = |timeout| self.read(missing, None, OnAbsence::Act, timeout);
        let found = retries.read(read, Error::is_transient).await?;
        Ok(matches!(Found::in_read(&found, record.nonce), Found::OurWrite(_)))
    }

    /// A record without holders, with which we try the store out.
    pub(in crate::storage) fn empty_record(&self, key: &Path) -> Record {
        let mut record = Record::free(key::kind_of(key), 1, FencingToken::ZERO);
        record.nonce = Nonce::from_random(self.rng.bits());
        record
    }

    // The check of whether the store honours conditional writes. `Verifier` has the details.

    /// Whether a write that admits a holder may be sent without a check of the store. That is so if
    /// this process or, by the cached result, another has seen it pass, and from the start for a
    /// local store or one for which the user vouches. A store that ignores conditions would give a
    /// lock two holders.
    pub(crate) fn is_verified(&self) -> bool {
        self.verifier.is_verified()
    }

    /// Whether a fenced object may be written without a check of the store. Besides honouring
    /// conditions, it must be known to keep metadata, which holds the fencing token.
    pub(crate) fn is_verified_for_objects(&self) -> bool {
        self.verifier.is_verified_for_objects()
    }

    /// Whether the user has turned the check off for a store that would otherwise have to pass it.
    pub(crate) fn skips_needed_check(&self) -> bool {
        self.verifier.is_trusted() && !self.transport.backend().is_local()
    }

    /// Whether a check for which writes wait is running. A quorum uses this to tell a member that
    /// is slow because of its check from one that does not answer.
    pub(crate) fn is_being_checked(&self) -> bool {
        self.verifier.is_being_checked()
    }

    /// How much of the time after `since` has gone into the latest check that the store has passed.
    ///
    /// That time counts towards no timeout. The machine sees to this within one acquisition, but a
    /// call that takes several steps has to extend the wait of each later step by it.
    pub(crate) fn check_time_since(&self, since: BootTime) -> Duration {
        self.verifier.check_time_since(since)
    }

    /// Checks the store, unless that has been done. Call it before a write that admits a holder.
    ///
    /// The check lets writers race on scratch objects, with hundreds of requests, because a store
    /// that ignores conditions would give a lock two holders. If another process is checking, we
    /// wait for its result. After a failure the next call checks again, unless the store has let
    /// two writers win.
    pub(crate) async fn ensure_verified(&self) -> Result<()> {
        self.verifier.ensure_verified(&self.transport).await
    }

    /// Checks the store again if a write has shown that it has changed since its pass (hazard H52).
    pub(crate) async fn ensure_unchanged(&self) -> Result<()> {
        if self.verifier.is_contradicted() {
            Box::pin(self.ensure_verified()).await?;
        }
        Ok(())
    }

    /// Repeats the check of the store whenever its pass has become stale or doubtful. This never
    /// returns, so drop the future when the store is no longer used.
    pub(crate) async fn keep_checked(&self) {
        self.verifier.keep_checked(&self.transport).await;
    }

    /// Runs the short check, unless that has been done. Call it before any other write of a record.
    ///
    /// It takes some 10 requests, so that a renewal need not wait for the full check, and finds out
    /// in which form the store wants its conditions. A cached pass of any age stands in for it.
    pub(crate) async fn ensure_basic_check(&self) -> Result<()> {
        self.verifier.ensure_basic_check(&self.transport).await
    }

    /// As [`ensure_verified`](Self::ensure_verified), but the store must also keep metadata. A
    /// fenced object has its token there, and without it a former holder could overwrite the
    /// object.
    pub(crate) async fn ensure_verified_for_objects(&self) -> Result<()> {
        self.verifier.ensure_verified_for_objects(&self.transport).await
    }

    /// Awaits `read`. The first time, it fetches the cached result of the check concurrently. That
    /// saves the first acquisition a round trip. A verified store skips the fetch.
    pub(crate) fn with_cache_prefetch<T>(
        &self,
        timeout: Duration,
        read: impl Future<Output = T>,
    ) -> impl Future<Output = T> {
        // An `async fn` would hold `read` a second time, and enlarge the future of every poll.
        self.verifier.with_cache_prefetch(&self.transport, timeout, read)
    }

    /// Checks the store whatever is known about it already, and remembers the result. A pass
    /// verifies the store for this process, and through the cache for others. A proof that it is unfit
    /// does the opposite. Any other failure removes the cached pass, but a process that has verified
    /// the store goes on using it.
    pub(in crate::storage) async fn diagnose(&self, purpose: Purpose) -> Steps {
        self.verifier.diagnose(&self.transport, purpose).await
    }

    /// Adds a warning to `diagnosis` if the bucket's records turn out to be replicas.
    pub(in crate::storage) async fn diagnose_replica(&self, diagnosis: &mut Steps) {
        self.replica.diagnose(&self.transport, diagnosis).await;
    }

    /// Waits at most `timeout` for another process with the same `name`, and races against it. Both
    /// write to the same scratch objects, which exposes a store whose conditions only exclude the
    /// clients of one host, mount or region from each other. The result is not remembered.
    pub(crate) async fn diagnose_together(&self, name: &str, timeout: Duration) -> Diagnosis {
        check::diagnosis::run_together(&self.transport, name, timeout).await
    }

    // The store's time. `StoreClock` has the details.

    /// By how much an age that was measured by the store's clock may be too large. Dates are
    /// rounded down, and may come from different hosts of the store. A contender waits this much
    /// longer, or it could take over a live lease.
    pub(crate) fn time_margin(&self) -> Duration {
        store_clock::margin(self.transport.backend())
    }

    /// The time `from_response` if there is one, or else the store's time if it costs no request.
    ///
    /// A cloud store tells its time only in responses, and the caller's own store only by a probe.
    /// For those, the result is `None` without `from_response`.
    pub(crate) async fn time_without_request(
        &self,
        from_response: Option<StoreTimeBounds>,
        timeout: Duration,
    ) -> Option<StoreTimeBounds> {
        match from_response {
            Some(now) => Some(now),
            None => self.store_clock.fetch_without_request(&self.transport, timeout).await,
        }
    }

    /// The store's time if it costs no request, and otherwise our own. It is for what we show to
    /// people when no response has told the time.
    pub(crate) async fn time_for_readers(&self, timeout: Duration) -> WallTime {
        match self.time_without_request(None, timeout).await {
            Some(now) => now.at_least,
            None => self.clock.now().wall,
        }
    }

    /// Asks for the store's time, which may cost requests. `None` if there is no trustworthy one,
    /// and always for a cloud store, whose time comes in [`Read::now`].
    pub(crate) async fn fetch_time(&self, timeout: Duration) -> Option<StoreTimeBounds> {
        self.store_clock.fetch(&self.transport, timeout).await
    }

    /// Finds the store's time by writing a scratch object, reading its `Last-Modified` and deleting
    /// it. This is the last resort for the first token of a new record, and works on any backend.
    /// The result is not compared with earlier dates, so no lease may be ended by it. See
    /// [`store_clock::probe`].
    pub(crate) async fn probe_time(&self, timeout: Duration) -> Result<StoreTimeBounds> {
        store_clock::probe(&self.transport, timeout).await
    }

    // Latencies and delays. `Transport` has the details.

    /// How long to wait for one response to a read that the caller retries: at most `timeout`. It
    /// follows the store's latency, so that a lost packet does not use up all of the caller's time.
    pub(crate) fn read_attempt_timeout(&self, timeout: Duration) -> Duration {
        self.transport.read_attempt_timeout(timeout)
    }

    /// How long a read usually takes. Zero before the first.
    pub(crate) fn round_trip(&self) -> Duration {
        self.transport.usual_read_time()
    }

    /// Whether the store has answered any read of ours, which shows that its address is right.
    pub(crate) fn has_responded(&self) -> bool {
        self.transport.has_responded()
    }

    /// How long a write usually takes. Zero before the first.
    pub(crate) fn write_time(&self) -> Duration {
        self.transport.usual_write_time()
    }

    /// A new series of growing, random delays between the attempts of a request that failed. The
    /// first may be longer on a slow store, which would only throttle a quick retry.
    pub(crate) fn backoff(&self) -> Backoff {
        self.transport.backoff()
    }
}

/// Whether the owner of the ticket at `key` may try to continue it after its deadline. The ticket
/// of an exclusive waiter is never continued, because its holder gets a lease of its own.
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
