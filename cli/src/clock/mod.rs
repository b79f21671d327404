//! The two clocks that end a lease, and sleeping. Only this file reads raw time.
//!
//! The supervisor and the watchdog each read the clocks themselves.

use std::future::Future;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

#[cfg(feature = "test-clock")]
pub(crate) mod skewed;

/// Counts during suspend. Deadlines of the library are readings of it.
#[cfg(any(target_os = "linux", target_os = "android"))]
const BOOT: ClockId = ClockId::CLOCK_BOOTTIME;
/// On macOS this clock counts during sleep.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const BOOT: ClockId = ClockId::CLOCK_MONOTONIC;

/// A moment on both clocks: since boot, and since 1970.
///
/// A moment is reached when *either* clock reaches it. The wall clock reveals a frozen virtual machine, and the
/// boot clock is safe from a wall clock that was set back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timestamp {
    pub(crate) boot: Duration,
    pub(crate) wall: Duration,
}

impl Timestamp {
    pub(crate) const NEVER: Self = Self { boot: Duration::MAX, wall: Duration::MAX };

    #[allow(clippy::disallowed_methods, reason = "this is the file that may")]
    pub(crate) fn now() -> Self {
        // An unreadable boot clock ends every lease at once.
        let boot = clock_gettime(BOOT).map_or(Duration::MAX, Duration::from);
        let now = Self { boot, wall: since_epoch(SystemTime::now()) };
        #[cfg(feature = "test-clock")]
        let now = now.skewed(skewed::Skew::get());
        now
    }

    #[cfg(feature = "test-clock")]
    fn skewed(self, skew: skewed::Skew) -> Self {
        match self.boot {
            // The clock is unreadable.
            Duration::MAX => self,
            boot => Self { boot: skew.boot(boot), wall: skew.wall(self.wall, boot) },
        }
    }

    pub(crate) fn at(boot: Duration, wall: SystemTime) -> Self {
        Self { boot, wall: since_epoch(wall) }
    }

    pub(crate) fn reached(self, now: Self) -> bool {
        now.boot >= self.boot || now.wall >= self.wall
    }

    /// The time until the moment is reached.
    pub(crate) fn left(self, now: Self) -> Duration {
        self.boot.saturating_sub(now.boot).min(self.wall.saturating_sub(now.wall))
    }

    pub(crate) fn plus(self, time: Duration) -> Self {
        Self { boot: self.boot.saturating_add(time), wall: self.wall.saturating_add(time) }
    }

    pub(crate) fn minus(self, time: Duration) -> Self {
        Self { boot: self.boot.saturating_sub(time), wall: self.wall.saturating_sub(time) }
    }

    pub(crate) fn earlier(self, other: Self) -> Self {
        Self { boot: self.boot.min(other.boot), wall: self.wall.min(other.wall) }
    }
}

/// Timers pause during suspend. Split a long sleep into slices, and read the clock between them.
#[allow(clippy::disallowed_methods, reason = "this is the file that may")]
pub(crate) async fn sleep(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Returns `None` and drops `work` if it takes longer than `limit`.
#[allow(clippy::disallowed_methods, reason = "this is the file that may")]
pub(crate) async fn timeout<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(limit, work).await.ok()
}

/// The time since `then` by the wall clock of this machine, for people.
pub(crate) fn age(then: SystemTime) -> Duration {
    Timestamp::now().wall.saturating_sub(since_epoch(then))
}

/// The time until `then` by the wall clock of this machine, for people.
pub(crate) fn ahead(then: SystemTime) -> Duration {
    since_epoch(then).saturating_sub(Timestamp::now().wall)
}

fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moment(boot: u64, wall: u64) -> Timestamp {
        Timestamp { boot: Duration::from_secs(boot), wall: Duration::from_secs(wall) }
    }

    #[test]
    fn moment_is_reached_on_either_clock() {
        let end = moment(100, 1000);
        assert!(!end.reached(moment(99, 999)));
        assert!(end.reached(moment(100, 1)), "a wall clock set back delays nothing");
        assert!(end.reached(moment(1, 1000)), "the wall clock reveals a frozen machine");
        assert_eq!(end.left(moment(90, 995)), Duration::from_secs(5));
        assert!(!Timestamp::NEVER.reached(Timestamp::now()));
    }

    #[test]
    fn clocks_move() {
        let before = Timestamp::now();
        std::thread::sleep(Duration::from_millis(2));
        let after = Timestamp::now();
        assert!(after.boot > before.boot);
        assert!(before.plus(Duration::from_millis(1)).reached(after));
    }
}
