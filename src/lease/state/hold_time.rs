//! How long a hold has lasted, and the limit that ends the lease of a job that hangs.
//!
//! Renewals run in the background, so they would keep the lock of a hung job forever (hazard H17).
//! The *maximum hold* guards against that. It ends the lease a fixed time after its acquisition, and
//! no renewal moves that deadline.

use std::time::Duration;

use proto::lease::LeaseConfig;

use crate::lease::state::deadline::Deadline;
use crate::runtime::clock::ClockReading;

/// The time from which one hold is measured. The length of its maximum is in the
/// [`LeaseConfig`], which many leases share.
#[derive(Debug)]
pub(super) struct HoldTime {
    hold_start: ClockReading,
    /// The time after `hold_start` that does not count towards the maximum hold.
    max_hold_delay: Duration,
}

impl HoldTime {
    /// A hold that begins `now`.
    pub(super) fn new(now: ClockReading) -> Self {
        Self { hold_start: now, max_hold_delay: Duration::ZERO }
    }

    /// Measures the hold from `start`, which is before the guard was made. That is when the
    /// acquiring write was sent, since the lock may have been taken from then on.
    pub(super) fn backdate_hold(&mut self, start: ClockReading) {
        self.hold_start = start;
    }

    /// Lets the maximum hold begin `delay` after the start of the hold. `Duration::MAX` suspends
    /// it. `lock_all` suspends it while it waits for its other locks, and then replaces the delay
    /// by the time that this took. Otherwise the wait would use up the time that is meant for the
    /// work.
    pub(super) fn delay_max_hold(&mut self, delay: Duration) {
        self.max_hold_delay = delay;
    }

    /// The time since the hold began, including any delay of the maximum hold.
    pub(super) fn held_for(&self, now: ClockReading) -> Duration {
        now.since(self.hold_start)
    }

    /// The end of the maximum hold. `None` if there is no maximum, or if it is suspended, in which
    /// case the sum overflows.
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
