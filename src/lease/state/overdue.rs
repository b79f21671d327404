//! What we remember about a lease that is past its deadline, and may still be renewed.
//!
//! A lease is normally lost when its validity runs out, for example while a laptop sleeps. Often
//! nobody has taken the lock in that time. If the holder promises to suspend its work at the
//! deadline, it may keep trying to renew. The lease is then *overdue*: neither held nor lost.
//!
//! Only an acknowledged renewal makes it held again. A renewal succeeds only while our entry is in
//! the record, and an entry that has left a record never returns. So the renewal proves that no
//! other holder came in between (hazard H41).
//!
//! The clocks alone prove nothing, because the wall clock may be the only one that has counted a
//! pause, and may then be set back (hazard H8). That also spoils a renewal that was in flight at the
//! time. It may have been applied before the pause, and the clocks no longer show how old it is.

use std::time::Duration;

use crate::lease::state::deadline::Deadline;
use crate::runtime::clock::{BootTime, ClockReading};

/// One period in which a lease is overdue.
#[derive(Debug)]
pub(crate) struct Overdue {
    /// When this process noticed that the deadline had passed.
    since: BootTime,
    last_reading: ClockReading,
    /// When we last read the clocks before the wall clock was set back, if it was.
    set_back_after: Option<BootTime>,
}

impl Overdue {
    /// A period that begins `now`.
    pub(crate) fn new(now: ClockReading) -> Self {
        Self { since: now.boot, last_reading: now, set_back_after: None }
    }

    /// When the period began, by the clock that cannot be set back.
    pub(crate) fn since(&self) -> BootTime {
        self.since
    }

    /// Takes a reading of the clocks, to notice if the wall clock is set back.
    pub(crate) fn on_clocks_read(&mut self, now: ClockReading) {
        // Threads may bring their readings out of order, which says nothing about the wall clock.
        if now.boot < self.last_reading.boot {
            return;
        }
        if now.wall < self.last_reading.wall {
            self.set_back_after = Some(self.last_reading.boot);
        }
        self.last_reading = now;
    }

    /// Takes a renewal that was `sent` and is acknowledged `now`, and returns whether it makes a
    /// lease of `ttl` held again.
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
