//! One type for all of the library's guards, because Python has one class `Guard` for them.

use std::slice;

use leaselock::election::Leadership;
use leaselock::{LockGuard, MultiLockGuard};

/// A guard of the library. Dropping it releases its locks in the background.
pub(super) enum AnyGuard {
    /// A plain lock, a reader or a writer, permits of a semaphore, or a lock on a quorum.
    Lock(LockGuard),
    Multi(MultiLockGuard),
    Leadership(Leadership),
}

impl AnyGuard {
    /// The guard of each lock.
    pub(super) fn guards(&self) -> &[LockGuard] {
        match self {
            Self::Lock(guard) => slice::from_ref(guard),
            Self::Multi(guard) => guard.guards(),
            Self::Leadership(leadership) => slice::from_ref(leadership.guard()),
        }
    }
}

/// Evaluates `$call` with `$guard` as a `LockGuard` or as a `MultiLockGuard`. The two have many
/// methods of the same name, but share no trait.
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

/// Tells the history how the work under `guard` has gone wrong.
pub(super) fn mark(guard: &LockGuard, has_failed: bool, reason: &str) {
    if has_failed { guard.mark_failed(reason) } else { guard.mark_interrupted(reason) }
}
