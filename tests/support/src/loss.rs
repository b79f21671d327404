//! Reads the reason from the result of a call on a lost lease.

use std::fmt::Debug;

use leaselock::{ErrorKind, LossReason, Result};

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
