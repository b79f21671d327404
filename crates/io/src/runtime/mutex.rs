//! A mutex that ignores poisoning.
//!
//! The library calls user code, such as a `tracing` subscriber or a clock, while holding mutexes.
//! If a panic in that code poisoned a mutex, every later renewal or release that needed the mutex
//! would panic too (hazard H31).

use std::sync::{MutexGuard, PoisonError};

/// Like [`std::sync::Mutex`], but still usable after a panic. While holding it, callers must keep
/// the value consistent at every point where user code can run.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    /// Blocks until the mutex is free, even if an earlier holder panicked.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the mutex without blocking. Returns `None` if it is already locked.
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
