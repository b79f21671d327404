//! Time as the command sees it: the two clocks that can end a lease, and sleeping.
//!
//! A lease runs out in real time, whether or not this host is awake, and no single clock can be
//! trusted to show that. The *boot clock* cannot be set, but may stand still while a virtual
//! machine is frozen. The *wall clock* is usually corrected after such a freeze, but can be set
//! back. So a [`Timestamp`] has both, and a deadline is reached as soon as either clock says so.
//!
//! The supervisor and the watchdog each read the clocks themselves, and timestamps mean the same in
//! both. No other folder reads a clock directly, which lets tests skew all of them in one place.

use std::future::Future;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leaselock::clock::Clock;
use serde::{Deserialize, Serialize};

#[cfg(feature = "test-clock")]
pub(crate) mod skewed;

/// A point in time on both clocks. It has no order, because the two clocks may disagree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timestamp {
    /// The time since the host booted.
    pub(crate) boot: Duration,
    /// The time since 1970.
    pub(crate) wall: Duration,
}

impl Timestamp {
    /// A deadline that no working clock reaches.
    pub(crate) const NEVER: Self = Self { boot: Duration::MAX, wall: Duration::MAX };

    /// Reads the library's clocks, because we compare the result with the library's deadlines. If
    /// the system refuses that, it panics rather than report a time at which a lease is still valid.
    pub(crate) fn now() -> Self {
        #[cfg(not(feature = "test-clock"))]
        let clock = leaselock::clock::SystemClock;
        #[cfg(feature = "test-clock")]
        let clock = skewed::CLOCK;

        let now = clock.now();
        Self::at(now.boot.since_origin(), now.wall.into())
    }

    /// Converts the deadline of a lease, which the library reports on the same two clocks.
    pub(crate) fn at(boot: Duration, wall: SystemTime) -> Self {
        Self { boot, wall: since_epoch(wall) }
    }

    /// Whether either clock has reached this time. If we required both, a wall clock that was set
    /// back, or a boot clock that stood still in a frozen virtual machine, would let the child
    /// outlive its lease. The price is that a wall clock which jumps ahead ends a lease early.
    pub(crate) fn reached(self, now: Self) -> bool {
        now.boot >= self.boot || now.wall >= self.wall
    }

    /// How long it is until the first clock reaches this time, or zero if one has.
    pub(crate) fn left(self, now: Self) -> Duration {
        self.boot.saturating_sub(now.boot).min(self.wall.saturating_sub(now.wall))
    }

    /// The time since this timestamp by the boot clock, so that setting the date does not change
    /// it.
    pub(crate) fn elapsed(self) -> Duration {
        Self::now().boot.saturating_sub(self.boot)
    }

    /// Later by `time` on both clocks. It saturates, so `NEVER` stays `NEVER`, and a huge duration
    /// from the user does not panic.
    pub(crate) fn plus(self, time: Duration) -> Self {
        Self { boot: self.boot.saturating_add(time), wall: self.wall.saturating_add(time) }
    }

    /// Earlier by `time` on both clocks. It stops at zero, which is a deadline that has been
    /// reached.
    pub(crate) fn minus(self, time: Duration) -> Self {
        Self { boot: self.boot.saturating_sub(time), wall: self.wall.saturating_sub(time) }
    }

    /// The deadline that is reached as soon as either of the two is. It takes the minimum on each
    /// clock, so it need not equal either.
    pub(crate) fn earlier(self, other: Self) -> Self {
        Self { boot: self.boot.min(other.boot), wall: self.wall.min(other.wall) }
    }
}

/// Sleeps for `time`, not counting any time in which the host is suspended.
///
/// To meet a deadline, therefore, sleep in short slices and read the clocks between them.
#[allow(clippy::disallowed_methods, reason = "this is where the command uses timers")]
pub(crate) async fn sleep(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Returns `None` and drops `work` if it takes longer than `time`, measured as by [`sleep`].
#[allow(clippy::disallowed_methods, reason = "this is where the command uses timers")]
pub(crate) async fn timeout<T>(time: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(time, work).await.ok()
}

/// The time since `then` by our wall clock, or zero if it is in the future. It is only good for
/// display, because `then` usually comes from the clock of another host.
pub(crate) fn age(then: SystemTime) -> Duration {
    Timestamp::now().wall.saturating_sub(since_epoch(then))
}

/// The time until `then`, or zero if it has passed. Like [`age`], it is only good for display.
pub(crate) fn ahead(then: SystemTime) -> Duration {
    since_epoch(then).saturating_sub(Timestamp::now().wall)
}

/// A time before 1970 counts as 1970.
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
