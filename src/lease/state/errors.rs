//! Errors for a lease that isn't held.
//!
//! Each names its lock, because work often runs under several. If the lease was lost, the error
//! carries the [`LossReason`], available through [`Error::loss_reason`].

use proto::lease::LossReason;
use proto::types::error::{Error, ErrorKind};

use crate::lease::state::phase::LeasePhase;

/// Returns the error for the lost lease of the lock `name`.
pub(crate) fn lost(name: &str, reason: &LossReason) -> Error {
    let message = format!("the lease of {name:?} is lost: {reason}");
    Error::new(ErrorKind::Lost, message).with_detail(reason.clone())
}

/// Adds the lock's `name` to a backend's `error` if it reports a loss.
pub(crate) fn name_loss(name: &str, error: Error) -> Error {
    match error.loss_reason() {
        Some(reason) => lost(name, reason),
        None => error,
    }
}

/// Returns the error for work whose lease isn't held, given the lease's `phase`.
pub(crate) fn not_held_error(name: &str, phase: LeasePhase) -> Error {
    match phase {
        LeasePhase::Lost(reason) => lost(name, &reason),
        // The program ended the lease itself, so the work should stop and not be retried.
        LeasePhase::Released => Error::new(
            ErrorKind::ShutDown,
            format!(
                "the store was shut down, or a task that shares the guard has released {name:?}"
            ),
        ),
        // Treat an overdue lease as expired, since another process may have the lock. `Held` and
        // `AtRisk` occur here only if a late renewal has just succeeded.
        LeasePhase::Overdue | LeasePhase::Held | LeasePhase::AtRisk => {
            lost(name, &LossReason::Expired)
        }
    }
}

/// Returns the error for a request that failed because its lease isn't held.
///
/// `loss` is `None` if the lease wasn't lost, for example because it was released. The kind is
/// `Lost` either way, since the caller can't rely on the lock, but only a real loss carries a
/// reason.
pub(crate) fn lost_or_ended(name: &str, loss: Option<LossReason>) -> Error {
    match loss {
        Some(reason) => lost(name, &reason),
        None => Error::new(
            ErrorKind::Lost,
            format!(
                "the lease of {name:?} is not held: it was released, or its deadline has passed"
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loss_has_a_reason() {
        let lost = not_held_error("a", LeasePhase::Lost(LossReason::MaxHold));
        assert_eq!(lost.kind(), ErrorKind::Lost);
        assert_eq!(lost.loss_reason(), Some(&LossReason::MaxHold));

        let released = not_held_error("a", LeasePhase::Released);
        assert_eq!(released.kind(), ErrorKind::ShutDown);
        assert_eq!(released.loss_reason(), None);
    }
}
