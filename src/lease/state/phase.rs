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
//!     the guard is        │                                   │   a deadline passes, the session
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
//! A lease that allows [late renewals](super::late_renewals) does not become `Lost` when its
//! validity runs out. It stays `AtRisk` and is called *overdue*. An overdue lease is live but not
//! held, and releasing it makes it `Lost`.

use crate::lease::state::loss::LossReason;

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
    ///
    /// After [`allow_pause`](crate::LockGuard::allow_pause) or
    /// [`allow_late_renewals`](crate::LeaseWatch::allow_late_renewals), the phase stays `AtRisk`
    /// beyond the deadline, although the lease is then not held.
    AtRisk,
    /// The lease ended without a release.
    Lost(LossReason),
    /// The lease was released, or its release is being written.
    Released,
}

impl LeasePhase {
    /// Whether the lease has not ended. A warning does not end it, and an overdue lease is live
    /// too, so this alone does not say that work may go on.
    pub(crate) fn is_live(&self) -> bool {
        matches!(self, Self::Held | Self::AtRisk)
    }

    /// Why the lease was lost. `None` if it is live or was released.
    pub(super) fn loss(&self) -> Option<&LossReason> {
        match self {
            Self::Lost(reason) => Some(reason),
            Self::Held | Self::AtRisk | Self::Released => None,
        }
    }

    /// Whether the lease was lost because an operator broke it. Unlike after other losses, its
    /// guard still has to release the entry, for which waiters are waiting (hazard H47).
    pub(super) fn is_broken(&self) -> bool {
        matches!(self, Self::Lost(LossReason::Broken { .. }))
    }
}
