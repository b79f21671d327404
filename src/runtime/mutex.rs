//! A mutex that a panic does not poison.
//!
//! The library calls code of the user while it holds locks, such as a `tracing` subscriber or a
//! clock. If a panic there poisoned the mutex, every later renewal or release that needs it would
//! panic too (hazard H31).

use std::sync::{MutexGuard, PoisonError};

/// Like [`std::sync::Mutex`], but usable after a panic. Whoever holds it must keep the value
/// consistent wherever code of the user can run.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` if the mutex is held.
    #[cfg(any(feature = "aws-base", feature = "gcp-base"))]
    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        use std::sync::TryLockError;

        match self.0.try_lock() {
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(error)) => Some(error.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{catch_unwind, resume_unwind};

    use super::*;

    #[test]
    fn value_is_usable_after_a_panic_under_the_lock() {
        let mutex = Mutex::new(7);

        let outcome = catch_unwind(|| {
            let _locked = mutex.lock();
            resume_unwind(Box::new("code of the user"))
        });

        assert!(outcome.is_err());
        assert_eq!(*mutex.lock(), 7);
        #[cfg(any(feature = "aws-base", feature = "gcp-base"))]
        assert_eq!(mutex.try_lock().as_deref(), Some(&7));
    }
}
