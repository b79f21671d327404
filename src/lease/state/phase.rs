//! The phases of a lease, as its guard sees them.
//!
//! ```text
//!                      no acknowledged renewal for half of the TTL
//!                   ┌───────────────────────────────────────────────┐
//!                   │                                               ▼
//!   acquired ───► Held ◄──────── a renewal is acknowledged ────── AtRisk
//!                   │                                               │
//!                   └───────────────────────┬───────────────────────┘
//!                         ┌─────────────────┴─────────────────┐
//!     the guard is        │                                   │   a deadline passes, the ticket
//!     released, dropped   │                                   │   ends, or the record shows a
//!     or detached, or     │                                   │   takeover, a break, a deletion
//!     the store shuts     ▼                                   ▼   or a clone
//!     down             Released                          Lost(reason)
//! ```
//!
//! `Held` and `AtRisk` are *live* phases. `Released` and `Lost` are final: the caller may already
//! have been told that the lease has ended, so even a late response to a renewal can't revive it
//! (hazard H11).
//!
//! With [late renewals](crate::StoreBuilder::late_renewals), a lease whose validity runs out
//! becomes [`Overdue`](super::overdue) instead of `Lost`. An overdue lease is live but not held.
//! Only an acknowledged renewal returns it to `Held`, and releasing it makes it `Lost`.

use proto::lease::LossReason;

/// The phase of a lease.
///
/// A lease starts as `Held`, and moves between `Held` and `AtRisk` as renewals fail and succeed.
/// `Lost` and `Released` are final.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeasePhase {
    /// The lease is held, and its last renewal is recent.
    #[default]
    Held,
    /// No renewal has been acknowledged for half the TTL. The lease is still held until its
    /// deadline, and the library keeps trying to renew it.
    AtRisk,
    /// The deadline has passed, so **the lease is not held** and another process may have the lock.
    ///
    /// The library keeps trying to renew the lease, and only an acknowledged renewal makes it held
    /// again. This phase occurs only with [late renewals](crate::StoreBuilder::late_renewals).
    Overdue,
    /// The lease ended without being released.
    Lost(LossReason),
    /// The lease was released, or its release is being written. After a shutdown, the release waits
    /// for any work that is still running.
    Released,
}

impl LeasePhase {
    /// Returns `true` for `Held` and `AtRisk`, the phases in which work may rely on the lease.
    pub fn is_held(&self) -> bool {
        matches!(self, Self::Held | Self::AtRisk)
    }

    /// Whether the lease hasn't ended. This includes an overdue lease, so it doesn't mean that work
    /// may continue.
    pub(crate) fn is_live(&self) -> bool {
        matches!(self, Self::Held | Self::AtRisk | Self::Overdue)
    }

    /// Ranks the phase for combining several leases. Lower is worse.
    ///
    /// `Lost` ranks below `Released`, so that releasing one lease doesn't hide the loss of another.
    /// Both rank below the live phases, so that a watcher learns when any of its leases has ended.
    pub(super) fn health(&self) -> u8 {
        match self {
            Self::Lost(_) => 0,
            Self::Released => 1,
            Self::Overdue => 2,
            Self::AtRisk => 3,
            Self::Held => 4,
        }
    }

    /// Returns why the lease was lost, or `None` if it is live or was released.
    pub(super) fn loss(&self) -> Option<&LossReason> {
        match self {
            Self::Lost(reason) => Some(reason),
            Self::Held | Self::AtRisk | Self::Overdue | Self::Released => None,
        }
    }

    /// Whether the lease was lost to an operator's break. This is the only loss after which the
    /// guard must still release the entry, because waiters are blocked on it (hazard H47).
    pub(super) fn is_broken(&self) -> bool {
        matches!(self, Self::Lost(LossReason::Broken { .. }))
    }
}
