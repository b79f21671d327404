//! Renewals after the deadline, for work that can be suspended in the meantime.
//!
//! A lease is normally lost when its validity runs out, for example while a laptop sleeps. Often
//! nobody has taken the lock in that time. If the holder promises to suspend its work at the
//! deadline, it may keep trying to renew. The lease is then *overdue*: neither held nor lost.
//!
//! ```text
//!                    allow                the deadline passes             timeout
//!   (not allowed) ─────────► OnTime ───────────────────────────► Overdue ─────────► lease is lost
//!                              ▲                                    │
//!                              └───── a renewal is acknowledged ────┘
//! ```
//!
//! It takes an acknowledged renewal to make an overdue lease held again, unless only the wall clock
//! had passed the deadline and is then set back. A renewal succeeds only while our entry is in the
//! record, and an entry that has left a record never returns. So the renewal proves that no other
//! holder came in between (hazard H41).

use std::time::Duration;

use crate::runtime::clock::{BootTime, ClockReading};

/// Whether a lease may be renewed after its deadline, and how long it has been overdue.
#[derive(Debug, Default)]
pub(super) struct LateRenewals {
    /// `None` unless late renewals are allowed. It is boxed because few leases allow them, and a
    /// process may hold thousands.
    allowance: Option<Box<Allowance>>,
}

#[derive(Debug, Default)]
struct Allowance {
    /// How long the lease may be overdue before it is lost.
    timeout: Duration,
    state: Timeliness,
}

#[derive(Clone, Copy, Debug, Default)]
enum Timeliness {
    #[default]
    OnTime,
    Overdue {
        /// When this process noticed that the deadline had passed.
        ///
        /// The timeout is measured from here and not from the deadline. Otherwise a long sleep
        /// would use it up before the process had a chance to ask the store.
        noticed: BootTime,
        /// The start of the validity that has run out. It tells one missed deadline from the next.
        valid_from: ClockReading,
    },
}

impl LateRenewals {
    /// Late renewals that never time out. They are for a lease that has to last exactly as long as
    /// its session, whose own timeout then ends both.
    pub(super) fn unlimited() -> Self {
        let allowance = Allowance { timeout: Duration::MAX, state: Timeliness::OnTime };
        Self { allowance: Some(Box::new(allowance)) }
    }

    /// Allows the lease to be overdue for up to `timeout`.
    ///
    /// The longest timeout counts. Several guards may share one session, and one guard must not
    /// shorten the time that another has asked for.
    pub(super) fn allow(&mut self, timeout: Duration) {
        let allowance = self.allowance.get_or_insert_default();
        allowance.timeout = allowance.timeout.max(timeout);
    }

    /// Whether the end of the validity only makes the lease overdue. Otherwise it is lost then.
    /// This stays true after the timeout, which `has_timed_out` reports.
    pub(super) fn is_allowed(&self) -> bool {
        self.allowance.is_some()
    }

    /// How long the lease may be overdue. `None` if late renewals are not allowed.
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.allowance.as_ref().map(|allowance| allowance.timeout)
    }

    /// Records that the validity which began at `valid_from` has run out, and returns whether that
    /// is new. The caller then wakes the watchers, so that they suspend the work.
    ///
    /// Without an allowance there is nothing to record, because the lease is lost at its deadline.
    pub(super) fn on_deadline_missed(&mut self, valid_from: ClockReading, now: BootTime) -> bool {
        let Some(allowance) = &mut self.allowance else { return false };

        // We are told about the same deadline at every check of the clocks. If each of those
        // restarted the timeout, it would never pass. Another `valid_from` does restart it: a
        // renewal has succeeded, but we only see it now that its validity has run out too.
        if let Timeliness::Overdue { valid_from: known, .. } = allowance.state
            && known == valid_from
        {
            return false;
        }

        allowance.state = Timeliness::Overdue { noticed: now, valid_from };
        true
    }

    /// Records that the lease is within its validity, as every refresh on time does, and returns
    /// whether it was overdue before. The caller then wakes the watchers, so that suspended work
    /// continues. This also stops the timeout, which would otherwise end a lease that has been
    /// renewed. A lease without an allowance is never overdue.
    pub(super) fn on_deadline_met(&mut self) -> bool {
        let Some(allowance) = &mut self.allowance else { return false };

        let was_overdue = matches!(allowance.state, Timeliness::Overdue { .. });
        allowance.state = Timeliness::OnTime;
        was_overdue
    }

    /// Whether the lease has been overdue for so long that we stop waiting for a renewal. The lease
    /// is then lost.
    ///
    /// The timeout does not run while the lease is on time. Without an allowance there is none, and
    /// the caller has to check the deadline itself.
    pub(super) fn has_timed_out(&self, now: BootTime) -> bool {
        let Some(allowance) = &self.allowance else { return false };

        match allowance.state {
            Timeliness::OnTime => false,
            Timeliness::Overdue { noticed, .. } => now.since(noticed) >= allowance.timeout,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::state::testing::{at, seconds};

    fn allowed_for_a_minute() -> LateRenewals {
        let mut late = LateRenewals::default();
        late.allow(seconds(60));
        late
    }

    #[test]
    fn timeout_is_measured_from_when_the_missed_deadline_was_first_noticed() {
        let mut late = allowed_for_a_minute();

        assert!(late.on_deadline_missed(at(100), at(5000).boot));
        assert!(!late.on_deadline_missed(at(100), at(5030).boot));

        assert!(!late.has_timed_out(at(5059).boot));
        assert!(late.has_timed_out(at(5060).boot));
    }

    #[test]
    fn next_missed_deadline_gets_a_new_timeout() {
        let mut late = allowed_for_a_minute();
        late.on_deadline_missed(at(100), at(200).boot);

        assert!(late.on_deadline_missed(at(210), at(5000).boot));

        assert!(!late.has_timed_out(at(5000).boot));
    }

    #[test]
    fn recovery_is_reported_once_and_stops_the_timeout() {
        let mut late = allowed_for_a_minute();
        late.on_deadline_missed(at(100), at(200).boot);

        assert!(late.on_deadline_met());
        assert!(!late.on_deadline_met());

        assert!(!late.has_timed_out(at(5000).boot));
    }

    #[test]
    fn longest_timeout_counts() {
        let mut late = allowed_for_a_minute();

        late.allow(seconds(5));

        assert_eq!(late.timeout(), Some(seconds(60)));
    }
}
