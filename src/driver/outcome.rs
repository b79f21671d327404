//! The outcome of an acquisition, as returned to its caller.

use leaselock_io::runtime::clock::BootTime;
use proto::machine::Snapshot;
use proto::record::OnceResult;
use proto::types::error::{Error, ErrorKind, Result};

use crate::lease::guard::LockGuard;

/// The result of an acquisition that ended without an error.
#[derive(Debug)]
pub(crate) enum AcquireOutcome {
    Acquired(LockGuard),
    /// The lock wasn't acquired. See [`Reply::Busy`](proto::machine::Reply::Busy).
    Busy {
        snapshot: Box<Snapshot>,
        until: BootTime,
        is_contended: bool,
    },
    /// Only for a quorum's pre-votes and votes. See [`Reply::Free`](proto::machine::Reply::Free).
    Free(Box<Snapshot>),
    /// The work that was to run under the lease already has a stored result.
    Done(Box<OnceResult>),
}

impl AcquireOutcome {
    /// Whether the acquisition gave up only because other processes kept writing the record.
    pub(super) fn is_contended(&self) -> bool {
        matches!(self, Self::Busy { is_contended: true, .. })
    }

    /// Extracts the guard. Only for primitives that don't store results.
    ///
    /// # Errors
    /// Fails if the lock wasn't acquired. The error refers to the lock as `name`.
    pub(crate) fn into_guard(self, name: &str) -> Result<LockGuard> {
        match self {
            Self::Acquired(guard) => Ok(guard),
            Self::Busy { snapshot, .. } | Self::Free(snapshot) => {
                Err(Error::busy(*snapshot.info(name)))
            }
            // Defensive: only `once` acquisitions can return a stored result.
            Self::Done(_) => Err(Error::new(ErrorKind::Internal, "a lock has a result")),
        }
    }

    /// Undoes an acquisition whose caller went away before receiving the guard. Does nothing for
    /// the other outcomes, which hold no lease.
    ///
    /// Simply dropping the guard would also release the lock, but the history would then show an
    /// ordinary hold. The next holder would no longer see how the last real hold ended.
    pub(super) fn abandon(self) {
        if let Self::Acquired(guard) = self {
            // The release starts immediately. The future only reports its outcome.
            let outcome = guard.abandon();
            drop(outcome);
        }
    }
}
