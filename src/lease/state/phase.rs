//! The phases of a lease, and the reasons for its loss.

use std::time::{Duration, SystemTime};

use crate::protocol::lock::EntryLost;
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
        /// The error of the last attempt, as text.
        cause: Option<String>,
    },
    /// The store denied access for a renewal.
    #[error("the store denied access to renew it{}", after_colon(.cause))]
    Denied {
        /// The store's error, as text.
        cause: Option<String>,
    },
    /// Another holder took over.
    #[error("taken over by {}", .by.map_or("a holder that has left".into(), |by| format!("token {by}")))]
    TakenOver {
        /// The present holder's token, if the lock is held.
        by: Option<FencingToken>,
    },
    /// An operator broke the lease. Stop the work, then release or drop the guard: others wait for that.
    #[error("broken by {}{}", .by.as_deref().unwrap_or("an operator"), after_colon(.reason))]
    Broken {
        /// The name of the operator.
        by: Option<String>,
        /// The operator's reason.
        reason: Option<String>,
    },
    /// The record was deleted. [`LockGuard`](crate::LockGuard) says when a holder notices that.
    #[error("its record was deleted")]
    RecordDeleted,
    /// The record was overwritten with unreadable data.
    #[error("its record was overwritten with unreadable data")]
    RecordUnreadable,
    /// The maximum hold has passed.
    #[error("it reached its maximum hold")]
    MaxHold,
    /// The work sent no heartbeat in time.
    #[error("the work showed no progress")]
    NoProgress,
    /// Another process renewed the lease under the same identity: a virtual machine was cloned while it held
    /// the lock.
    #[error("a clone of this process renewed it")]
    Cloned,
    /// The session of the lease was closed, or its store handle was shut down.
    #[error("its session or its store handle was closed")]
    SessionClosed,
    /// The library's task ended, which is a fault in this library or in the runtime.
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
            Self::NoProgress => "no_progress",
            Self::Cloned => "cloned",
            Self::SessionClosed => "session_closed",
            Self::DriverStopped => "keeper_stopped",
        }
    }
}

fn after_colon(text: &Option<String>) -> String {
    text.as_ref().map(|text| format!(": {text}")).unwrap_or_default()
}

impl From<EntryLost> for LossReason {
    fn from(gone: EntryLost) -> Self {
        match gone {
            // This guard did not release the entry: it would have ended before.
            EntryLost::Released | EntryLost::Finished => Self::TakenOver { by: None },
            EntryLost::TakenOver(by) => Self::TakenOver { by },
            EntryLost::Broken { by, reason } => Self::Broken { by, reason },
            EntryLost::Cloned => Self::Cloned,
        }
    }
}

/// The phase of a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeasePhase {
    /// Held.
    #[default]
    Held,
    /// Held, but without an acknowledged renewal for half of the TTL.
    AtRisk,
    /// No longer held.
    Lost(LossReason),
    /// Released, or being released.
    Released,
}

impl LeasePhase {
    pub(crate) fn is_live(&self) -> bool {
        matches!(self, Self::Held | Self::AtRisk)
    }
}

/// A lease at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The phase.
    pub phase: LeasePhase,
    /// The number of acknowledged renewals.
    pub renewals: u64,
    /// The end of the lease without another renewal. This is a reading of the monotonic clock that counts
    /// suspend (`CLOCK_BOOTTIME`), which is the same in every process of this machine.
    pub boot_deadline: Duration,
    /// The same by the wall clock. The lease ends at the earlier of both.
    pub wall_deadline: SystemTime,
    /// Whether the deadline is the end of the [maximum hold](crate::Lock::max_hold), which no renewal moves.
    pub ends_at_max_hold: bool,
    /// Since when another process has waited, by its wall clock: see
    /// [`LockGuard::wanted_since`](crate::LockGuard::wanted_since).
    pub wanted_since: Option<SystemTime>,
    /// The error of the last renewal, as text; `None` after a success.
    pub last_error: Option<String>,
    /// Whether a renewal after this deadline still counts: see `LeaseWatch::allow_late_renewals`.
    #[doc(hidden)]
    pub renews_late: bool,
}
