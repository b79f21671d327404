//! Schedules a waiter's polls of a busy lock.
//!
//! A bucket can't notify us of a release, so waiters have to poll the record. Every read costs
//! money, but only a late poll by the next holder leaves the lock idle. So waiters poll often at
//! the front of the queue, and rarely further back:
//!
//! - A waiter without a ticket (a place in the queue) doesn't know how many are ahead of it. It
//!   pauses for a small fraction of the time that it has waited so far, so its pauses only grow,
//!   however often the holder changes.
//! - A waiter with a ticket estimates from the record's history when its turn will come, and pauses
//!   for half of the remaining time. Its maximum pause is short at the front of the queue, and
//!   grows with each turn ahead of it.
//!
//! The schedule only affects how soon a waiter notices a release, never whether it may acquire.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::lease::{PollPolicy, RENEWALS_PER_TTL};
use crate::protocol::admission::queue::{ListedTicket, MAX_OWN_LEASES};
use crate::record::{HolderEntry, Kind, Mode, Record, Ticket, hold_times};
use crate::types::rng::Randomness;
use crate::types::time::BootTime;

/// The next holder's pause is the time that it has waited for a release, divided by this. The lock
/// is then idle for about 3 % of a hold, and the pause doubles every dozen reads.
const PARTS_OF_A_WAIT: u32 = 16;

/// Each turn ahead of a waiter adds another `1 / PARTS_OF_A_WAIT` of the wait to its pause, up to
/// this many parts in total. With more, the waiter would oversleep when a stalled queue starts
/// moving quickly again.
const MAX_PARTS: u32 = 4;

/// The minimum pause per ticket ahead of a waiter. This keeps a queue of 2,000 waiters below 8,000
/// reads a second, even if they are all readers that share the next turn.
const PAUSE_PER_TICKET_AHEAD: Duration = Duration::from_millis(1);

/// The maximum pause for a first waiter that lists the queue on each poll. On S3 a listing costs as
/// much as 12.5 reads. With this pause, waiting for 1,000 hours costs less than $10, and a release
/// is noticed after about 1.5 s on average.
const LONGEST_WITH_LISTINGS: Duration = Duration::from_secs(3);

/// An estimate of how long a waiter with a ticket has to wait for its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) struct WaitEstimate {
    /// The number of tickets ahead of the waiter.
    pub(in crate::machine) ahead: u32,
    /// How many turns those tickets take. Readers and permits can share a turn.
    turns_ahead: u32,
    /// When we last saw the queue move.
    pub(in crate::machine) unmoved_since: BootTime,
    /// The time from `unmoved_since` until the waiter's turn, based on the shortest recent hold.
    /// Oversleeping leaves the lock idle, so it is better to expect the turn too soon.
    pub(in crate::machine) least_wait: Duration,
    /// Like `least_wait`, but based on the median recent hold.
    likely_wait: Duration,
    /// Whether each poll also lists the queue. Holders in a crowd (more than four) release by
    /// deleting their tickets, so the first waiter needs a listing to see that one has left.
    needs_listings: bool,
}

impl WaitEstimate {
    /// Estimates the wait for `ticket`, which is behind the tickets `ahead`. Each change of holder
    /// takes at least `write_time`.
    pub(in crate::machine) fn new(
        record: Option<&Record>,
        ticket: &Ticket,
        ahead: &[ListedTicket],
        unmoved_since: BootTime,
        write_time: Duration,
    ) -> Self {
        let tickets = || ahead.iter().map(|listed| &listed.ticket);
        let writers = tickets().filter(|it| it.mode == Mode::Exclusive).count() as u32;
        let permits = tickets().map(|it| it.permits).fold(0, u32::saturating_add);
        let semaphore = record.filter(|record| record.kind == Kind::Semaphore);

        let wait_if_each_holds_for = |hold: Option<&Duration>| {
            let turn = hold.copied().unwrap_or_default().saturating_add(write_time);
            match semaphore {
                // Permits are returned one at a time, at a rate of `limit` per turn.
                Some(record) => {
                    let wanted = u64::from(permits) + u64::from(ticket.permits);
                    let missing =
                        (record.permits_held() + wanted).saturating_sub(record.limit.into());
                    turn.saturating_mul(u32::try_from(missing).unwrap_or(u32::MAX)) / record.limit
                }
                // Readers share a turn, so count only the writers, plus one turn if the current
                // holders block us.
                None => {
                    let is_blocked =
                        record.is_some_and(|it| !it.has_capacity(ticket.mode, ticket.permits));
                    turn.saturating_mul(writers + u32::from(is_blocked))
                }
            }
        };

        let holds = record.map_or_default(|record| hold_times(record.recent_history()));
        Self {
            ahead: ahead.len() as u32,
            turns_ahead: semaphore.map_or(writers, |record| permits / record.limit),
            unmoved_since,
            least_wait: wait_if_each_holds_for(holds.first()),
            likely_wait: wait_if_each_holds_for(holds.get(holds.len().saturating_sub(1) / 2)),
            needs_listings: ahead.is_empty() && record.is_some_and(has_many_tickets),
        }
    }
}

/// Whether the holders in `record` have too many tickets for a contender to read individually.
fn has_many_tickets(record: &Record) -> bool {
    let tickets: BTreeSet<_> = record.holders.iter().filter_map(HolderEntry::ticket_id).collect();
    tickets.len() > MAX_OWN_LEASES
}

/// Returns the maximum pause between polls for a waiter with `ticket`, regardless of its policy.
///
/// Another process may admit the waiter as a holder at any time, and the whole queue then waits
/// until it notices. So it polls at least as often as it renews the ticket, which costs far more
/// anyway.
pub(in crate::machine) fn longest_pause_with(ticket: &Ticket) -> Duration {
    ticket.waiting_ttl() / RENEWALS_PER_TTL
}

/// The poll schedule shared by this process's waiters for one lock.
#[derive(Clone, Debug)]
pub(in crate::machine) struct PollSchedule {
    policy: PollPolicy,
    /// When we started polling for the first waiter.
    since: BootTime,
    /// Set while the first waiter has a ticket.
    estimate: Option<WaitEstimate>,
    /// The planned time of the next poll. Cached so that the jitter is drawn only once, however
    /// often the machine asks.
    next_poll: Option<BootTime>,
    /// The deadline for the next poll, which survives replanning. Otherwise a plan that kept being
    /// replaced would never come due, and an admitted waiter would never learn that it holds the
    /// lock.
    due_by: Option<BootTime>,
}

impl PollSchedule {
    pub(in crate::machine) fn new(policy: PollPolicy, now: BootTime) -> Self {
        Self { policy, since: now, estimate: None, next_poll: None, due_by: None }
    }

    pub(in crate::machine) fn policy(&self) -> PollPolicy {
        self.policy
    }

    /// Updates the schedule for the first waiter, and replans if its place has changed. `since` is
    /// when it started waiting, and `estimate` is set if it is in the queue.
    pub(in crate::machine) fn on_waiter(
        &mut self,
        since: BootTime,
        estimate: Option<WaitEstimate>,
    ) {
        self.since = self.since.max(since);

        // Compare only the place. Each renewal of our ticket measures the store's speed and so
        // changes the estimated wait. If that postponed the poll, a waiter with a short TTL would
        // never read the record again.
        let place = |estimate: WaitEstimate| (estimate.ahead, estimate.unmoved_since);
        if self.estimate.map(place) != estimate.map(place) {
            self.next_poll = None;
        }
        self.estimate = estimate;
    }

    /// Ensures that the next poll is due by `time`, even if the policy asks for a longer pause.
    pub(in crate::machine) fn poll_by(&mut self, time: BootTime) {
        self.due_by = Some(self.due_by.map_or(time, |due_by| due_by.min(time)));
    }

    /// Returns when to poll next, given that a read takes `round_trip`. Repeated calls reuse the
    /// same plan until that poll has been made.
    pub(in crate::machine) fn next_poll(
        &mut self,
        now: BootTime,
        round_trip: Duration,
        rng: &dyn Randomness,
    ) -> BootTime {
        self.poll_by(now.plus(self.policy.max_interval));

        let planned = self.next_poll.unwrap_or_else(|| {
            let pause = match self.estimate {
                Some(estimate) => self.pause_in_queue(estimate, now, round_trip),
                // Pause for at least a round trip, since a thousand other waiters may be polling
                // too.
                None => (now.since(self.since) / PARTS_OF_A_WAIT).max(round_trip),
            };
            let pause = pause.clamp(self.policy.min_interval, self.policy.max_interval);
            // Add jitter, or waiters that saw the same record would all poll at the same instant.
            now.plus(pause / 4 * 3 + rng.up_to(pause / 4))
        });
        self.next_poll = Some(planned);
        self.due_by.map_or(planned, |due_by| due_by.min(planned))
    }

    /// Returns the pause for a waiter with a ticket: half the time until its expected turn, or a
    /// fraction of the time since the queue last moved, whichever is longer. A waiter that polls
    /// late is therefore late by only a small fraction of a hold.
    fn pause_in_queue(
        &self,
        estimate: WaitEstimate,
        now: BootTime,
        round_trip: Duration,
    ) -> Duration {
        let place = estimate.turns_ahead.saturating_add(1);
        let unmoved_for = now.since(estimate.unmoved_since);
        // We saw the last move about one round trip late, and the next poll takes that long too.
        let until_turn = estimate.least_wait.saturating_sub(unmoved_for + round_trip * 2);
        // If hold times vary, we can't predict our turn, so scale the pause with the uncertainty.
        // Otherwise one brief hold in the history would make the whole queue poll at full speed
        // during all the longer ones.
        let uncertainty = estimate.likely_wait - estimate.least_wait;
        let part = unmoved_for.max(uncertainty) / PARTS_OF_A_WAIT;

        let mut longest = self.policy.longest_at_front().saturating_mul(place);
        if estimate.needs_listings {
            longest = longest.max(LONGEST_WITH_LISTINGS);
        }

        (until_turn / 2)
            .max(part * place.min(MAX_PARTS))
            .min(longest)
            .max(PAUSE_PER_TICKET_AHEAD * estimate.ahead)
    }

    /// Called when the planned poll is sent.
    pub(in crate::machine) fn on_polled(&mut self) {
        self.next_poll = None;
        self.due_by = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::testing::{admitted, listed, reader, token, writer};
    use crate::types::rng::Always;

    const START: BootTime = BootTime::new(Duration::from_secs(1000));
    const MINUTE: Duration = Duration::from_secs(60);
    const LONGEST: &Always = &Always(u128::MAX);

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn without_ticket() -> PollSchedule {
        PollSchedule::new(PollPolicy::new(), START)
    }

    fn in_queue(estimate: WaitEstimate) -> PollSchedule {
        let mut schedule = without_ticket();
        schedule.on_waiter(START, Some(estimate));
        schedule
    }

    /// Returns the estimate for a waiter behind `ahead` writers that saw the queue move at `START`.
    fn estimate(ahead: u32, least_wait: u64) -> WaitEstimate {
        let wait = ms(least_wait);
        WaitEstimate {
            ahead,
            turns_ahead: ahead,
            unmoved_since: START,
            least_wait: wait,
            likely_wait: wait,
            needs_listings: false,
        }
    }

    /// Returns the next pause, with the largest jitter and a zero round trip.
    fn pause(schedule: &mut PollSchedule, now: BootTime) -> Duration {
        schedule.next_poll(now, Duration::ZERO, LONGEST).since(now)
    }

    /// Returns the times of all polls in the first `within` after `START`.
    fn polls(schedule: &mut PollSchedule, within: Duration, rng: &Always) -> Vec<Duration> {
        let mut now = START;
        let mut polls = Vec::new();
        loop {
            let next = schedule.next_poll(now, Duration::ZERO, rng);
            assert!(next > now, "polls without a pause are a storm");
            now = next;
            schedule.on_polled();
            if now.since(START) > within {
                return polls;
            }
            polls.push(now.since(START));
        }
    }

    #[test]
    fn pause_without_a_ticket_is_a_part_of_the_wait_within_the_bounds_of_the_policy() {
        for (waited, expected) in [(0, 5), (1600, 100), (16_000, 1000), (3_600_000, 5000)] {
            assert_eq!(pause(&mut without_ticket(), START.plus(ms(waited))), ms(expected));
        }
    }

    #[test]
    fn only_the_first_waiter_behind_a_crowd_pauses_longer_for_the_price_of_its_listings() {
        let longest_pause = |holders: u32, ahead: &[Ticket]| {
            let readers: Vec<_> = (1..=holders).map(reader).collect();
            let record = admitted(&Record::free(Kind::RwLock, 1, token(7)), &readers);
            let estimate =
                WaitEstimate::new(Some(&record), &writer(99), &listed(ahead), START, ms(60));
            pause(&mut in_queue(estimate), START.plus(MINUTE))
        };
        assert_eq!(longest_pause(16, &[]), ms(3000));
        assert_eq!(longest_pause(4, &[]), ms(500));
        assert_eq!(longest_pause(16, &[writer(98)]), ms(1000));
    }

    #[test]
    fn pause_without_a_ticket_is_at_least_a_round_trip() {
        assert_eq!(without_ticket().next_poll(START, ms(100), LONGEST), START.plus(ms(100)));
    }

    #[test]
    fn jitter_shortens_a_pause_by_up_to_a_quarter_and_is_drawn_once() {
        let (mut schedule, now) = (without_ticket(), START.plus(ms(1600)));
        assert_eq!(schedule.next_poll(now, Duration::ZERO, &Always(0)), now.plus(ms(75)));
        assert_eq!(pause(&mut schedule, now), ms(75));
    }

    #[test]
    fn number_of_polls_without_a_ticket_is_bounded_on_a_store_that_answers_at_once() {
        let count = |within| polls(&mut without_ticket(), within, &Always(0)).len();
        assert!(count(MINUTE) <= 170, "{}", count(MINUTE));
        assert_eq!(count(MINUTE * 3) - count(MINUTE * 2), 16);
    }

    #[test]
    fn waiter_does_not_inherit_the_long_pauses_of_one_that_has_left() {
        let (mut schedule, later) = (without_ticket(), START.plus(MINUTE));
        schedule.on_waiter(later, None);
        assert_eq!(pause(&mut schedule, later), ms(5));
    }

    #[test]
    fn waiter_with_a_ticket_halves_the_time_until_its_turn() {
        let polls = polls(&mut in_queue(estimate(1, 1600)), ms(1600), LONGEST);
        // Once the queue appears to have stalled, the pauses grow again.
        assert_eq!(polls, [800, 1200, 1400, 1575].map(ms));
    }

    #[test]
    fn longest_pause_grows_with_the_turns_ahead() {
        for (ahead, expected) in [(0, 500), (1, 1000), (5, 3000), (20, 5000)] {
            assert_eq!(pause(&mut in_queue(estimate(ahead, 60_000)), START), ms(expected));
            assert_eq!(pause(&mut in_queue(estimate(ahead, 0)), START.plus(MINUTE)), ms(expected));
        }
    }

    #[test]
    fn readers_who_share_the_next_turn_pause_by_their_number() {
        for (ahead, expected) in [(0, 5), (200, 200), (2000, 2000)] {
            let mut schedule = in_queue(WaitEstimate { turns_ahead: 0, ..estimate(ahead, 0) });
            assert_eq!(pause(&mut schedule, START), ms(expected));
        }
    }

    #[test]
    fn policy_that_asks_for_rare_polls_holds_at_the_front_too() {
        let default = PollPolicy::new();
        for (policy, expected) in [
            (default.max_interval(ms(15_000)), 15_000),
            (default.min_interval(ms(2000)), 2000),
            (default.max_interval(ms(1000)), 500),
            (PollPolicy::fast(), 6),
        ] {
            let mut schedule = PollSchedule::new(policy, START);
            schedule.on_waiter(START, Some(estimate(0, 0)));
            assert_eq!(pause(&mut schedule, START.plus(MINUTE * 10)), ms(expected));
        }
    }

    #[test]
    fn one_brief_hold_among_longer_ones_does_not_make_the_queue_poll_at_full_speed() {
        let mut schedule = in_queue(WaitEstimate { likely_wait: ms(400), ..estimate(3, 0) });
        assert_eq!(polls(&mut schedule, ms(400), LONGEST), [100, 200, 300, 400].map(ms));
    }

    #[test]
    fn waiter_with_a_slow_store_polls_earlier() {
        let mut schedule = in_queue(estimate(1, 400));
        assert_eq!(schedule.next_poll(START, ms(100), LONGEST), START.plus(ms(100)));
    }

    #[test]
    fn new_estimate_of_the_wait_does_not_put_off_a_planned_poll() {
        let mut schedule = in_queue(estimate(9, 4000));
        let planned = pause(&mut schedule, START);

        schedule.on_waiter(START, Some(estimate(9, 4001)));
        assert_eq!(pause(&mut schedule, START.plus(ms(500))), planned - ms(500));
    }

    #[test]
    fn plan_that_keeps_changing_comes_due_after_the_longest_pause() {
        let mut schedule = without_ticket();
        for second in 0..5 {
            let now = START.plus(ms(1000) * second);
            schedule.on_waiter(START, Some(estimate(20 + second % 2, 60_000)));
            assert_eq!(schedule.next_poll(now, Duration::ZERO, LONGEST), START.plus(ms(5000)));
        }
    }

    #[test]
    fn new_ticket_replaces_the_plan() {
        let mut schedule = without_ticket();
        assert_eq!(pause(&mut schedule, START), ms(5));
        schedule.on_waiter(START, Some(estimate(6, 80)));
        assert_eq!(pause(&mut schedule, START), ms(40));
    }

    #[test]
    fn ticket_bounds_the_pause_by_its_renewals() {
        let with_ttl = |ttl, mut ticket: Ticket| {
            ticket.ttl = ttl;
            longest_pause_with(&ticket)
        };
        assert_eq!(with_ttl(ms(6000), writer(1)), ms(2000));
        assert_eq!(with_ttl(MINUTE * 60, reader(1)), ms(20_000));
    }

    #[test]
    fn readers_share_a_turn_and_permits_share_the_limit() {
        let turns_and_wait = |record: &Record, ahead: &[Ticket]| {
            let estimate =
                WaitEstimate::new(Some(record), &reader(9), &listed(ahead), START, ms(100));
            (estimate.turns_ahead, estimate.least_wait)
        };

        let writing = admitted(&Record::free(Kind::RwLock, 1, token(0)), &[writer(1)]);
        assert_eq!(turns_and_wait(&writing, &[reader(2), reader(3)]), (0, ms(100)));
        assert_eq!(turns_and_wait(&writing, &[reader(2), writer(3)]), (1, ms(200)));

        let full = admitted(&Record::free(Kind::Semaphore, 2, token(0)), &[1, 2].map(reader));
        assert_eq!(turns_and_wait(&full, &[reader(3)]), (0, ms(100)));
        assert_eq!(turns_and_wait(&full, &[reader(3), reader(4)]), (1, ms(150)));
    }

    #[test]
    fn error_for_an_invalid_policy_names_the_bound() {
        let refused = |policy: PollPolicy| policy.check().unwrap_err().to_string();
        assert!(refused(PollPolicy::new().min_interval(ms(0))).contains("1ms"));
        assert!(refused(PollPolicy::new().max_interval(ms(4))).contains("5ms"));
        assert!(refused(PollPolicy::new().max_interval(61 * MINUTE)).contains("3600s"));
        assert_eq!(PollPolicy::fast().check().unwrap(), PollPolicy::fast());
    }
}
