//! Helpers for checking whether a lease was lost, and why.

use std::fmt::Debug;

use leaselock::{ErrorKind, LeasePhase, LockGuard, LossReason, Result};

/// Returns the loss reason from a call, such as a release, that failed because the lease was lost.
///
/// # Panics
/// Panics if the call succeeded, or failed for another reason.
#[track_caller]
pub fn loss_of(result: Result<impl Debug>) -> LossReason {
    let error = result.expect_err("the lease was lost");
    assert_eq!(error.kind(), ErrorKind::Lost, "{error:?}");
    error.loss_reason().expect("a loss has a reason").clone()
}

/// Waits until the lease is no longer overdue, and returns whether it's held.
pub async fn is_held_after_pause(guard: &LockGuard) -> bool {
    let mut watch = guard.watch();
    while watch.status().phase == LeasePhase::Overdue {
        watch.changed().await;
    }
    guard.is_held()
}
