//! Deliberately skewed clocks, for testing processes whose clocks disagree.
//!
//! A test can't change the system clock for a single process, so the process distorts its own
//! readings instead. The CLI and the library must both use this clock, because the watchdog
//! compares the library's deadlines with its own readings.
//!
//! This module is compiled only with the `test-clock` feature, and has no effect unless
//! `LEASELOCK_TEST_CLOCK` is set.

use std::fs;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use leaselock::clock::{BootTime, Clock, ClockReading, SystemClock};

/// The environment variable that sets the skew, as two integers: the wall clock's offset in
/// milliseconds, and the drift of both clocks in parts per million. Positive means ahead and fast,
/// so `-3600000 20000` is an hour behind and 2 % fast.
///
/// The value can also be the absolute path of a file containing the two numbers, which lets a test
/// change the clock of a running process.
const VARIABLE: &str = "LEASELOCK_TEST_CLOCK";

/// The longest we sleep before rereading the clock. Timers stop while the host is suspended but the
/// boot clock doesn't, so a sleep can end late after a suspend. This bounds the delay.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// The system clocks, skewed as the environment variable specifies.
pub(super) const CLOCK: SkewedClock = SkewedClock { skew: Skew::get };

/// The offset and drift of this process's clocks. Defaults to no skew.
#[derive(Clone, Copy, Debug, Default)]
struct Skew {
    ahead_ms: i64,
    drift_per_million: i32,
}

impl Skew {
    /// Returns the skew that the environment variable currently specifies.
    ///
    /// # Panics
    /// If the value is invalid. Ignoring it would let a test pass without the skew it needs.
    fn get() -> Self {
        static VALUE: OnceLock<String> = OnceLock::new();
        let value = VALUE.get_or_init(|| std::env::var(VARIABLE).unwrap_or_default());
        // A test may delete the file while some of its processes are still running.
        let in_file = value.starts_with('/').then(|| fs::read_to_string(value).unwrap_or_default());
        let text = in_file.as_ref().unwrap_or(value);
        Self::parse(text).unwrap_or_else(|| panic!("{VARIABLE}: not two numbers: {text:?}"))
    }

    /// Parses a value of [`VARIABLE`]. An empty value (or an unset variable) means no skew.
    /// Otherwise returns `None` unless `text` starts with two numbers that describe a usable clock.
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

    /// Returns how many seconds the skewed clocks count per real second.
    fn rate(self) -> f64 {
        1.0 + f64::from(self.drift_per_million) / 1e6
    }

    /// Converts a real boot clock reading to a skewed one.
    fn boot(self, boot: Duration) -> Duration {
        boot.mul_f64(self.rate())
    }

    /// Returns the skewed wall clock reading, given the real `wall` and `boot` readings.
    ///
    /// The wall clock has drifted by the same amount as the boot clock. Drift accumulates from boot
    /// rather than from process start, so that all processes with the same skew agree on the time.
    fn wall(self, wall: Duration, boot: Duration) -> Duration {
        let drifted = (wall + self.boot(boot)).saturating_sub(boot);
        let offset = Duration::from_millis(self.ahead_ms.unsigned_abs());
        // `Duration` is unsigned, so apply the offset's sign by hand.
        if self.ahead_ms < 0 { drifted.saturating_sub(offset) } else { drifted + offset }
    }

    /// Returns how long the skewed clocks really take to advance by `time`.
    fn real_time(self, time: Duration) -> Duration {
        time.div_f64(self.rate())
    }
}

/// Returns the clock to pass to the library, or `None` if the environment variable isn't set.
///
/// If we returned a zero-skew clock in that case, no CLI test would cover the clock that users
/// actually get.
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
            // Loop until the skewed clock itself reaches `until`, so rounding can't wake us early.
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
