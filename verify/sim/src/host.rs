//! The host of each process: its clocks, its timers, and whether the process is running, paused or
//! dead.
//!
//! A host outlives its process's crashes. Each start gets a new *incarnation* number, so that
//! responses meant for an earlier incarnation can be dropped. The host also records when it was
//! last *disturbed* (by a pause, clock change or freeze), because the checker excuses missed
//! deadlines around that time.

use std::collections::BTreeMap;
use std::task::Waker;
use std::time::Duration;

use leaselock::clock::BootTime;
use rand::rngs::SmallRng;

use crate::clock::{ClockControl, EPOCH, Time};
use crate::plan::Plan;
use crate::rng::stream;

/// The host that a process runs on.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) clock: ClockControl,
    pub(crate) state: State,
    pub(crate) incarnation: u32,
    /// Until this time, a slow or faulty network excuses the process for missing deadlines.
    pub(crate) late_until: Time,
    /// How long the process stays excused after a slow or faulty request. A request times out after
    /// TTL/6 at the latest.
    pub(crate) recovery: Duration,
    /// When a fault last hit one of this host's requests. A request that is merely slow doesn't
    /// count.
    pub(crate) faulty_at: Option<Time>,
    /// The host's longest round trip without a fault.
    pub(crate) round_trip: Duration,
    /// When the host first started the store check. It may be waiting for a check until
    /// `checks_until`.
    pub(crate) check_began: Option<Time>,
    pub(crate) checks_until: Time,
    /// When the host last took part in a store check, or asked for the result of another process's
    /// check.
    pub(crate) asked_for_check: Option<Time>,
    /// The time of the last pause, clock change or freeze.
    pub(crate) disturbed_at: Option<Time>,
    /// Whether the store has denied this host any request other than a listing or a delete.
    pub(crate) was_denied: bool,
    /// How many users haven't finished yet.
    pub(crate) users: usize,
    /// Whether the process is shutting down.
    pub(crate) shutting_down: bool,
    /// Whether the process has finished shutting down.
    pub(crate) shut_down: bool,
    /// The delay before the process restarts after a shutdown.
    pub(crate) restart: Option<Duration>,
    pub(crate) sleepers: BTreeMap<(BootTime, u64), Waker>,
    pub(crate) next_sleeper: u64,
    pub(crate) wake_at: Option<Time>,
    pub(crate) writes: u64,
    pub(crate) reads: u64,
    pub(crate) attempts: u64,
    pub(crate) rng: SmallRng,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Running,
    Paused,
    Dead,
}

impl Host {
    /// Returns the time until which the process is excused by a host or network fault.
    pub(crate) fn troubled_until(&self) -> Time {
        self.late_until.max(self.disturbed_at.unwrap_or_default())
    }

    pub(crate) fn new(plan: &Plan, number: usize) -> Self {
        let process = &plan.processes[number];
        let wall = EPOCH + process.wall_offset;
        Self {
            clock: ClockControl::new(Duration::ZERO, process.rate, process.boot, wall),
            state: State::Dead,
            incarnation: 0,
            late_until: Duration::ZERO,
            faulty_at: None,
            round_trip: plan.latency_of(number).longest_round_trip(),
            asked_for_check: None,
            check_began: None,
            checks_until: Duration::ZERO,
            recovery: plan
                .on_slowest_clock(process.ttl / 6 + Duration::from_secs(2))
                .max(Duration::from_secs(8)),
            disturbed_at: None,
            was_denied: false,
            users: 0,
            shutting_down: false,
            shut_down: false,
            restart: None,
            sleepers: BTreeMap::new(),
            next_sleeper: 0,
            wake_at: None,
            writes: 0,
            reads: 0,
            attempts: 0,
            rng: stream(plan.seed, &[5, number as u64]),
        }
    }
}
