//! A deadline measured by both the monotonic clock and the wall clock.
//!
//! Neither clock can be trusted alone. The monotonic clock may stop while a virtual machine is
//! frozen (hazard H7), and the wall clock may be set back (hazard H8). Either fault would let a
//! holder trust its lease for too long. So a deadline records its start on both clocks, and has
//! passed as soon as either clock reaches it.

use std::time::Duration;

use leaselock_io::runtime::clock::{BootTime, ClockReading, WallTime};
use proto::protocol::expiry::holder_validity;

/// The end of a period that began at a known time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deadline {
    start: ClockReading,
    length: Duration,
}

impl Deadline {
    /// Returns the deadline that is `length` after `start`.
    pub(super) fn new(start: ClockReading, length: Duration) -> Self {
        Self { start, length }
    }

    /// Returns when a holder must stop trusting a lease: 0.9 × `ttl` after `valid_from`, the time
    /// at which its write was sent.
    ///
    /// Contenders wait longer than the TTL, so the holder stops first even if its clock runs
    /// slightly slower than theirs.
    pub(super) fn for_holder(valid_from: ClockReading, ttl: Duration) -> Self {
        Self::new(valid_from, holder_validity(ttl))
    }

    /// Returns the time left according to whichever clock has advanced further, or zero if the
    /// deadline has passed.
    pub(super) fn remaining(self, now: ClockReading) -> Duration {
        self.length.saturating_sub(now.since(self.start))
    }

    /// Whether either clock has reached the deadline. If we required both, a frozen or reset clock
    /// would let the holder keep working after a takeover.
    pub(super) fn has_passed(self, now: ClockReading) -> bool {
        self.remaining(now).is_zero()
    }

    /// Returns the deadline on the monotonic clock alone, for callers that need an instant, such as
    /// a write timeout or a supervisor. The wall clock may reach its deadline earlier.
    pub(super) fn boot(self) -> BootTime {
        self.start.boot.plus(self.length)
    }

    /// Returns the deadline on the wall clock alone. A supervisor watches this as well as
    /// [`boot`](Self::boot), to detect that the virtual machine was frozen.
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
