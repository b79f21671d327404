//! A copy of a lease's state, for the programs that watch it.

use std::time::{Duration, SystemTime};

use crate::lease::state::phase::LeasePhase;

/// The state of a lease at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The phase.
    pub phase: LeasePhase,
    /// The number of acknowledged renewals. For a lease under a ticket, those of the ticket.
    pub renewals: u64,
    /// When the lease ends unless it is renewed, by the monotonic clock that counts suspend
    /// (`CLOCK_BOOTTIME`). That clock is the same in every process of this host, so another process
    /// can enforce the deadline. For an overdue lease it is in the past.
    pub boot_deadline: Duration,
    /// The same deadline by the wall clock. The lease ends as soon as either clock reaches its
    /// deadline.
    pub wall_deadline: SystemTime,
    /// Whether the deadline is the end of the [maximum hold](crate::Lock::max_hold), which no
    /// renewal moves.
    pub ends_at_max_hold: bool,
    /// When another process began waiting, by its wall clock: see
    /// [`LockGuard::wanted_since`](crate::LockGuard::wanted_since).
    pub wanted_since: Option<SystemTime>,
    /// The error of the last renewal, as a string; `None` after a success.
    pub last_error: Option<String>,
    /// Whether a renewal after the deadline can still make the lease held again.
    ///
    /// A supervisor uses this to choose what to do with the work at the deadline: suspend it if
    /// this is true, and end it otherwise. It is false
    /// - without [late renewals](crate::StoreBuilder::late_renewals),
    /// - after the end of the lease, and
    /// - while the deadline is that of the maximum hold, which is final.
    pub renews_late: bool,
}

impl LeaseStatus {
    /// Combines the statuses of two leases that are only useful together.
    ///
    /// The result claims no more than either of them. It has the earlier deadline by each clock,
    /// and otherwise describes the lease that is worse off: the one with the worse phase, or with
    /// equal phases the one that ends first. The work needs both leases, so with a later deadline
    /// it would go on after one of them had ended. For the same reason, a waiter for either counts
    /// as a waiter for both, and we report the one that has waited longest.
    ///
    /// So `renews_late` and `ends_at_max_hold` can describe another lease than the one whose
    /// deadline we report. A supervisor may then suspend work that it could have ended, or the
    /// reverse, but it stops the work at the earlier deadline either way.
    pub(super) fn combine(self, other: Self) -> Self {
        let renewals = self.renewals.min(other.renewals);
        let boot_deadline = self.boot_deadline.min(other.boot_deadline);
        let wall_deadline = self.wall_deadline.min(other.wall_deadline);
        let wanted_since = self.wanted_since.into_iter().chain(other.wanted_since).min();

        let worse = std::cmp::min_by_key(self, other, |status| {
            (status.phase.health(), status.boot_deadline)
        });
        Self { renewals, boot_deadline, wall_deadline, wanted_since, ..worse }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::state::testing::seconds;
    use proto::lease::LossReason;

    fn status(phase: LeasePhase, deadline: u64) -> LeaseStatus {
        LeaseStatus {
            phase,
            renewals: 0,
            boot_deadline: seconds(deadline),
            wall_deadline: SystemTime::UNIX_EPOCH + seconds(deadline),
            ends_at_max_hold: false,
            wanted_since: None,
            last_error: None,
            renews_late: false,
        }
    }

    #[test]
    fn combined_status_has_the_worse_phase_and_the_earlier_deadline() {
        let combined = status(LeasePhase::Held, 10).combine(status(LeasePhase::AtRisk, 20));

        assert_eq!(combined, status(LeasePhase::AtRisk, 10));
    }

    #[test]
    fn release_does_not_hide_a_loss() {
        let lost = LeasePhase::Lost(LossReason::Expired);

        let combined = status(LeasePhase::Released, 10).combine(status(lost.clone(), 20));

        assert_eq!(combined.phase, lost);
    }
}
