//! The reasons a holder can lose its lease.
//!
//! The holder detects some from its own clocks, such as [`Expired`](LossReason::Expired). It
//! discovers others in the record when it tries to renew, such as
//! [`TakenOver`](LossReason::TakenOver).

use crate::protocol::lock::EntryLost;
use crate::types::error::{Error, ErrorKind};
use crate::types::token::FencingToken;

/// Why a lease was lost.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum LossReason {
    /// The lease wasn't renewed in time, because the process was frozen or didn't try to renew it.
    #[error("it was not renewed in time")]
    Expired,
    /// The store did not confirm a renewal in time.
    #[error("renewing it failed: {}", .cause.as_deref().unwrap_or("the store could not be reached in time"))]
    Unreachable {
        /// The error message from the last attempt.
        cause: Option<String>,
    },
    /// A renewal failed because the store denied access.
    #[error("the store denied access to renew it{}", after_colon(.cause))]
    Denied {
        /// The store's error message.
        cause: Option<String>,
    },
    /// Another holder took over the lock.
    #[error("taken over by {}", .by.map_or("another process".into(), |by| format!("token {by}")))]
    TakenOver {
        /// The current holder's token, if the lock is held.
        by: Option<FencingToken>,
    },
    /// An operator broke the lease.
    ///
    /// Stop the work, then release or drop the guard. Other processes are waiting for that release.
    #[error("broken by {}{}", .by.as_deref().unwrap_or("an operator"), after_colon(.reason))]
    Broken {
        /// The operator's name.
        by: Option<String>,
        /// The reason that the operator gave.
        reason: Option<String>,
    },
    /// The lock's record was deleted. See `LockGuard` for when a holder notices this.
    #[error("its record was deleted")]
    RecordDeleted,
    /// The record was overwritten with unreadable data.
    #[error("its record was overwritten with unreadable data")]
    RecordUnreadable,
    /// The lease was held for the maximum time allowed by `max_hold`.
    #[error("it reached its maximum hold")]
    MaxHold,
    /// Another process renewed the lease under the same id. This happens when a virtual machine is
    /// cloned while it holds the lock.
    #[error("a clone of this process renewed it")]
    Cloned,
    /// The queue ticket that kept the lease alive was closed, or the store handle was shut down.
    #[error("its ticket or its store handle was closed")]
    TicketClosed,
    /// The background task that renews the lease ended. This indicates a bug in this library or in
    /// the async runtime.
    #[error("the task that renews it ended")]
    DriverStopped,
}

impl LossReason {
    /// Returns the label used in metrics and events, such as `taken_over`.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Unreachable { .. } => "unreachable",
            Self::Denied { .. } => "denied",
            Self::TakenOver { .. } => "taken_over",
            Self::Broken { .. } => "broken",
            Self::RecordDeleted => "record_deleted",
            Self::RecordUnreadable => "record_unreadable",
            Self::MaxHold => "max_hold",
            Self::Cloned => "cloned",
            Self::TicketClosed => "ticket_closed",
            // This differs from the variant's name, but dashboards and scripts depend on it.
            Self::DriverStopped => "keeper_stopped",
        }
    }
}

/// Creates the error for a lost lease. Attaches `reason` so that [`Error::loss_reason`] can return
/// it. The guard adds the lock's name before the error reaches a caller.
pub(crate) fn lost(reason: &LossReason) -> Error {
    Error::new(ErrorKind::Lost, format!("the lease is lost: {reason}")).with_detail(reason.clone())
}

/// Converts a reason, such as the one from `LockGuard::lost`, into a [`Lost`](ErrorKind::Lost)
/// error. A reason doesn't know its lock, so unlike `LockGuard::check`, this can't name it.
impl From<LossReason> for Error {
    fn from(reason: LossReason) -> Self {
        lost(&reason)
    }
}

// This method lives here because `Error` is in a lower layer, which can't import `LossReason`.
impl Error {
    /// Returns why the lease was lost, if this error is [`Lost`](ErrorKind::Lost).
    ///
    /// Returns `None` if the lease was released rather than lost.
    pub fn loss_reason(&self) -> Option<&LossReason> {
        self.detail()
    }
}

/// Formats an optional detail as `: detail`. Returns an empty string for `None`, so that the
/// message doesn't end in a colon.
fn after_colon(text: &Option<String>) -> String {
    text.as_ref().map_or_default(|text| format!(": {text}"))
}

impl From<EntryLost> for LossReason {
    fn from(lost: EntryLost) -> Self {
        match lost {
            // A guard ends before its own release is written, so a live guard never sees its own
            // release. Another process must have ended the entry, such as a clone of this one or a
            // process that resumed the lease. From the holder's point of view, that is a takeover
            // with an unknown token.
            EntryLost::Released | EntryLost::Finished => Self::TakenOver { by: None },
            EntryLost::TakenOver(by) => Self::TakenOver { by },
            EntryLost::Broken { by, reason } => Self::Broken { by, reason },
            EntryLost::Cloned => Self::Cloned,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_of_a_break_has_the_details_that_are_known() {
        let anonymous = LossReason::Broken { by: None, reason: None };
        assert_eq!(anonymous.to_string(), "broken by an operator");

        let signed = LossReason::Broken { by: Some("ada".into()), reason: Some("it hung".into()) };
        assert_eq!(signed.to_string(), "broken by ada: it hung");
    }

    #[test]
    fn entry_that_somebody_else_released_counts_as_taken_over() {
        let reason = LossReason::from(EntryLost::Released);
        assert_eq!(reason, LossReason::TakenOver { by: None });
        assert_eq!(reason.to_string(), "taken over by another process");
    }
}
