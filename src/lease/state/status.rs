//! A point-in-time copy of a lease's state, for watchers.

use std::time::{Duration, SystemTime};

use crate::lease::state::phase::LeasePhase;

/// The state of a lease at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The lease's phase.
    pub phase: LeasePhase,
    /// The number of acknowledged renewals. For a lease that is renewed through its ticket in the
    /// lock's queue, this counts the ticket's renewals.
    pub renewals: u64,
    /// When the lease ends unless it is renewed, on the monotonic clock that includes suspend time
    /// (`CLOCK_BOOTTIME`).
    ///
    /// All processes on this host share that clock, so another process can enforce the deadline. If
    /// the lease is overdue, the deadline is in the past.
    pub boot_deadline: Duration,
    /// The same deadline on the wall clock. The lease ends as soon as either clock reaches its
    /// deadline.
    pub wall_deadline: SystemTime,
    /// Whether the deadline comes from the [maximum hold](crate::Lock::max_hold), in which case no
    /// renewal can extend it.
    pub ends_at_max_hold: bool,
    /// When another process began waiting for the lock, by that process's wall clock. See
    /// [`LockGuard::wanted_since`](crate::LockGuard::wanted_since).
    pub wanted_since: Option<SystemTime>,
    /// The error message of the last renewal, or `None` if it succeeded.
    pub last_error: Option<String>,
    /// Whether a renewal after the deadline can still make the lease held again.
    ///
    /// A supervisor uses this to decide what to do at the deadline: suspend the work if this is
    /// true, and end it otherwise. It is false if:
    ///
    /// - [late renewals](crate::StoreBuilder::late_renewals) are off,
    /// - the lease has ended, or
    /// - the deadline comes from the maximum hold, which is final.
    pub renews_late: bool,
}

impl LeaseStatus {
    /// Combines the statuses of two leases that the same work depends on.
    ///
    /// The result never promises more than either input:
    ///
    /// - It has the earlier deadline on each clock, so that the work stops when either lease ends.
    /// - It has the earlier `wanted_since`, because a waiter for either lease is waiting for the
    ///   work.
    /// - It has the lower renewal count.
    /// - The other fields come from the lease with the worse phase or, if the phases are equal, the
    ///   one that ends first.
    ///
    /// `renews_late` and `ends_at_max_hold` may therefore describe a different lease than the
    /// deadline does. A supervisor may then suspend work that it could have ended, or vice versa,
    /// but it stops the work at the earlier deadline either way.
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
