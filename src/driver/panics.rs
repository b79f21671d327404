//! Helpers for recovering from panics in user code.
//!
//! The user may supply the store, the clock, the `tracing` subscriber and the metrics recorder. If
//! a panic in one of these unwound through the driver, the next renewal would never be scheduled,
//! or a caller would never get its reply (hazard H31).

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Number of consecutive panics after which we give up. By then the cause is evidently permanent
/// (the runtime is shutting down, or the clock is broken), and retrying would spin a thread
/// forever. The exact value is a judgment call.
pub(super) const MAX_PANICS: u32 = 8;

/// Runs `work`, returning `None` if it panics.
///
/// We assert unwind safety because repeating a half-finished step does less harm than leaving a
/// lease without renewals.
pub(super) fn catch_panic<T>(work: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(work)).ok()
}

/// Retries `work` until it returns without panicking. Returns `None` after [`MAX_PANICS`] panics.
pub(super) fn retry_on_panic<T>(mut work: impl FnMut() -> T) -> Option<T> {
    for _ in 0..MAX_PANICS {
        if let Some(output) = catch_panic(&mut work) {
            return Some(output);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::panic::resume_unwind;

    use super::*;

    fn succeed_after(panics: u32) -> Option<u32> {
        let mut attempts = 0;
        retry_on_panic(|| {
            attempts += 1;
            if attempts <= panics {
                resume_unwind(Box::new("code of the user"));
            }
            attempts
        })
    }

    #[test]
    fn work_is_repeated_after_a_panic() {
        assert_eq!(succeed_after(2), Some(3));
    }

    #[test]
    fn work_that_keeps_panicking_is_given_up() {
        assert_eq!(succeed_after(MAX_PANICS), None);
    }
}
