//! The CLI's clocks and timers.
//!
//! A lease runs out in real time, whether or not this host is awake, and neither system clock
//! tracks that reliably:
//!
//! - The *boot clock* can't be set, but may stop while a virtual machine is frozen.
//! - The *wall clock* is usually corrected after such a freeze, but can be set back.
//!
//! A [`Timestamp`] therefore holds a reading of both, and a deadline passes as soon as either clock
//! reaches it.
//!
//! The supervisor and the watchdog each read the clocks themselves, and timestamps are comparable
//! between the two processes. No other module reads a clock directly, so tests can skew all clocks
//! in one place.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leaselock::clock::Clock;
use serde::{Deserialize, Serialize};

#[cfg(feature = "test-clock")]
pub(crate) mod skewed;

/// A point in time on both clocks. Timestamps aren't ordered, because the two clocks may disagree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timestamp {
    /// The time since the host booted.
    pub(crate) boot: Duration,
    /// The time since the Unix epoch.
    pub(crate) wall: Duration,
}

impl Timestamp {
    /// A deadline that no working clock reaches.
    pub(crate) const NEVER: Self = Self { boot: Duration::MAX, wall: Duration::MAX };

    /// Reads the same clocks as the library, because the result is compared with its deadlines.
    ///
    /// Panics if the system can't supply the time. A made-up time could make an expired lease look
    /// held.
    pub(crate) fn now() -> Self {
        #[cfg(not(feature = "test-clock"))]
        let clock = leaselock::clock::SystemClock;
        #[cfg(feature = "test-clock")]
        let clock = skewed::CLOCK;

        let now = clock.now();
        Self::at(now.boot.since_origin(), now.wall.into())
    }

    /// Builds a timestamp from a lease deadline, which the library reports on the same two clocks.
    pub(crate) fn at(boot: Duration, wall: SystemTime) -> Self {
        Self { boot, wall: since_epoch(wall) }
    }

    /// Whether either clock has reached this time.
    ///
    /// Requiring both would let the child outlive its lease if the wall clock were set back, or if
    /// the boot clock stopped in a frozen virtual machine. The cost is that a forward jump of the
    /// wall clock ends a lease early.
    pub(crate) fn reached(self, now: Self) -> bool {
        now.boot >= self.boot || now.wall >= self.wall
    }

    /// Returns how long until either clock reaches this time, or zero if one already has.
    pub(crate) fn left(self, now: Self) -> Duration {
        self.boot.saturating_sub(now.boot).min(self.wall.saturating_sub(now.wall))
    }

    /// Returns the time since this timestamp. Uses the boot clock, so setting the date doesn't
    /// affect it.
    pub(crate) fn elapsed(self) -> Duration {
        Self::now().boot.saturating_sub(self.boot)
    }

    /// Adds `time` on both clocks. Saturates, so `NEVER` stays `NEVER` and a huge duration from the
    /// user can't cause a panic.
    pub(crate) fn plus(self, time: Duration) -> Self {
        Self { boot: self.boot.saturating_add(time), wall: self.wall.saturating_add(time) }
    }

    /// Subtracts `time` on both clocks. Saturates at zero, a deadline that has always been reached.
    pub(crate) fn minus(self, time: Duration) -> Self {
        Self { boot: self.boot.saturating_sub(time), wall: self.wall.saturating_sub(time) }
    }

    /// Returns a deadline that is reached as soon as `self` or `other` is. This is the minimum on
    /// each clock, so it may equal neither input.
    pub(crate) fn earlier(self, other: Self) -> Self {
        Self { boot: self.boot.min(other.boot), wall: self.wall.min(other.wall) }
    }
}

/// Sleeps for `time`, not counting any time that the host spends suspended.
///
/// To meet a deadline, sleep in short intervals and check the clocks after each.
#[allow(clippy::disallowed_methods, reason = "this is where the command uses timers")]
pub(crate) async fn sleep(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Runs `work` with a timeout, measured as in [`sleep`]. On timeout, drops it and returns `None`.
#[allow(clippy::disallowed_methods, reason = "this is where the command uses timers")]
pub(crate) async fn timeout<T>(time: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(time, work).await.ok()
}

/// Returns the time since `then` by our wall clock, or zero if `then` is in the future. For display
/// only, because `then` usually comes from another host's clock.
pub(crate) fn age(then: SystemTime) -> Duration {
    Timestamp::now().wall.saturating_sub(since_epoch(then))
}

/// Returns the time until `then`, or zero if it has passed. For display only, like [`age`].
pub(crate) fn ahead(then: SystemTime) -> Duration {
    since_epoch(then).saturating_sub(Timestamp::now().wall)
}

/// Returns the time since the Unix epoch, or zero for anything earlier.
fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timestamp(boot: u64, wall: u64) -> Timestamp {
        Timestamp { boot: Duration::from_secs(boot), wall: Duration::from_secs(wall) }
    }

    #[test]
    fn deadline_is_reached_on_either_clock() {
        let deadline = timestamp(100, 1000);

        assert!(!deadline.reached(timestamp(99, 999)));
        assert!(deadline.reached(timestamp(100, 1)), "a wall clock set back delays nothing");
        assert!(deadline.reached(timestamp(1, 1000)), "the wall clock reveals a frozen host");
        assert_eq!(deadline.left(timestamp(90, 995)), Duration::from_secs(5));
        assert!(!Timestamp::NEVER.reached(Timestamp::now()));
    }

    #[test]
    fn earlier_takes_the_minimum_of_each_clock() {
        assert_eq!(timestamp(1, 20).earlier(timestamp(2, 10)), timestamp(1, 10));
    }

    #[test]
    fn clocks_move() {
        let before = Timestamp::now();

        std::thread::sleep(Duration::from_millis(2));

        assert!(before.elapsed() >= Duration::from_millis(1));
        assert!(before.plus(Duration::from_millis(1)).reached(Timestamp::now()));
    }
}
