//! When a waiter polls a busy lock.
//!
//! A bucket cannot notify us of a release, so waiters have to read the record again and again. Each
//! read costs money, and each moment between a release and the next read is wasted. The schedule
//! balances the two in three ways:
//!
//! - Without any knowledge, the delay doubles from the policy's shortest to its longest, with
//!   jitter.
//! - The record's history says how long earlier holders kept the lock. We aim polls at the times
//!   when the current holder is therefore likely to release. A waiter with a ticket instead halves
//!   the time until it expects its turn, so it polls rarely at the back and often at the front.
//! - A rate limiter caps the reads of one waiter, however often the holder changes. For a waiter
//!   with a ticket, it starts afresh whenever the queue moves.
//!
//! All of this only affects how soon a waiter notices a release. It can never make it acquire
//! wrongly.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::lease::options::PollPolicy;
use crate::protocol::admission::queue::ListedTicket;
use crate::record::{Kind, Mode, Record, Ticket, hold_times};
use crate::runtime::rng::Randomness;
use crate::types::holder::{HolderId, Owner};
use crate::types::time::BootTime;

/// A waiter pauses at least this long for each ticket ahead of it. All waiters of a queue of 2,000
/// then send fewer than 8,000 reads a second, even while they expect their turn at any moment.
const PAUSE_PER_TICKET_AHEAD: Duration = Duration::from_millis(1);

const MINUTE: Duration = Duration::from_secs(60);

/// What the record suggests to a waiter without a ticket about the next release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::machine) struct ReleaseEstimate {
    holder: HolderId,
    /// How long earlier holders held the lock, the shortest time first.
    hold_times: Vec<Duration>,
    /// How many other processes have held the lock lately, and may be polling for it too.
    competitors: u32,
}

impl ReleaseEstimate {
    /// The estimate for the waiter `own`, while `holder` has the lock.
    pub(in crate::machine) fn new(record: &Record, holder: HolderId, own: &Owner) -> Self {
        let past = record.history.iter().map(|past| &past.owner);
        let owners = past.chain(record.holders.iter().map(|entry| &entry.owner));
        let mut competitors: BTreeSet<_> = owners.map(|owner| (&owner.host, owner.pid)).collect();
        competitors.remove(&(&own.host, own.pid));

        Self {
            holder,
            hold_times: hold_times(&record.history),
            competitors: competitors.len() as u32,
        }
    }
}

/// How far away the turn of a waiter with a ticket is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) struct Outlook {
    /// The number of tickets ahead of it.
    pub(in crate::machine) ahead: u32,
    /// When we saw the queue move last.
    pub(in crate::machine) unmoved_since: BootTime,
    /// The least time from then until its turn, judging by the shortest of the recent holds. A
    /// waiter that oversleeps leaves the lock idle, so it is better to expect the turn too soon.
    pub(in crate::machine) least_wait: Duration,
    /// The same time, judging by the median of those holds.
    likely_wait: Duration,
}

impl Outlook {
    /// The outlook for `ticket`, which waits behind the tickets `ahead`. Each change of holders
    /// takes at least `write_time`.
    pub(in crate::machine) fn new(
        record: Option<&Record>,
        ticket: &Ticket,
        ahead: &[ListedTicket],
        unmoved_since: BootTime,
        write_time: Duration,
    ) -> Self {
        let tickets = || ahead.iter().map(|listed| &listed.ticket);
        let wait_if_each_holds_for = |hold: Option<&Duration>| {
            let turn = hold.copied().unwrap_or_default().saturating_add(write_time);
            match record {
                // Permits come back one by one, and all of them once in each turn.
                Some(record) if record.kind == Kind::Semaphore => {
                    let wanted: u64 =
                        tickets().chain([ticket]).map(|it| u64::from(it.permits)).sum();
                    let missing =
                        (record.permits_held() + wanted).saturating_sub(record.limit.into());
                    turn.saturating_mul(u32::try_from(missing).unwrap_or(u32::MAX)) / record.limit
                }
                // Readers share their turn, so only writers count, and the holders in our way.
                _ => {
                    let writers = tickets().filter(|it| it.mode == Mode::Exclusive).count() as u32;
                    let is_blocked =
                        record.is_some_and(|it| !it.has_room(ticket.mode, ticket.permits));
                    turn.saturating_mul(writers + u32::from(is_blocked))
                }
            }
        };

        let holds = record.map(|record| hold_times(&record.history)).unwrap_or_default();
        Self {
            ahead: ahead.len() as u32,
            unmoved_since,
            least_wait: wait_if_each_holds_for(holds.first()),
            likely_wait: wait_if_each_holds_for(holds.get(holds.len().saturating_sub(1) / 2)),
        }
    }
}

/// The polls of the waiters in one process.
#[derive(Clone, Debug)]
pub(in crate::machine) struct PollSchedule {
    policy: PollPolicy,
    /// `None` if the policy allows any number of reads.
    limiter: Option<PollRateLimiter>,
    /// Set while we poll for a ticket. The next three fields are then not used.
    outlook: Option<Outlook>,
    /// The holder for whose release the fields below were planned.
    planned_for: Option<HolderId>,
    /// The times at which we expect that release, the latest first.
    release_times: Vec<BootTime>,
    /// The least time between two of those. A poll may also come this much before its time.
    gap: Duration,
    /// The bound of the next delay once the expected times are used up. It then doubles.
    backoff: Duration,
    /// The time of the next poll, before the rate limit. It is kept so that its jitter is drawn
    /// once, however often the machine asks.
    next_poll: Option<BootTime>,
    /// The end of the longest pause since the last poll. A plan that keeps being replaced would
    /// otherwise never come due, and an admitted waiter would never learn that it holds the lock.
    due_by: Option<BootTime>,
}

impl PollSchedule {
    pub(in crate::machine) fn new(policy: PollPolicy) -> Self {
        Self {
            policy,
            limiter: policy.first_minute.map(PollRateLimiter::new),
            outlook: None,
            planned_for: None,
            release_times: Vec::new(),
            gap: policy.shortest,
            backoff: policy.shortest,
            next_poll: None,
            due_by: None,
        }
    }

    pub(in crate::machine) fn policy(&self) -> PollPolicy {
        self.policy
    }

    /// Plans the polls of a waiter with a ticket, if its place in the queue has changed.
    pub(in crate::machine) fn on_outlook(&mut self, outlook: Outlook) {
        let before = self.outlook.replace(outlook);
        // The estimate of the wait changes with each renewal of our ticket, which measures the store's
        // speed. If that put off the poll, a waiter with a short TTL would never read the record again.
        let place = |outlook: Outlook| (outlook.ahead, outlook.unmoved_since);
        if before.map(place) == Some(place(outlook)) {
            return;
        }
        self.next_poll = None;
        // A waiter that had used up its reads at the back would leave the lock idle at the front.
        if before.is_none_or(|before| before.unmoved_since != outlook.unmoved_since) {
            self.limiter = self.policy.first_minute.map(PollRateLimiter::new);
        }
    }

    /// Plans the polls of a waiter without a ticket, if the holder has changed. `since` is when we
    /// first saw that holder. Planning anew after every poll would keep the delays from ever
    /// growing.
    pub(in crate::machine) fn on_holder_seen(
        &mut self,
        estimate: &ReleaseEstimate,
        since: BootTime,
        now: BootTime,
    ) {
        self.outlook = None;
        if self.planned_for == Some(estimate.holder) {
            return;
        }
        self.planned_for = Some(estimate.holder);
        self.next_poll = None;
        self.release_times.clear();
        self.backoff = self.policy.shortest;

        // The more processes poll, the less often each has to for one of them to notice a release.
        let competitors = estimate.competitors.max(1);
        self.gap = self.policy.shortest.saturating_mul(competitors).min(self.policy.longest);

        // Without a history there is nothing to aim at, and the plain backoff applies.
        let Some(longest_hold) = estimate.hold_times.last() else { return };

        // We poll whenever an earlier holder would have released. One holder may use up only half
        // of the reads that the limiter has left, so we thin the times out. The earliest always
        // stays, or we would never notice that holds have become short.
        let times = likely_release_times(&estimate.hold_times, self.gap);
        let reads_left = self.limiter.as_ref().map_or(u32::MAX, |limiter| limiter.reads_left(now));
        let step = times.len().div_ceil((reads_left / 2).max(1) as usize).max(1);
        self.release_times.extend(times.iter().step_by(step).map(|after| since.plus(*after)));
        self.release_times.reverse();

        // A holder that outlasts all earlier ones is polled at delays that start from a quarter of
        // the longest hold. Starting from the shortest delay would spend many reads on it.
        self.backoff = self.gap.max(*longest_hold / 4).min(self.policy.longest);
    }

    /// When to poll next. The answer stays the same until that poll has been made. A read takes
    /// `round_trip`.
    pub(in crate::machine) fn next_poll(
        &mut self,
        now: BootTime,
        round_trip: Duration,
        rng: &dyn Randomness,
    ) -> BootTime {
        let planned = match (self.next_poll, self.outlook) {
            (Some(planned), _) => planned,
            (None, Some(outlook)) => now.plus(self.pause_in_queue(outlook, now, round_trip, rng)),
            (None, None) => self.plan_next_poll(now, rng),
        };
        let due_by = *self.due_by.get_or_insert(now.plus(self.policy.longest));
        let planned = planned.min(due_by);
        self.next_poll = Some(planned);
        let Some(limiter) = &self.limiter else { return planned };

        let mut allowed = limiter.next_read_at();
        // A waiter with a ticket spends most of its reads in the first seconds. If it then had to save
        // up for long, it would keep everybody waiting once it has been admitted.
        if self.outlook.is_some() {
            allowed = allowed.min(limiter.after_last_read(self.policy.longest));
        }
        planned.max(allowed)
    }

    /// Half of the time until we expect our turn, or a quarter of the time for which the queue has
    /// stood still, whichever is longer. So a waiter that is late is late by a small part of a
    /// hold.
    fn pause_in_queue(
        &self,
        outlook: Outlook,
        now: BootTime,
        round_trip: Duration,
        rng: &dyn Randomness,
    ) -> Duration {
        let unmoved_for = now.since(outlook.unmoved_since);
        // We saw the last move about one round trip late, and the next poll takes that long too.
        let until_turn = outlook.least_wait.saturating_sub(unmoved_for + round_trip * 2);
        // If the holds differ, no poll can be aimed at our turn. A single brief hold in the history
        // would otherwise make the whole queue poll at full speed during all the longer ones.
        let uncertainty = outlook.likely_wait - outlook.least_wait;

        let pause = (until_turn / 2)
            .max(uncertainty / 4)
            .max(unmoved_for / 4)
            .max(PAUSE_PER_TICKET_AHEAD * outlook.ahead)
            .clamp(self.policy.shortest, self.policy.longest);
        pause / 4 * 3 + rng.up_to(pause / 4)
    }

    /// Uses up the next expected release time, or else a step of the backoff. Either way there is
    /// jitter, so that waiters who saw the same record do not all poll at the same instant.
    fn plan_next_poll(&mut self, now: BootTime, rng: &dyn Randomness) -> BootTime {
        let longest = self.policy.longest;
        // Times that have passed are dropped, or each would cause a poll at once.
        while self.release_times.last().is_some_and(|time| *time <= now) {
            self.release_times.pop();
        }

        let delay = match self.release_times.last() {
            // The jitter only makes the poll earlier, by at most `gap` and a quarter of the delay.
            Some(time) if time.since(now) <= longest => {
                let delay = time.since(now);
                self.release_times.pop();
                let jitter = self.gap.min(delay / 4);
                return now.plus(delay - jitter + rng.up_to(jitter));
            }
            // The expected release is far off, but this holder may be quicker than the others were.
            Some(_) => longest,
            // No expected time is left, or there was none.
            None => {
                let delay = self.backoff;
                self.backoff = (delay * 2).min(longest);
                delay
            }
        };
        now.plus(delay / 4 * 3 + rng.up_to(delay / 4))
    }

    /// Counts a poll against the rate limit.
    pub(in crate::machine) fn on_polled(&mut self, now: BootTime) {
        self.next_poll = None;
        self.due_by = None;
        if let Some(limiter) = &mut self.limiter {
            limiter.on_read(now);
        }
    }
}

/// How long after its acquisition the lock may be released: when an earlier holder released it, and
/// halfway between two such times. Times closer than `gap` to the one before are left out.
fn likely_release_times(hold_times: &[Duration], gap: Duration) -> Vec<Duration> {
    let mut times = Vec::new();
    let mut previous_hold = Duration::ZERO;
    let mut last_kept = Duration::ZERO;
    for &hold in hold_times {
        for time in [(previous_hold + hold) / 2, hold] {
            if time >= last_kept + gap {
                times.push(time);
                last_kept = time;
            }
        }
        previous_hold = hold;
    }
    times
}

/// Limits the reads of one waiter, by the generic cell rate algorithm (ITU-T I.371).
///
/// That is a token bucket: half of the first minute's reads are available at once, and the other
/// half is earned evenly, at a rate that then continues. With only that, a waiter that had spent
/// its burst in the first second would be seconds late for a release in the next. So in the first
/// minute it may also borrow reads that it has not earned yet.
#[derive(Clone, Debug)]
struct PollRateLimiter {
    /// The most reads in the first minute.
    first_minute: u32,
    /// The time in which one more read is earned.
    interval: Duration,
    /// The size of the bucket.
    capacity: u32,
    /// When all reads so far will have been earned, so that the bucket is full again.
    full_at: BootTime,
    usage: Option<Usage>,
}

/// The reads so far.
#[derive(Clone, Debug)]
struct Usage {
    reads: u32,
    first: BootTime,
    last: BootTime,
}

impl PollRateLimiter {
    /// A full bucket for a policy that allows `first_minute` reads in the first minute.
    fn new(first_minute: u32) -> Self {
        let capacity = first_minute / 2;
        // A valid policy allows at least 5 reads, so neither half is zero.
        let interval = MINUTE / (first_minute - capacity);
        Self { first_minute, interval, capacity, full_at: BootTime::default(), usage: None }
    }

    /// When the next read is available, either earned or borrowed.
    fn next_read_at(&self) -> BootTime {
        // The bucket has one read in it when it is all the others short of being full.
        let time_for_the_others = self.interval * (self.capacity - 1);
        let earned_at =
            BootTime::new(self.full_at.since_origin().saturating_sub(time_for_the_others));
        self.next_borrowed_read_at().map_or(earned_at, |borrowed_at| borrowed_at.min(earned_at))
    }

    /// The time that is `pause` after the last read, but no less than it takes to earn one.
    fn after_last_read(&self, pause: Duration) -> BootTime {
        let last = self.usage.as_ref().map(|usage| usage.last).unwrap_or_default();
        last.plus(pause.max(self.interval))
    }

    /// When the next read can be borrowed. `None` once the first minute, or its reads, are used up.
    ///
    /// The reads that are left divide the rest of that minute into delays that grow by a constant
    /// factor. So a waiter is late by at most a fixed part of the time that it has already waited.
    fn next_borrowed_read_at(&self) -> Option<BootTime> {
        let usage = self.usage.as_ref()?;
        // After the first read no time has passed, and we are about to divide by it.
        let waited = usage.last.since(usage.first).max(Duration::from_millis(1));
        let reads_left = self.first_minute.saturating_sub(usage.reads);
        // Borrowing beyond either bound would exceed the limit that the policy promises.
        if reads_left == 0 || waited >= MINUTE {
            return None;
        }

        let total_growth = MINUTE.as_secs_f64() / waited.as_secs_f64();
        let growth_per_read = total_growth.powf(f64::from(reads_left).recip());
        Some(usage.first.plus(waited.mul_f64(growth_per_read)))
    }

    /// How many reads are in the bucket now. A read that is only partly earned does not count.
    /// After borrowing, more may be missing than the bucket holds, and the answer is zero.
    fn reads_left(&self, now: BootTime) -> u32 {
        let missing = self.full_at.since(now).as_nanos().div_ceil(self.interval.as_nanos());
        self.capacity.saturating_sub(u32::try_from(missing).unwrap_or(u32::MAX))
    }

    /// Takes one read out of the bucket, and counts it for borrowing. A bucket that has been full
    /// for a while has saved up nothing more, so the time to refill it starts from `now` at the
    /// earliest.
    fn on_read(&mut self, now: BootTime) {
        self.full_at = self.full_at.max(now).plus(self.interval);

        let usage = self.usage.get_or_insert(Usage { reads: 0, first: now, last: now });
        usage.reads = usage.reads.saturating_add(1);
        usage.last = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::testing::{admitted, listed, reader, token, writer};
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

    fn held(number: u128, hold_times: &[u64], competitors: u32) -> ReleaseEstimate {
        let hold_times = hold_times.iter().copied().map(ms).collect();
        ReleaseEstimate { holder: HolderId::from_random(number), hold_times, competitors }
    }

    /// The outlook of a waiter that has seen the queue move at `START`.
    fn outlook(ahead: u32, least_wait: u64) -> Outlook {
        let wait = ms(least_wait);
        Outlook { ahead, unmoved_since: START, least_wait: wait, likely_wait: wait }
    }

    /// The longest pause before the next poll, on a store that answers at once.
    fn pause(schedule: &mut PollSchedule, now: BootTime) -> Duration {
        schedule.next_poll(now, Duration::ZERO, LONGEST).since(now)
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
            let next = schedule.next_poll(now, Duration::ZERO, rng);
            assert!(next > now, "polls without a pause are a storm");
            now = next;
            schedule.on_polled(now);
            if now.since(START) > within {
                return polls;
            }
            polls.push(now.since(START));
        }
    }

    #[test]
    fn delays_double_from_the_shortest_to_the_longest() {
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
                schedule.on_holder_seen(&held(holder, &[3], 7), now, now);
                now = schedule.next_poll(now, Duration::ZERO, &rng);
                schedule.on_polled(now);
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
        schedule.on_holder_seen(&held(1, &[100, 102, 400], 1), START, START);
        // After all of them, pauses double from a quarter of the longest.
        assert_eq!(polls(&mut schedule, ms(720)), [50, 100, 251, 400, 500, 700].map(ms));
        // The next holder was seen late.
        schedule.on_holder_seen(&held(2, &[40], 1), BootTime::new(ms(999_980)), START);
        assert_eq!(polls(&mut schedule, ms(30)), [20, 30].map(ms));
        // The longest pause applies however long former holders held the lock.
        schedule.on_holder_seen(&held(3, &[60_000], 1), START, START);
        assert_eq!(polls(&mut schedule, ms(12_000)), [5000, 10_000].map(ms));
    }

    #[test]
    fn one_holder_does_not_use_up_the_budget() {
        let hold_times: Vec<_> = (1..=8).map(|eighth| eighth * 100).collect();
        let mut schedule = schedule(PollPolicy::new());
        schedule.on_holder_seen(&held(1, &hold_times, 1), START, START);
        assert_eq!(polls(&mut schedule, ms(800)), [50, 200, 350, 500, 650, 800].map(ms));
        let now = START.plus(ms(900));
        schedule.on_holder_seen(&held(2, &hold_times, 1), now, now);
        assert_eq!(schedule.release_times.len(), 4);
    }

    #[test]
    fn more_competitors_mean_fewer_polls_each() {
        let seen = |competitors, within| {
            let mut schedule = unbounded();
            schedule.on_holder_seen(&held(1, &[10, 20, 30], competitors), START, START);
            polls(&mut schedule, ms(within))
        };
        assert_eq!(seen(1, 30), [5, 10, 15, 20, 25, 30].map(ms));
        assert_eq!(seen(4, 30), [20].map(ms));
    }

    #[test]
    fn waiter_with_a_ticket_halves_the_time_until_its_turn() {
        let mut schedule = unbounded();
        schedule.on_outlook(outlook(1, 1600));
        // Once the queue seems to stand still, the pauses grow again.
        assert_eq!(polls(&mut schedule, ms(1900)), [800, 1200, 1500, 1875].map(ms));
    }

    #[test]
    fn pause_in_the_queue_grows_with_the_tickets_ahead_within_the_bounds_of_the_policy() {
        for (ahead, least_wait, expected) in [(0, 0, 5), (200, 0, 200), (1, 60_000, 5000)] {
            let mut schedule = unbounded();
            schedule.on_outlook(outlook(ahead, least_wait));
            assert_eq!(pause(&mut schedule, START), ms(expected));
        }
    }

    #[test]
    fn one_brief_hold_among_longer_ones_does_not_make_the_queue_poll_at_full_speed() {
        let mut schedule = unbounded();
        schedule.on_outlook(Outlook { likely_wait: ms(400), ..outlook(3, 0) });
        assert_eq!(polls(&mut schedule, ms(400)), [100, 200, 300, 400].map(ms));
    }

    #[test]
    fn waiter_with_a_slow_store_polls_earlier() {
        let mut schedule = unbounded();
        schedule.on_outlook(outlook(1, 400));
        assert_eq!(schedule.next_poll(START, ms(100), LONGEST), START.plus(ms(100)));
    }

    #[test]
    fn new_estimate_of_the_wait_does_not_put_off_a_planned_poll() {
        let mut schedule = unbounded();
        schedule.on_outlook(outlook(1, 4000));
        let planned = pause(&mut schedule, START);

        schedule.on_outlook(outlook(1, 4001));
        assert_eq!(pause(&mut schedule, START.plus(ms(500))), planned - ms(500));
    }

    #[test]
    fn plan_that_keeps_changing_comes_due_after_the_longest_pause() {
        let mut schedule = unbounded();
        for second in 0..5 {
            let now = START.plus(ms(1000) * second);
            schedule.on_outlook(outlook(second % 2, 60_000));
            assert_eq!(schedule.next_poll(now, Duration::ZERO, LONGEST), START.plus(ms(5000)));
        }
    }

    #[test]
    fn limit_on_reads_makes_no_waiter_with_a_ticket_pause_longer_than_the_policy_says() {
        let mut schedule = schedule(PollPolicy::new());
        schedule.on_outlook(outlook(0, 0));
        let polls = polls(&mut schedule, MINUTE * 2);
        assert!(polls.windows(2).all(|two| two[1] - two[0] <= ms(5000)), "{polls:?}");
    }

    #[test]
    fn new_ticket_replaces_the_plan() {
        let mut schedule = schedule(PollPolicy::new());
        schedule.on_holder_seen(&held(1, &[10], 0), START, START);
        assert_eq!(pause(&mut schedule, START), ms(5));
        schedule.on_outlook(outlook(6, 80));
        assert_eq!(pause(&mut schedule, START), ms(40));
    }

    #[test]
    fn limit_on_reads_starts_afresh_only_when_the_queue_moves() {
        let mut schedule = schedule(PollPolicy::new());
        schedule.on_outlook(outlook(2, 0));
        for _ in 0..30 {
            schedule.on_polled(START);
        }
        schedule.on_outlook(outlook(1, 0));
        assert!(pause(&mut schedule, START) > ms(1000));

        let now = START.plus(ms(1));
        schedule.on_outlook(Outlook { unmoved_since: now, ..outlook(0, 0) });
        assert_eq!(pause(&mut schedule, now), ms(5));
    }

    #[test]
    fn readers_share_a_turn_and_permits_share_the_limit() {
        let least_wait = |record: &Record, own: Ticket, ahead: &[Ticket]| {
            Outlook::new(Some(record), &own, &listed(ahead), START, ms(100)).least_wait
        };

        let writing = admitted(&Record::free(Kind::RwLock, 1, token(0)), &[writer(1)]);
        assert_eq!(least_wait(&writing, reader(9), &[reader(2), reader(3)]), ms(100));
        assert_eq!(least_wait(&writing, reader(9), &[reader(2), writer(3)]), ms(200));

        let full = admitted(&Record::free(Kind::Semaphore, 2, token(0)), &[1, 2].map(reader));
        assert_eq!(least_wait(&full, reader(9), &[reader(3), reader(4)]), ms(150));
    }

    #[test]
    fn last_reads_go_to_the_earliest_release_times() {
        let mut schedule = schedule(PollPolicy::new());
        for _ in 0..11 {
            schedule.on_polled(START);
        }
        schedule.on_holder_seen(&held(1, &[20, 400, 800], 0), START, START);
        assert_eq!(pause(&mut schedule, START), ms(10));
    }

    #[test]
    fn delays_start_again_only_for_another_holder() {
        let mut schedule = schedule(PollPolicy::new());
        for expected in [5, 10, 20, 40] {
            schedule.on_holder_seen(&held(1, &[], 0), START, START);
            assert_eq!(pause(&mut schedule, START), ms(expected));
            assert_eq!(pause(&mut schedule, START), ms(expected), "without a poll");
            schedule.on_polled(START);
        }
        schedule.on_holder_seen(&held(2, &[], 0), START, START);
        assert_eq!(pause(&mut schedule, START), ms(5));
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
