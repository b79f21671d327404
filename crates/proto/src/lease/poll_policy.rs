//! The option that says how often a waiter polls a busy lock.
//!
//! An object store cannot notify anybody, so a waiter has to read the record again and again. Short
//! delays let it notice a release sooner, but every read costs money. [`PollPolicy`] has only the
//! bounds of that trade-off. The state machine of the record chooses the times within them.

use std::time::Duration;

use crate::lease::bounds::{MILLISECOND, check_duration};
use crate::types::error::Result;

/// The longest delay between two polls that a user may ask for. The value is a matter of judgment:
/// longer delays would save next to nothing, while a free lock would go unnoticed for hours.
const MAX_DELAY: Duration = Duration::from_secs(3600);

/// The longest pause of the default policy.
const DEFAULT_LONGEST: Duration = Duration::from_secs(5);

/// The longest pause of the waiter whose turn is next. Its polls then cost less than twice as much as
/// the renewals of its ticket.
const LONGEST_AT_FRONT: Duration = Duration::from_millis(500);

/// How often a waiter polls a lock. Each poll is one conditional read of its record. If a holder is
/// under a ticket, the first waiter may also read that ticket.
///
/// A waiter without a ticket sleeps for a sixteenth of the time that it has waited. A waiter in the
/// lock's queue uses its position instead, so it polls often at the front and rarely behind. It
/// sleeps for at most 0.5 s if its turn is next, and for up to 0.5 s more for each turn ahead of it.
/// The first waiter behind more than four holders with tickets has to list the queue at each poll.
/// That costs far more than a read, so its polling interval grows to 3 s.
///
/// Every interval lies between the [`min_interval`](Self::min_interval) and the [`max_interval`](Self::max_interval),
/// and jitter then shortens it by up to a quarter. There is one exception, because others wait behind a ticket: its
/// owner polls at least three times per TTL, and at least every 20 s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PollPolicy {
    pub(crate) min_interval: Duration,
    pub(crate) max_interval: Duration,
}

impl PollPolicy {
    /// The default: polling intervals from 5 ms to 5 s.
    #[must_use]
    pub const fn new() -> Self {
        Self { min_interval: Duration::from_millis(5), max_interval: DEFAULT_LONGEST }
    }

    /// Polling intervals of 2 to 6 ms. A waiter notices a free lock within about 3 ms, for about
    /// 200 reads per second.
    #[must_use]
    pub const fn fast() -> Self {
        Self { min_interval: Duration::from_millis(2), max_interval: Duration::from_millis(6) }
    }

    /// Sets the minimum polling interval: from 1 ms to the maximum. A value outside these bounds is
    /// refused by the acquisition that uses the policy.
    #[must_use]
    pub const fn min_interval(self, pause: Duration) -> Self {
        Self { min_interval: pause, ..self }
    }

    /// Sets the maximum polling interval: from the minimum to 1 h. A value outside these bounds is
    /// refused by the acquisition that uses the policy.
    ///
    /// More than the default of 5 s is meant to send fewer requests, so it also replaces the bound
    /// of 0.5 s at the front of the queue.
    #[must_use]
    pub const fn max_interval(self, pause: Duration) -> Self {
        Self { max_interval: pause, ..self }
    }

    /// The shortest and the longest pause.
    #[must_use]
    #[doc(hidden)]
    pub const fn bounds(self) -> (Duration, Duration) {
        (self.min_interval, self.max_interval)
    }

    /// The longest pause of a waiter whose turn is next, before the policy's bounds are applied.
    pub(crate) fn longest_at_front(self) -> Duration {
        if self.max_interval > DEFAULT_LONGEST { self.max_interval } else { LONGEST_AT_FRONT }
    }

    /// The policy for polls that two waiters share, with which neither pauses longer than alone.
    pub(crate) fn as_often_as_both(self, other: Self) -> Self {
        Self {
            min_interval: self.min_interval.min(other.min_interval),
            max_interval: self.max_interval.min(other.max_interval),
        }
    }

    /// Returns the policy if its values are within their bounds. The setters cannot fail, so an
    /// acquisition checks the policy together with its other options.
    ///
    /// # Errors
    /// [`InvalidOptions`](crate::ErrorKind::InvalidOptions), with the bound in the message.
    #[doc(hidden)]
    pub fn check(self) -> Result<Self> {
        // A pause of zero would be a busy loop, and a longest one below the shortest leaves none that
        // satisfies both.
        check_duration("the minimum polling interval", self.min_interval, MILLISECOND..=MAX_DELAY)?;
        check_duration(
            "the maximum polling interval",
            self.max_interval,
            self.min_interval..=MAX_DELAY,
        )?;
        Ok(self)
    }
}

impl Default for PollPolicy {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_policies_are_valid() {
        assert!(PollPolicy::new().check().is_ok());
        assert!(PollPolicy::fast().check().is_ok());
    }

    #[test]
    fn longest_pause_must_not_be_below_the_shortest() {
        let policy = PollPolicy::new().min_interval(Duration::from_secs(6));

        assert_eq!(
            policy.check().unwrap_err().to_string(),
            "the maximum polling interval is 5s, but must be at least 6s"
        );
    }

    #[test]
    fn shared_polls_take_the_lower_of_each_bound() {
        let steady = Duration::from_secs(4);
        let shared = PollPolicy::new().min_interval(steady).max_interval(steady);

        assert_eq!(
            shared.as_often_as_both(PollPolicy::new()),
            PollPolicy::new().max_interval(steady)
        );
    }
}
