//! Test helpers for distinguishing a busy lock from other errors.

use leaselock::inspect::LockInfo;
use leaselock::{ErrorKind, Result};

/// Extension methods for the result of a call that doesn't wait forever.
pub trait BusyResult<G> {
    /// Returns the guard, or `None` if the lock was busy.
    ///
    /// # Errors
    /// Passes on any other error.
    fn unless_busy(self) -> Result<Option<G>>;

    /// Returns the guard, or `None` if the lock was busy. Panics on any other error.
    fn acquired(self) -> Option<G>;

    /// Returns whether the lock was busy. Panics on any other error.
    fn is_busy(&self) -> bool;

    /// Returns the busy lock's record. Panics on any other result.
    fn expect_busy(self) -> LockInfo;
}

impl<G> BusyResult<G> for Result<G> {
    fn unless_busy(self) -> Result<Option<G>> {
        match self {
            Err(error) if error.kind() == ErrorKind::Busy => Ok(None),
            other => other.map(Some),
        }
    }

    #[track_caller]
    fn acquired(self) -> Option<G> {
        self.unless_busy().expect("the store answers")
    }

    #[track_caller]
    fn is_busy(&self) -> bool {
        self.as_ref().map_err(Clone::clone).acquired().is_none()
    }

    #[track_caller]
    fn expect_busy(self) -> LockInfo {
        let Err(error) = self else { panic!("the lock should be busy, but was acquired") };
        match error.lock_info() {
            Some(info) => info.clone(),
            None => panic!("the lock should be busy, but the call failed: {error:?}"),
        }
    }
}
