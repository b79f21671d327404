//! Errors for a lease that isn't held.
//!
//! If the lease was lost, the error carries the [`LossReason`], available through
//! [`Error::loss_reason`].

use proto::lease::{LossReason, lost};
use proto::types::error::{Error, ErrorKind};

use crate::lease::state::phase::LeasePhase;

/// Returns the error for work whose lease isn't held, given the lease's `phase`.
pub(crate) fn not_held_error(phase: LeasePhase) -> Error {
    match phase {
        LeasePhase::Lost(reason) => lost(&reason),
        // The program ended the lease itself, so the work should stop and not be retried.
        LeasePhase::Released => Error::new(
            ErrorKind::ShutDown,
            "the store was shut down, or a task that shares the guard has released the lock",
        ),
        // Treat an overdue lease as expired, since another process may have the lock. `Held` and
        // `AtRisk` occur here only if a late renewal has just succeeded.
        LeasePhase::Overdue | LeasePhase::Held | LeasePhase::AtRisk => lost(&LossReason::Expired),
    }
}

/// Returns the error for a request that failed because its lease isn't held.
///
/// `loss` is `None` if the lease wasn't lost, for example because it was released. The kind is
/// `Lost` either way, since the caller can't rely on the lock, but only a real loss carries a
/// reason.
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
