//! Tracks the latest report from each member (store) of a quorum, and decides whether the round is
//! won or lost.
//!
//! A member is *pending* until its first report, which says that it's free, busy or failed. Once
//! the round has proposed a token, a free member reports again: acquired, refused or failed.

use leaselock_io::runtime::clock::BootTime;
use proto::types::error::{Error, ErrorKind};
use proto::types::token::FencingToken;

use crate::inspect::LockInfo;
use crate::lease::guard::LockGuard;
use crate::quorum::view::most_common_holder;
use crate::quorum::vote::MemberReport;

/// The reports of one round. Owns the guards of the acquired members.
#[derive(Debug)]
pub(super) struct Tally {
    /// Indexed by member. `None` while the member is pending.
    reports: Vec<Option<MemberReport>>,
    majority: usize,
}

/// How far a round has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    PreVote,
    /// A token has been proposed.
    Vote,
}

/// Why a round was lost.
#[derive(Debug)]
pub(super) enum RoundFailure {
    /// Another owner holds the lock. `free_at` is when a majority will be free if the holder stops
    /// renewing, or `None` if the reports don't tell.
    Busy { info: Box<LockInfo>, free_at: Option<BootTime> },
    /// A majority responded, but we lost the race to acquire it. `info` shows the winner, if known.
    Conflict { info: Option<Box<LockInfo>> },
    /// Fewer than a majority of the members responded.
    Unreachable { answered: usize, failures: Vec<Error> },
    /// One store uses the name for another primitive, such as a key. Acquiring a majority of the
    /// other stores wouldn't exclude that primitive's users.
    WrongKind(Error),
}

impl Tally {
    pub(super) fn new(members: usize, majority: usize) -> Self {
        Self { reports: (0..members).map(|_| None).collect(), majority }
    }

    /// Replaces a member's report, dropping any guard in the previous one.
    pub(super) fn insert(&mut self, index: usize, report: MemberReport) {
        self.reports[index] = Some(report);
    }

    /// Marks a member as pending again, ready for another attempt.
    pub(super) fn reset(&mut self, index: usize) {
        self.reports[index] = None;
    }

    pub(super) fn is_pending(&self, index: usize) -> bool {
        self.reports[index].is_none()
    }

    /// Whether we neither hold the member nor are trying to acquire it.
    pub(super) fn is_missing(&self, index: usize) -> bool {
        match &self.reports[index] {
            None | Some(MemberReport::Free { .. }) => false,
            // A broken lease counts as in use, so we don't reacquire that member. Otherwise a break
            // would only work if it reached a majority before our next `join_missing`.
            Some(MemberReport::Acquired(guard)) => !guard.state.is_in_use(),
            Some(
                MemberReport::Busy { .. } | MemberReport::Refused(_) | MemberReport::Failed(_),
            ) => true,
        }
    }

    pub(super) fn is_won(&self) -> bool {
        self.guards().count() >= self.majority
    }

    /// Whether we would have a majority if all free and pending members voted for us.
    pub(super) fn can_be_won(&self) -> bool {
        if self.wrong_kind().is_some() {
            return false;
        }
        let pending = self.reports.iter().filter(|report| report.is_none()).count();
        self.guards().count() + self.count_free() + pending >= self.majority
    }

    pub(super) fn is_majority_free(&self) -> bool {
        self.count_free() >= self.majority
    }

    /// Whether a majority has reported something other than an error.
    pub(super) fn has_majority_responded(&self) -> bool {
        self.reports.iter().flatten().count() - self.count_failed() >= self.majority
    }

    /// Returns the floor of each member that is reported as free or busy. A floor is an upper bound
    /// on the tokens that the member has issued.
    pub(super) fn floors(&self) -> impl Iterator<Item = FencingToken> {
        self.reports.iter().filter_map(|report| match report {
            Some(MemberReport::Free { floor } | MemberReport::Busy { floor, .. }) => Some(*floor),
            _ => None,
        })
    }

    /// Returns the guards of the acquired members, including any whose lease has since been lost.
    pub(super) fn guards(&self) -> impl Iterator<Item = &LockGuard> {
        self.reports.iter().filter_map(|report| match report {
            Some(MemberReport::Acquired(guard)) => Some(guard),
            _ => None,
        })
    }

    /// Empties the tally, and returns its guards.
    pub(super) fn take_guards(&mut self) -> Vec<LockGuard> {
        let guards = self.reports.drain(..).filter_map(|report| match report {
            Some(MemberReport::Acquired(guard)) => Some(guard),
            _ => None,
        });
        guards.collect()
    }

    /// Empties the tally after the round was lost in `phase`. Returns the guards to release and the
    /// reason for the loss.
    pub(super) fn take_failure(&mut self, phase: Phase) -> (Vec<LockGuard>, RoundFailure) {
        if let Some(error) = self.wrong_kind().cloned() {
            return (self.take_guards(), RoundFailure::WrongKind(error));
        }

        // If errors alone ruled out a majority, we didn't wait for the pending members. Don't count
        // those as timeouts, or we'd hide that the real errors all have one kind, such as
        // `PermissionDenied`.
        let is_decided_by_errors = self.count_failed() > self.reports.len() - self.majority;

        let mut guards = Vec::new();
        let mut free = 0;
        let mut records = Vec::new();
        let mut lease_ends = Vec::new();
        let mut failures = Vec::new();
        for report in std::mem::take(&mut self.reports) {
            match report {
                None if is_decided_by_errors => {}
                None => failures.push(no_answer()),
                // The member responded to the pre-vote, but not to the vote.
                Some(MemberReport::Free { .. }) if phase == Phase::Vote => {
                    failures.push(no_answer())
                }
                Some(MemberReport::Free { .. }) => free += 1,
                Some(MemberReport::Busy { until, info, .. }) => {
                    lease_ends.push(until);
                    records.push(*info);
                }
                Some(MemberReport::Acquired(guard)) => guards.push(guard),
                Some(MemberReport::Refused(info)) => records.push(*info),
                Some(MemberReport::Failed(error)) => failures.push(error),
            }
        }

        let answered = guards.len() + free + records.len();
        if answered < self.majority {
            return (guards, RoundFailure::Unreachable { answered, failures });
        }

        // A member that refused because our token was too low may have no holder.
        records.retain(|info| !info.holders.is_empty());
        let info = most_common_holder(&records).cloned().map(Box::new);

        let failure = match (phase, info) {
            (Phase::PreVote, Some(info)) => {
                // We need `majority - free` more members, so a majority is free once that many
                // leases have ended.
                lease_ends.sort_unstable();
                let free_at = lease_ends.get(self.majority.saturating_sub(free + 1)).copied();
                RoundFailure::Busy { info, free_at }
            }
            (_, info) => RoundFailure::Conflict { info },
        };
        (guards, failure)
    }

    fn wrong_kind(&self) -> Option<&Error> {
        self.reports.iter().find_map(|report| match report {
            Some(MemberReport::Failed(error)) if error.kind() == ErrorKind::WrongKind => {
                Some(error)
            }
            _ => None,
        })
    }

    fn count_free(&self) -> usize {
        self.reports
            .iter()
            .filter(|report| matches!(report, Some(MemberReport::Free { .. })))
            .count()
    }

    fn count_failed(&self) -> usize {
        self.reports.iter().filter(|report| matches!(report, Some(MemberReport::Failed(_)))).count()
    }
}

fn no_answer() -> Error {
    Error::new(ErrorKind::Unavailable, "it did not respond in time")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn free(floor: u64) -> MemberReport {
        MemberReport::Free { floor: FencingToken::new(floor).unwrap() }
    }

    fn denied() -> MemberReport {
        MemberReport::Failed(Error::new(ErrorKind::PermissionDenied, "denied"))
    }

    #[test]
    fn one_failed_member_of_three_does_not_prevent_a_proposal() {
        let mut tally = Tally::new(3, 2);
        tally.insert(0, denied());
        tally.insert(1, free(7));
        assert!(tally.can_be_won() && !tally.is_majority_free());

        tally.insert(2, free(9));
        assert!(tally.is_majority_free());
        assert_eq!(tally.floors().max(), FencingToken::new(9));
    }

    #[test]
    fn pending_member_is_not_blamed_if_errors_have_decided() {
        let mut tally = Tally::new(3, 2);
        tally.insert(0, denied());
        tally.insert(1, denied());
        assert!(!tally.can_be_won());

        let (_, failure) = tally.take_failure(Phase::PreVote);
        assert_matches!(
            failure, RoundFailure::Unreachable { answered: 0, failures } if failures.len() == 2
        );
    }

    #[test]
    fn free_members_that_never_vote_count_as_unreachable() {
        let mut tally = Tally::new(3, 2);
        tally.insert(0, free(7));
        tally.insert(1, free(7));

        let (_, failure) = tally.take_failure(Phase::Vote);
        assert_matches!(failure, RoundFailure::Unreachable { answered: 0, .. });
    }
}
