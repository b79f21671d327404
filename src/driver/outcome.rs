//! How an acquisition ends for its caller.

use proto::machine::Snapshot;
use proto::record::OnceResult;
use proto::types::error::{Error, ErrorKind, Result};

use crate::lease::guard::LockGuard;
use crate::runtime::clock::BootTime;

/// The result of an acquisition that has not failed.
#[derive(Debug)]
pub(crate) enum AcquireOutcome {
    Acquired(LockGuard),
    /// It did not get the lock. See [`Reply::Busy`](proto::machine::Reply::Busy).
    Busy(Box<Snapshot>, Option<BootTime>),
    /// The work that was to run under the lease has a result already.
    Done(Box<OnceResult>),
}

impl AcquireOutcome {
    /// The guard, for a primitive that stores no results.
    ///
    /// # Errors
    /// The lock is busy. The error calls it `name`.
    pub(crate) fn into_guard(self, name: &str) -> Result<LockGuard> {
        match self {
            Self::Acquired(guard) => Ok(guard),
            Self::Busy(snapshot, _) => Err(Error::busy(*snapshot.info(name))),
            // This is defensive: only the acquisitions of `once` end in a result.
            Self::Done(_) => Err(Error::new(ErrorKind::Internal, "a lock has a result")),
        }
    }

    /// Undoes an acquisition whose caller went away before it received the guard.
    ///
    /// Dropping the guard would release the lock too, but the history would then show an ordinary
    /// hold. That would hide from the next holder how the last real hold has ended. The other
    /// outcomes hold nothing, so they leave nothing to undo.
    pub(super) fn abandon(self) {
        if let Self::Acquired(guard) = self {
            // The call starts the release. Its future would only report the outcome.
            let outcome = guard.abandon();
            drop(outcome);
        }
    }
}
