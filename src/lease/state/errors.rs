//! The errors that tell a caller that its lease is not held.
//!
//! An error about a lost lease carries the [`LossReason`], which [`Error::loss_reason`] returns.

use proto::lease::{LossReason, lost};
use proto::types::error::{Error, ErrorKind};

use crate::lease::state::phase::LeasePhase;

/// The error for work whose lease is not held, and is in this phase.
pub(crate) fn not_held_error(phase: LeasePhase) -> Error {
    match phase {
        LeasePhase::Lost(reason) => lost(&reason),
        // The program itself has ended the lease, so the work should stop and not be tried again.
        LeasePhase::Released => Error::new(
            ErrorKind::ShutDown,
            "the lock was released by a shutdown, or by a task that shares it",
        ),
        // Another process may have the lock of an overdue lease, so the work gets the same error as
        // after an expiry. The phase is only a held one if a late renewal has come just now.
        LeasePhase::Overdue | LeasePhase::Held | LeasePhase::AtRisk => lost(&LossReason::Expired),
    }
}

/// The error of a request that needed a lease which is not held. `loss` is `None` if the lease was
/// not lost, for example because it was released. The kind is `Lost` either way, since the caller
/// cannot rely on the lock, but only a real loss has a reason to attach.
pub(crate) fn lost_or_ended(loss: Option<LossReason>) -> Error {
    match loss {
        Some(reason) => lost(&reason),
        None => Error::new(
            ErrorKind::Lost,
            "the lease is not held: it was released, or its deadline has passed",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loss_has_a_reason() {
        let lost = not_held_error(LeasePhase::Lost(LossReason::MaxHold));
        assert_eq!(lost.kind(), ErrorKind::Lost);
        assert_eq!(lost.loss_reason(), Some(&LossReason::MaxHold));

        let released = not_held_error(LeasePhase::Released);
        assert_eq!(released.kind(), ErrorKind::ShutDown);
        assert_eq!(released.loss_reason(), None);
    }
}
