//! Leases as plain data, for storage engines that have a loop, a clock and a runtime of their own.
//!
//! **Invariant.** An identity is in one call at a time, and in one lease at most. Two calls with the same
//! identity would both hold the lock.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use object_store::ObjectStore;
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use crate::driver::client::IDLE_RECORDS;
use crate::driver::{Attempt, ask_time, token_start};
use crate::inspect::list;
use crate::inspect::lock_info::LockInfo;
use crate::lease::guard::lost;
use crate::lease::options::{LeaseConfig, LockOptions, UNHURRIED};
use crate::lease::state::LossReason;
use crate::machine::{Known, wrong_kind};
use crate::protocol::expiry::{Evidence, LeaseVerdict, SessionStatus, Sessions, remaining};
use crate::protocol::lock::{
    Acquire, AcquireDecision, Gone, HolderDecision, OwnEntry, Renewal, acquire, confirm, release,
    renew,
};
use crate::protocol::queue::Share;
use crate::protocol::session;
use crate::record::{Kind, Record, key};
use crate::runtime::clock::{BootTime, Clock, ClockReading, WallTime};
use crate::runtime::mutex::Mutex;
use crate::runtime::rng::SystemRandomness;
use crate::storage::open::{self, OpenOptions, OwnCredentials};
use crate::storage::{CasOutcome, Read, RecordStore, RetryPolicy};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::{HolderId, Nonce};
use crate::types::token::FencingToken;

/// Leases without guards, threads, timers or a runtime. You call [`renew`](Self::renew) yourself.
///
/// The records are those of [`Lock`](crate::Lock), so both exclude each other. Each call reads the record and
/// writes it once. A call repeats that only if another process writes in between.
///
/// No call has a timeout: use your runtime's. You may drop any future.
///
/// ```
/// # use std::{sync::Arc, time::Duration};
/// # use futures::executor::block_on;
/// use leaselock::clock::{Clock, SystemClock};
/// use leaselock::{Attempt, LeaseStore};
///
/// # fn main() -> leaselock::Result<()> {
/// let objects = Arc::new(object_store::memory::InMemory::new());
/// let leases = LeaseStore::new(objects, "locks", || SystemClock.now())?;
/// let ttl = Duration::from_secs(30);
///
/// let Attempt::Acquired(mut lease) = block_on(leases.acquire("compactor", ttl))? else {
///     return Ok(()); // another process holds it: call again after a pause
/// };
/// // After a third of the TTL, and again and again:
/// block_on(leases.renew(&mut lease))?;
/// // Before each write that the lease protects:
/// assert!(!lease.remaining(SystemClock.now()).is_zero());
/// block_on(leases.release(&lease))?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct LeaseStore {
    records: Arc<RecordStore>,
    /// It has no timers, so it decides without a machine, but by the same knowledge.
    known: Mutex<HashMap<Path, Known>>,
    owner: String,
    /// The identities of acquisitions whose write may still land. The next call for the lock continues one.
    in_doubt: Mutex<HashMap<Path, HolderId>>,
}

/// A lease on a lock, as plain data.
///
/// Keep one copy. If two processes renew copies of a lease, one of them loses it at its next renewal. Until
/// then, both hold the lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    name: String,
    token: FencingToken,
    ttl: Duration,
    own: OwnEntry,
    /// Before the last write that was confirmed.
    sent: ClockReading,
}

impl LeaseGrant {
    /// The lock's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The fencing token. Renewals keep it.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// For how long the lock is still held at `now`: at most 0.9 × TTL, counted from before the last confirmed
    /// write. Zero means that another process may hold it. [`LeaseStore::renew`] then shows whether one does.
    ///
    /// After a move to another machine or a restart of this one, renew the lease first: the clocks differ.
    pub fn remaining(&self, now: ClockReading) -> Duration {
        remaining(self.ttl, self.sent, now)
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

/// The identity of a call. If its write may still land when the call ends, the next call continues it.
struct CallIdentity<'a> {
    store: &'a LeaseStore,
    key: &'a Path,
    id: HolderId,
    in_doubt: bool,
}

impl Drop for CallIdentity<'_> {
    fn drop(&mut self) {
        if self.in_doubt {
            self.store.in_doubt.lock().insert(self.key.clone(), self.id);
        }
    }
}

fn lost_by(gone: Option<Gone>) -> Error {
    lost(&gone.map_or(LossReason::RecordDeleted, Into::into))
}

impl LeaseStore {
    /// Leases below `prefix`, which is empty or a path such as `team/locks`. `now` reads the caller's clocks.
    /// [`SystemClock`](crate::clock::SystemClock) has the right ones.
    ///
    /// The store must honour conditional writes. This type does not check that, but
    /// [`Store::diagnose`](crate::Store::diagnose) does.
    ///
    /// # Errors
    /// [`InvalidUrl`](ErrorKind::InvalidUrl): the prefix is no path.
    pub fn new(
        objects: Arc<dyn ObjectStore>,
        prefix: &str,
        now: impl Fn() -> ClockReading + Send + Sync + 'static,
    ) -> Result<Self> {
        let options = OpenOptions {
            clock: Arc::new(CallersClock(now)),
            rng: Arc::new(SystemRandomness),
            store_options: BTreeMap::new(),
            prefix: Some(prefix.to_owned()),
            check: false,
            credentials: OwnCredentials::default(),
        };
        let (records, _) = open::object_store(objects, options)?;
        let (known, in_doubt) = (Mutex::default(), Mutex::default());
        Ok(Self { records: Arc::new(records), known, owner: String::new(), in_doubt })
    }

    /// A label for people who read the record, of at most 128 bytes.
    #[must_use]
    pub fn owner(self, label: impl Into<String>) -> Self {
        Self { owner: label.into(), ..self }
    }

    /// Acquires the lock `name` if it is free, or if its lease has expired. The TTL is 1 s to 24 h, in whole
    /// milliseconds.
    ///
    /// While the lock is held, call again every few seconds, on the same `LeaseStore`. It remembers since when
    /// it has seen the lease, and takes over after 1.02 × TTL + 50 ms without a renewal. The first acquisition
    /// of a new name needs four more requests, for the store's time.
    ///
    /// # Errors
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the write may have landed, or may still land. Call again: the
    ///   next call recognises it. If you do not, the lock is free after its TTL.
    /// - [`InvalidName`](ErrorKind::InvalidName), [`InvalidOptions`](ErrorKind::InvalidOptions),
    ///   [`WrongKind`](ErrorKind::WrongKind), [`UnreadableRecord`](ErrorKind::UnreadableRecord): as for
    ///   [`Lock::acquire`](crate::Lock::acquire).
    /// - Other kinds: the store failed, and nothing was written.
    ///
    /// # Cancel safety
    /// Dropping the future is like `Unconfirmed`.
    pub async fn acquire(&self, name: &str, ttl: Duration) -> Result<Attempt<LeaseGrant>> {
        let owner = self.owner.clone();
        let config = LockOptions { ttl: Some(ttl), owner, ..LockOptions::default() }.check()?;
        let key = &key::key(self.records.prefix(), name)?;
        let id = self.in_doubt.lock().remove(key).unwrap_or_else(|| self.new_id());
        let mut identity = CallIdentity { store: self, key, id, in_doubt: true };
        let (mut start, mut sessions) = (None, BTreeMap::new());
        loop {
            let decide = |seen: &Known, evidence: &Evidence<'_>| {
                let found = seen.record.as_deref();
                if found.is_some_and(|found| found.tenure(identity.id).is_some()) {
                    // Its write has landed, and its lease has ended since.
                    identity.id = self.new_id();
                }
                let above = seen.highest.max(start).unwrap_or(FencingToken::ZERO);
                let intent = self.intent(identity.id, &config, above);
                match (acquire(found, evidence, &intent), found) {
                    (AcquireDecision::Write { record, .. }, found)
                        if found.is_some() || start.is_some() =>
                    {
                        Ok(record)
                    }
                    (AcquireDecision::AlreadyHeld, Some(found)) => {
                        let own = OwnEntry::on_record(found, intent.id);
                        let now = evidence.now.wall;
                        match renew(found, own, Renewal::default(), intent.nonce, now) {
                            HolderDecision::Write(record) => Ok(record),
                            HolderDecision::Gone(_) => {
                                Err((AcquireDecision::AlreadyHeld, seen.info(name)))
                            }
                        }
                    }
                    (decision, _) => Err((decision, seen.info(name))),
                }
            };
            let statuses = sessions.clone().into_iter().collect();
            let changed = self.change(name, key, Some(&statuses), decide).await?;
            let (decision, info) = match changed {
                Ok((record, sent)) => {
                    identity.in_doubt = false;
                    let own = OwnEntry::on_record(&record, identity.id);
                    let token = record.lease(own.id).map_or(record.token, |lease| lease.token);
                    let name = name.to_owned();
                    return Ok(Attempt::Acquired(LeaseGrant { name, token, ttl, own, sent }));
                }
                Err(unwritten) => unwritten,
            };
            match decision {
                AcquireDecision::HeldUntil(_) => {
                    identity.in_doubt = false;
                    return Ok(Attempt::Held(info));
                }
                // There is no record yet, so its tokens need a start.
                AcquireDecision::Write { .. } => {
                    start = Some(token_start(&self.records, None, UNHURRIED).await?);
                }
                AcquireDecision::CheckSession(session) | AcquireDecision::EndSession(session) => {
                    sessions.insert(session, self.check_session(name, session).await?);
                }
                AcquireDecision::WrongKind(found) => {
                    return Err(wrong_kind(name, Kind::Lock, found));
                }
                other => {
                    let message = format!("this decision is not about a lock: {other:?}");
                    return Err(Error::new(ErrorKind::Internal, message));
                }
            }
        }
    }

    /// Renews a lease, from the time before this write on. Call it after a third of the TTL. It also works
    /// after the lease has expired, unless another process has taken over.
    ///
    /// # Errors
    /// - [`Lost`](ErrorKind::Lost): another process has taken over, or an operator has released the lock.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed) and other kinds: the lease is as it was. Call again, until
    ///   [`remaining`](LeaseGrant::remaining) is zero.
    ///
    /// # Cancel safety
    /// Dropping the future is like `Unconfirmed`.
    pub async fn renew(&self, lease: &mut LeaseGrant) -> Result<()> {
        let renew =
            |found: &Record, own, nonce, now| renew(found, own, Renewal::default(), nonce, now);
        self.rewrite(lease, renew).await?.map_err(lost_by)
    }

    /// Releases a lease. The lock goes to the next waiter in the queue, if there is one.
    ///
    /// # Errors
    /// As [`renew`](Self::renew). If you do not call again, the lock is free after its TTL.
    ///
    /// # Cancel safety
    /// Dropping the future is like `Unconfirmed`.
    pub async fn release(&self, lease: &LeaseGrant) -> Result<()> {
        let release = |found: &Record, own, nonce, now| release(found, own, None, nonce, now);
        match self.rewrite(&mut lease.clone(), release).await? {
            Ok(()) | Err(Some(Gone::Released)) => Ok(()),
            Err(gone) => Err(lost_by(gone)),
        }
    }

    /// Reads the record of the lock `name`: its holder, waiters and history.
    ///
    /// # Errors
    /// The name is invalid, or the store failed. A damaged record is no error:
    /// see [`LockInfo::problem`].
    ///
    /// # Cancel safety
    /// The future only reads.
    pub async fn current(&self, name: &str) -> Result<LockInfo> {
        let key = key::key(self.records.prefix(), name)?;
        list::read(Arc::clone(&self.records), Ok((name.to_owned(), key))).await
    }

    /// What is known after this read.
    fn learn(&self, key: &Path, read: Read) -> Known {
        let mut all = self.known.lock();
        let known = all.remove(key).unwrap_or_default().after_read(read);
        if all.len() >= IDLE_RECORDS {
            all.clear();
        }
        all.insert(key.clone(), known.clone());
        known
    }

    fn new_id(&self) -> HolderId {
        HolderId::from_random(self.records.rng().bits())
    }

    fn intent(&self, id: HolderId, config: &LeaseConfig, above: FencingToken) -> Acquire {
        Acquire {
            kind: Kind::Lock,
            want: Share::ALONE,
            id,
            ttl: config.ttl,
            owner: config.owner.clone(),
            identity: None,
            payload: None,
            nonce: self.records.nonce(),
            above,
            reserve: 0,
            renews_in: None,
        }
    }

    /// The status of a session under which another process holds the lock or waits for it. Ends the session if
    /// it has expired.
    async fn check_session(&self, lock: &str, session: HolderId) -> Result<SessionStatus> {
        let key = key::key_of(Kind::Session, self.records.prefix(), &session.to_string())?;
        let decide = |seen: &Known, evidence: &Evidence<'_>| {
            let status = session::status(seen.record.as_deref(), evidence);
            match (status, &seen.record) {
                (SessionStatus::Open(LeaseVerdict::Expired(_)), Some(found)) => {
                    Ok(session::end(found, self.records.nonce(), evidence.now.wall).into())
                }
                _ => Err(status),
            }
        };
        let changed = self.change(lock, &key, Some(&Sessions::NONE), decide).await?;
        Ok(changed.err().unwrap_or(SessionStatus::Ended))
    }

    /// Replaces the record of a lease by what `decide` returns. The inner error has no reason if there is no
    /// record.
    async fn rewrite(
        &self,
        lease: &mut LeaseGrant,
        decide: impl Fn(&Record, OwnEntry, Nonce, WallTime) -> HolderDecision,
    ) -> Result<Result<(), Option<Gone>>> {
        let key = key::key(self.records.prefix(), &lease.name)?;
        let (id, own) = (lease.own.id, &mut lease.own);
        let decide = |seen: &Known, evidence: &Evidence<'_>| {
            let found = seen.record.as_deref().ok_or(None)?;
            match decide(found, *own, self.records.nonce(), evidence.now.wall) {
                HolderDecision::Write(record) => {
                    // Until the write is confirmed, the next call expects either count of renewals.
                    *own = OwnEntry { unresolved: true, ..own.having_written(found.lease(id)) };
                    Ok(record)
                }
                HolderDecision::Gone(gone) => Err(Some(gone)),
            }
        };
        Ok(self.change(&lease.name, &key, None, decide).await?.and_then(|(record, now)| {
            lease.own = lease.own.having_written(record.lease(id));
            lease.sent = now;
            confirm(&record, lease.own).map_err(Some)
        }))
    }

    /// Reads the record at `key`, and writes what `decide` makes of it. Starts over if another write comes
    /// first. Returns the new record and the time of its decision, or why `decide` wants no write. Without
    /// `sessions`, there is no lease to judge.
    ///
    /// # Errors
    /// [`Unconfirmed`](ErrorKind::Unconfirmed), or nothing was written.
    async fn change<T>(
        &self,
        name: &str,
        key: &Path,
        sessions: Option<&Sessions>,
        mut decide: impl FnMut(&Known, &Evidence<'_>) -> Result<Box<Record>, T>,
    ) -> Result<Result<(Box<Record>, ClockReading), T>> {
        let none = Sessions::NONE;
        let mut read = self.records.read(key, UNHURRIED).await?;
        loop {
            let mut seen = self.learn(key, read);
            seen.readable(name)?;
            if sessions.is_some() {
                ask_time(&self.records, &mut seen, UNHURRIED).await;
            }
            let (now, margin) = (self.records.clock().now(), self.records.time_margin());
            let evidence = seen.evidence(now, Some(margin), sessions.unwrap_or(&none));
            let record = match decide(&seen, &evidence) {
                Ok(record) => record,
                Err(end) => return Ok(Err(end)),
            };
            // Without timers, no pause would end.
            let policy = RetryPolicy { request: UNHURRIED, until: now.boot, attempts: 1 };
            match self.records.swap(key, seen.version.as_ref(), &record, policy).await? {
                CasOutcome::Applied { .. } => return Ok(Ok((record, now))),
                CasOutcome::Conflict(next) => read = *next,
                CasOutcome::Unknown(error) => {
                    let message = format!("the store did not confirm a write of {key}: call again");
                    return Err(Error::new(ErrorKind::Unconfirmed, message).caused_by(error));
                }
            }
        }
    }
}
