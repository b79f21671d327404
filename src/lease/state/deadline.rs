//! A deadline that is measured by two clocks.
//!
//! Neither clock can be trusted alone. The monotonic clock may stand still while a virtual machine
//! is frozen (hazard H7), and the wall clock may be set back (hazard H8). Either fault would let a
//! holder trust its lease for too long. A deadline therefore remembers its start by both clocks,
//! and has passed as soon as either of them says so.

use std::time::Duration;

use proto::protocol::expiry::holder_validity;

use crate::runtime::clock::{BootTime, ClockReading, WallTime};

/// The end of a period that began at a known time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deadline {
    start: ClockReading,
    length: Duration,
}

impl Deadline {
    /// The deadline `length` after `start`.
    pub(super) fn new(start: ClockReading, length: Duration) -> Self {
        Self { start, length }
    }

    /// The time at which a holder stops trusting a lease of `ttl` whose write was sent at
    /// `valid_from`.
    ///
    /// That is after 0.9 × TTL. Contenders wait for longer than the TTL, so the holder stops first
    /// even if its clock runs a little slower than theirs.
    pub(super) fn for_holder(valid_from: ClockReading, ttl: Duration) -> Self {
        Self::new(valid_from, holder_validity(ttl))
    }

    /// The time that is left, by the clock that has moved further. Zero after the deadline.
    pub(super) fn remaining(self, now: ClockReading) -> Duration {
        self.length.saturating_sub(now.since(self.start))
    }

    /// Whether either clock has reached the deadline. If we waited for both, a frozen or reset
    /// clock would let the holder work on after a takeover.
    pub(super) fn has_passed(self, now: ClockReading) -> bool {
        self.remaining(now).is_zero()
    }

    /// The deadline by the monotonic clock alone. It is for those who need a point in time, such as
    /// the timeout of a write or a supervisor. The wall clock may end the period earlier.
    pub(super) fn boot(self) -> BootTime {
        self.start.boot.plus(self.length)
    }

    /// The deadline by the wall clock alone. A supervisor watches it beside [`boot`](Self::boot),
    /// to notice a virtual machine that was frozen.
    pub(super) fn wall(self) -> WallTime {
        self.start.wall.plus(self.length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::state::testing::{at, clocks, seconds};

    #[test]
    fn holder_trusts_nine_tenths_of_the_ttl() {
        let deadline = Deadline::for_holder(at(100), seconds(30));

        assert_eq!(deadline.remaining(at(126)), seconds(1));
        assert!(deadline.has_passed(at(127)));
    }

    #[test]
    fn either_clock_is_enough_to_pass_the_deadline() {
        let deadline = Deadline::new(at(100), seconds(10));

        assert!(deadline.has_passed(clocks(101, 110)), "the monotonic clock was frozen");
        assert!(deadline.has_passed(clocks(110, 50)), "the wall clock was set back");
    }
}
