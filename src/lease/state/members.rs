//! The members of a composite lease.
//!
//! **Invariant.** While a composite lease of `n` members says that it is held, at least `needed` members say
//! the same, each within its own 0.9 × TTL. It counts from the `needed`-th latest `sent` of the live members.
//! Its deadline is therefore an order statistic of theirs, and moves back when a member is lost.
//!
//! The two clocks of a reading may disagree about the order of two members. Members are sorted by the age of
//! `sent`, by the clock that has moved further, which also decides about each member. Of the counted members,
//! the earlier reading of each clock applies: the composite lease ends with the first of them, whichever
//! clock ends it.
//!
//! A member that has ended never counts again, and neither does a composite lease that had too few.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::lease::state::{LeasePhase, LeaseState};
use crate::record::{EndReason, SharedHistoryEntry};
use crate::runtime::clock::ClockReading;
use crate::runtime::mutex::Mutex;

#[derive(Debug)]
pub(super) struct Members {
    needed: usize,
    live: Mutex<LiveMembers>,
}

#[derive(Debug)]
struct LiveMembers {
    states: Vec<Arc<LeaseState>>,
    /// Memory for a check: a guard answers without an allocation.
    readings: Vec<(Duration, ClockReading)>,
}

impl Members {
    /// At least `needed` leases with the same TTL and the same clocks.
    pub(super) fn new(needed: usize, states: Vec<Arc<LeaseState>>) -> Self {
        debug_assert!((1..=states.len()).contains(&needed), "{needed} of {}", states.len());
        let readings = Vec::with_capacity(states.len());
        Self { needed, live: Mutex::new(LiveMembers { states, readings }) }
    }

    pub(super) fn add(&self, member: Arc<LeaseState>) {
        self.live.lock().states.push(member);
    }

    pub(super) fn states(&self) -> Vec<Arc<LeaseState>> {
        self.live.lock().states.clone()
    }

    /// Since when another process has waited for a member.
    pub(super) fn wanted_since(&self) -> Option<SystemTime> {
        self.live.lock().states.iter().filter_map(|state| state.wanted_since()).min()
    }

    /// The hold before that of a member: if one did not end well, that one.
    pub(super) fn previous(&self) -> Option<SharedHistoryEntry> {
        let all = self.states().into_iter().filter_map(|state| state.previous());
        all.max_by_key(|tenure| matches!(tenure.ended, EndReason::Expired | EndReason::Broken))
    }

    /// Checks every member, and returns the reading from which the lease counts.
    ///
    /// # Errors
    /// Too few members are held. This is the phase of the member whose end made them too few.
    pub(super) fn check(&self, now: ClockReading) -> Result<ClockReading, LeasePhase> {
        let LiveMembers { states, readings } = &mut *self.live.lock();
        let mut left = states.len();
        let mut decisive = None;
        readings.clear();
        states.retain(|state| {
            state.refresh();
            let facts = state.facts.lock();
            if facts.phase.is_live() {
                readings.push((now.since(facts.sent), facts.sent));
                return true;
            }
            left -= 1;
            if left < self.needed && decisive.is_none() {
                decisive = Some(facts.phase.clone());
            }
            false
        });
        if let Some(phase) = decisive {
            return Err(phase);
        }
        readings.sort_unstable_by_key(|(age, _)| *age);
        let counted = readings[..self.needed].iter().map(|(_, sent)| *sent);
        let earlier = |a: ClockReading, b: ClockReading| ClockReading {
            boot: a.boot.min(b.boot),
            wall: a.wall.min(b.wall),
        };
        Ok(counted.reduce(earlier).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::options::LockOptions;
    use crate::lease::state::LossReason;
    use crate::runtime::clock::{BootTime, Clock, WallTime};
    use crate::types::holder::HolderId;
    use crate::types::token::FencingToken;

    /// A clock that a test sets. No test sleeps by it.
    #[derive(Debug)]
    struct ManualClock(Mutex<ClockReading>);

    impl ManualClock {
        fn set(&self, boot: u64, wall: i64) {
            *self.0.lock() = moment(boot, wall);
        }
    }

    impl Clock for ManualClock {
        fn now(&self) -> ClockReading {
            *self.0.lock()
        }

        fn sleep_until(&self, _: BootTime) -> futures::future::BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    fn moment(boot: u64, wall: i64) -> ClockReading {
        ClockReading {
            boot: BootTime::new(Duration::from_secs(boot)),
            wall: WallTime::from_micros(wall * 1_000_000),
        }
    }

    struct World {
        clock: Arc<ManualClock>,
        members: Vec<Arc<LeaseState>>,
        composite: LeaseState,
    }

    /// Members with the default TTL of 30 s that were sent at these times, by both clocks.
    fn world(needed: usize, sent: &[(u64, i64)], now: (u64, i64)) -> World {
        let clock = Arc::new(ManualClock(Mutex::new(moment(now.0, now.1))));
        let terms = Arc::new(LockOptions::default().check().unwrap());
        let (id, token) = (HolderId::from_random(1), FencingToken::new(7).unwrap());
        let lease = |(boot, wall)| {
            LeaseState::new("x", id, token, moment(boot, wall), &terms, clock.clone())
        };
        let members: Vec<_> = sent.iter().map(|sent| Arc::new(lease(*sent))).collect();
        let composite = lease(now).with_members(needed, members.clone());
        World { clock, members, composite }
    }

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn deadline_is_that_of_the_last_needed_member() {
        for (needed, left) in [(1, 26), (2, 24), (3, 20)] {
            let world = world(needed, &[(107, 7), (103, 3), (109, 9)], (110, 10));
            assert_eq!(world.composite.remaining(), seconds(left), "{needed}");
        }
    }

    #[test]
    fn deadline_moves_with_losses_renewals_and_new_members() {
        let world = world(2, &[(107, 7), (103, 3), (109, 9)], (110, 10));
        world.members[2].end(LossReason::RecordDeleted);
        assert_eq!(world.composite.remaining(), seconds(20));
        assert!(world.members[1].extend(moment(110, 10)));
        assert_eq!(world.composite.remaining(), seconds(24));
        world.composite.add_member(Arc::clone(&self::world(1, &[(110, 10)], (110, 10)).members[0]));
        assert_eq!(world.composite.remaining(), seconds(27));
        // Three members again, of which two are needed.
        world.members[0].end(LossReason::RecordDeleted);
        assert!(world.composite.is_held());
    }

    #[test]
    fn too_few_members_end_it_finally_with_the_reason_of_the_decisive_one() {
        let world = world(2, &[(107, 7), (103, 3), (109, 9)], (110, 10));
        world.members[0].end(LossReason::RecordDeleted);
        assert!(world.composite.is_held());
        world.members[1].end(LossReason::RecordUnreadable);
        assert!(!world.composite.is_held());
        assert_eq!(world.composite.loss(), Some(LossReason::RecordUnreadable));
        let another = self::world(1, &[(110, 10)], (110, 10));
        world.composite.add_member(Arc::clone(&another.members[0]));
        assert!(!world.composite.is_held());
    }

    #[test]
    fn decisive_member_counts_when_all_are_lost_at_once() {
        let world = world(2, &[(107, 7), (103, 3), (109, 9)], (110, 10));
        for (member, reason) in world.members.iter().zip([
            LossReason::RecordDeleted,
            LossReason::RecordUnreadable,
            LossReason::MaxHold,
        ]) {
            member.end(reason);
        }
        assert!(!world.composite.is_held());
        assert_eq!(world.composite.loss(), Some(LossReason::RecordUnreadable));
    }

    #[test]
    fn released_members_release_it() {
        let world = world(2, &[(109, 9), (109, 9)], (110, 10));
        assert_eq!([(); 2].map(|()| world.members[0].begin_release()), [Ok(true), Ok(false)]);
        assert!(!world.composite.is_held());
        assert_eq!((world.composite.loss(), world.composite.is_live()), (None, false));
    }

    #[test]
    fn it_expires_with_the_member_that_makes_them_too_few() {
        let world = world(2, &[(107, 7), (103, 3), (109, 9)], (110, 10));
        world.clock.set(133, 33);
        assert_eq!(world.composite.remaining(), seconds(1));
        world.clock.set(134, 34);
        assert!(!world.composite.is_held());
        assert!(world.members[2].is_held());
        assert_eq!(world.composite.loss(), Some(LossReason::Expired));
    }

    #[test]
    fn it_never_outlives_its_members_when_the_clocks_disagree() {
        // The wall clock was set back by 5 s between the two renewals.
        let world = world(2, &[(100, 100), (103, 98)], (104, 99));
        assert_eq!(world.composite.remaining(), seconds(23));
        for second in 0..60 {
            world.clock.set(104 + second, 99 + 2 * i64::try_from(second).unwrap());
            let held = world.composite.is_held();
            assert!(!held || world.members.iter().all(|member| member.is_held()), "{second}");
        }
        assert!(!world.composite.is_held());
    }

    #[test]
    fn warning_comes_and_ends_with_the_members() {
        let world = world(2, &[(100, 0), (100, 0), (90, -10)], (110, 10));
        assert_eq!(world.composite.status().phase, LeasePhase::Held);
        world.clock.set(115, 15);
        assert!(world.composite.is_held());
        assert_eq!(world.composite.status().phase, LeasePhase::AtRisk);
        assert!(world.members[0].extend(moment(114, 14)));
        assert!(world.composite.is_held());
        assert_eq!(world.composite.status().phase, LeasePhase::AtRisk);
        assert!(world.members[1].extend(moment(115, 15)));
        assert!(world.composite.is_held());
        let status = world.composite.status();
        assert_eq!((status.phase, status.renewals), (LeasePhase::Held, 1));
    }
}
