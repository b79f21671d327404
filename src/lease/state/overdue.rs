//! The state of an *overdue* lease: one that is past its deadline, but may still be renewed.
//!
//! A lease is normally lost when its validity runs out, for example while a laptop sleeps. But
//! often nobody has taken the lock in the meantime. So a holder that promises to suspend its work
//! at the deadline may keep trying to renew. Its lease is then overdue: neither held nor lost.
//!
//! Only an acknowledged renewal makes the lease held again. A renewal succeeds only if our entry is
//! still in the record, and a removed entry never returns. The renewal therefore proves that there
//! was no other holder in between (hazard H41).
//!
//! The clocks alone can't prove that. A freeze may show only on the wall clock, which may then be
//! set back (hazard H8). In that case we also can't trust a renewal that was in flight at the time:
//! it may have been applied before the freeze, and neither clock shows its true age.

use std::time::Duration;

use leaselock_io::runtime::clock::{BootTime, ClockReading};

use crate::lease::state::deadline::Deadline;

/// One continuous period during which a lease is overdue.
#[derive(Debug)]
pub(crate) struct Overdue {
    /// When this process noticed that the deadline had passed.
    since: BootTime,
    last_reading: ClockReading,
    /// If the wall clock has been set back, the time of our last reading before that happened.
    set_back_after: Option<BootTime>,
}

impl Overdue {
    /// Starts an overdue period at `now`.
    pub(crate) fn new(now: ClockReading) -> Self {
        Self { since: now.boot, last_reading: now, set_back_after: None }
    }

    /// Returns when the period began, on the monotonic clock.
    pub(crate) fn since(&self) -> BootTime {
        self.since
    }

    /// Records a clock reading, to detect the wall clock being set back.
    pub(crate) fn on_clocks_read(&mut self, now: ClockReading) {
        // Readings from different threads can arrive out of order. Don't mistake an older one for
        // the wall clock being set back.
        if now.boot < self.last_reading.boot {
            return;
        }
        if now.wall < self.last_reading.wall {
            self.set_back_after = Some(self.last_reading.boot);
        }
        self.last_reading = now;
    }

    /// Called when a renewal that was sent at `sent` is acknowledged. Returns whether it makes a
    /// lease with this `ttl` held again.
    pub(crate) fn on_renewed(
        &mut self,
        sent: ClockReading,
        ttl: Duration,
        now: ClockReading,
    ) -> bool {
        self.on_clocks_read(now);
        let is_age_known = self.set_back_after.is_none_or(|after| sent.boot > after);
        is_age_known && !Deadline::for_holder(sent, ttl).has_passed(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::state::testing::{at, clocks, seconds};

    #[test]
    fn renewal_counts_only_within_its_own_validity() {
        let mut overdue = Overdue::new(at(130));

        assert!(overdue.on_renewed(at(110), seconds(30), at(136)));
        assert!(!overdue.on_renewed(at(110), seconds(30), at(137)));
    }

    #[test]
    fn renewal_counts_only_if_it_was_sent_after_the_wall_clock_was_set_back() {
        let mut overdue = Overdue::new(clocks(111, 5000));

        assert!(!overdue.on_renewed(at(110), seconds(30), at(112)));
        assert!(overdue.on_renewed(at(112), seconds(30), at(113)));
    }

    #[test]
    fn old_reading_of_another_thread_is_not_taken_for_a_clock_that_was_set_back() {
        let mut overdue = Overdue::new(at(131));

        overdue.on_clocks_read(at(130));

        assert!(overdue.on_renewed(at(129), seconds(30), at(132)));
    }
}
