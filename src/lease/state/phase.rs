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
//! `Held` and `AtRisk` are the *live* phases. `Released` and `Lost` are final: once a caller may
//! have been told that the lease has ended, not even a late response to a renewal revives it
//! (hazard H11).
//!
//! With [late renewals](crate::StoreBuilder::late_renewals), a lease whose validity runs out
//! becomes [`Overdue`](super::overdue) instead of `Lost`. That phase is live but not held. Only an
//! acknowledged renewal leads from there to `Held`, and a release leads to `Lost`.

use proto::lease::LossReason;

/// The phase of a lease.
///
/// A lease begins as `Held`, and moves between `Held` and `AtRisk` as renewals fail and succeed.
/// `Lost` and `Released` are final.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeasePhase {
    /// The lease is held, and its last renewal is recent.
    #[default]
    Held,
    /// No renewal was acknowledged for half of the TTL. The lease is held until its deadline, and
    /// the library keeps trying to renew it.
    AtRisk,
    /// The deadline has passed, so **the lease is not held**, and another process may have the lock.
    /// The library keeps trying to renew it, and only an acknowledged renewal makes it held again.
    /// This phase occurs only with [late renewals](crate::StoreBuilder::late_renewals).
    Overdue,
    /// The lease ended without a release.
    Lost(LossReason),
    /// The lease was released, or its release is being written.
    Released,
}

impl LeasePhase {
    /// Whether work may rely on a lease in this phase, which is `Held` or `AtRisk`.
    pub fn is_held(&self) -> bool {
        matches!(self, Self::Held | Self::AtRisk)
    }

    /// Whether the lease has not ended. An overdue lease is live too, so this does not say that
    /// work may go on.
    pub(crate) fn is_live(&self) -> bool {
        matches!(self, Self::Held | Self::AtRisk | Self::Overdue)
    }

    /// Ranks the phase, with the worst first. A loss ranks below a release so that the release of
    /// one lease does not hide the loss of another. Both ends rank below the live phases, or a
    /// watcher would not learn that one of its leases has ended.
    pub(super) fn health(&self) -> u8 {
        match self {
            Self::Lost(_) => 0,
            Self::Released => 1,
            Self::Overdue => 2,
            Self::AtRisk => 3,
            Self::Held => 4,
        }
    }

    /// Why the lease was lost. `None` if it is live or was released.
    pub(super) fn loss(&self) -> Option<&LossReason> {
        match self {
            Self::Lost(reason) => Some(reason),
            Self::Held | Self::AtRisk | Self::Overdue | Self::Released => None,
        }
    }

    /// Whether the lease was lost because an operator broke it. Unlike after other losses, its
    /// guard still has to release the entry, for which waiters are waiting (hazard H47).
    pub(super) fn is_broken(&self) -> bool {
        matches!(self, Self::Lost(LossReason::Broken { .. }))
    }
}
