//! Leases as plain data, for storage engines that have a loop, a clock and a runtime of their own.
//!
//! A machine needs a timer, and tasks that outlive a call. So these calls apply `protocol` themselves.
//!
//! **Invariants.** An identity is in one call at a time, and in one lease at most. Two calls with the same
//! identity would both hold the lock. A lease that was taken over, broken or released never holds again.

pub(crate) mod grant;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use object_store::ObjectStore;
use object_store::path::Path;

use crate::driver::client::IDLE_RECORDS;
use crate::driver::list;
use crate::driver::update::RecordAccess;
use crate::driver::{fetch_store_time, initial_token};
use crate::fencing::Objects;
use crate::inspect::LockInfo;
use crate::lease::guard::{ReleaseOutcome, lost};
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::lease::state::LossReason;
use crate::lease_store::grant::{LeaseGrant, LeaseRequest};
use crate::machine::{Snapshot, wrong_kind};
use crate::primitives::break_lease::{Break, BreakOutcome, Breaker};
use crate::protocol::admission::Access;
use crate::protocol::expiry::{Expiry, SessionStatus, Sessions, session};
use crate::protocol::lock::{self, AcquireDecision, AcquireParams, OwnEntry, Renewal};
use crate::record::{Kind, Mode, Record, key};
use crate::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL, Clock, ClockReading, SystemClock};
use crate::runtime::mutex::Mutex;
use crate::storage::{Read, RecordStore, RetryPolicy, WriteOutcome, open};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::{HolderId, Nonce, Owner};

/// Leases without guards, threads, timers or a runtime. The example `lease_store` saves a state file with them.
///
/// The records are those of [`Lock`](crate::Lock) and [`RwLock`](crate::RwLock), so leases and guards exclude each
/// other. A call reads the record and writes it once. It repeats that only if another write comes in between.
///
/// No call has a timeout: use your runtime's. You may drop any future.
///
/// ```
/// # use leaselock::{LeaseRequest, LeaseStore};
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
    records: Arc<RecordStore>,
    known: Mutex<HashMap<Path, Snapshot>>,
    /// The identities of acquisitions whose write may still land. The next call with equal terms continues one.
    in_doubt: Mutex<HashMap<EntryTerms, HolderId>>,
}

impl fmt::Debug for LeaseStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseStore")
            .field("prefix", &self.records.prefix.as_ref())
            .finish_non_exhaustive()
    }
}

/// The parts of an entry that no renewal changes: its record, mode and TTL.
type EntryTerms = (Path, Mode, Duration);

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
        let records = open::without_timers(objects, prefix.into(), Arc::new(CallersClock(now)));
        Self { records: Arc::new(records), known: Mutex::default(), in_doubt: Mutex::default() }
    }

    /// Reads the clocks, for [`LeaseGrant::remaining`].
    pub fn now(&self) -> ClockReading {
        self.records.clock.now()
    }

    /// The objects below the prefix, for [`LeaseGrant::fence`]. Their requests run in your future, without
    /// timeouts or retries after failures. The first write checks that the store keeps metadata.
    pub fn objects(&self) -> Objects {
        Objects::new(None, Arc::clone(&self.records))
    }

    /// Acquires a lock if it is free, or if its lease has expired. While it is held, call again every few seconds.
    ///
    /// Even a new process takes over at its first call, if the store's clock shows that the lease has expired.
    /// Otherwise this `LeaseStore` takes over once it has seen no renewal for 1.02 × TTL + 50 ms. The first
    /// acquisition of a new name needs more requests, for the store's time.
    ///
    /// # Errors
    /// - [`Busy`](ErrorKind::Busy): another owner holds the lock. The error names the [holder](Error::holder).
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the write may have landed, or may still land. Repeat the
    ///   request: the next call recognises the write. If you do not, the lock is free after its TTL.
    /// - Other kinds: as for [`Lock::acquire`](crate::Lock::acquire).
    ///
    /// # Cancel safety
    /// Dropping the future is like `Unconfirmed`.
    pub async fn acquire(&self, request: &LeaseRequest) -> Result<LeaseGrant> {
        let (store, name, config) = (&self.records, &request.name, request.options.check()?);
        let record = self.record(Kind::Lock, name)?;
        let kind = if request.mode.is_some() { Kind::RwLock } else { Kind::Lock };
        let mode = request.mode.unwrap_or(Mode::Exclusive);
        let terms = (record.key.clone(), mode, config.ttl);
        let id = self.in_doubt.lock().remove(&terms);
        let (mut call, mut sessions) = (CallIdentity { leases: self, terms, id }, Sessions::new());
        let mut after_conflict = None;
        loop {
            let mut seen = match after_conflict.take() {
                Some(seen) => seen,
                None => record.load().await?,
            };
            fetch_store_time(store, &mut seen, DEFAULT_REQUEST_TIMEOUT).await;
            let (found, mut above) = (seen.readable(name)?, seen.token_floor());
            if let Some(found) = found {
                // Its write has landed, and its lease has ended since.
                call.id.take_if(|id| {
                    found.history_entry(*id).is_some() || found.break_of(*id).is_some()
                });
            } else {
                above = above.max(initial_token(store, None, DEFAULT_REQUEST_TIMEOUT).await?);
            }
            let intent = AcquireParams {
                kind,
                access: Access { mode, ..Access::EXCLUSIVE },
                id: *call.id.get_or_insert_with(|| HolderId::from_random(store.rng.bits())),
                ttl: config.ttl,
                owner: config.owner.clone(),
                identity: None,
                payload: config.payload.clone(),
                token_floor: above,
                reserve: 0,
                // A break then waits for the holder (hazard H47).
                renews_in: Some(config.ttl / 3),
            };
            let now = self.now();
            let evidence = seen.evidence(now, Some(store.time_margin()), &sessions);
            let next = match (lock::acquire(found, &evidence, &intent), found) {
                (AcquireDecision::Write { record, .. }, _) => *record,
                (AcquireDecision::AlreadyHeld, Some(own)) => {
                    lock::activate_grant(own, &intent, now.wall)
                }
                (AcquireDecision::CheckSession(id), _) => {
                    sessions.insert(id, self.check_session(name, id).await?);
                    continue;
                }
                (AcquireDecision::Advance(next), _) => {
                    record.save(&seen, &next).await?;
                    continue;
                }
                (AcquireDecision::WrongKind(other), _) => {
                    return Err(wrong_kind(name, kind, other));
                }
                _ => {
                    call.id = None;
                    return Err(Error::busy(*seen.info(name)));
                }
            };
            after_conflict = record.swap(&seen, &next).await?;
            if after_conflict.is_none() {
                call.id = None;
                let entry = next.entry(intent.id).expect("an acquisition writes its entry");
                return Ok(LeaseGrant::new(name.clone(), entry, now));
            }
        }
    }

    /// Renews a lease until it ends. `sleep` is your runtime's, such as `tokio::time::sleep`. A renewal times out
    /// after a sixth of the TTL, and is retried. Returns `Ok` within a second after a release has begun.
    ///
    /// If another reader's write comes first, it pauses for a random time, and so leaves the record to readers whose
    /// leases end sooner. [`LeaseRequest::read`] says how many readers that allows.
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
        let (left, mut failure) = (|| lease.remaining(self.now()), None);
        let deadline = async {
            while !left().is_zero() {
                sleep(left().min(CLOCK_CHECK_INTERVAL)).await;
            }
        };
        // In the last third of the TTL, a renewal gives way to nobody.
        let time_to_spare = || left().saturating_sub(lease.ttl / 3);
        let renewals = async {
            let mut backoff = None;
            while !left().is_zero() {
                let until_due = lease.renew_in(self.now()).max(lease.ttl / 30);
                sleep(backoff.take().unwrap_or(until_due)).await;
                let attempt = tokio::select! {
                    biased;
                    attempt = self.try_renew(lease, || time_to_spare().is_zero()) => attempt,
                    _ = sleep(lease.ttl / 6) => continue,
                };
                if matches!(attempt, Ok(Rewrite::Overtaken)) {
                    backoff = Some(self.records.rng.up_to(time_to_spare() / 2));
                }
                failure = attempt.err();
            }
        };
        tokio::select! { biased; () = deadline => {}, () = renewals => {} }
        let state = lease.state.lock();
        match (&state.loss, failure) {
            _ if state.is_released => Ok(()),
            (Some(reason), _) => Err(lost(reason)),
            (None, Some(cause)) => Err(lost(&LossReason::Expired).caused_by(cause)),
            (None, None) => Err(lost(&LossReason::Expired)),
        }
    }

    /// Renews a lease once, from the time before this write on. It also works after the lease has expired, unless
    /// another process has taken over.
    ///
    /// # Errors
    /// - [`Lost`](ErrorKind::Lost): another process has taken over, or the lease was broken or released.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed) and other kinds: the lease is as it was. Call again, until
    ///   [`remaining`](LeaseGrant::remaining) is zero.
    ///
    /// # Cancel safety
    /// Dropping the future is like `Unconfirmed`.
    pub async fn renew(&self, lease: &LeaseGrant) -> Result<()> {
        self.try_renew(lease, || true).await.map(drop)
    }

    /// Proves with one read that the lease is on record: see [`LockGuard::confirm`](crate::LockGuard::confirm).
    ///
    /// If the record still describes the process that stored a restored lease, this also renews the lease, and so puts
    /// this process on record. Store the lease again afterwards, as after each renewal.
    ///
    /// # Errors
    /// [`Lost`](ErrorKind::Lost) if it is not. After any other error, it is unknown.
    ///
    /// # Cancel safety
    /// Cancel safe. If it renews the lease, dropping the future is as for [`renew`](Self::renew).
    pub async fn confirm(&self, lease: &LeaseGrant) -> Result<()> {
        let owner = lease.description()?;
        let renew_if_moved = |found: &Record, own: OwnEntry| {
            let has_moved = found.entry(own.id)?.owner.known != owner;
            if has_moved && lease.check().is_ok() {
                self.renewed(found, own, lease.ttl, &owner)
            } else {
                None
            }
        };
        self.rewrite(lease, renew_if_moved, || true).await?;
        lease.check()
    }

    /// Releases a lease, which is invalid at once. After a [break](Break), this lets the next holder in.
    ///
    /// # Errors
    /// The store failed, or did not confirm the write. If you do not call again, the lock is free after its TTL.
    ///
    /// # Cancel safety
    /// Dropping the future is like an error.
    pub async fn release(&self, lease: &LeaseGrant) -> Result<ReleaseOutcome> {
        lease.state.lock().is_released = true;
        let release = |found: &Record, own| lock::release(found, own, None, self.now().wall).ok();
        self.rewrite(lease, release, || true).await?;
        let loss = lease.state.lock().loss.clone();
        Ok(loss.map_or(ReleaseOutcome::Released, ReleaseOutcome::AlreadyLost))
    }

    /// Force-releases the lock `name`.
    ///
    /// # Errors
    /// As [`Lock::break_lease`](crate::Lock::break_lease). [`Unconfirmed`](ErrorKind::Unconfirmed): call again.
    ///
    /// # Cancel safety
    /// Dropping the future is like `Unconfirmed`.
    pub async fn break_lease(&self, name: &str, order: Break) -> Result<BreakOutcome> {
        let (store, handle) = (&self.records, self.record(Kind::Lock, name)?);
        Breaker { store, handle, name, order, store_clock: true }.execute(Kind::Lock).await
    }

    /// Reads the record of the lock `name`: its holders, waiters and history.
    ///
    /// # Errors
    /// The name is invalid, or the store failed. A damaged record is no error: see [`LockInfo::problem`].
    ///
    /// # Cancel safety
    /// The future only reads.
    pub async fn current(&self, name: &str) -> Result<LockInfo> {
        let key = key::key_of(Kind::Lock, &self.records.prefix, name)?;
        list::read(Arc::clone(&self.records), Ok((name.to_owned(), key))).await
    }

    /// The record after a renewal by `owner`. `None` if the lease is no longer on record.
    fn renewed(
        &self,
        found: &Record,
        own: OwnEntry,
        ttl: Duration,
        owner: &Owner,
    ) -> Option<Record> {
        let with = Renewal { next_in: Some(ttl / 3), ..Renewal::default() };
        let mut record = lock::renew(found, own, with, self.now().wall).ok()?;
        record.set_holder(own.id, owner, None);
        Some(record)
    }

    fn record(&self, kind: Kind, name: &str) -> Result<PlainRecord<'_>> {
        Ok(PlainRecord { leases: self, key: key::key_of(kind, &self.records.prefix, name)? })
    }

    /// The status of a session that holds `lock` or waits for it. Ends the session if it has expired.
    async fn check_session(&self, lock: &str, id: HolderId) -> Result<SessionStatus> {
        let (store, record) = (&self.records, self.record(Kind::Session, &id.to_string())?);
        loop {
            let mut seen = record.load().await?;
            fetch_store_time(store, &mut seen, DEFAULT_REQUEST_TIMEOUT).await;
            let (found, now, margin) = (seen.readable(lock)?, self.now(), store.time_margin());
            let status =
                session::status(found, &seen.evidence(now, Some(margin), &Sessions::new()));
            let (SessionStatus::Open(Expiry::Expired(_)), Some(found)) = (status, found) else {
                return Ok(status);
            };
            if record.save(&seen, &session::end(found, now.wall)).await? {
                return Ok(SessionStatus::Ended);
            }
        }
    }

    /// As [`renew`](Self::renew), but tries again after a conflict only if it `insists`.
    async fn try_renew(&self, lease: &LeaseGrant, insists: impl Fn() -> bool) -> Result<Rewrite> {
        lease.check()?;
        let owner = lease.description()?;
        let renew = |found: &Record, own| self.renewed(found, own, lease.ttl, &owner);
        let outcome = self.rewrite(lease, renew, insists).await?;
        lease.check()?;
        Ok(outcome)
    }

    /// Reads the record of a lease, and writes what `decide` makes of it. The lease learns of a renewal or its end.
    /// After a conflict, it decides again if it `insists`.
    async fn rewrite(
        &self,
        lease: &LeaseGrant,
        decide: impl Fn(&Record, OwnEntry) -> Option<Record>,
        insists: impl Fn() -> bool,
    ) -> Result<Rewrite> {
        let record = self.record(Kind::Lock, lease.name())?;
        // This count has to be from before the read. Another task may renew the lease meanwhile, and the older count
        // in the answer would then look like a clone's.
        let mut confirmed = lease.state.lock().confirmed;
        let mut seen = record.load().await?;
        loop {
            let now = self.now();
            let Some(found) = seen.readable(lease.name())? else {
                lease.state.lock().loss.get_or_insert(LossReason::RecordDeleted);
                return Ok(Rewrite::Done);
            };
            let Some(next) = decide(found, lease.find(found, confirmed)) else {
                return Ok(Rewrite::Done);
            };

            let renewals = OwnEntry::from_record(&next, lease.holder()).renewals;
            lease.attempt(renewals);
            confirmed = lease.state.lock().confirmed;
            match record.swap(&seen, &next).await? {
                None => {
                    lease.acknowledge(renewals, now);
                    return Ok(Rewrite::Done);
                }
                Some(newer) if insists() => seen = newer,
                Some(_) => return Ok(Rewrite::Overtaken),
            }
        }
    }
}

/// How the change of a lease's entry has ended.
enum Rewrite {
    /// It was written, or there was nothing to write.
    Done,
    /// Another write came first.
    Overtaken,
}

/// A record whose requests run in the caller's future.
struct PlainRecord<'a> {
    leases: &'a LeaseStore,
    key: Path,
}

impl PlainRecord<'_> {
    /// Writes `record` over the version that was `judged`. If the store has another version, returns that one. The
    /// write has read it already, to find out whether it has landed.
    async fn swap(&self, judged: &Snapshot, record: &Record) -> Result<Option<Snapshot>> {
        let Self { leases, key } = self;
        let policy =
            RetryPolicy { request: DEFAULT_REQUEST_TIMEOUT, until: leases.now().boot, attempts: 1 };
        let mut record = record.clone();
        record.nonce = Nonce::from_random(leases.records.rng.bits());
        match leases.records.compare_and_swap(key, judged.version.as_ref(), &record, policy).await {
            WriteOutcome::Applied(_) => Ok(None),
            WriteOutcome::Conflict(read) => Ok(Some(self.remember(*read))),
            WriteOutcome::Failed(error) => Err(error),
            WriteOutcome::Unknown(error) => {
                let message = format!("the store did not confirm a write of {key}: call again");
                Err(Error::new(ErrorKind::Unconfirmed, message).caused_by(error))
            }
        }
    }

    /// Adds a read to what earlier ones have shown, such as for how long an entry has not changed.
    fn remember(&self, read: Read) -> Snapshot {
        let mut all = self.leases.known.lock();
        let known = all.remove(&self.key).unwrap_or_default().after_read(read);
        if all.len() >= IDLE_RECORDS {
            all.clear();
        }
        all.insert(self.key.clone(), known.clone());
        known
    }
}

impl RecordAccess for PlainRecord<'_> {
    fn session_record(&self, id: HolderId) -> Result<Self> {
        self.leases.record(Kind::Session, &id.to_string())
    }

    async fn load(&self) -> Result<Snapshot> {
        let read =
            self.leases.records.read(&self.key, None, false, DEFAULT_REQUEST_TIMEOUT).await?;
        Ok(self.remember(read))
    }

    async fn save(&self, judged: &Snapshot, record: &Record) -> Result<bool> {
        Ok(self.swap(judged, record).await?.is_none())
    }
}

/// The identity of a call. If the call ends with one, its write may still land.
struct CallIdentity<'a> {
    leases: &'a LeaseStore,
    terms: EntryTerms,
    id: Option<HolderId>,
}

impl Drop for CallIdentity<'_> {
    fn drop(&mut self) {
        self.leases.in_doubt.lock().extend(self.id.map(|id| (self.terms.clone(), id)));
    }
}

/// The caller's clock. Nothing here sleeps, so the timeouts inside the library never end.
struct CallersClock<F>(F);

impl<F> fmt::Debug for CallersClock<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CallersClock")
    }
}

impl<F: Fn() -> ClockReading + Send + Sync + 'static> Clock for CallersClock<F> {
    fn now(&self) -> ClockReading {
        (self.0)()
    }

    fn sleep_until(&self, _: BootTime) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}
