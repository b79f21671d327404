//! [`MultiLock`]: several locks at once, all of them or none.
//!
//! **Invariants.** Every caller acquires locks in the order of their names. So no caller waits for a lock
//! while it holds a later one, and no circle of waiters can close. If a lock is lost during the wait for a
//! later one, all are released.
//!
//! Nothing here is a task. If the caller stops waiting, the dropped guards and the contender undo the
//! acquisition.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::{FutureExt, join_all, select_all, try_join_all};
use futures::stream::{FuturesUnordered, StreamExt};

use crate::driver::{LockTarget, waiting_methods};
use crate::fencing::{Fence, Objects};
use crate::lease::guard::{LockGuard, ReleaseKind, ReleaseOutcome};
use crate::lease::options::{LeaseConfig, LockOptions};
use crate::lease::state::{LeaseWatch, LossReason};
use crate::machine::Wait;
use crate::primitives::methods::common_setters;
use crate::record::{EndReason, Explanation, Kind, PastHolder, key};
use crate::runtime::clock::{Clock, timeout};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::token::FencingToken;

/// Several locks of one store that are acquired together: all of them or none. Cheap to clone. Nothing is
/// sent before the first acquisition.
///
/// The order of the names does not matter, and duplicates count once. The library always locks in the order
/// of names, so callers cannot deadlock. If you acquire another lock while you hold some, keep that order
/// yourself.
///
/// The locks do not change hands in one instant: the first ones are held during the wait for the last one.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// let guard = store.lock_all(["accounts/17", "accounts/4"]).owner("transfer").acquire().await?;
/// let moved = guard.run(async { "from 17 to 4" }).await?; // dropped when one of them is lost
/// println!("{moved}, under {:?}", guard.tokens());
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct MultiLock {
    /// Each lock has this request, with its name.
    target: LockTarget,
    names: BTreeSet<String>,
    options: LockOptions,
}

impl fmt::Debug for MultiLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MultiLock")
            .field("names", &self.names)
            .field("store", &self.target.client.url)
            .finish_non_exhaustive()
    }
}

impl MultiLock {
    pub(crate) fn new(target: LockTarget, names: BTreeSet<String>) -> Self {
        Self { target, names, options: LockOptions::default() }
    }

    /// The names, in the order of acquisition.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str)
    }

    common_setters!(ttl owner note max_hold polling dead_if);

    waiting_methods! {
        /// Acquires all locks, one after the other. Waits while another owner holds one of them.
        ///
        /// If a lock is still busy at the limit, the locks that were acquired before are released. If one is
        /// lost during the wait for another, the call starts again within the same limit.
        ///
        /// # Errors
        /// As [`Lock::acquire`](crate::Lock::acquire); also [`InvalidOptions`](ErrorKind::InvalidOptions) for
        /// no names. No lock is held then.
        ///
        /// # Cancel safety
        /// Cancel safe. Locks that were acquired are released in the background, and a write that has begun
        /// is completed there.
        acquire, try_acquire, acquire_timeout() -> MultiLockGuard, by contend
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.target.client.store.clock
    }

    async fn contend(&self, limit: Wait) -> Result<MultiLockGuard> {
        let terms = self.check()?;
        loop {
            let mut guards = Vec::with_capacity(self.names.len());
            let answer = self.acquire_each(limit, &mut guards).await;
            self.release(guards, terms.request_allowance()).await;
            if let Some(all) = answer? {
                return Ok(all);
            }
        }
    }

    /// Checks all names and options before the first request.
    fn check(&self) -> Result<LeaseConfig> {
        if self.names.is_empty() {
            let message = "no names of locks were given";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        for name in &self.names {
            key::key_of(Kind::Lock, &self.target.client.store.prefix, name)?;
        }
        self.options.check()
    }

    /// Returns `None` if a lock was lost before the last one was acquired. Without success, the locks that were
    /// acquired stay in `guards`.
    async fn acquire_each(
        &self,
        limit: Wait,
        guards: &mut Vec<LockGuard>,
    ) -> Result<Option<MultiLockGuard>> {
        let options =
            LockOptions { no_local_handoff: true, no_queue: true, ..self.options.clone() };
        let mut losses = FuturesUnordered::new();
        for name in &self.names {
            let request = LockTarget { name: name.clone(), ..self.target.clone() };
            let contending = request.guard(&options, limit);
            let guard = tokio::select! {
                biased;
                Some(_) = losses.next() => return Ok(None),
                contended = contending => contended?,
            };
            // The wait for the other locks is not part of the hold.
            guard.state.delay_max_hold(Duration::MAX);
            losses.push(guard.lost());
            guards.push(guard);
        }
        if !guards.iter().all(LockGuard::is_held) {
            return Ok(None);
        }
        for LockGuard { state, .. } in guards.iter() {
            state.delay_max_hold(state.held_for());
        }
        Ok(Some(MultiLockGuard { guards: std::mem::take(guards) }))
    }

    /// Releases the locks, and waits up to `limit`. Late releases complete in the background.
    async fn release(&self, guards: Vec<LockGuard>, limit: Duration) {
        if guards.is_empty() {
            return;
        }
        let clock = Arc::clone(self.clock());
        let releases = join_all(guards.into_iter().map(LockGuard::abandon));
        let limited = async move { Ok(timeout(&*clock, limit, releases).await) };
        let _ = self.target.client.call(limited).await;
    }
}

/// The guards of several locks. The loss of one is the loss of all.
///
/// After a loss, the other locks stay locked until you drop this value. Everything else is as for [`LockGuard`].
#[derive(Debug)]
#[must_use = "the locks are released when the guard is dropped"]
pub struct MultiLockGuard {
    /// In the order of their names. Never empty.
    guards: Vec<LockGuard>,
}

impl MultiLockGuard {
    /// The fencing token of each lock, by its name. Tokens of different locks are not comparable.
    pub fn tokens(&self) -> BTreeMap<&str, FencingToken> {
        self.guards.iter().map(|guard| (guard.name(), guard.token())).collect()
    }

    /// The fencing token of one lock; `None` if the lock is not among them.
    pub fn token(&self, name: &str) -> Option<FencingToken> {
        self.guards.iter().find(|guard| guard.name() == name).map(LockGuard::token)
    }

    /// Whether all locks are held now, by this process's clocks. Once false, it stays false. Does not
    /// allocate.
    pub fn is_held(&self) -> bool {
        self.guards.iter().all(LockGuard::is_held)
    }

    /// The time for which all locks are certainly held without a renewal. Zero once one is lost.
    pub fn remaining(&self) -> Duration {
        self.guards.iter().map(LockGuard::remaining).min().unwrap_or_default()
    }

    /// Completes with the reason when a lock is lost. Never completes if they are released first.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + 'static {
        self.watch().lost()
    }

    /// Completes when a lock is at risk or lost: see [`LockGuard::at_risk`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn at_risk(&self) -> impl Future<Output = ()> + Send + 'static {
        self.watch().at_risk()
    }

    /// Follows all leases. Its status has the worst phase and the earliest deadline.
    pub fn watch(&self) -> LeaseWatch {
        LeaseWatch::first_to_end(self.guards.iter().map(LockGuard::watch))
    }

    /// Proves with a conditional read of each lock that all are on record: see [`LockGuard::confirm`].
    ///
    /// # Errors
    /// As there.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn confirm(&self) -> Result<()> {
        try_join_all(self.guards.iter().map(LockGuard::confirm)).await.map(drop)
    }

    /// The hold before this one, of a lock that its last holder did not release, if there is one: see
    /// [`LockGuard::previous`].
    pub fn previous(&self) -> Option<PastHolder> {
        let all = self.guards.iter().filter_map(LockGuard::previous);
        all.max_by_key(|past| matches!(past.ended, EndReason::Expired | EndReason::Broken))
    }

    /// Since when another process has waited for one of the locks: see [`LockGuard::wanted_since`].
    pub fn wanted_since(&self) -> Option<SystemTime> {
        self.guards.iter().filter_map(LockGuard::wanted_since).min()
    }

    /// Completes when another process waits for one of the locks: see [`LockGuard::wanted`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn wanted(&self) -> impl Future<Output = SystemTime> + Send + 'static {
        select_all(self.guards.iter().map(|guard| guard.wanted().boxed())).map(|(since, ..)| since)
    }

    /// Writes objects with the token of one lock: see [`LockGuard::fence`]. After the loss of any lock it
    /// claims no more objects. `None` if the lock is not among them.
    pub fn fence(&self, name: &str, objects: &Objects) -> Option<Fence> {
        Some(Fence::new(objects.clone(), self.token(name)?, Some(self.watch())))
    }

    /// Runs `work` while all locks are held. A loss drops the work at once.
    ///
    /// # Errors
    /// As [`LockGuard::run`].
    ///
    /// # Cancel safety
    /// Dropping the future drops the work; the guard stays.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let output = tokio::select! {
            biased;
            error = self.watch().ended() => return Err(error),
            output = work => output,
        };
        // Work that never yielded may have outlived a lease.
        self.guards.iter().try_for_each(LockGuard::check).map(|()| output)
    }

    /// Releases all locks, with one write each. The guard is invalid at once.
    /// [`Released`](ReleaseOutcome::Released) means that the store confirmed every release.
    ///
    /// # Errors
    /// The store refused a write, for example because credentials were withdrawn. That lease expires.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    pub async fn release(self) -> Result<ReleaseOutcome> {
        let all = self.guards.len();
        release_all(self.guards, all, ReleaseKind::Release).await
    }

    /// As [`release`](Self::release), with a reason for the history of each lock: see
    /// [`LockGuard::release_with_reason`].
    ///
    /// # Errors
    /// As [`release`](Self::release).
    ///
    /// # Cancel safety
    /// As [`release`](Self::release).
    pub async fn release_with_reason(self, reason: impl Into<String>) -> Result<ReleaseOutcome> {
        let all = self.guards.len();
        release_all(self.guards, all, ReleaseKind::explained(Explanation::released(reason.into())))
            .await
    }
}

/// Releases all guards at once, and waits until `needed` releases are confirmed.
///
/// The whole had been lost before if too few guards can have had an entry. Otherwise too few confirmations
/// leave the outcome unknown.
pub(crate) async fn release_all(
    guards: Vec<LockGuard>,
    needed: usize,
    exit: ReleaseKind,
) -> Result<ReleaseOutcome> {
    let (mut released, mut not_lost) = (0, guards.len());
    let (mut loss, mut failure) = (None, None);
    // A dropped future stops no release.
    let mut answers: FuturesUnordered<_> =
        guards.into_iter().map(|guard| guard.release_as(exit.clone())).collect();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(ReleaseOutcome::Released) => released += 1,
            Ok(ReleaseOutcome::Unconfirmed) => {}
            Ok(ReleaseOutcome::AlreadyLost(reason)) => {
                not_lost -= 1;
                loss.get_or_insert(reason);
            }
            Err(error) => failure = failure.or(Some(error)),
        }
        if released >= needed {
            return Ok(ReleaseOutcome::Released);
        }
    }
    match loss.filter(|_| not_lost < needed) {
        Some(reason) => Ok(ReleaseOutcome::AlreadyLost(reason)),
        None => failure.map_or(Ok(ReleaseOutcome::Unconfirmed), Err),
    }
}
