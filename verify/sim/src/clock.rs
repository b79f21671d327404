//! The simulated clocks of one process.
//!
//! The simulation has a single *true time*, which no process can read. From it, a [`ClockControl`]
//! derives a monotonic clock and a wall clock, with their own rate and offsets. The monotonic clock
//! can be frozen, and the wall clock can jump.

use std::cell::Cell;
use std::time::Duration;

use leaselock::clock::{BootTime, ClockReading, WallTime};

/// True time since the start of the simulation.
pub(crate) type Time = Duration;

/// True wall-clock time at the start of every simulation, in microseconds.
pub(crate) const EPOCH: i64 = 1_795_000_000_000_000;

/// A clock rate, in parts per million of the true rate.
pub(crate) type Rate = u64;

/// Returns how far a clock running at `rate` advances during `passed`.
pub(crate) fn scaled(passed: Duration, rate: Rate) -> Duration {
    Duration::from_nanos((passed.as_nanos() * u128::from(rate) / 1_000_000) as u64)
}

/// Maps true time to the clocks of one process, or of the store.
#[derive(Clone, Debug)]
pub(crate) struct ClockControl {
    rate: Rate,
    boot: Duration,
    boot_from: Time,
    wall: i64,
    wall_from: Time,
    frozen: bool,
}

impl ClockControl {
    pub(crate) fn new(now: Time, rate: Rate, boot: Duration, wall: i64) -> Self {
        Self { rate, boot, boot_from: now, wall, wall_from: now, frozen: false }
    }

    pub(crate) fn boot(&self, now: Time) -> BootTime {
        let passed =
            if self.frozen { Duration::ZERO } else { scaled(now - self.boot_from, self.rate) };
        BootTime::new(self.boot + passed)
    }

    pub(crate) fn wall(&self, now: Time) -> WallTime {
        WallTime::from_micros(
            self.wall + scaled(now - self.wall_from, self.rate).as_micros() as i64,
        )
    }

    pub(crate) fn reading(&self, now: Time) -> ClockReading {
        ClockReading { boot: self.boot(now), wall: self.wall(now) }
    }

    /// Returns the true time at which the monotonic clock will show `boot`, unless it's frozen
    /// first.
    pub(crate) fn true_time_of(&self, boot: BootTime) -> Time {
        let left = boot.since_origin().saturating_sub(self.boot).as_nanos() * 1_000_000;
        self.boot_from + Duration::from_nanos(left.div_ceil(u128::from(self.rate)) as u64)
    }

    /// Returns how far these clocks advance during `passed` of true time, ignoring freezes and
    /// jumps.
    pub(crate) fn measure(&self, passed: Duration) -> Duration {
        scaled(passed, self.rate)
    }

    /// Stops the monotonic clock. The wall clock continues.
    pub(crate) fn freeze(&mut self, now: Time) {
        self.boot = self.boot(now).since_origin();
        self.boot_from = now;
        self.frozen = true;
    }

    pub(crate) fn thaw(&mut self, now: Time) {
        if std::mem::take(&mut self.frozen) {
            self.boot_from = now;
        }
    }

    /// Moves the wall clock forwards or backwards by `micros`.
    pub(crate) fn jump(&mut self, micros: i64) {
        self.wall += micros;
    }
}

thread_local! {
    /// The reading that all clocks return while [`with_fixed_reading`] runs.
    static FIXED_READING: Cell<Option<ClockReading>> = const { Cell::new(None) };
}

/// Calls `work` with every clock fixed at `reading`. The checker needs this because it holds the
/// world's mutex, so a normal clock read would deadlock.
pub(crate) fn with_fixed_reading<T>(reading: ClockReading, work: impl FnOnce() -> T) -> T {
    FIXED_READING.set(Some(reading));
    let result = work();
    FIXED_READING.set(None);
    result
}

/// Returns the fixed reading, if called from inside [`with_fixed_reading`].
pub(crate) fn fixed_reading() -> Option<ClockReading> {
    FIXED_READING.get()
}
