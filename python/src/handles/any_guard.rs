//! A single type for all of the library's guards, because Python has a single `Guard` class.

use std::slice;

use leaselock::election::Leadership;
use leaselock::{LockGuard, MultiLockGuard};

/// Any of the library's guards. Dropping it releases its locks in the background.
pub(super) enum AnyGuard {
    /// A plain lock, a read or write lock, semaphore permits, or a quorum lock.
    Lock(LockGuard),
    Multi(MultiLockGuard),
    Leadership(Leadership),
}

impl AnyGuard {
    /// Returns one guard per lock.
    pub(super) fn guards(&self) -> &[LockGuard] {
        match self {
            Self::Lock(guard) => slice::from_ref(guard),
            Self::Multi(guard) => guard.guards(),
            Self::Leadership(leadership) => slice::from_ref(leadership.guard()),
        }
    }
}

/// Evaluates `$call` with `$guard` bound to either a `LockGuard` or a `MultiLockGuard`. The two
/// types have many method names in common, but share no trait.
macro_rules! on_either {
    ($any:expr, |$guard:ident| $call:expr) => {
        match $any {
            AnyGuard::Multi($guard) => $call,
            single => {
                let $guard = &single.guards()[0];
                $call
            }
        }
    };
}
pub(super) use on_either;

/// Marks the work under `guard` as failed or interrupted, for the lock's history.
pub(super) fn mark(guard: &LockGuard, has_failed: bool, reason: &str) {
    if has_failed { guard.mark_failed(reason) } else { guard.mark_interrupted(reason) }
}
