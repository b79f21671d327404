//! One type for all of the library's guards, because Python has one class `Guard` for them.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use futures::future::{BoxFuture, FutureExt};
use leaselock::election::Leadership;
use leaselock::inspect::PastHolder;
use leaselock::shards::Shard;
use leaselock::{LeaseWatch, LockGuard, MultiLockGuard, ReleaseOutcome, RwLockWriteGuard};

use crate::convert::marks::Mark;

/// A guard of the library. Dropping it releases its locks in the background.
#[derive(Debug)]
pub(crate) enum AnyGuard {
    /// A plain lock, a read lock, permits of a semaphore, or a lock on a quorum.
    Lock(LockGuard),
    Write(RwLockWriteGuard),
    Multi(MultiLockGuard),
    Leadership(Leadership),
    Shard(Shard),
}

/// A guard on its way to Python, which a cancellation may drop at any point.
#[derive(Debug)]
pub(crate) struct Undelivered(Option<AnyGuard>);

impl Undelivered {
    pub(crate) fn new(guard: AnyGuard) -> Self {
        Self(Some(guard))
    }

    pub(crate) fn deliver(mut self) -> AnyGuard {
        self.0.take().expect("only this method takes the guard")
    }
}

impl Drop for Undelivered {
    fn drop(&mut self) {
        if let Some(guard) = &self.0 {
            guard.mark_unused();
        }
    }
}

/// The two interfaces that guards have.
pub(crate) enum GuardRef<'a> {
    Single(&'a LockGuard),
    Multi(&'a MultiLockGuard),
}

impl AnyGuard {
    pub(crate) fn as_guard_ref(&self) -> GuardRef<'_> {
        match self {
            Self::Lock(guard) => GuardRef::Single(guard),
            Self::Write(guard) => GuardRef::Single(guard),
            Self::Leadership(leadership) => GuardRef::Single(leadership.guard()),
            Self::Shard(shard) => GuardRef::Single(shard.guard()),
            Self::Multi(guard) => GuardRef::Multi(guard),
        }
    }

    /// Returns `None` for the guard of several locks.
    pub(crate) fn as_single(&self) -> Option<&LockGuard> {
        match self.as_guard_ref() {
            GuardRef::Single(guard) => Some(guard),
            GuardRef::Multi(_) => None,
        }
    }

    pub(crate) fn as_shard(&self) -> Option<&Shard> {
        match self {
            Self::Shard(shard) => Some(shard),
            _ => None,
        }
    }

    pub(crate) fn watch(&self) -> LeaseWatch {
        match self.as_guard_ref() {
            GuardRef::Single(guard) => guard.watch(),
            GuardRef::Multi(guard) => guard.watch(),
        }
    }

    /// The time until the lease expires if nothing renews it.
    pub(crate) fn remaining(&self) -> Duration {
        match self.as_guard_ref() {
            GuardRef::Single(guard) => guard.remaining(),
            GuardRef::Multi(guard) => guard.remaining(),
        }
    }

    /// The hold before this one.
    pub(crate) fn previous(&self) -> Option<PastHolder> {
        match self.as_guard_ref() {
            GuardRef::Single(guard) => guard.previous(),
            GuardRef::Multi(guard) => guard.previous(),
        }
    }

    /// Completes when another process waits for the lock, with the time since when it does.
    pub(crate) fn wanted(&self) -> BoxFuture<'static, SystemTime> {
        match self.as_guard_ref() {
            GuardRef::Single(guard) => guard.wanted().boxed(),
            GuardRef::Multi(guard) => guard.wanted().boxed(),
        }
    }

    /// The fencing token of each lock, by its name.
    pub(crate) fn tokens(&self) -> BTreeMap<String, u64> {
        match self.as_guard_ref() {
            GuardRef::Single(guard) => {
                BTreeMap::from([(guard.name().to_owned(), guard.token().get())])
            }
            GuardRef::Multi(guard) => {
                let tokens = guard.tokens().into_iter();
                tokens.map(|(name, token)| (name.to_owned(), token.get())).collect()
            }
        }
    }

    pub(super) fn mark(&self, mark: &Mark) {
        match (self.as_guard_ref(), mark) {
            (GuardRef::Single(guard), mark) => mark.apply_to(guard),
            (GuardRef::Multi(guard), Mark::Failed(reason)) => guard.mark_failed(reason),
            (GuardRef::Multi(guard), Mark::Interrupted(reason)) => guard.mark_interrupted(reason),
        }
    }

    /// Prepares the release of a guard that the program has never seen, so that the next holder
    /// still learns that the work before this hold may be half done.
    pub(crate) fn mark_unused(&self) {
        if self.previous().is_some_and(|previous| previous.ended.may_be_half_done()) {
            let reason = "no work was begun, and the work before may be half done";
            self.mark(&Mark::Interrupted(reason.to_owned()));
        }
    }

    pub(super) async fn release(self) -> leaselock::Result<ReleaseOutcome> {
        match self {
            Self::Lock(guard) => guard.release().await,
            Self::Write(guard) => guard.release().await,
            Self::Multi(guard) => guard.release().await,
            Self::Leadership(leadership) => leadership.resign().await,
            Self::Shard(shard) => shard.release().await,
        }
    }
}
