//! Finds out whether a lease was lost, and why.

use std::fmt::Debug;

use leaselock::{ErrorKind, LeasePhase, LockGuard, LossReason, Result};

/// The reason of the loss for which a call, such as a release, has failed.
///
/// # Panics
/// The call has succeeded, or has failed for another reason.
#[track_caller]
pub fn loss_of(result: Result<impl Debug>) -> LossReason {
    let error = result.expect_err("the lease was lost");
    assert_eq!(error.kind(), ErrorKind::Lost, "{error:?}");
    error.loss_reason().expect("a loss has a reason").clone()
}

/// Waits while the lease is overdue, and returns whether it is held then.
pub async fn is_held_after_pause(guard: &LockGuard) -> bool {
    let mut watch = guard.watch();
    while watch.status().phase == LeasePhase::Overdue {
        watch.changed().await;
    }
    guard.is_held()
}
