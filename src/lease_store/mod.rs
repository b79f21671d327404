//! Leases as plain data, for storage engines that have a loop, a clock and a runtime of their own.
//!
//! A [`LeaseStore`] answers a [`LeaseRequest`] with a [`LeaseGrant`], which you renew yourself.

// The driver needs a timer, and tasks that outlive their caller. A `LeaseStore` may have
// neither. So each of its methods reads the record, asks `protocol` for a decision, and writes the
// result by compare-and-swap, all in the caller's future. The records and the rules are the same
// as for guards, so the two exclude each other.
//
// - `request` and `grant` are what goes into an acquisition, and what comes out.
// - `records` sends the requests.
// - `ambiguous` lets an acquisition continue one whose outcome is unknown.

mod ambiguous;
mod grant;
mod records;
mod request;

use std::fmt;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use object_store::ObjectStore;
use object_store::path::Path;

use crate::admin::break_lease::{Break, BreakOutcome, Breaker, StoreClock};
use crate::driver::list;
use crate::driver::sessions::delete_ended;
use crate::driver::update::RecordAccess;
use crate::driver::{fetch_store_time, initial_token};
use crate::fencing::Objects;
use crate::inspect::LockInfo;
use crate::lease::guard::{ReleaseOutcome, lost};
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::lease::state::LossReason;
use crate::lease_store::ambiguous::{AmbiguousIds, EntryShape};
pub use crate::lease_store::grant::LeaseGrant;
use crate::lease_store::records::{DirectRecord, DirectRecords, Swap};
pub use crate::lease_store::request::LeaseRequest;
use crate::machine::wrong_kind;
use crate::protocol::admission::Access;
use crate::protocol::expiry::{Expiry, SessionStatus, Sessions, session};
use crate::protocol::late_creation;
use crate::protocol::lock::{self, AcquireDecision, AcquireParams, OwnEntry, Renewal};
use crate::record::{EndReason, Kind, Record, key};
use crate::runtime::clock::{CLOCK_CHECK_INTERVAL, Clock, ClockReading, SystemClock};
use crate::runtime::rng::{Randomness, SystemRandomness};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::{HolderId, Owner};

/// Leases without guards, threads, timers or a runtime. The example `lease_store` saves a state
/// file with them.
///
/// The records are those of [`Lock`](crate::Lock) and [`RwLock`](crate::RwLock), so leases and
/// guards exclude each other. A call reads the record and writes it once. It repeats that only if
/// another write comes in between.
///
/// No call has a timeout: use your runtime's. You may drop any future.
///
/// ```
/// # use leaselock::lease_store::{LeaseRequest, LeaseStore};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let (bucket, compact) = (std::sync::Arc::new(object_store::memory::InMemory::new()), async || ());
/// let leases = LeaseStore::new(bucket, "locks");
/// let lease = leases.acquire(&LeaseRequest::lock("compactor")).await?; // fails if the lock is busy
/// tokio::select! {
///     biased; // after a pause, the loss comes first
///     lost = leases.keep(&lease, tokio::time::sleep) => lost?,
///     () = compact() => {}
/// }
/// leases.release(&lease).await?;
/// # Ok(())
/// # }
/// ```
pub struct LeaseStore {
    records: DirectRecords,
    ambiguous_ids: AmbiguousIds,
}

impl fmt::Debug for LeaseStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseStore")
            .field("prefix", &self.records.store().prefix.as_ref())
            .finish_non_exhaustive()
    }
}

/// What a change of a lease's entry does when another write has come first.
#[derive(Clone, Copy)]
enum OnConflict {
    Retry,
    /// Give up, unless at most this much is left of the lease.
    YieldUntil {
        remaining: Duration,
    },
}

/// How a change of a lease's entry has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryUpdate {
    /// It was written, or there was nothing to write.
    Done,
    /// Another write came first, and we have not tried again.
    Yielded,
}

impl LeaseStore {
    /// Leases below `prefix`, which is empty or a path such as `team/locks`.
    ///
    /// The store must honour conditional writes. This type does not check that, but
    /// [`Store::diagnose`](crate::Store::diagnose) does.
    pub fn new(objects: Arc<dyn ObjectStore>, prefix: impl Into<Path>) -> Self {
        Self::with_clock(objects, prefix, || SystemClock.now())
    }

    /// As [`new`](Self::new), with the clocks of a test or a simulation.
    pub fn with_clock(
        objects: Arc<dyn ObjectStore>,
        prefix: impl Into<Path>,
        now: impl Fn() -> ClockReading + Send + Sync + 'static,
    ) -> Self {
        Self::with_randomness(objects, prefix.into(), now, Arc::new(SystemRandomness))
    }

    /// As [`with_clock`](Self::with_clock), with this source of ids, nonces and pauses.
    pub(crate) fn with_randomness(
        objects: Arc<dyn ObjectStore>,
        prefix: Path,
        now: impl Fn() -> ClockReading + Send + Sync + 'static,
        rng: Arc<dyn Randomness>,
    ) -> Self {
        let records = DirectRecords::new(objects, prefix, now, rng);
        Self { records, ambiguous_ids: AmbiguousIds::default() }
    }

    /// Reads the clocks, for [`LeaseGrant::remaining`].
    pub fn now(&self) -> ClockReading {
        self.records.store().clock.now()
    }

    /// The objects below the prefix, for [`LeaseGrant::fence`]. Their requests run in your future,
    /// without timeouts or retries after failures. The first write checks that the store keeps
    /// metadata.
    pub fn objects(&self) -> Objects {
        Objects::new(None, Arc::clone(self.records.store()))
    }

    /// Acquires a lock if it is free, or if its lease has expired. While it is held, call again
    /// every few seconds.
    ///
    /// Even a new process takes over at its first call, if the store's clock shows that the lease
    /// has expired. Otherwise this `LeaseStore` takes over once it has seen no renewal for 1.02 ×
    /// TTL + 50 ms. The first acquisition of a new name needs more requests, for the store's time.
    ///
    /// # Errors
    /// - [`Busy`](ErrorKind::Busy): somebody else holds the lock. The error names the
    ///   [holder](Error::holder).
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the write may have been applied, or may still be,
    ///   or its answer came only after the lease had run out. Repeat the request: the next call
    ///   recognises the write. If you do not, the lock is free after its TTL.
    /// - Other kinds: as for [`Lock::acquire`](crate::Lock::acquire).
    ///
    /// # Cancel safety
    /// Dropping the future is like `Unconfirmed`.
    pub async fn acquire(&self, request: &LeaseRequest) -> Result<LeaseGrant> {
        let &LeaseRequest { ref name, kind, mode, ref options } = request;
        let config = options.check()?;
        let store = self.records.store();
        // Locks and read-write locks share their keys.
        let handle = self.records.record(Kind::Lock, name)?;

        let shape = EntryShape { key: handle.key().clone(), mode, ttl: config.ttl };
        let mut id = self.ambiguous_ids.check_out(shape);
        let mut sessions = Sessions::new();
        let mut after_conflict = None;
        let began = self.now();

        loop {
            let mut snapshot = match after_conflict.take() {
                Some(snapshot) => snapshot,
                None => handle.load().await?,
            };
            fetch_store_time(store, &mut snapshot, DEFAULT_REQUEST_TIMEOUT).await;
            let stored = snapshot.readable(name)?;
            let cleaned = self.without_outdated_entry(stored, id.get());
            let current = cleaned.as_ref().or(stored);

            // An earlier write with our id was applied, and that lease has ended or was broken
            // since. We need a new id: an entry must never return to a record, and renewing a
            // broken one would undo the break (hazards H2, H41).
            if let (Some(record), Some(old_id)) = (current, id.get())
                && (record.history_entry(old_id).is_some() || record.break_of(old_id).is_some())
            {
                id.retire();
            }
            // The history is short, and may have lost that entry. If the record has changed without
            // showing it, our earlier write can no longer be applied, so a new id costs nothing.
            let has_entry = current.zip(id.get()).is_some_and(|(it, id)| it.entry(id).is_some());
            if !has_entry && id.has_record_changed(snapshot.version()) {
                id.retire();
            }

            // The record may have been deleted, and its tokens must not be issued again (hazard
            // H9).
            let mut token_floor = snapshot.token_floor();
            if current.is_none() {
                token_floor =
                    token_floor.max(initial_token(store, None, DEFAULT_REQUEST_TIMEOUT).await?);
            }

            let params = AcquireParams {
                kind,
                access: Access { mode, ..Access::EXCLUSIVE },
                id: id.for_write(snapshot.version(), || HolderId::from_random(store.rng.bits())),
                ttl: config.ttl,
                owner: config.owner.clone(),
                identity: None,
                payload: config.payload.clone(),
                token_floor,
                reserve: 0,
                // A break removes an entry at once if it announces no renewal. We want it to wait
                // for the holder (hazard H47).
                renews_in: Some(config.ttl / 3),
            };

            // The lease is measured from here, before the write is sent.
            let now = self.now();
            let evidence = snapshot.evidence(now, Some(store.time_margin()), &sessions);
            let next = match (lock::acquire(current, &evidence, &params), current) {
                (AcquireDecision::Write { record, .. }, _) => *record,
                // An ambiguous write was applied. We do not know when, so we renew the entry before
                // we trust it.
                (AcquireDecision::AlreadyHeld, Some(record)) => {
                    lock::activate_grant(record, &params, false, now.wall)
                }
                (AcquireDecision::CheckSessions(unknown), _) => {
                    for session in unknown {
                        let record = handle.session_record(&session);
                        sessions.insert(session.id, self.check_session(name, record).await?);
                    }
                    continue;
                }
                (AcquireDecision::WrongKind(other), _) => {
                    return Err(wrong_kind(name, kind, other));
                }
                // The lock is busy, and the record has no entry of ours to adopt.
                _ => {
                    id.retire();
                    return Err(Error::busy(*snapshot.info(name)));
                }
            };

            // After an error, `id` is kept for the next acquisition.
            let swap = handle.compare_and_swap(&snapshot, &next).await?;
            let may_be_late = current.is_none()
                && late_creation::may_be_late(&next, token_floor, self.now().since(began));
            match swap {
                // Only a read tells when the record was created, and whether our token is still
                // good (hazard H65).
                Swap::Applied if may_be_late => {}
                Swap::Applied => {
                    let entry = next.entry(params.id).expect("an acquisition writes its entry");
                    let grant = LeaseGrant::new(name.clone(), entry, now);
                    // After a pause or a slow answer, somebody may have taken over already. A caller
                    // would hardly check a lease that it has only just been given.
                    if grant.remaining(self.now()).is_zero() {
                        let message =
                            format!("the lease of {name} ran out before the store answered");
                        return Err(Error::new(ErrorKind::Unconfirmed, message)
                            .with_hint("acquire it again; if this repeats, use a longer TTL"));
                    }
                    // The id now belongs to the lease. Another acquisition would adopt its entry.
                    id.retire();
                    return Ok(grant);
                }
                Swap::Conflict(newer) => after_conflict = Some(*newer),
            }
        }
    }

    /// Renews a lease until it ends. `sleep` is your runtime's, such as `tokio::time::sleep`. The
    /// read and the write of a renewal each time out after a sixth of the TTL, and are retried.
    /// Returns `Ok` within a second after a release has begun.
    ///
    /// If another reader's write comes first, it pauses for a random time, and so leaves the record
    /// to readers whose leases end sooner. [`LeaseRequest::read`] says how many readers that
    /// allows.
    ///
    /// # Errors
    /// [`Lost`](ErrorKind::Lost), also if no renewal succeeds in time. Stop the work then.
    ///
    /// # Cancel safety
    /// Cancel safe. The renewals stop.
    pub async fn keep<S: Future>(
        &self,
        lease: &LeaseGrant,
        sleep: impl Fn(Duration) -> S,
    ) -> Result<()> {
        let ttl = lease.ttl();
        let remaining = || lease.remaining(self.now());

        // This is separate from the renewals, so that a hanging request cannot delay the report of
        // a loss. It reads the clocks at each poll, because after a suspend the caller's work may
        // wake before our timer does (hazard H11).
        let until_end =
            poll_fn(|_| if remaining().is_zero() { Poll::Ready(()) } else { Poll::Pending });
        // This wakes us in short steps, because a timer may stand still while the host is suspended
        // (hazard H7).
        let wake_ups = async {
            while !remaining().is_zero() {
                sleep(remaining().min(CLOCK_CHECK_INTERVAL)).await;
            }
        };

        // Readers compete for one record. If all retried at once, the same ones could lose every
        // race. So we yield while we have time to spare, which is until the last third of the TTL.
        let reserve = ttl / 3;
        let mut last_error = None;
        let renewals = async {
            let mut backoff = None;
            while !remaining().is_zero() {
                // After a failure the renewal is overdue, so without a minimum we would spin.
                let until_due = lease.renew_in(self.now()).max(ttl / 30);
                sleep(backoff.take().unwrap_or(until_due)).await;

                let on_conflict = OnConflict::YieldUntil { remaining: reserve };
                let result = self.try_renew(lease, on_conflict, || sleep(ttl / 6)).await;
                if matches!(result, Ok(EntryUpdate::Yielded)) {
                    let time_to_spare = remaining().saturating_sub(reserve);
                    backoff = Some(self.records.store().rng.up_to(time_to_spare / 2));
                }
                last_error = result.err();
            }
        };

        tokio::select! {
            biased;
            () = until_end => {}
            () = wake_ups => {}
            () = renewals => {}
        }

        // Nothing remains of the lease: it was released, or lost, or it has expired.
        let loss = lease.loss();
        if lease.is_released() {
            return Ok(());
        }
        Err(match (loss, last_error) {
            (Some(reason), _) => lost(&reason),
            (None, Some(cause)) => lost(&LossReason::Expired).caused_by(cause),
            (None, None) => lost(&LossReason::Expired),
        })
    }

    /// Renews a lease once, from the time before this write on. It also works after the lease has
    /// expired, unless another process has taken over.
    ///
    /// # Errors
    /// - [`Lost`](ErrorKind::Lost): another process has taken over, or the lease was broken or
    ///   released.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed) and other kinds: the lease is as it was. Call
    ///   again, until [`remaining`](LeaseGrant::remaining) is zero.
    ///
    /// # Cancel safety
    /// Dropping the future is like `Unconfirmed`.
    pub async fn renew(&self, lease: &LeaseGrant) -> Result<()> {
        self.try_renew(lease, OnConflict::Retry, pending::<()>).await?;
        Ok(())
    }

    /// Proves with one read that the lease is in the record: see
    /// [`LockGuard::confirm`](crate::LockGuard::confirm).
    ///
    /// If the record still describes the process that stored a restored lease, this also renews the
    /// lease, and so puts this process in the record. Store the lease again afterwards, as after
    /// each renewal.
    ///
    /// # Errors
    /// [`Lost`](ErrorKind::Lost) if it is not. After any other error, it is unknown.
    ///
    /// # Cancel safety
    /// Cancel safe. If it renews the lease, dropping the future is as for [`renew`](Self::renew).
    pub async fn confirm(&self, lease: &LeaseGrant) -> Result<()> {
        let owner = lease.description()?;

        // If the entry still named the former process, a waiter that finds that process dead would
        // end our lease (hazard H54).
        let renew_if_moved = |current: &Record, own: OwnEntry| {
            let has_moved = current.entry(own.id)?.owner.known != owner;
            if has_moved && lease.check().is_ok() {
                self.renewed(current, own, lease.ttl(), &owner)
            } else {
                None
            }
        };
        self.update_entry(lease, renew_if_moved, OnConflict::Retry, pending::<()>).await?;
        lease.check()
    }

    /// Releases a lease, which is invalid at once. After a [break](Break), this lets the next
    /// holder in.
    ///
    /// # Errors
    /// - [`Lost`](ErrorKind::Lost): the lease was lost before the release.
    /// - Any other kind: the store failed, or did not confirm the write. If you do not call again,
    ///   the lock is free after its TTL.
    ///
    /// # Cancel safety
    /// Dropping the future is like an error.
    pub async fn release(&self, lease: &LeaseGrant) -> Result<ReleaseOutcome> {
        // The lease must be invalid before the write can let the next holder in.
        lease.begin_release();

        let release = |current: &Record, own: OwnEntry| {
            lock::release(current, own, lease.explanation().as_ref(), self.now().wall).ok()
        };
        self.update_entry(lease, release, OnConflict::Retry, pending::<()>).await?;
        match lease.loss() {
            Some(reason) => Err(lost(&reason)),
            None => Ok(ReleaseOutcome::Released),
        }
    }

    /// Force-releases the lock `name`.
    ///
    /// # Errors
    /// As [`Lock::break_lease`](crate::Lock::break_lease). [`Unconfirmed`](ErrorKind::Unconfirmed):
    /// call again.
    ///
    /// # Cancel safety
    /// Dropping the future is like `Unconfirmed`.
    pub async fn break_lease(&self, name: &str, order: Break) -> Result<BreakOutcome> {
        let handle = self.records.record(Kind::Lock, name)?;
        Breaker::new(self.records.store(), handle, name, order, StoreClock::Trusted)
            .execute(Kind::Lock, 1)
            .await
    }

    /// Reads the record of the lock `name`: its holders, waiters and history.
    ///
    /// # Errors
    /// The name is invalid, or the store failed. A corrupt record is no error: see
    /// [`LockInfo::problem`].
    ///
    /// # Cancel safety
    /// The future only reads.
    pub async fn current(&self, name: &str) -> Result<LockInfo> {
        let store = self.records.store();
        let key = key::key_of(Kind::Lock, &store.prefix, name)?;
        list::read(Arc::clone(store), name.to_owned(), key).await
    }

    /// `record` without the entry `id`, if that came with a creation that was applied late. Earlier
    /// holders may have had larger tokens, so we must not adopt it (hazard H65).
    fn without_outdated_entry(
        &self,
        record: Option<&Record>,
        id: Option<HolderId>,
    ) -> Option<Record> {
        let record = record?;
        let entry = record.entry(id?)?;
        if !late_creation::is_outdated(record, entry) {
            return None;
        }
        Some(lock::remove(record, entry.id, EndReason::Abandoned, self.now().wall))
    }

    /// The status of the session `id`, under which `lock` is held.
    ///
    /// An expired session is ended first. Otherwise a renewal of it that is in flight could be
    /// applied after we have taken the lock, and its owner would go on working (hazard H25).
    async fn check_session(&self, lock: &str, handle: DirectRecord<'_>) -> Result<SessionStatus> {
        let store = self.records.store();
        let no_sessions = Sessions::new();

        loop {
            let mut snapshot = handle.load().await?;
            fetch_store_time(store, &mut snapshot, DEFAULT_REQUEST_TIMEOUT).await;
            let current = snapshot.readable(lock)?;

            let now = self.now();
            let evidence = snapshot.evidence(now, Some(store.time_margin()), &no_sessions);
            let status = session::status(current, &evidence);
            let (SessionStatus::Open(Expiry::Expired(_)), Some(expired)) = (status, current) else {
                return Ok(status);
            };

            // A conflict may be a renewal, so we look again.
            if handle.save(&snapshot, &session::end(expired, now.wall)).await? {
                delete_ended(store, handle.key(), &snapshot, DEFAULT_REQUEST_TIMEOUT).await;
                return Ok(SessionStatus::Ended);
            }
        }
    }

    /// Renews a lease, unless it was lost or released.
    async fn try_renew<S: Future>(
        &self,
        lease: &LeaseGrant,
        on_conflict: OnConflict,
        timeout: impl Fn() -> S,
    ) -> Result<EntryUpdate> {
        lease.check()?;
        let owner = lease.description()?;
        let renew = |current: &Record, own| self.renewed(current, own, lease.ttl(), &owner);
        let outcome = self.update_entry(lease, renew, on_conflict, timeout).await?;

        // `update_entry` also succeeds if it finds the entry gone, which only the lease then shows.
        lease.check()?;
        Ok(outcome)
    }

    /// The record after a renewal that also names `owner` as the holder. `None` if the entry is no
    /// longer ours.
    fn renewed(
        &self,
        current: &Record,
        own: OwnEntry,
        ttl: Duration,
        owner: &Owner,
    ) -> Option<Record> {
        let renewal = Renewal { next_in: Some(ttl / 3), ..Renewal::default() };
        let mut record = lock::renew(current, own, renewal, self.now().wall).ok()?;
        record.set_holder(own.id, owner, None);
        Some(record)
    }

    /// Reads the record of `lease`, and writes what `decide` makes of it, if anything. A renewal or
    /// a loss is stored in `lease`, and is not part of the result. `timeout` starts the timer of
    /// one request.
    async fn update_entry<S: Future>(
        &self,
        lease: &LeaseGrant,
        decide: impl Fn(&Record, OwnEntry) -> Option<Record>,
        on_conflict: OnConflict,
        timeout: impl Fn() -> S,
    ) -> Result<EntryUpdate> {
        let handle = self.records.record(Kind::Lock, lease.name())?;

        // This count has to be from before the request that gives us the record. Another task may
        // renew the lease meanwhile, and the older count in the response would then look like a
        // clone's.
        let mut confirmed = lease.confirmed_renewals();
        let mut snapshot = before(timeout(), handle.load()).await?;
        loop {
            // A renewal is measured from here, before it is sent.
            let now = self.now();

            // We never create the record again: another holder may have come and gone (hazard H9).
            let Some(current) = snapshot.readable(lease.name())? else {
                lease.on_record_deleted();
                return Ok(EntryUpdate::Done);
            };
            let own = lease.on_record_read(current, confirmed);
            let Some(next) = decide(current, own) else { return Ok(EntryUpdate::Done) };

            let renewals = OwnEntry::from_record(&next, lease.holder()).renewals;
            lease.on_write_sent(renewals);
            // After a conflict, it is this write that gives us the record.
            confirmed = lease.confirmed_renewals();
            match before(timeout(), handle.compare_and_swap(&snapshot, &next)).await? {
                Swap::Applied => {
                    lease.on_write_applied(renewals, now, self.now());
                    return Ok(EntryUpdate::Done);
                }
                Swap::Conflict(newer) => snapshot = *newer,
            }

            if let OnConflict::YieldUntil { remaining } = on_conflict
                && lease.remaining(self.now()) > remaining
            {
                return Ok(EntryUpdate::Yielded);
            }
        }
    }
}

/// The result of `request`, unless `timeout` completes first.
async fn before<T>(timeout: impl Future, request: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        biased;
        result = request => result,
        _ = timeout => Err(Error::new(ErrorKind::Unavailable, "the store did not answer in time")),
    }
}
