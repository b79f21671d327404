//! Derives a quorum lock's validity from its leases at the individual stores.
//!
//! Those leases are the *members* of one *composite lease*, which is held while `needed` of them
//! are. The composite lease has no record or renewals of its own. Each live member has a time of
//! last renewal, and the composite lease is valid from the `needed`-th most recent of these.
//!
//! For example, suppose that two of three members are needed, and each is valid for 27 s. If they
//! were last renewed at 103, 107 and 109 s, the composite lease is valid from 107 s. It ends at 134
//! s, when only one member is left. If the member renewed at 109 s is lost, the deadline moves back
//! to 130 s.
//!
//! **Invariant.** Whenever a composite lease is held, at least `needed` members are held too, each
//! within its own validity. A member that has ended never counts again.

use std::time::Duration;

use leaselock_io::runtime::clock::ClockReading;

use crate::lease::state::phase::LeasePhase;

/// The state of one member, as reported to [`Members::check`].
#[derive(Clone, Debug)]
pub(super) enum MemberState {
    /// The member has not ended.
    Live {
        valid_from: ClockReading,
        is_overdue: bool,
    },
    Ended(LeasePhase),
}

/// The result of [`Members::check`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Tally {
    /// Enough members are live, and the composite lease is valid from `valid_from`. It is overdue
    /// if too few of them are held.
    Enough { valid_from: ClockReading, is_overdue: bool },
    /// Too few members are live. The composite lease takes the final phase of the member that
    /// brought the count below `needed`.
    TooFew(LeasePhase),
}

/// The members that were live at the last check. `M` is a handle to a member's lease.
#[derive(Debug)]
pub(super) struct Members<M> {
    needed: usize,
    live: Vec<M>,
    /// Scratch space for [`check`](Self::check), reused because `LockGuard::is_held` promises not
    /// to allocate.
    validities: Vec<Validity>,
}

/// The start of a live member's validity, and how long ago that was.
#[derive(Debug)]
struct Validity {
    valid_from: ClockReading,
    age: Duration,
    is_overdue: bool,
}

impl<M> Members<M> {
    /// There must be at least `needed` members, all with the same TTL and the same clocks.
    pub(super) fn new(needed: usize, members: Vec<M>) -> Self {
        debug_assert!((1..=members.len()).contains(&needed), "{needed} of {}", members.len());
        let validities = Vec::with_capacity(members.len());
        Self { needed, live: members, validities }
    }

    /// Adds a member that was acquired after the composite lease began, for example because its
    /// store was slow or down. It counts from the next check. `needed` doesn't change, so the lease
    /// can then survive one more loss.
    pub(super) fn add(&mut self, member: M) {
        self.live.push(member);
    }

    pub(super) fn needed(&self) -> usize {
        self.needed
    }

    /// Returns the members that were live at the last check.
    pub(super) fn live(&self) -> &[M] {
        &self.live
    }

    /// Calls `state_of` for every member, removes those that have ended, and tallies the rest.
    ///
    /// Don't call this again after it returns [`Tally::TooFew`], which ends the composite lease.
    /// Unless another member had ended, it would slice `needed` members from a shorter list and
    /// panic.
    pub(super) fn check(
        &mut self,
        now: ClockReading,
        mut state_of: impl FnMut(&M) -> MemberState,
    ) -> Tally {
        self.validities.clear();
        let mut decisive_end = None;

        let mut index = 0;
        while let Some(member) = self.live.get(index) {
            match state_of(member) {
                MemberState::Live { valid_from, is_overdue } => {
                    let age = now.since(valid_from);
                    self.validities.push(Validity { valid_from, age, is_overdue });
                    index += 1;
                }
                MemberState::Ended(phase) => {
                    self.live.remove(index);
                    // The first member to bring the count below `needed` ends the composite lease.
                    // Its phase gives the holder the reason, such as a break or a takeover, so
                    // later members must not overwrite it.
                    if self.live.len() < self.needed && decisive_end.is_none() {
                        decisive_end = Some(phase);
                    }
                }
            }
        }

        match decisive_end {
            Some(phase) => Tally::TooFew(phase),
            None => self.tally_of_live(),
        }
    }

    /// Returns the validity common to the `needed` most recently renewed members.
    fn tally_of_live(&mut self) -> Tally {
        // Count the most recently renewed members. Otherwise one slow store would end a lease that
        // a majority is still renewing. Age is measured by whichever clock has advanced further, as
        // it is for each member's own expiry. Overdue members sort last, because they can look
        // recent after the wall clock is set back.
        self.validities.sort_unstable_by_key(|validity| (validity.is_overdue, validity.age));
        let counted = &self.validities[..self.needed];

        // If the wall clock was adjusted between two renewals, the clocks disagree about which is
        // older. Take the earliest time on each clock separately, or the composite lease could
        // outlast a member that has expired by the other clock.
        let boot = counted.iter().map(|validity| validity.valid_from.boot).min();
        let wall = counted.iter().map(|validity| validity.valid_from.wall).min();
        // `needed` is at least 1, so the defaults are never used.
        let valid_from =
            ClockReading { boot: boot.unwrap_or_default(), wall: wall.unwrap_or_default() };
        Tally::Enough { valid_from, is_overdue: counted.iter().any(|validity| validity.is_overdue) }
    }
}

#[cfg(test)]
mod tests {
    use proto::lease::LossReason;

    use super::*;
    use crate::lease::state::testing::{at, clocks};

    fn live(valid_from: ClockReading) -> MemberState {
        MemberState::Live { valid_from, is_overdue: false }
    }

    fn held_from(valid_from: ClockReading) -> Tally {
        Tally::Enough { valid_from, is_overdue: false }
    }

    fn lost(reason: LossReason) -> MemberState {
        MemberState::Ended(LeasePhase::Lost(reason))
    }

    fn tally(needed: usize, members: &[MemberState]) -> Tally {
        Members::new(needed, members.to_vec()).check(at(110), MemberState::clone)
    }

    #[test]
    fn validity_is_that_of_the_last_needed_member() {
        let members = [live(at(107)), live(at(103)), live(at(109))];

        assert_eq!(tally(1, &members), held_from(at(109)));
        assert_eq!(tally(2, &members), held_from(at(107)));
        assert_eq!(tally(3, &members), held_from(at(103)));
    }

    #[test]
    fn overdue_member_counts_only_if_it_is_needed_however_young_it_looks() {
        let members = [MemberState::Live { valid_from: at(109), is_overdue: true }, live(at(103))];

        assert_eq!(tally(1, &members), held_from(at(103)));
        assert_eq!(tally(2, &members), Tally::Enough { valid_from: at(103), is_overdue: true });
    }

    #[test]
    fn member_that_has_ended_is_removed_and_does_not_count() {
        let states = vec![live(at(107)), lost(LossReason::Expired), live(at(103))];
        let mut members = Members::new(2, states);

        let tally = members.check(at(110), MemberState::clone);

        assert_eq!(tally, held_from(at(103)));
        assert_eq!(members.live().len(), 2);
    }

    #[test]
    fn member_that_makes_them_too_few_gives_the_reason() {
        let reasons = [LossReason::RecordDeleted, LossReason::Cloned, LossReason::MaxHold];

        let tally = tally(2, &reasons.map(lost));

        assert_eq!(tally, Tally::TooFew(LeasePhase::Lost(LossReason::Cloned)));
    }

    #[test]
    fn earliest_time_by_each_clock_counts_when_the_clocks_disagree() {
        // The wall clock was set back by 5 s between the two renewals.
        let members = [live(clocks(100, 100)), live(clocks(103, 98))];

        assert_eq!(tally(2, &members), held_from(clocks(100, 98)));
    }
}
