//! Short ways for tests to tell a busy lock from other errors.

use leaselock::inspect::LockInfo;
use leaselock::{ErrorKind, Result};

/// The result of a call that does not wait forever.
pub trait BusyResult<G> {
    /// The guard, or `None` if the lock was busy. Other errors stay errors.
    ///
    /// # Errors
    /// The call failed for another reason.
    fn unless_busy(self) -> Result<Option<G>>;

    /// The guard, or `None` if the lock was busy. Any other error fails the test.
    fn acquired(self) -> Option<G>;

    /// Whether the lock was busy. Any other error fails the test.
    fn is_busy(&self) -> bool;

    /// The record of the busy lock. Anything else fails the test.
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
