//! A wrong clock, for tests of processes whose clocks differ. It needs the feature `test-clock` and the variable
//! `LEASELOCK_TEST_CLOCK`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use leaselock::clock::{BootTime, Clock, ClockReading, SystemClock};

/// Two whole numbers: how many milliseconds the wall clock is ahead, and how many millionths both clocks run too
/// fast. Negative numbers mean behind and too slow. Example: `-3600000 20000`.
const VARIABLE: &str = "LEASELOCK_TEST_CLOCK";

/// The error of this process's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Skew {
    ahead_ms: i64,
    per_million: i32,
}

impl Skew {
    /// The value of the variable.
    ///
    /// # Panics
    /// The value is invalid. The test would not use the clock that it needs.
    pub(crate) fn get() -> Self {
        static SKEW: OnceLock<Skew> = OnceLock::new();
        *SKEW.get_or_init(|| {
            let text = std::env::var(VARIABLE).unwrap_or_default();
            Self::parse(&text).unwrap_or_else(|| panic!("{VARIABLE}: not two numbers: {text:?}"))
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let Some(ahead) = words.next() else { return Some(Self::default()) };
        let skew = Self { ahead_ms: ahead.parse().ok()?, per_million: words.next()?.parse().ok()? };
        (skew.per_million > -1_000_000).then_some(skew)
    }

    /// The wrong reading for `boot`.
    pub(crate) fn boot(self, boot: Duration) -> Duration {
        boot.mul_f64(1.0 + f64::from(self.per_million) / 1e6)
    }

    /// The wrong reading for `wall` at `boot`. Both clocks drift from boot on.
    pub(crate) fn wall(self, wall: Duration, boot: Duration) -> Duration {
        let (is, should_be) = (self.boot(boot), boot);
        let ahead = Duration::from_millis(self.ahead_ms.unsigned_abs());
        let wall = (wall + is).saturating_sub(should_be);
        if self.ahead_ms < 0 { wall.saturating_sub(ahead) } else { wall + ahead }
    }

    /// The real time in which the wrong clock advances by `time`.
    fn real_time(self, time: Duration) -> Duration {
        time.div_f64(1.0 + f64::from(self.per_million) / 1e6)
    }
}

/// A clock for the library, with the same error as the command's own.
#[derive(Debug)]
struct SkewedClock(Skew);

/// `None` without the variable: processes with the system's clock hand locks on to each other.
pub(crate) fn library_clock() -> Option<Arc<dyn Clock>> {
    std::env::var_os(VARIABLE)?;
    Some(Arc::new(SkewedClock(Skew::get())))
}

impl Clock for SkewedClock {
    fn now(&self) -> ClockReading {
        let now = SystemClock.now();
        let (boot, wall) = (now.boot.since_origin(), now.wall.micros());
        let wall = Duration::from_micros(wall.unsigned_abs());
        let shown = std::time::UNIX_EPOCH + self.0.wall(wall, boot);
        ClockReading { boot: BootTime::new(self.0.boot(boot)), wall: shown.into() }
    }

    #[allow(clippy::disallowed_methods, reason = "`clock` imports this file")]
    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
        let clock = Self(self.0);
        Box::pin(async move {
            loop {
                let left = until.since(clock.now().boot);
                if left.is_zero() {
                    return;
                }
                tokio::time::sleep(clock.0.real_time(left).min(Duration::from_secs(1))).await;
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
        for text in ["0 50000", "86400000 -50000"] {
            let clock = SkewedClock(Skew::parse(text).unwrap());
            let until = clock.now().boot.plus(Duration::from_millis(20));
            clock.sleep_until(until).await;
            assert!(clock.now().boot >= until);
        }
    }
}
