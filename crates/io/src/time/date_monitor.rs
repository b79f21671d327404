//! Derives bounds on the store's clock from the dates it reports, and decides whether to trust
//! them.
//!
//! A contender may take over a lease without watching it for a whole TTL if the store's own clock
//! shows that the last renewal is old enough. But a store consists of many hosts, whose dates are
//! rounded and often lag. We define *the store's time* as that of the host that is furthest ahead,
//! and assume that every date is less than [`DATE_MARGIN`] behind it. This has three consequences:
//!
//! - Each date gives a lower and an upper bound on the store's time: [`StoreTimeBounds`].
//! - The difference between two dates overstates an age by less than the margin, so a contender
//!   waits that much longer.
//! - Dates that disagree by more than the margin show that the assumption is wrong for this store,
//!   so a live lease could look expired. [`DateMonitor`] detects this.

use std::time::Duration;

use proto::storage::StoreTimeBounds;
use proto::types::time::micros;

use crate::runtime::clock::BootTime;
#[cfg(any(test, feature = "__http", feature = "__internals"))]
use crate::runtime::clock::WallTime;
use crate::runtime::log_queue::log_later;
use crate::runtime::mutex::Mutex;

/// The resolution of the `Date` and `Last-Modified` headers.
pub(super) const RESOLUTION: Duration = Duration::from_secs(1);
/// How far the clock that produces a date may lag behind the store's time.
///
/// The worst case we know of is 2 s. S3 rounds the dates of successful responses up, which puts
/// them a second ahead, while the dates of its errors are up to a second old (recordings from
/// google/go-cloud, 2026). The third second allows for anything that those few recordings missed.
///
/// A larger value would delay every takeover based on the store's clock. A smaller one would make
/// us distrust the clocks of healthy stores.
const MAX_LAG: Duration = Duration::from_secs(3);
/// How far a bucket's `Date` or `Last-Modified` may lag behind the store's time.
pub(super) const DATE_MARGIN: Duration = RESOLUTION.saturating_add(MAX_LAG);
/// How long to ignore the store's clock after its dates contradict each other. This is a judgment
/// call: a shorter period might end before we hit the faulty front end again, and a longer one
/// keeps takeovers slow after a one-off clock adjustment.
const DISTRUST_FOR: Duration = Duration::from_hours(1);
/// Our clock and the store's may drift apart by one part in this many, which is well above the
/// drift of ordinary clocks. Allowing more would hide real disagreements. Allowing less only risks
/// a false alarm, which slows takeovers.
const DRIFT_DIVISOR: u32 = 1000;

/// Checks that all of a store's dates are consistent with a single clock, within their margin
/// (hazard H24).
///
/// Each date implies a range for the offset between the store's clock and our monotonic clock. With
/// a single clock, all these ranges overlap, allowing for slow drift. If a new range doesn't, the
/// store's hosts disagree too much or its clock was adjusted, and we ignore its time for an hour.
/// Takeovers still work during that hour, but contenders must watch a lease for its whole TTL.
#[derive(Debug, Default)]
pub struct DateMonitor {
    state: Mutex<MonitorState>,
}

#[derive(Debug, Default)]
struct MonitorState {
    /// The offsets that are consistent with every date since the last disagreement.
    offset: Option<OffsetRange>,
    last_disagreement: Option<BootTime>,
}

/// Bounds on the store's time minus our monotonic clock, in microseconds.
#[derive(Clone, Copy, Debug)]
struct OffsetRange {
    low: i64,
    high: i64,
    /// The instant at which these bounds applied.
    at: BootTime,
}

impl DateMonitor {
    /// Records a response's `Date`, given when the request was `sent` and the response `received`.
    /// Returns unconfirmed bounds on the store's time, or `None` while we distrust its clock.
    #[cfg(any(feature = "__http", feature = "__internals"))]
    pub fn on_response(
        &self,
        date: WallTime,
        sent: BootTime,
        received: BootTime,
    ) -> Option<StoreTimeBounds> {
        let now = StoreTimeBounds::from_date(date, DATE_MARGIN, sent, received);
        self.observe(now).then_some(StoreTimeBounds { is_confirmed: false, ..now })
    }

    /// Records the `bounds` derived from one date. Returns whether we trust the store's clock.
    pub(super) fn observe(&self, bounds: StoreTimeBounds) -> bool {
        let now = bounds.at;
        let mut state = self.state.lock();
        let mut offset = OffsetRange::from_bounds(bounds);
        if let Some(earlier) = state.offset {
            let common = offset.intersect(earlier);
            // Keep only the overlap. Each date then narrows the range, so that we can detect
            // smaller disagreements.
            if common.low <= common.high {
                offset = common;
            } else {
                // Warn only when we stop trusting the clock, not on every contradictory response.
                if state.is_trusted(now) {
                    log_later!(
                        WARN,
                        apart_us = common.low - common.high,
                        "the store's dates contradict each other: ignoring its clock for an hour, \
                         so takeovers are slower, retention periods do not end, and nothing is \
                         pruned"
                    );
                }
                // Start over from the new date. If this was a one-off clock adjustment, later dates
                // will agree with it and we'll eventually trust the clock again.
                state.last_disagreement = Some(now);
            }
        }
        state.offset = Some(offset);
        state.is_trusted(now)
    }
}

impl MonitorState {
    /// Whether `DISTRUST_FOR` has passed since the last disagreement, if any. One consistent date
    /// isn't enough: it may come from the same faulty host, and could make a live lease look
    /// expired.
    fn is_trusted(&self, now: BootTime) -> bool {
        self.last_disagreement.is_none_or(|at| now.since(at) > DISTRUST_FOR)
    }
}

impl OffsetRange {
    /// Returns the offsets between the store's clock and ours that are consistent with one date.
    /// Offsets stay nearly constant, so unlike times they can be compared across responses.
    fn from_bounds(bounds: StoreTimeBounds) -> Self {
        let our_time = micros(bounds.at.since_origin());
        // Widen by a microsecond on each side, since all these times were truncated to
        // microseconds. Otherwise truncation would look like a disagreement on a store whose dates
        // are that precise.
        Self {
            low: bounds.at_least.micros().saturating_sub(our_time) - 1,
            high: bounds.at_most.micros().saturating_sub(our_time) + 1,
            at: bounds.at,
        }
    }

    /// Returns the offsets in both ranges. If there are none, `low` is greater than `high`.
    fn intersect(self, earlier: Self) -> Self {
        // Widen the earlier range according to its age. No two clocks run at the same rate, so
        // every long-running process would otherwise see a disagreement eventually.
        let drift = micros(self.at.since(earlier.at) / DRIFT_DIVISOR);
        Self {
            low: self.low.max(earlier.low - drift),
            high: self.high.min(earlier.high + drift),
            at: self.at,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(millis: u64) -> BootTime {
        BootTime::new(Duration::from_millis(millis))
    }

    fn date(seconds: i64) -> WallTime {
        WallTime::from_micros(seconds * 1_000_000)
    }

    /// Returns the bounds for a response dated `seconds` that took 10 ms.
    fn response(seconds: i64, sent_millis: u64) -> StoreTimeBounds {
        let (sent, received) = (boot(sent_millis), boot(sent_millis + 10));
        StoreTimeBounds::from_date(date(seconds), DATE_MARGIN, sent, received)
    }

    #[test]
    fn response_bounds_the_time_from_both_sides() {
        let now = response(1000, 500);
        assert_eq!(now.at_least, date(1000));
        assert_eq!(now.at_most, WallTime::from_micros(1_004_010_000));
        assert_eq!(now.at, boot(510));
    }

    /// Returns how many of 1,000 responses are trusted if every other one lags by `lag_millis`.
    fn believed_with_lag(lag_millis: i64) -> usize {
        let monitor = DateMonitor::default();
        let mut believed = 0;
        for step in 0..1000 {
            // The store's clock is 5,000.4 s ahead of ours.
            let sent = step * 37;
            let shown = 5_000_400 + sent - step % 2 * lag_millis;
            if monitor.observe(response(shown / 1000, sent as u64)) {
                believed += 1;
            }
        }
        believed
    }

    #[test]
    fn dates_may_lag_by_what_the_margin_covers_and_no_more() {
        for lag in [0, 1000, 2000, 3000] {
            assert_eq!(believed_with_lag(lag), 1000, "{lag} ms");
        }
        assert!(believed_with_lag(3200) < 100);
    }

    #[test]
    fn truncation_is_no_disagreement() {
        for ahead in (0..1_000).step_by(100) {
            let monitor = DateMonitor::default();
            // The store's clock has microsecond resolution, is less than a microsecond ahead of
            // ours, and is read between two of our timestamps.
            for read in (1_000..50_000).step_by(370) {
                let (sent, received) = (read - read % 7 * 60, read + read % 11 * 30);
                let date = WallTime::from_micros((read + ahead) as i64 / 1_000);
                let [sent, received] =
                    [sent, received].map(|at| BootTime::new(Duration::from_nanos(at)));
                let tick = Duration::from_micros(1);
                let bounds = StoreTimeBounds::from_date(date, tick, sent, received);
                assert!(monitor.observe(bounds), "read at {read} ns, {ahead} ns ahead");
            }
        }
    }

    #[test]
    fn store_clock_is_ignored_for_an_hour_after_a_disagreement() {
        let monitor = DateMonitor::default();
        assert!(monitor.observe(response(1000, 0)));
        assert!(!monitor.observe(response(1009, 100)));
        assert!(!monitor.observe(response(1009, 200)));
        assert!(monitor.observe(response(1009 + 7200, 7_200_000)));
    }

    #[test]
    fn slow_drift_is_no_disagreement() {
        let monitor = DateMonitor::default();
        assert!(monitor.observe(response(0, 0)));
        // Ten hours later, the store's clock is 20 s further ahead of ours.
        assert!(monitor.observe(response(36_020, 36_000_000)));
    }
}
