//! The reasons for which a holder can lose its lease.
//!
//! Some follow from the holder's own clocks, such as [`Expired`](LossReason::Expired). Others are
//! what the holder found in the record when it tried to renew, such as
//! [`TakenOver`](LossReason::TakenOver).

use crate::protocol::lock::EntryLost;
use crate::types::error::{Error, ErrorKind};
use crate::types::token::FencingToken;

/// Why a lease was lost.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum LossReason {
    /// The process was paused, or did not renew the lease.
    #[error("it was not renewed in time")]
    Expired,
    /// The store did not confirm a renewal in time.
    #[error("renewing it failed: {}", .cause.as_deref().unwrap_or("the store could not be reached in time"))]
    Unreachable {
        /// The error of the last attempt, as a string.
        cause: Option<String>,
    },
    /// The store denied access for a renewal.
    #[error("the store denied access to renew it{}", after_colon(.cause))]
    Denied {
        /// The store's error, as a string.
        cause: Option<String>,
    },
    /// Another holder took over.
    #[error("taken over by {}", .by.map_or("another process".into(), |by| format!("token {by}")))]
    TakenOver {
        /// The current holder's token, if the lock is held.
        by: Option<FencingToken>,
    },
    /// An operator broke the lease. Stop the work, and then release or drop the guard, because
    /// other processes wait for that.
    #[error("broken by {}{}", .by.as_deref().unwrap_or("an operator"), after_colon(.reason))]
    Broken {
        /// The name of the operator.
        by: Option<String>,
        /// The operator's reason.
        reason: Option<String>,
    },
    /// The record was deleted. `LockGuard` says when a holder notices that.
    #[error("its record was deleted")]
    RecordDeleted,
    /// The record was overwritten with unreadable data.
    #[error("its record was overwritten with unreadable data")]
    RecordUnreadable,
    /// The maximum hold has passed.
    #[error("it reached its maximum hold")]
    MaxHold,
    /// Another process renewed the lease under the same id. This happens when a virtual machine is
    /// cloned while it holds the lock.
    #[error("a clone of this process renewed it")]
    Cloned,
    /// The ticket that kept the lease alive was closed, or its store handle was shut down.
    #[error("its ticket or its store handle was closed")]
    TicketClosed,
    /// The library's task ended, which is a bug in this library or in the runtime.
    #[error("the task that renews it ended")]
    DriverStopped,
}

impl LossReason {
    /// The name in metrics and events, such as `taken_over`.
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
            // Dashboards and scripts match on this label, so it does not follow the variant's name.
            Self::DriverStopped => "keeper_stopped",
        }
    }
}

/// The error for a lease that was lost for this reason. The reason is attached as a value too, so
/// that [`Error::loss_reason`] can return it.
pub fn lost(reason: &LossReason) -> Error {
    Error::new(ErrorKind::Lost, format!("the lease is lost: {reason}")).with_detail(reason.clone())
}

/// The error [`Lost`](ErrorKind::Lost) with this reason, for example for the output of
/// `LockGuard::lost`.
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

/// Formats an optional detail for the end of a message. Without a detail it is empty, so that the
/// message does not end in a colon.
fn after_colon(text: &Option<String>) -> String {
    text.as_ref().map(|text| format!(": {text}")).unwrap_or_default()
}

impl From<EntryLost> for LossReason {
    fn from(lost: EntryLost) -> Self {
        match lost {
            // A guard ends before its own release is written. If a guard that is still live finds
            // its entry released or finished, somebody else has ended it, such as a clone of this
            // process, or another process that had resumed the lease. To its holder that is a
            // takeover, by somebody whose token we do not know.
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
