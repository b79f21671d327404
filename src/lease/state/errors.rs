//! The errors that tell a caller that its lease is not held.
//!
//! An error about a lost lease carries the [`LossReason`], which [`Error::loss_reason`] returns.

use crate::lease::state::loss::LossReason;
use crate::lease::state::phase::LeasePhase;
use crate::types::error::{Error, ErrorKind};

/// The error for a lease that was lost for this reason. The reason is attached as a value too, so
/// that [`Error::loss_reason`] can return it.
pub(crate) fn lost(reason: &LossReason) -> Error {
    Error::new(ErrorKind::Lost, format!("the lease is lost: {reason}")).with_detail(reason.clone())
}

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

/// The error [`Lost`](ErrorKind::Lost) with this reason, for example for the output of
/// [`LockGuard::lost`](crate::LockGuard::lost).
impl From<LossReason> for Error {
    fn from(reason: LossReason) -> Self {
        lost(&reason)
    }
}

// This is here because `Error` belongs to a lower layer, which does not know `LossReason`.
impl Error {
    /// Why the lease was lost, if this error is [`Lost`](ErrorKind::Lost). A lease that was
    /// released has no such reason.
    pub fn loss_reason(&self) -> Option<&LossReason> {
        self.detail()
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
