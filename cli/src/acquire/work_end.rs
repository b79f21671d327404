//! How the work under a lock has ended, for the lock's history and its next holder.

use leaselock::LockGuard;
use leaselock::inspect::EndReason;

/// The texts are reasons for people, such as `exit 3`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum WorkEnd {
    #[default]
    Succeeded,
    Failed(String),
    /// The work was stopped before its end.
    Interrupted(String),
}

impl WorkEnd {
    /// What the history will say instead of `released`, and the reason. `None` after a success.
    pub(crate) fn trouble(&self) -> Option<(EndReason, &str)> {
        match self {
            Self::Succeeded => None,
            Self::Failed(reason) => Some((EndReason::Failed, reason)),
            Self::Interrupted(reason) => Some((EndReason::Interrupted, reason)),
        }
    }

    /// Makes the release of `guard` say this.
    pub(crate) fn mark(&self, guard: &LockGuard) {
        match self {
            Self::Succeeded => {}
            Self::Failed(reason) => guard.mark_failed(reason),
            Self::Interrupted(reason) => guard.mark_interrupted(reason),
        }
    }
}
