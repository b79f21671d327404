//! One type for all of the library's guards, because Python has one class `Guard` for them.

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::{BoxFuture, FutureExt};
use leaselock::election::Leadership;
use leaselock::inspect::PastHolder;
use leaselock::{LeaseWatch, LockGuard, MultiLockGuard, ReleaseOutcome};

/// A guard of the library. Dropping it releases its locks in the background.
#[derive(Debug)]
pub(crate) enum AnyGuard {
    /// A plain lock, a reader or a writer, permits of a semaphore, or a lock on a quorum.
    Lock(LockGuard),
    Multi(MultiLockGuard),
    Leadership(Leadership),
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
            guard.release_unused();
        }
    }
}

/// A release that the program has asked for. It begins when it is awaited, so that operations which
/// were started before it go first, or else when a cancellation drops it.
pub(crate) struct PendingRelease(pub(crate) Arc<AnyGuard>);

impl PendingRelease {
    pub(crate) async fn outcome(self) -> leaselock::Result<ReleaseOutcome> {
        self.0.release().await
    }
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        drop(self.0.release());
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
            Self::Leadership(leadership) => GuardRef::Single(leadership.guard()),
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

    /// The guard of each lock.
    pub(crate) fn guards(&self) -> &[LockGuard] {
        match self.as_guard_ref() {
            GuardRef::Single(guard) => slice::from_ref(guard),
            GuardRef::Multi(guard) => guard.guards(),
        }
    }

    /// The fencing token of each lock, by its name.
    pub(crate) fn tokens(&self) -> BTreeMap<String, u64> {
        self.guards().iter().map(|guard| (guard.name().to_owned(), guard.token().get())).collect()
    }

    /// Releases, in the background, a guard that the program has never seen.
    pub(crate) fn release_unused(&self) {
        for guard in self.guards() {
            drop(guard.release_unused());
        }
    }

    /// Begins the release, unless that has been done, and returns its outcome.
    fn release(&self) -> BoxFuture<'static, leaselock::Result<ReleaseOutcome>> {
        match self.as_guard_ref() {
            GuardRef::Single(guard) => guard.release_shared().boxed(),
            GuardRef::Multi(guard) => guard.release_shared().boxed(),
        }
    }
}
