//! The limits that end the lease of a job that hangs.
//!
//! Renewals run in the background, so they would keep the lock of a hung job forever (hazard H17).
//! A user can guard against that with two options. The *maximum hold* ends the lease a fixed time
//! after its acquisition. The *heartbeat interval* ends it when the job has not reported progress
//! for that long. No renewal moves either deadline.

use std::time::Duration;

use crate::lease::options::LeaseConfig;
use crate::lease::state::deadline::Deadline;
use crate::lease::state::loss::LossReason;
use crate::runtime::clock::ClockReading;

/// The times from which the limits of one hold are measured. Their lengths are in the
/// [`LeaseConfig`], which many leases share.
#[derive(Debug)]
pub(super) struct WorkLimits {
    hold_start: ClockReading,
    /// The time after `hold_start` that does not count towards the maximum hold.
    max_hold_delay: Duration,
    last_heartbeat: ClockReading,
}

impl WorkLimits {
    /// A hold that begins `now`. The acquisition counts as its first heartbeat.
    pub(super) fn new(now: ClockReading) -> Self {
        Self { hold_start: now, max_hold_delay: Duration::ZERO, last_heartbeat: now }
    }

    /// Measures the hold from `start`, which is before the guard was made. That is when the
    /// acquiring write was sent, since the lock may have been taken from then on. The heartbeat
    /// interval is not backdated, because the work could send none before it had its guard.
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

    /// Restarts the heartbeat interval. The caller has to check for a missed deadline first,
    /// because this erases it.
    pub(super) fn on_heartbeat(&mut self, now: ClockReading) {
        self.last_heartbeat = now;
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

    /// When the next heartbeat is due. `None` if the user has asked for none.
    pub(super) fn heartbeat_deadline(&self, config: &LeaseConfig) -> Option<Deadline> {
        config.heartbeat_every.map(|interval| Deadline::new(self.last_heartbeat, interval))
    }

    /// The reason for the loss of the lease, if the work has exceeded one of its limits. A limit
    /// that is not set, or is suspended, has no deadline and is never exceeded. If both have
    /// passed, the order only chooses which reason is reported.
    pub(super) fn exceeded(&self, config: &LeaseConfig, now: ClockReading) -> Option<LossReason> {
        if self.max_hold_deadline(config).is_some_and(|deadline| deadline.has_passed(now)) {
            return Some(LossReason::MaxHold);
        }
        if self.heartbeat_deadline(config).is_some_and(|deadline| deadline.has_passed(now)) {
            return Some(LossReason::NoProgress);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::options::LockOptions;
    use crate::lease::state::testing::{at, seconds};

    #[test]
    fn heartbeats_postpone_their_own_deadline_but_not_the_maximum_hold() {
        let options = LockOptions {
            max_hold: Some(seconds(8)),
            heartbeat_every: Some(seconds(5)),
            ..LockOptions::default()
        };
        let config = options.check().unwrap();
        let mut limits = WorkLimits::new(at(100));
        assert_eq!(limits.exceeded(&config, at(105)), Some(LossReason::NoProgress));

        limits.on_heartbeat(at(104));

        assert_eq!(limits.exceeded(&config, at(107)), None);
        assert_eq!(limits.exceeded(&config, at(108)), Some(LossReason::MaxHold));
    }

    #[test]
    fn maximum_hold_can_be_suspended_and_begin_later() {
        let options = LockOptions { max_hold: Some(seconds(8)), ..LockOptions::default() };
        let config = options.check().unwrap();
        let mut limits = WorkLimits::new(at(100));

        limits.delay_max_hold(Duration::MAX);
        assert_eq!(limits.max_hold_deadline(&config), None);

        limits.delay_max_hold(seconds(50));
        assert_eq!(limits.exceeded(&config, at(157)), None);
        assert_eq!(limits.exceeded(&config, at(158)), Some(LossReason::MaxHold));
    }
}
