//! How often a waiter polls a lock.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::lease::options::PollPolicy;
use crate::record::{Record, hold_times};
use crate::runtime::rng::Randomness;
use crate::types::holder::{HolderId, Owner};
use crate::types::time::BootTime;

/// What the record says about the holder and other waiters. It affects only when to poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Forecast {
    pub(crate) holder: HolderId,
    /// How long former holders held the lock, the shortest time first.
    pub(crate) hold_times: Vec<Duration>,
    /// How many waiters are ahead in the queue; `None` without a ticket.
    pub(crate) ahead: Option<u32>,
    /// How many other processes held the lock lately, and may want it again.
    pub(crate) rivals: u32,
    /// How long a read usually takes.
    pub(crate) round_trip: Duration,
}

/// How often the next waiter polls without pauses, whatever the budget says. Each poll takes a round trip.
const RUSH: u32 = 6;

impl Forecast {
    /// The forecast for the waiter `own`, with this number of waiters `ahead` of its ticket.
    pub(super) fn of(
        record: &Record,
        holder: HolderId,
        ahead: Option<usize>,
        own: &Owner,
        round_trip: Duration,
    ) -> Self {
        let past = record.history.iter().map(|tenure| &tenure.owner);
        let owners = past.chain(record.holders.iter().map(|lease| &lease.owner));
        let processes = owners.map(|owner| (&owner.host, owner.pid));
        // No other owner can overtake a ticket.
        let rivals: BTreeSet<_> =
            processes.filter(|it| ahead.is_none() && *it != (&own.host, own.pid)).collect();
        let (ahead, rivals) = (ahead.map(|ahead| ahead as u32), rivals.len() as u32);
        Self { holder, hold_times: hold_times(&record.history), ahead, rivals, round_trip }
    }
}

/// The polls of one waiter.
#[derive(Clone, Debug)]
pub(crate) struct PollSchedule {
    pub(super) policy: PollPolicy,
    budget: Option<ReadBudget>,
    /// The upper bound of the next pause.
    pause: Duration,
    /// When to poll the lock next, whatever the budget says.
    planned: Option<BootTime>,
    /// The last holder that was seen, and the number of waiters ahead.
    seen: Option<(HolderId, Option<u32>)>,
    /// When the lock may become free, going by former holders; the last time first.
    release_times: Vec<BootTime>,
    /// How long before such a time a poll may come.
    gap: Duration,
    /// From when on the next waiter polls without pauses, and how often.
    rush: Option<(BootTime, u32)>,
}

impl PollSchedule {
    pub(crate) fn new(policy: PollPolicy) -> Self {
        Self {
            policy,
            budget: policy.first_minute.map(ReadBudget::new),
            pause: policy.shortest,
            planned: None,
            seen: None,
            release_times: Vec::new(),
            gap: policy.shortest,
            rush: None,
        }
    }

    /// Plans by the forecast. `since` is when the holder was first seen.
    pub(crate) fn expect(&mut self, forecast: Forecast, since: BootTime, now: BootTime) {
        // A new ticket changes the plan too: without one, the waiter polls as if it were next.
        let seen = Some((forecast.holder, forecast.ahead));
        if std::mem::replace(&mut self.seen, seen) == seen {
            return;
        }
        (self.planned, self.rush) = (None, None);
        self.release_times.clear();
        let PollPolicy { shortest, longest, .. } = self.policy;
        let gap = shortest.saturating_mul(forecast.rivals.max(1)).min(longest);
        (self.gap, self.pause) = (gap, shortest);
        let Some(longest_hold) = forecast.hold_times.last() else { return };
        let [quick, median] =
            [4, 2].map(|part| forecast.hold_times[forecast.hold_times.len() / part]);
        // A pause that is shorter than a round trip costs more than it saves. Quick turns count, because a
        // waiter that polls late makes turns longer, and the others would poll ever later.
        let is_far = forecast.round_trip >= shortest;
        if let Some(ahead) = forecast.ahead.filter(|ahead| *ahead > 0) {
            // This waiter may be next after most of that time, and can then plan better.
            let expected = median.saturating_mul(ahead);
            let next_after = match is_far {
                // The holder was seen half a round trip late, on average.
                true => quick.saturating_mul(ahead).saturating_sub(forecast.round_trip / 2),
                false => expected / 10 * 7,
            };
            self.release_times.push(since.plus(next_after.max(shortest)));
            self.pause = gap.max(expected).min(longest);
            return;
        }
        // A holder may let this waiter in early, so a turn that lasts longer than a pause gets usual polls.
        let begin = since.plus(quick.saturating_sub(forecast.round_trip * 2));
        if is_far && forecast.ahead.is_some() && begin.since(now) <= longest {
            self.rush = Some((begin, RUSH));
        }
        let times = likely_release_times(&forecast.hold_times, gap);
        // One holder may use up to half of the budget.
        let left = self.budget.as_ref().map_or(u32::MAX, |budget| budget.left(now));
        let every = times.len().div_ceil((left / 2).max(1) as usize).max(1);
        // The earliest time is always used. If waiters notice late that they are next, holds seem longer. Later
        // polls would make them longer still.
        self.release_times.extend(times.iter().step_by(every).map(|after| since.plus(*after)));
        self.release_times.reverse();
        self.pause = gap.max(*longest_hold / 4).min(longest);
    }

    /// When to poll next.
    pub(crate) fn next(&mut self, now: BootTime, rng: &dyn Randomness) -> BootTime {
        if let Some((begin, 1..)) = self.rush {
            return now.max(begin);
        }
        let wake = self.planned.unwrap_or_else(|| self.plan(now, rng));
        self.planned = Some(wake);
        self.budget.as_ref().map_or(wake, |budget| wake.max(budget.available_at()))
    }

    fn plan(&mut self, now: BootTime, rng: &dyn Randomness) -> BootTime {
        let longest = self.policy.longest;
        while self.release_times.last().is_some_and(|at| *at <= now) {
            self.release_times.pop();
        }
        if let Some(&at) = self.release_times.last().filter(|at| at.since(now) <= longest) {
            self.release_times.pop();
            let pause = at.since(now);
            let early = self.gap.min(pause / 4);
            return now.plus(pause - early + rng.up_to(early));
        }
        let mut pause = longest;
        if self.release_times.is_empty() {
            pause = self.pause;
            self.pause = (self.pause * 2).min(longest);
        }
        now.plus(pause / 4 * 3 + rng.up_to(pause / 4))
    }

    /// Records a poll, which uses up the plan and a read of the budget.
    pub(crate) fn polled(&mut self, now: BootTime) {
        self.planned = None;
        if let Some((_, polls @ 1..)) = &mut self.rush {
            *polls -= 1;
        } else if let Some(budget) = &mut self.budget {
            budget.spend(now);
        }
    }
}

/// How long after its acquisition the lock may be released: when a former holder released it, and halfway
/// between two such times. Times closer than `gap` to the one before are left out.
fn likely_release_times(hold_times: &[Duration], gap: Duration) -> Vec<Duration> {
    let mut times = Vec::new();
    let (mut before, mut last) = (Duration::ZERO, Duration::ZERO);
    for hold_time in hold_times {
        for after in [(before + *hold_time) / 2, *hold_time] {
            if after >= last + gap {
                times.push(after);
                last = after;
            }
        }
        before = *hold_time;
    }
    times
}

const MINUTE: Duration = Duration::from_secs(60);

/// A rate limit with a burst (the generic cell rate algorithm, ITU-T I.371). In the first minute, reads can be
/// borrowed.
#[derive(Clone, Debug)]
struct ReadBudget {
    first_minute: u32,
    /// One more read is earned in this time.
    every: Duration,
    burst: u32,
    /// When all reads that were spent will have been earned.
    earned: BootTime,
    spent: Option<Usage>,
}

/// The reads that were spent.
#[derive(Clone, Debug)]
struct Usage {
    reads: u32,
    first: BootTime,
    last: BootTime,
}

impl ReadBudget {
    fn new(first_minute: u32) -> Self {
        let burst = first_minute / 2;
        let every = MINUTE / (first_minute - burst);
        Self { first_minute, every, burst, earned: BootTime::default(), spent: None }
    }

    /// When the next read is available: earned again, or borrowed.
    fn available_at(&self) -> BootTime {
        let credit = self.every * (self.burst - 1);
        let earned = BootTime::new(self.earned.since_origin().saturating_sub(credit));
        self.borrowed_at().map_or(earned, |borrowed| borrowed.min(earned))
    }

    /// When the next read of the first minute can be borrowed.
    ///
    /// The reads left divide the rest of that minute into pauses that grow by a constant factor. So a waiter is
    /// late by at most a fixed part of its wait: after one second by less than after ten.
    fn borrowed_at(&self) -> Option<BootTime> {
        let spent = self.spent.as_ref()?;
        let waited = spent.last.since(spent.first).max(Duration::from_millis(1));
        let reads = self.first_minute.checked_sub(spent.reads)?;
        if reads == 0 || waited >= MINUTE {
            return None;
        }
        let all = MINUTE.as_secs_f64() / waited.as_secs_f64();
        Some(spent.first.plus(waited.mul_f64(all.powf(f64::from(reads).recip()))))
    }

    /// How many reads of the burst are available now.
    fn left(&self, now: BootTime) -> u32 {
        let owed = self.earned.since(now).as_nanos();
        let owed = u32::try_from(owed.div_ceil(self.every.as_nanos())).unwrap_or(u32::MAX);
        self.burst.saturating_sub(owed)
    }

    fn spend(&mut self, now: BootTime) {
        self.earned = self.earned.max(now).plus(self.every);
        let spent = self.spent.get_or_insert(Usage { reads: 0, first: now, last: now });
        (spent.reads, spent.last) = (spent.reads.saturating_add(1), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::rng::{Always, SeededRandomness};

    const START: BootTime = BootTime::new(Duration::from_secs(1000));

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    const LONGEST: &Always = &Always(u128::MAX);

    fn schedule(policy: PollPolicy) -> PollSchedule {
        PollSchedule::new(policy.check().unwrap())
    }

    fn unbounded() -> PollSchedule {
        schedule(PollPolicy::new().reads_in_first_minute(None))
    }

    fn held(number: u128, hold_times: &[u64], ahead: Option<u32>, rivals: u32) -> Forecast {
        let hold_times = hold_times.iter().copied().map(ms).collect();
        let holder = HolderId::from_random(number);
        let round_trip = Duration::ZERO;
        Forecast { holder, hold_times, ahead, rivals, round_trip }
    }

    /// When the lock is polled in this time.
    fn polls(schedule: &mut PollSchedule, within: Duration) -> Vec<Duration> {
        jittered_polls(schedule, within, LONGEST)
    }

    fn jittered_polls(
        schedule: &mut PollSchedule,
        within: Duration,
        rng: &Always,
    ) -> Vec<Duration> {
        let mut now = START;
        let mut polls = Vec::new();
        loop {
            let next = schedule.next(now, rng);
            assert!(next > now, "polls without a pause are a storm");
            now = next;
            schedule.polled(now);
            if now.since(START) > within {
                return polls;
            }
            polls.push(now.since(START));
        }
    }

    #[test]
    fn pauses_double_from_the_shortest_to_the_longest() {
        let longest = polls(&mut unbounded(), Duration::from_secs(12));
        let expected = [5, 15, 35, 75, 155, 315, 635, 1275, 2555, 5115, 10_115];
        assert_eq!(longest, expected.map(ms));
        let shortest = [3_750, 11_250, 26_250, 56_250].map(Duration::from_micros);
        assert_eq!(jittered_polls(&mut unbounded(), ms(100), &Always(0)), shortest);
    }

    #[test]
    fn number_of_polls_is_bounded_under_contention() {
        for seed in 0..50 {
            let rng = SeededRandomness::new(seed);
            let mut schedule = PollSchedule::new(PollPolicy::new());
            let (mut now, mut within) = (START, [0; 3]);
            // Every poll sees another holder.
            for holder in 0.. {
                schedule.expect(held(holder, &[3], None, 7), now, now);
                now = schedule.next(now, &rng);
                schedule.polled(now);
                let minute = now.since(START).as_secs() / 60;
                match within.get_mut(minute as usize) {
                    Some(count) => *count += 1,
                    None => break,
                }
            }
            assert!((26..=30).contains(&within[0]), "{within:?}");
            assert!(within[1..].iter().all(|count| (13..=16).contains(count)), "{within:?}");
        }
    }

    #[test]
    fn polls_follow_the_hold_times_and_the_halves_between() {
        let mut schedule = unbounded();
        schedule.expect(held(1, &[100, 102, 400], None, 1), START, START);
        // After all of them, pauses double from a quarter of the longest.
        assert_eq!(polls(&mut schedule, ms(720)), [50, 100, 251, 400, 500, 700].map(ms));
        // The next holder was seen late.
        schedule.expect(held(2, &[40], None, 1), BootTime::new(ms(999_980)), START);
        assert_eq!(polls(&mut schedule, ms(30)), [20, 30].map(ms));
        // The longest pause applies however long former holders held the lock.
        schedule.expect(held(3, &[60_000], None, 1), START, START);
        assert_eq!(polls(&mut schedule, ms(12_000)), [5000, 10_000].map(ms));
    }

    #[test]
    fn one_holder_does_not_use_up_the_budget() {
        let hold_times: Vec<_> = (1..=8).map(|eighth| eighth * 100).collect();
        let mut schedule = schedule(PollPolicy::new());
        schedule.expect(held(1, &hold_times, None, 1), START, START);
        assert_eq!(polls(&mut schedule, ms(800)), [50, 200, 350, 500, 650, 800].map(ms));
        let now = START.plus(ms(900));
        schedule.expect(held(2, &hold_times, None, 1), now, now);
        assert_eq!(schedule.release_times.len(), 4);
    }

    #[test]
    fn more_rivals_mean_fewer_polls_each() {
        let seen = |ahead, rivals, within| {
            let mut schedule = unbounded();
            schedule.expect(held(1, &[10, 20, 30], ahead, rivals), START, START);
            polls(&mut schedule, ms(within))
        };
        assert_eq!(seen(None, 1, 30), [5, 10, 15, 20, 25, 30].map(ms));
        assert_eq!(seen(None, 4, 30), [20].map(ms));
        assert_eq!(seen(Some(3), 0, 45), [42].map(ms));
    }

    #[test]
    fn waiter_far_back_polls_after_most_of_its_expected_wait() {
        let mut schedule = unbounded();
        schedule.expect(held(1, &[1, 10, 100], Some(6), 0), START, START);
        // Then after the whole expected wait again. The next waiter notices a dead holder.
        assert_eq!(polls(&mut schedule, ms(250)), [42, 102, 222].map(ms));
    }

    #[test]
    fn distant_waiter_polls_often_enough_to_see_a_turn_that_begins_early() {
        for ahead in [Some(0), Some(2), None] {
            let forecast = Forecast { round_trip: ms(50), ..held(1, &[20_000, 60_000], ahead, 0) };
            let mut schedule = unbounded();
            schedule.expect(forecast, START, START);
            let polls = polls(&mut schedule, ms(60_000));
            let pauses = polls.windows(2).map(|pair| pair[1] - pair[0]).chain([polls[0]]);
            assert!(pauses.max() <= Some(PollPolicy::new().longest), "{ahead:?}: {polls:?}");
        }
    }

    #[test]
    fn new_ticket_replaces_the_plan() {
        let mut schedule = schedule(PollPolicy::new());
        schedule.expect(held(1, &[10], None, 0), START, START);
        assert_eq!(schedule.next(START, LONGEST), START.plus(ms(5)));
        schedule.expect(held(1, &[10], Some(6), 0), START, START);
        assert_eq!(schedule.next(START, LONGEST), START.plus(ms(42)));
    }

    #[test]
    fn next_waiter_without_budget_is_late_by_milliseconds_only() {
        let mut schedule = schedule(PollPolicy::new());
        let mut now = START;
        for _ in 0..15 {
            now = now.plus(ms(10));
            schedule.polled(now);
        }
        schedule.expect(held(12, &[10], Some(0), 0), now, now);
        let next = schedule.next(now, LONGEST);
        assert!((ms(65)..ms(75)).contains(&next.since(now)), "{:?}", next.since(now));
    }

    #[test]
    fn last_reads_go_to_the_earliest_release_times() {
        let mut schedule = schedule(PollPolicy::new());
        for _ in 0..11 {
            schedule.polled(START);
        }
        schedule.expect(held(1, &[20, 400, 800], Some(0), 0), START, START);
        assert_eq!(schedule.next(START, LONGEST), START.plus(ms(10)));
    }

    #[test]
    fn pauses_start_again_only_for_another_holder() {
        let mut schedule = schedule(PollPolicy::new());
        for pause in [5, 10, 20, 40] {
            schedule.expect(held(1, &[], None, 0), START, START);
            assert_eq!(schedule.next(START, LONGEST), START.plus(ms(pause)));
            assert_eq!(schedule.next(START, LONGEST), START.plus(ms(pause)), "without a poll");
            schedule.polled(START);
        }
        schedule.expect(held(2, &[], None, 0), START, START);
        assert_eq!(schedule.next(START, LONGEST), START.plus(ms(5)));
    }

    #[test]
    fn error_for_an_invalid_policy_names_the_bound() {
        let refused = |policy: PollPolicy| policy.check().unwrap_err().to_string();
        assert!(refused(PollPolicy::new().shortest(ms(0))).contains("1ms"));
        assert!(refused(PollPolicy::new().longest(ms(4))).contains("5ms"));
        assert!(refused(PollPolicy::new().longest(61 * Duration::from_secs(60))).contains("3600s"));
        assert!(refused(PollPolicy::new().reads_in_first_minute(Some(4))).contains('5'));
        assert_eq!(PollPolicy::fast().check().unwrap(), PollPolicy::fast());
    }
}
