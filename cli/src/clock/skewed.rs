//! Clocks that are wrong on purpose, for tests of processes whose clocks disagree.
//!
//! A test cannot change the clock of one process, so that process distorts what it reads. The
//! command and the library both read this clock, because the watchdog compares the library's
//! deadlines with its own reading. This file exists only with the feature `test-clock`, and changes
//! nothing unless `LEASELOCK_TEST_CLOCK` is set.

use std::fs;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use leaselock::clock::{BootTime, Clock, ClockReading, SystemClock};

/// Holds two whole numbers: by how many milliseconds the wall clock is ahead, and by how many
/// millionths both clocks run too fast. Negative numbers mean behind and too slow. For example,
/// `-3600000 20000` is an hour behind and 2 % too fast. It can also hold the absolute path of a file
/// with those numbers, by which a test sets the clock of a process that is running.
const VARIABLE: &str = "LEASELOCK_TEST_CLOCK";

/// The longest sleep before the clock is read again. Timers stand still while the host is
/// suspended, and the boot clock does not. One long sleep would therefore end late after a suspend,
/// and this limits by how much.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// The system's clocks, with the error that the variable asks for.
pub(super) const CLOCK: SkewedClock = SkewedClock { skew: Skew::get };

/// The error of this process's clocks. The default is none.
#[derive(Clone, Copy, Debug, Default)]
struct Skew {
    ahead_ms: i64,
    drift_per_million: i32,
}

impl Skew {
    /// The skew that the variable asks for.
    ///
    /// # Panics
    /// The variable is invalid. If we ignored that, a test would pass without the clock it needs.
    fn get() -> Self {
        static VALUE: OnceLock<String> = OnceLock::new();
        let value = VALUE.get_or_init(|| std::env::var(VARIABLE).unwrap_or_default());
        // A test may remove the file before the last of its processes has ended.
        let in_file = value.starts_with('/').then(|| fs::read_to_string(value).unwrap_or_default());
        let text = in_file.as_ref().unwrap_or(value);
        Self::parse(text).unwrap_or_else(|| panic!("{VARIABLE}: not two numbers: {text:?}"))
    }

    /// Parses a value of [`VARIABLE`]. An empty one, as when it is not set, means no skew. Returns
    /// `None` unless it begins with two numbers that make a usable clock.
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let Some(ahead_ms) = words.next() else { return Some(Self::default()) };
        let ahead_ms = ahead_ms.parse().ok()?;
        let drift_per_million = words.next()?.parse().ok()?;

        // Such a clock would stand still or run backwards.
        if drift_per_million <= -1_000_000 {
            return None;
        }
        Some(Self { ahead_ms, drift_per_million })
    }

    /// The seconds that the skewed clocks count in one real second.
    fn rate(self) -> f64 {
        1.0 + f64::from(self.drift_per_million) / 1e6
    }

    /// What the skewed boot clock shows when the real one shows `boot`.
    fn boot(self, boot: Duration) -> Duration {
        boot.mul_f64(self.rate())
    }

    /// What the skewed wall clock shows when the real clocks show `wall` and `boot`.
    ///
    /// It has drifted since boot, just as far as the boot clock. We do not count from the start of
    /// the process, because all processes with the same skew must agree on the time.
    fn wall(self, wall: Duration, boot: Duration) -> Duration {
        let drifted = (wall + self.boot(boot)).saturating_sub(boot);
        let offset = Duration::from_millis(self.ahead_ms.unsigned_abs());
        // A `Duration` has no sign, so a clock that is behind subtracts the offset.
        if self.ahead_ms < 0 { drifted.saturating_sub(offset) } else { drifted + offset }
    }

    /// The real time in which the skewed clocks advance by `time`.
    fn real_time(self, time: Duration) -> Duration {
        time.div_f64(self.rate())
    }
}

/// The clock to give to the library, or `None` if the variable is not set.
///
/// We do not return a clock without skew in that case, or no test of the command would cover the
/// clock that users get.
pub(crate) fn library_clock() -> Option<Arc<dyn Clock>> {
    std::env::var_os(VARIABLE)?;
    Some(Arc::new(CLOCK))
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SkewedClock {
    skew: fn() -> Skew,
}

impl Clock for SkewedClock {
    fn now(&self) -> ClockReading {
        let skew = (self.skew)();
        let real = SystemClock.now();
        let boot = real.boot.since_origin();
        let wall = Duration::from_micros(real.wall.micros().unsigned_abs());

        let skewed_wall = std::time::UNIX_EPOCH + skew.wall(wall, boot);
        ClockReading { boot: BootTime::new(skew.boot(boot)), wall: skewed_wall.into() }
    }

    #[allow(clippy::disallowed_methods, reason = "`clock::sleep` would be a circular import")]
    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
        let clock = *self;
        Box::pin(async move {
            // Only the skewed clock decides when we are done, so rounding cannot wake us early.
            loop {
                let left = until.since(clock.now().boot);
                if left.is_zero() {
                    return;
                }
                tokio::time::sleep((clock.skew)().real_time(left).min(MAX_SLEEP)).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_changes_both_clocks() {
        let right = Skew::parse("").unwrap();
        let (wall, boot) = (Duration::from_secs(1_000_000), Duration::from_secs(100));
        assert_eq!((right.boot(boot), right.wall(wall, boot)), (boot, wall));

        let fast = Skew::parse("5000 20000").unwrap();
        assert_eq!(fast.boot(boot), Duration::from_secs(102));
        assert_eq!(fast.wall(wall, boot), Duration::from_secs(1_000_007));

        let slow = Skew::parse("-5000 -20000").unwrap();
        assert_eq!(slow.boot(boot), Duration::from_secs(98));
        assert_eq!(slow.wall(wall, boot), Duration::from_secs(999_993));

        assert!(Skew::parse("5000").is_none() && Skew::parse("0 -1000000").is_none());
    }

    #[tokio::test]
    async fn sleep_is_never_early() {
        let fast = || Skew::parse("0 50000").unwrap();
        let slow = || Skew::parse("86400000 -50000").unwrap();
        for clock in [SkewedClock { skew: fast }, SkewedClock { skew: slow }] {
            let until = clock.now().boot.plus(Duration::from_millis(20));
            clock.sleep_until(until).await;
            assert!(clock.now().boot >= until);
        }
    }
}
