//! Configuration of a world: processes, their limits, faults and sabotage.

use std::time::Duration;

/// One bounded world.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// Clock rate of each process, in parts per million of the true rate.
    pub(crate) rates: Vec<u32>,
    /// True time of one tick.
    pub(crate) tick: Duration,
    /// The rules that allow a takeover.
    pub(crate) rules: Rules,
    /// Acquisitions of each process.
    pub(crate) acquisitions: u8,
    /// Writes of each process.
    pub(crate) writes: u8,
    /// Crashes of all processes together. A process restarts without its memory.
    pub(crate) crashes: u8,
    /// Breaks by an operator.
    pub(crate) breaks: u8,
    /// Deletions of the record by a person.
    pub(crate) deletions: u8,
    /// Writes that arrive twice, because something between a process and the store repeats them.
    pub(crate) duplicates: u8,
    /// Whether the answer to a read may arrive late.
    pub(crate) slow_reads: bool,
    /// Adds work that runs once.
    pub(crate) once: Option<Once>,
    /// Lets processes hand their leases on between tasks.
    pub(crate) local_handoff: Option<LocalHandoff>,
    /// How often the first two processes, which share a machine, leave a lease to each other.
    pub(crate) host_handoffs: u8,
    /// Whether a holder renews its lease after the deadline too, as `leaselock run` does.
    pub(crate) late_renewals: bool,
    /// Whether a watchdog frees the lease of a crashed holder.
    pub(crate) witness: bool,
    /// The deliberate mistake.
    pub(crate) sabotage: Option<Sabotage>,
}

/// Hand-offs inside a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LocalHandoff {
    /// Hand-offs of each process.
    pub(crate) handoffs: u8,
    /// Tokens that an acquisition reserves for them.
    pub(crate) reserved_by_acquisition: u8,
    /// Tokens that a renewal reserves after those are used up.
    pub(crate) reserved_by_renewal: u8,
}

/// Work that runs once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    /// How long its result is kept. `None` keeps it forever. The model counts it only with the
    /// store-clock rule, up to a lease plus the margin of that clock.
    pub(crate) retention: Option<Duration>,
}

/// Rules that allow a takeover. See [`leaselock::protocol::expiry::Rule`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    /// The contender saw the entry unchanged for long enough by its own clock.
    pub(crate) observation: bool,
    /// The store's clock shows the age of the record.
    pub(crate) store_clock: bool,
    /// The holder is known to have crashed.
    pub(crate) crash: bool,
}

/// A deliberate mistake, which others have made or which is easy to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sabotage {
    /// A process takes every refused write for a rival's success.
    NoReadBack,
    /// A lease counts from the answer to its write.
    DeadlineFromResponse,
    /// A contender waits only for the TTL.
    NoContenderMargin,
    /// A holder trusts its lease for the whole TTL.
    NoHolderMargin,
    /// All writes of an acquisition have the same nonce.
    NonceReused,
    /// A release deletes the record.
    ReleaseByDelete,
    /// A renewal that finds no record creates one.
    RenewalRecreates,
    /// A contender's timer starts when it sends the read.
    TimerFromSend,
    /// A renewal does not restart a contender's timer.
    TimerNotReset,
    /// A holder trusts its lease until the store acknowledges the release.
    TrustedUntilReleaseAcknowledged,
    /// A new record starts from token 1.
    TokenReset,
    /// Equal contents have equal ETags.
    ETagReused,
    /// The store ignores If-Match.
    IfMatchIgnored,
    /// A contender trusts the store's clock without a margin.
    NoStoreClockMargin,
    /// A process abandons an acquisition and ignores its unclear write.
    UnclearWriteIgnored,
    /// A late answer to a renewal revives a lost lease.
    LateAnswerRevives,
    /// An overdue holder continues because a read shows its entry.
    ReadRevives,
    /// The watchdog frees a lease that its holder has left to another process.
    WitnessAfterLeaving,
    /// A renewal without an answer extends the lease.
    ExtendedWithoutAnswer,
    /// A contender forgets the time of its first write when the store refuses a later one.
    FirstWriteForgotten,
    /// An acquisition keeps its id although its entry may have been on record and removed.
    IdKept,
    /// A run records its result although another run holds the record.
    ResultOfAnotherRun,
    /// A run repeats work whose result is on record.
    ResultIgnored,
    /// A run believes the refusal of its result.
    RefusedResultBelieved,
    /// A run reports that its result was not recorded, although the write may still land.
    UnknownResultDenied,
    /// A result expires by the store's clock without a margin.
    NoRetentionMargin,
    /// A hand-off keeps the old token.
    TokenNotAdvanced,
    /// A hand-off uses tokens before the store has acknowledged their reservation.
    TokensNotReserved,
    /// A hand-off treats a lost lease as held.
    HandedOnAfterLoss,
    /// A lease counts from its hand-off.
    LeaseRestartedByHandoff,
    /// A lease that a process has taken stays on offer to others of its machine.
    LeftLeaseKept,
}

/// The TTL of all leases in the model.
pub(crate) const TTL: Duration = Duration::from_secs(10);
/// A clock that is slow by the full margin.
pub(crate) const SLOW: u32 = 940_000;
/// A clock that is fast by the full margin: 12.8 % faster than the slow one.
pub(crate) const FAST: u32 = 1_060_000;
/// This tick shows a missing contender margin. After one tick the slow holder still trusts its
/// lease (8.93 s of 9 s). A contender without its margin would already take over (10.07 s of 10 s).
pub(crate) const TICK: Duration = Duration::from_millis(9_500);
/// This tick shows a missing holder margin. After one tick a slow holder without its margin would
/// still trust its lease (9.4 s of 10 s). The fast contender may take over (10.6 s of 10.25 s).
pub(crate) const LONGER_TICK: Duration = Duration::from_millis(10_000);
/// With this tick every lease and every kept result ends within one tick, by all clocks.
pub(crate) const ENDS_ALL: Duration = Duration::from_millis(14_500);
/// With this tick every lease lasts for one tick and has ended after two, by all clocks.
pub(crate) const LASTS_ONE: Duration = Duration::from_millis(8_400);
/// Half of [`TICK`], for renewals in the middle of a lease.
pub(crate) const FINE_TICK: Duration = Duration::from_millis(4_750);

impl Default for Config {
    fn default() -> Self {
        Self {
            rates: vec![SLOW, FAST],
            tick: TICK,
            rules: Rules { observation: true, store_clock: false, crash: false },
            acquisitions: 1,
            writes: 2,
            crashes: 0,
            breaks: 0,
            deletions: 0,
            duplicates: 0,
            slow_reads: false,
            once: None,
            local_handoff: None,
            host_handoffs: 0,
            late_renewals: false,
            witness: false,
            sabotage: None,
        }
    }
}

impl Config {
    /// Whether the world has this deliberate mistake.
    pub(crate) fn has(&self, sabotage: Sabotage) -> bool {
        self.sabotage == Some(sabotage)
    }

    /// Time that passes on a process's clock during this many ticks.
    pub(crate) fn elapsed(&self, process: usize, ticks: u8) -> Duration {
        (self.tick * u32::from(ticks)) * self.rates[process] / 1_000_000
    }

    /// Whether a result of this age may have expired.
    pub(crate) fn result_may_expire(&self, ticks: u8) -> bool {
        let retention = self.once.and_then(|once| once.retention);
        retention.is_some_and(|retention| self.tick * u32::from(ticks) >= retention)
    }

    /// The age that no longer changes a decision when it grows.
    pub(crate) fn saturated(&self) -> u8 {
        let longest = crate::decisions::longest_wait();
        let slowest = self.rates.iter().copied().min().unwrap_or(1_000_000);
        let tick = self.tick * slowest / 1_000_000;
        u8::try_from(longest.as_millis().div_ceil(tick.as_millis())).unwrap_or(u8::MAX)
    }
}
