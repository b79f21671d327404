//! Tracks how long a lock has been held, and computes the deadline of the maximum hold.
//!
//! Renewals run in the background, so a hung job would keep its lock forever (hazard H17). The
//! *maximum hold* prevents this by ending the lease a fixed time after its acquisition, regardless
//! of renewals.

use std::time::Duration;

use leaselock_io::runtime::clock::ClockReading;
use proto::lease::LeaseConfig;

use crate::lease::state::deadline::Deadline;

/// The start time of one hold. The maximum duration is stored in the [`LeaseConfig`], which many
/// leases share.
#[derive(Debug)]
pub(super) struct HoldTime {
    hold_start: ClockReading,
    /// How much time after `hold_start` is excluded from the maximum hold.
    max_hold_delay: Duration,
}

impl HoldTime {
    /// Starts a hold at `now`.
    pub(super) fn new(now: ClockReading) -> Self {
        Self { hold_start: now, max_hold_delay: Duration::ZERO }
    }

    /// Moves the start of the hold back to `start`, when the acquiring write was sent. The lock may
    /// have been ours from then on, before the guard was created.
    pub(super) fn backdate_hold(&mut self, start: ClockReading) {
        self.hold_start = start;
    }

    /// Starts counting the maximum hold `delay` after the start of the hold. `Duration::MAX`
    /// suspends it.
    ///
    /// `lock_all` suspends it while waiting for its other locks, then sets the delay to the time
    /// that it waited. Otherwise the wait would use up time meant for the work.
    pub(super) fn delay_max_hold(&mut self, delay: Duration) {
        self.max_hold_delay = delay;
    }

    /// Returns the time since the hold began, including `max_hold_delay`.
    pub(super) fn held_for(&self, now: ClockReading) -> Duration {
        now.since(self.hold_start)
    }

    /// Returns when the maximum hold ends, or `None` if there is no maximum or it is suspended. A
    /// suspended maximum yields `None` because adding `Duration::MAX` overflows.
    pub(super) fn max_hold_deadline(&self, config: &LeaseConfig) -> Option<Deadline> {
        let length = config.max_hold?.checked_add(self.max_hold_delay)?;
        Some(Deadline::new(self.hold_start, length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::options::LockOptions;
    use crate::lease::state::testing::{at, seconds};

    #[test]
    fn maximum_hold_can_be_suspended_and_begin_later() {
        let options = LockOptions { max_hold: Some(seconds(8)), ..LockOptions::default() };
        let config = options.check().unwrap();
        let mut hold = HoldTime::new(at(100));

        hold.delay_max_hold(Duration::MAX);
        assert_eq!(hold.max_hold_deadline(&config), None);

        hold.delay_max_hold(seconds(50));
        let deadline = hold.max_hold_deadline(&config).unwrap();
        assert!(!deadline.has_passed(at(157)));
        assert!(deadline.has_passed(at(158)));
    }
}
