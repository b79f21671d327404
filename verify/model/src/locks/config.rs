//! The configuration of a world: its processes, clocks and bounds.
//!
//! A [`Config`] describes the lock and the store. Each process follows a [`Program`], which says
//! how fast its clock runs and how often it acquires the lock. The [`Budget`] limits the ticks and
//! faults on one path, which keeps the number of states finite.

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

/// A clock that is slow by the full margin, in parts per million of the true rate.
pub(super) const SLOW_RATE: u32 = 940_000;
/// A clock that is fast by the full margin: 12.8 % faster than the slow one.
pub(super) const FAST_RATE: u32 = 1_060_000;
/// A budget that is never used up.
pub(super) const ANY: u8 = u8::MAX;
const HOUR: Duration = Duration::from_secs(3600);
/// The clocks before the first tick.
pub(super) const BOOTED: BootTime = BootTime::new(HOUR);
const START: WallTime = WallTime::from_micros(1_795_000_000_000_000);

/// One bounded world.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Config {
    pub(super) kind: Kind,
    pub(super) processes: &'static [Program],
    /// The number of stores. More than one make a quorum.
    pub(super) members: u8,
    pub(super) ttl: Duration,
    /// The true time of one tick.
    pub(super) tick: Duration,
    pub(super) budget: Budget,
    /// The first actions of every path. Their requests succeed at once.
    pub(super) opening: &'static [Action],
    /// What guards may ask for.
    pub(super) ops: &'static [LeaseOp],
    /// The kind of every failure of the store.
    pub(super) failure: ErrorKind,
    /// Turns the store-clock rule on. Every Last-Modified time is too early by this margin.
    pub(super) store_clock: Option<Duration>,
    /// How long the result of work that runs once is kept.
    pub(super) retention: Option<Duration>,
    /// Whether acquisitions may take tickets at all.
    pub(super) may_queue: bool,
    /// Whether an acquisition takes a ticket as soon as another process is in its way.
    pub(super) is_fair: bool,
    /// Whether the budget is also spent on listings and on the requests for tickets. Otherwise these
    /// succeed at once.
    pub(super) disturbs_queue: bool,
    pub(super) listings: Listings,
    /// The tickets of waiters that have died before the first action.
    pub(super) dead_tickets: u8,
    /// How many acquisitions may pass a ticket. Counting them adds states, so few worlds do.
    pub(super) most_passes: Option<u8>,
    /// The same for the requests that a process sends for the record once its wait is over.
    pub(super) most_last_requests: Option<u8>,
    /// Whether the record begins with four shared holders, so that a fifth makes a crowd.
    pub(super) has_bystanders: bool,
    /// Whether the record begins with a counter that is ahead of the store's clock.
    pub(super) has_counter_ahead: bool,
    /// Whether the update of a missing object creates it, as on older MinIO.
    pub(super) updates_create: bool,
    /// Whether only timers start polls and retries. Otherwise waiters poll at any time, and retry at once.
    pub(super) is_timed: bool,
    /// Whether a holder renews its lease after the deadline too, as `leaselock run` does.
    pub(super) renews_late: bool,
    /// Whether a watchdog frees the lease of a crashed holder.
    pub(super) has_watchdog: bool,
    pub(super) mutant: Option<Mutant>,
}

/// What becomes of all listings of a world, beside the faults of its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listings {
    Work,
    Fail,
    NeverEnd,
}

/// What one process does.
#[derive(Clone, Copy, Debug)]
pub(super) struct Program {
    pub(super) rate: u32,
    /// Its acquisitions in all, and how many of them may wait or hold at once.
    pub(super) acquisitions: u8,
    pub(super) tasks: usize,
    pub(super) wait: Wait,
    pub(super) mode: Mode,
    pub(super) permits: u32,
    pub(super) local_handoff: bool,
    /// Whether it only renews its ticket for as long as a crashed process has an entry. It stands for
    /// a waiter whose clocks never prove an expiry.
    pub(super) overlooks_crashes: bool,
}

/// How often each thing may happen on one path, for all processes together.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Budget {
    pub(super) ticks: u8,
    /// Writes that stay on their way while other things happen. All others arrive at once.
    pub(super) delays: u8,
    /// The same for reads and listings.
    pub(super) slow_reads: u8,
    /// Listings that miss a ticket, or show a live one as expired.
    pub(super) false_listings: u8,
    /// How often the record forgets its history, as it does when many holds follow each other.
    pub(super) forgettings: u8,
    /// Requests that fail, time out, or are applied without an answer.
    pub(super) faults: u8,
    pub(super) duplicates: u8,
    /// Creations of the lock's record that are refused while a second copy is still on its way.
    pub(super) hedges: u8,
    /// Writes of the lock's record that a stranger forestalls. It has no machine, and ignores the queue.
    pub(super) races: u8,
    /// Callers that give up.
    pub(super) cancels: u8,
    pub(super) ops: u8,
    pub(super) crashes: u8,
    /// Breaks that remove the entry, and breaks that wait for its holder.
    pub(super) breaks: u8,
    pub(super) marks: u8,
    pub(super) deletions: u8,
    /// The versions for which pruners send a conditional delete.
    pub(super) prunes: u8,
    /// Attempts to add a member to a quorum lock that is held.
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
            // The bystanders leave one permit.
            Kind::Semaphore if self.has_bystanders => MAX_OWN_LEASES as u32 + 1,
            Kind::Semaphore => 2,
            _ => 1,
        }
    }

    /// The clocks of a process.
    pub(super) fn clock(&self, process: u8, tick: u8) -> ClockReading {
        let rate = u64::from(self.program(process).rate);
        let elapsed = self.tick.as_millis() as u64 * u64::from(tick) * rate;
        let elapsed = Duration::from_nanos(elapsed);
        // The worst case for the store-clock rule: the wall clock of a fast process agrees with any age.
        let ahead = HOUR * u32::from(self.store_clock.is_some() && rate > 1_000_000);
        // Waiters that arrive in the same tick would otherwise be dated to the same microsecond.
        let offset = Duration::from_micros(process.into());
        ClockReading { boot: BOOTED.plus(elapsed), wall: START.plus(ahead + offset + elapsed) }
    }

    pub(super) fn store_time(&self, tick: u8) -> WallTime {
        START.plus(self.tick * u32::from(tick))
    }

    /// The config of a lease with this `ttl`.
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

    /// The store's time at `tick`, as the counter of a new record.
    pub(super) fn token_at(&self, tick: u8) -> FencingToken {
        FencingToken::new(self.store_time(tick).micros().unsigned_abs()).expect("is a token")
    }
}
