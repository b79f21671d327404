//! The configuration of a world: its processes, clocks and bounds.
//!
//! A [`Config`] describes the lock and the store. Each process follows a [`Program`], which sets
//! how fast its clock runs and how often it acquires the lock. The [`Budget`] limits the number of
//! ticks and faults on any one path, which keeps the state space finite.

use std::sync::Arc;
use std::time::Duration;

use proto::lease::{LeaseConfig, LeaseOp, PollPolicy};
use proto::machine::Wait;
use proto::protocol::admission::queue::MAX_OWN_LEASES;
use proto::record::{Kind, Mode};
use proto::types::error::ErrorKind;
use proto::types::time::{BootTime, ClockReading, WallTime};
use proto::types::token::FencingToken;

use crate::locks::terms::action::Action;
use crate::locks::terms::mutant::Mutant;

/// The rate of a clock that is slow by the full margin, in parts per million of the true rate.
pub(super) const SLOW_RATE: u32 = 940_000;
/// The rate of a clock that is fast by the full margin, which is 12.8 % faster than `SLOW_RATE`.
pub(super) const FAST_RATE: u32 = 1_060_000;
/// An unlimited budget.
pub(super) const ANY: u8 = u8::MAX;
const HOUR: Duration = Duration::from_hours(1);
/// What every boot clock reads before the first tick.
pub(super) const BOOTED: BootTime = BootTime::new(HOUR);
const START: WallTime = WallTime::from_micros(1_795_000_000_000_000);

/// The parameters of one bounded world.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Config {
    pub(super) kind: Kind,
    pub(super) processes: &'static [Program],
    /// The number of stores. With more than one, the lock is a quorum lock.
    pub(super) members: u8,
    pub(super) ttl: Duration,
    /// The length of one tick, in true time.
    pub(super) tick: Duration,
    pub(super) budget: Budget,
    /// The *opening*: a fixed sequence of actions that every path starts with. Their requests
    /// succeed immediately.
    pub(super) opening: &'static [Action],
    /// The operations that guards may submit.
    pub(super) ops: &'static [LeaseOp],
    /// The error kind that every store failure reports.
    pub(super) failure: ErrorKind,
    /// Enables the store-clock rule with this margin. Every Last-Modified time is too early by the
    /// full margin.
    pub(super) store_clock: Option<Duration>,
    /// How long the result of a `once` run is kept.
    pub(super) retention: Option<Duration>,
    /// Whether acquisitions may take tickets at all.
    pub(super) may_queue: bool,
    /// Whether an acquisition takes a ticket as soon as another process blocks it.
    pub(super) is_fair: bool,
    /// Whether the budget can also be spent on listings and ticket requests. Otherwise they succeed
    /// immediately.
    pub(super) disturbs_queue: bool,
    pub(super) listings: Listings,
    /// The number of tickets left by waiters that died before the first action.
    pub(super) dead_tickets: u8,
    /// How many acquisitions may overtake a ticket. Counting them adds states, so few worlds set
    /// this.
    pub(super) most_passes: Option<u8>,
    /// How many requests a process may send for the record once its wait is over. Counting these
    /// adds states too.
    pub(super) most_last_requests: Option<u8>,
    /// Whether the record starts with four shared holders, the *bystanders*, so that a fifth holder
    /// makes a crowd.
    pub(super) has_bystanders: bool,
    /// Whether the record starts with a token counter that is ahead of the store's clock.
    pub(super) has_counter_ahead: bool,
    /// Whether updating a missing object creates it, as on older versions of MinIO.
    pub(super) updates_create: bool,
    /// Whether polls and retries wait for their timers. Otherwise waiters may poll at any time, and
    /// retry immediately.
    pub(super) is_timed: bool,
    /// Whether a holder keeps renewing its lease after the deadline, as `leaselock run` does.
    pub(super) renews_late: bool,
    /// Whether a watchdog frees the lease of a crashed holder.
    pub(super) has_watchdog: bool,
    pub(super) mutant: Option<Mutant>,
}

/// How all listings behave in a world, apart from any faults in its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listings {
    Work,
    Fail,
    NeverEnd,
}

/// The behaviour of one process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Program {
    pub(super) rate: u32,
    /// The total number of acquisitions. At most `tasks` of them may be waiting or holding at once.
    pub(super) acquisitions: u8,
    pub(super) tasks: usize,
    pub(super) wait: Wait,
    pub(super) mode: Mode,
    pub(super) permits: u32,
    pub(super) local_handoff: bool,
    /// Whether the process does nothing but renew its ticket while a crashed process has an entry.
    /// This models a waiter whose clocks never prove that a lease has expired.
    pub(super) overlooks_crashes: bool,
}

/// How many times each event may occur on one path, summed over all processes.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Budget {
    pub(super) ticks: u8,
    /// Writes that stay in flight while other things happen. All other writes arrive immediately.
    pub(super) delays: u8,
    /// Like `delays`, but for reads and listings.
    pub(super) slow_reads: u8,
    /// Listings that omit a ticket, or show a live ticket as expired.
    pub(super) false_listings: u8,
    /// Losses of the record's history, which in practice happen after many consecutive holds.
    pub(super) forgettings: u8,
    /// Requests that fail, time out, or are applied without a response.
    pub(super) faults: u8,
    pub(super) duplicates: u8,
    /// Creations of the lock's record that are refused while a second copy is still in flight.
    pub(super) hedges: u8,
    /// Writes to the lock's record that lose a race to a *stranger*, an outside process that has no
    /// state machine and ignores the queue.
    pub(super) races: u8,
    /// Callers that give up.
    pub(super) cancels: u8,
    pub(super) ops: u8,
    pub(super) crashes: u8,
    /// Breaks that remove the entry immediately. `marks` counts those that wait for the holder.
    pub(super) breaks: u8,
    pub(super) marks: u8,
    pub(super) deletions: u8,
    /// Record versions for which pruners send a conditional delete.
    pub(super) prunes: u8,
    /// Attempts to add a member to a quorum lock while it's held.
    pub(super) joins: u8,
}

impl Config {
    pub(super) fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    pub(super) fn program(&self, process: u8) -> &Program {
        &self.processes[usize::from(process)]
    }

    pub(super) fn limit(&self) -> u32 {
        match self.kind {
            // The bystanders leave one permit free.
            Kind::Semaphore if self.has_bystanders => MAX_OWN_LEASES as u32 + 1,
            Kind::Semaphore => 2,
            _ => 1,
        }
    }

    /// Returns what the clocks of `process` read at `tick`.
    pub(super) fn clock(&self, process: u8, tick: u8) -> ClockReading {
        let rate = u64::from(self.program(process).rate);
        let elapsed = self.tick.as_millis() as u64 * u64::from(tick) * rate;
        let elapsed = Duration::from_nanos(elapsed);
        // Assume the worst case for the store-clock rule: a fast process's wall clock is so far
        // ahead that it confirms any age.
        let ahead = HOUR * u32::from(self.store_clock.is_some() && rate > 1_000_000);
        // Without an offset, waiters that arrive in the same tick would get the same timestamp.
        let offset = Duration::from_micros(process.into());
        ClockReading { boot: BOOTED.plus(elapsed), wall: START.plus(ahead + offset + elapsed) }
    }

    pub(super) fn store_time(&self, tick: u8) -> WallTime {
        START.plus(self.tick * u32::from(tick))
    }

    /// Returns the configuration that `process` uses for a lease of `ttl`.
    pub(super) fn lease_config(&self, process: u8, ttl: Duration) -> Arc<LeaseConfig> {
        let never = PollPolicy::new().min_interval(HOUR).max_interval(HOUR);
        Arc::new(LeaseConfig {
            store_clock: self.store_clock.is_some(),
            local_handoff: self.program(process).local_handoff,
            polling: if self.is_timed { PollPolicy::new() } else { never },
            may_queue: self.may_queue,
            ..LeaseConfig::new(ttl, None).expect("the TTL is valid")
        })
    }
}

impl Config {
    pub(super) fn has_pruners(&self) -> bool {
        self.budget.prunes > 0
    }

    /// Returns the store's time at `tick` as a token, for the counter of a new record.
    pub(super) fn token_at(&self, tick: u8) -> FencingToken {
        FencingToken::new(self.store_time(tick).micros().unsigned_abs()).expect("is a token")
    }
}
