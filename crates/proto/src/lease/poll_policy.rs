//! Configures how often a waiter polls a busy lock.
//!
//! An object store can't notify waiters, so they have to poll the record. Shorter intervals detect
//! a release sooner, but every read costs money. [`PollPolicy`] only sets the bounds on the
//! interval. The record's state machine picks the actual intervals within them.

use std::time::Duration;

use crate::lease::bounds::{MILLISECOND, check_duration};
use crate::types::error::Result;

/// The longest polling interval that a user may configure. The value is a judgement call: longer
/// intervals would save almost nothing, and a free lock could go unnoticed for hours.
const MAX_DELAY: Duration = Duration::from_hours(1);

/// The default policy's maximum interval.
const DEFAULT_LONGEST: Duration = Duration::from_secs(5);

/// The maximum interval for the waiter at the front of the queue. At this rate, its polls cost less
/// than twice as much as renewing its ticket.
const LONGEST_AT_FRONT: Duration = Duration::from_millis(500);

/// Controls how often a waiter polls a lock.
///
/// Each poll is one conditional read of the lock's record. If a holder is kept alive by its
/// *ticket* (its place in the lock's queue), the first waiter may also read that ticket.
///
/// The interval depends on the waiter's position:
///
/// - A waiter that isn't in the queue sleeps for a sixteenth of the time it has waited so far.
/// - A queued waiter polls more often the closer it is to the front. It sleeps for at most 0.5 s if
///   it's next, plus up to 0.5 s for each turn ahead of it.
/// - The first waiter behind more than four holders with tickets must list the queue on every poll.
///   That costs far more than a read, so its interval grows to 3 s.
///
/// The interval is clamped between [`min_interval`](Self::min_interval) and
/// [`max_interval`](Self::max_interval), and jitter then shortens it by up to a quarter. There is
/// one exception: a queued waiter always polls at least three times per TTL and at least every
/// 20 s, because it would otherwise hold up the waiters behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PollPolicy {
    pub(crate) min_interval: Duration,
    pub(crate) max_interval: Duration,
}

impl PollPolicy {
    /// Creates the default policy, with polling intervals from 5 ms to 5 s.
    #[must_use]
    pub const fn new() -> Self {
        Self { min_interval: Duration::from_millis(5), max_interval: DEFAULT_LONGEST }
    }

    /// Creates a low-latency policy, with polling intervals from 2 to 6 ms.
    ///
    /// A waiter notices a free lock within about 3 ms, at a cost of about 200 reads per second.
    #[must_use]
    pub const fn fast() -> Self {
        Self { min_interval: Duration::from_millis(2), max_interval: Duration::from_millis(6) }
    }

    /// Sets the minimum polling interval.
    ///
    /// Must be between 1 ms and the maximum interval. Otherwise, acquiring a lock with this policy
    /// fails.
    #[must_use]
    pub const fn min_interval(self, pause: Duration) -> Self {
        Self { min_interval: pause, ..self }
    }

    /// Sets the maximum polling interval.
    ///
    /// Must be between the minimum interval and 1 h. Otherwise, acquiring a lock with this policy
    /// fails.
    ///
    /// A value above the default of 5 s also replaces the 0.5 s limit at the front of the queue,
    /// since the point of raising it is to send fewer requests.
    #[must_use]
    pub const fn max_interval(self, pause: Duration) -> Self {
        Self { max_interval: pause, ..self }
    }

    /// Returns the minimum and maximum intervals.
    #[must_use]
    #[doc(hidden)]
    pub const fn bounds(self) -> (Duration, Duration) {
        (self.min_interval, self.max_interval)
    }

    /// Returns the longest interval for the waiter at the front of the queue, before clamping to
    /// the policy's bounds.
    pub(crate) fn longest_at_front(self) -> Duration {
        if self.max_interval > DEFAULT_LONGEST { self.max_interval } else { LONGEST_AT_FRONT }
    }

    /// Combines the policies of two waiters that share their polls, so that neither polls less
    /// often than it would alone.
    pub(crate) fn as_often_as_both(self, other: Self) -> Self {
        Self {
            min_interval: self.min_interval.min(other.min_interval),
            max_interval: self.max_interval.min(other.max_interval),
        }
    }

    /// Validates the policy and returns it.
    ///
    /// The setters are infallible, so an acquisition calls this when it validates its other
    /// options.
    ///
    /// # Errors
    /// Returns [`InvalidOptions`](crate::ErrorKind::InvalidOptions) if an interval is out of range.
    /// The message includes the violated bound.
    #[doc(hidden)]
    pub fn check(self) -> Result<Self> {
        // A zero interval would be a busy loop, and no interval could satisfy a maximum that is
        // below the minimum.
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
