//! How the work under a lock ended. Recorded in the lock's history for the next holder to see.

use leaselock::LockGuard;
use leaselock::inspect::EndReason;

/// How the work ended. Each string is a human-readable reason, such as `exit 3`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum WorkEnd {
    #[default]
    Succeeded,
    Failed(String),
    /// The work was stopped before it finished.
    Interrupted(String),
}

impl WorkEnd {
    /// Returns the `EndReason` that the history will show instead of `released`, and the reason
    /// text. Returns `None` if the work succeeded.
    pub(crate) fn failure_reason(&self) -> Option<(EndReason, &str)> {
        match self {
            Self::Succeeded => None,
            Self::Failed(reason) => Some((EndReason::Failed, reason)),
            Self::Interrupted(reason) => Some((EndReason::Interrupted, reason)),
        }
    }

    /// Marks `guard` so that its release records this outcome.
    pub(crate) fn mark(&self, guard: &LockGuard) {
        match self {
            Self::Succeeded => {}
            Self::Failed(reason) => guard.mark_failed(reason),
            Self::Interrupted(reason) => guard.mark_interrupted(reason),
        }
    }
}
