//! Estimates the store's clock as a lower and an upper bound.

use std::time::Duration;

use crate::types::time::{BootTime, WallTime};

/// How long bounds can be extrapolated before the caller must ask the store for new ones.
///
/// Bounds widen over time, so old ones would delay takeovers. They would also miss an adjustment of
/// the store's clock. This value balances those costs against the extra requests.
const MAX_EXTRAPOLATION: Duration = Duration::from_secs(30);

/// Another clock gains at most the elapsed time divided by this. The protocol assumes that clock
/// rates differ by at most 13%, and one seventh is slightly more.
const GAIN_DIVISOR: u32 = 7;

/// Another clock loses at most the elapsed time divided by this. If our clock runs at 8/7 of its
/// rate, it runs at 7/8 of ours.
const LOSS_DIVISOR: u32 = GAIN_DIVISOR + 1;

/// Returns the most that another clock can gain on ours while ours advances by `elapsed`.
pub fn max_drift(elapsed: Duration) -> Duration {
    elapsed / GAIN_DIVISOR
}

/// Lower and upper bounds on the store's time at one instant of our monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreTimeBounds {
    /// The lower bound. Used for expiry, so that no lease ends early.
    pub at_least: WallTime,
    /// The upper bound. Used for a new record's first token, so that it exceeds earlier tokens.
    pub at_most: WallTime,
    /// The reading of our clock at which the bounds held.
    pub at: BootTime,
    /// Whether the time is known to come from the clock that timestamps objects. A proxy may have
    /// written a `Date` header by its own clock, so such a time can't prove an expiry (hazard H44).
    pub is_confirmed: bool,
}

impl StoreTimeBounds {
    /// Computes bounds from a `date` that the store generated between `sent` and `received`. The
    /// date may lag the store's true time by up to `margin`.
    pub fn from_date(date: WallTime, margin: Duration, sent: BootTime, received: BootTime) -> Self {
        // The date may have been generated as early as `sent`, so add the whole round trip.
        let at_most = date.plus(margin).plus(received.since(sent));
        Self { at_least: date, at_most, at: received, is_confirmed: true }
    }

    /// Advances the bounds to `now` using our own clock.
    ///
    /// To allow for drift, the upper bound advances by an extra [`max_drift`], and the lower bound
    /// advances an eighth slower than our clock, which covers the same difference in rates. If the
    /// lower bound kept pace with our clock, it could overtake the store's time and end leases
    /// early.
    ///
    /// Returns `None` if the bounds are older than `MAX_EXTRAPOLATION`. The caller then has to ask
    /// the store again.
    pub fn extrapolate_to(self, now: BootTime) -> Option<Self> {
        let elapsed = now.since(self.at);
        if elapsed >= MAX_EXTRAPOLATION {
            return None;
        }
        Some(Self {
            at_least: self.at_least.plus(elapsed - elapsed / LOSS_DIVISOR),
            at_most: self.at_most.plus(elapsed + max_drift(elapsed)),
            // If `now` is before `at`, the bounds haven't moved, and still hold only at `at`.
            at: now.max(self.at),
            is_confirmed: self.is_confirmed,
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
            is_confirmed: true,
        };

        let elapsed = MAX_EXTRAPOLATION - Duration::from_millis(1);
        let now = probe.extrapolate_to(probe.at.plus(elapsed)).unwrap();
        assert!(now.at_least <= start.plus(elapsed.mul_f64(0.9 / 1.02)), "{now:?}");
        assert!(now.at_most >= start.plus(elapsed.mul_f64(1.02 / 0.9)), "{now:?}");

        assert_eq!(probe.extrapolate_to(probe.at.plus(MAX_EXTRAPOLATION)), None);
    }
}
