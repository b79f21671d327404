//! A queue in simulated time, whose members poll by their [`PollSchedule`]. A member that notices late that it
//! is next makes hold times longer. The others go by these, so they could poll ever later.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::machine::polling::{Forecast, PollPolicy, PollSchedule};
use crate::record::MAX_HISTORY;
use crate::runtime::clock::BootTime;
use crate::runtime::rng::{Randomness, SeededRandomness};
use crate::types::holder::HolderId;

/// How long a release takes, and how long until the next holder can see that it holds the lock.
const REQUEST: Duration = Duration::from_millis(1);

type HoldTime = fn(&SeededRandomness) -> Duration;

/// One lock. Every member wants it again as soon as it has released it.
struct Queue {
    now: BootTime,
    rng: Arc<SeededRandomness>,
    hold_time: HoldTime,
    /// The holder, which may not know it yet, and since when it holds the lock.
    holder: (u128, BootTime),
    history: VecDeque<Duration>,
    tickets: u128,
    waiting: VecDeque<u128>,
    members: BTreeMap<u128, SimulatedWaiter>,
    /// The next events, by time and ticket.
    events: BTreeMap<(BootTime, u128), Event>,
    acquired: u32,
    polls: u32,
}

/// The owner of a ticket.
struct SimulatedWaiter {
    schedule: PollSchedule,
    polls: u32,
    /// The last holder that it saw, and since when.
    seen: (u128, BootTime),
}

enum Event {
    Poll,
    Release,
}

impl Queue {
    fn new(members: u32, hold_time: HoldTime, seed: u64) -> Self {
        let now = BootTime::new(Duration::from_secs(1000));
        let mut queue = Self {
            now,
            rng: Arc::new(SeededRandomness::new(seed)),
            hold_time,
            holder: (0, now),
            history: VecDeque::new(),
            tickets: 0,
            waiting: VecDeque::new(),
            members: BTreeMap::new(),
            events: BTreeMap::from([((now, 0), Event::Release)]),
            acquired: 0,
            polls: 0,
        };
        (0..members).for_each(|_| queue.enqueue());
        queue
    }

    fn enqueue(&mut self) {
        self.tickets += 1;

        let schedule = PollSchedule::new(PollPolicy::new());
        self.waiting.push_back(self.tickets);
        self.plan(
            self.tickets,
            SimulatedWaiter { schedule, polls: 0, seen: (self.holder.0, self.now) },
        );
    }

    /// Plans the member's next poll by what it sees now.
    fn plan(&mut self, id: u128, mut member: SimulatedWaiter) {
        if member.seen.0 != self.holder.0 {
            member.seen = (self.holder.0, self.now);
        }
        let mut hold_times: Vec<_> = self.history.iter().copied().collect();
        hold_times.sort_unstable();
        let ahead = self.waiting.iter().take_while(|waiting| **waiting != id).count();
        let forecast = Forecast {
            holder: HolderId::from_random(self.holder.0),
            hold_times,
            ahead: Some(u32::try_from(ahead).unwrap()),
            rivals: 0,
            round_trip: Duration::ZERO,
        };
        member.schedule.expect(forecast, member.seen.1, self.now);
        let next = member.schedule.next(self.now, &*self.rng);
        self.events.insert((next, id), Event::Poll);
        self.members.insert(id, member);
    }

    fn step(&mut self) {
        let ((at, id), event) = self.events.pop_first().unwrap();
        self.now = at;
        match event {
            Event::Release => {
                self.history.push_back(at.since(self.holder.1));
                if self.history.len() > MAX_HISTORY {
                    self.history.pop_front();
                }
                self.now = at.plus(REQUEST);
                self.holder = (self.waiting.pop_front().unwrap(), self.now);
                self.enqueue();
            }
            Event::Poll => {
                let mut member = self.members.remove(&id).unwrap();
                member.schedule.polled(at);
                member.polls += 1;
                if self.holder.0 != id {
                    return self.plan(id, member);
                }
                self.acquired += 1;
                self.polls += member.polls;
                let done = at.plus((self.hold_time)(&self.rng) + REQUEST);
                self.events.insert((done, id), Event::Release);
            }
        }
    }

    /// Counts the acquisitions in this time, and their polls.
    fn run(&mut self, time: Duration) -> (u32, u32) {
        let end = self.now.plus(time);
        (self.acquired, self.polls) = (0, 0);
        while self.now < end {
            self.step();
        }
        (self.acquired, self.polls)
    }
}

#[test]
fn queue_keeps_moving_with_few_polls() {
    // The average hold time in milliseconds, and how many percent of the possible acquisitions must succeed.
    // Without polls, all of them would.
    let cases: [(u64, HoldTime, u64); 8] = [
        (0, |_| Duration::ZERO, 40),
        (5, |_| Duration::from_millis(5), 70),
        (20, |_| Duration::from_millis(20), 75),
        (100, |_| Duration::from_millis(100), 70),
        (500, |_| Duration::from_millis(500), 50),
        (10, |rng| rng.up_to(Duration::from_millis(20)), 70),
        (100, |rng| rng.up_to(Duration::from_millis(200)), 60),
        (500, |rng| rng.up_to(Duration::from_secs(1)), 50),
    ];
    for (mean, hold_time, least) in cases {
        for members in [2, 8, 16] {
            for seed in 0..4 {
                let mut queue = Queue::new(members, hold_time, seed);
                queue.run(Duration::from_secs(10));
                let (acquired, polls) = queue.run(Duration::from_secs(30));
                let possible = 30_000 / (mean + 2);
                let case = format!("{members} members, {mean} ms each, seed {seed}");
                let percent = u64::from(acquired) * 100 / possible;
                assert!(percent >= least, "{case}: {percent} %");
                let each = f64::from(polls) / f64::from(acquired);
                assert!(each <= 8.0, "{case}: {each} polls each");
            }
        }
    }
}
