//! What this process knows of the store's clock.

use std::time::Duration;

use crate::types::time::{BootTime, WallTime};

/// How long bounds may be extrapolated before the caller has to ask the store again. They get wider
/// with every second, so old ones would delay takeovers, and would miss that the store's clock was
/// set. The value trades that against the requests for new bounds.
const MAX_EXTRAPOLATION: Duration = Duration::from_secs(30);

/// How much another clock may gain on ours while ours advances by `elapsed`. The protocol assumes
/// that the rates of two clocks differ by 13 % at most, and a seventh is a little more than that.
pub fn max_drift(elapsed: Duration) -> Duration {
    elapsed / 7
}

/// Bounds of the store's time at one timestamp of our monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreTimeBounds {
    /// The store's time was at least this. Expiry goes by it, so that no lease ends early.
    pub at_least: WallTime,
    /// The store's time was at most this. First tokens go by it, so that they exceed earlier ones.
    pub at_most: WallTime,
    /// The timestamp of our clock at which the bounds held.
    pub at: BootTime,
}

impl StoreTimeBounds {
    /// The bounds that follow from a `date` which the store made between `sent` and `received`, and
    /// which may be up to `margin` behind its time.
    pub fn from_date(date: WallTime, margin: Duration, sent: BootTime, received: BootTime) -> Self {
        // The date may have been made as early as `sent`, and the clock has run on since.
        let at_most = date.plus(margin).plus(received.since(sent));
        Self { at_least: date, at_most, at: received }
    }

    /// Moves the bounds forward to `now` by our own clock. `None` if they are too old for that.
    ///
    /// The upper bound gains [`max_drift`] on our clock. For the same difference of rates, the lower
    /// bound advances an eighth slower than our clock. At our own rate, it could get ahead of the
    /// store's time, and leases would end early.
    ///
    /// Bounds that are too old have grown wide, and would miss that the store's clock was set, so
    /// the caller asks the store again.
    pub fn extrapolate_to(self, now: BootTime) -> Option<Self> {
        let elapsed = now.since(self.at);
        if elapsed >= MAX_EXTRAPOLATION {
            return None;
        }
        Some(Self {
            at_least: self.at_least.plus(elapsed - elapsed / 8),
            at_most: self.at_most.plus(elapsed + max_drift(elapsed)),
            // If `now` is earlier than `at`, the bounds have not moved, and hold at `at` only.
            at: now.max(self.at),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extrapolation_bounds_a_clock_that_differs_by_13_percent() {
        let start = WallTime::from_micros(1_795_000_000_000_000);
        let probe = StoreTimeBounds {
            at_least: start,
            at_most: start,
            at: BootTime::new(Duration::from_secs(30)),
        };

        let elapsed = MAX_EXTRAPOLATION - Duration::from_millis(1);
        let now = probe.extrapolate_to(probe.at.plus(elapsed)).unwrap();
        assert!(now.at_least <= start.plus(elapsed.mul_f64(0.9 / 1.02)), "{now:?}");
        assert!(now.at_most >= start.plus(elapsed.mul_f64(1.02 / 0.9)), "{now:?}");

        assert_eq!(probe.extrapolate_to(probe.at.plus(MAX_EXTRAPOLATION)), None);
    }
}
