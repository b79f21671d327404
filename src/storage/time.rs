//! The store's clock: from the `Date` of its responses, from its file system, or from a scratch object.

use std::time::Duration;

use object_store::PutMode;

use crate::runtime::clock::{BootTime, WallTime, timeout};
use crate::runtime::mutex::Mutex;
use crate::storage::{Backend, RecordStore, last_modified, uncached};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::time::micros;

/// The resolution of `Date`: whole seconds.
pub(crate) const RESOLUTION: Duration = Duration::from_secs(1);
/// How much the clocks of a store's front ends and of its storage may differ.
pub(crate) const TOLERANCE: Duration = Duration::from_secs(2);
/// How long the store-clock rule stays off after front ends disagreed.
const DISTRUST: Duration = Duration::from_secs(60 * 60);
/// How fast our clock and the store's clock may drift apart: one part in a thousand.
const DRIFT: u32 = 1000;
/// Readings of our wall clock are rounded to a microsecond.
const WALL_TICK: Duration = Duration::from_micros(1);
/// How long a probe can stand in for further ones.
const PROBE_KEPT: Duration = Duration::from_secs(30);

/// Bounds of the store's time at one reading of our clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct StoreTimeBounds {
    /// The store's time was at least this.
    pub at_least: WallTime,
    /// The store's time was at most this.
    pub at_most: WallTime,
    /// The reading of our clock.
    pub at: BootTime,
}

impl StoreTimeBounds {
    /// Extrapolates a probe by our clock, unless it is too old.
    ///
    /// **Invariant.** The store's time lies between the bounds as long as the rates of our clock and the
    /// store's clock differ by at most 13 %, as promise 3 requires. The lower bound runs slower than that, by
    /// an eighth, and the upper bound faster, by a seventh. A lower bound ahead of the store's time would end
    /// leases early.
    pub fn extrapolate_to(self, now: BootTime) -> Option<Self> {
        let passed = now.since(self.at);
        (passed < PROBE_KEPT).then(|| Self {
            at_least: self.at_least.plus(passed - passed / 8),
            at_most: self.at_most.plus(passed + passed / 7),
            at: now.max(self.at),
        })
    }
}

impl RecordStore {
    /// How much to add to an age by the store's clock, because of the resolution of its timestamps and the
    /// differences between its machines.
    pub(crate) fn time_margin(&self) -> Duration {
        match &self.backend {
            Backend::Cloud { .. } | Backend::Custom => RESOLUTION + TOLERANCE,
            Backend::Directory(directory) if directory.tick() >= RESOLUTION => directory.tick(),
            // Timestamps with fractions of a second are all rounded down alike, by a negligible time.
            Backend::Directory(_) | Backend::Memory => Duration::ZERO,
        }
    }

    /// The store's time from a response. Without one, the store's time if it costs no request.
    pub(crate) async fn time_without_request(
        &self,
        from_response: Option<StoreTimeBounds>,
        limit: Duration,
    ) -> Option<StoreTimeBounds> {
        match from_response {
            None if !matches!(self.backend, Backend::Custom) => self.fetch_time(limit).await,
            now => now,
        }
    }

    /// Asks the store for its time, which may cost requests. `None` if only its responses show the time.
    pub(crate) async fn fetch_time(&self, limit: Duration) -> Option<StoreTimeBounds> {
        let asked = self.clock.now();
        // The thread may be interrupted between any two readings.
        let note = |stamp, tick| self.time.note(stamp, tick, asked.boot, self.clock.now().boot);
        match &self.backend {
            Backend::Cloud { .. } => None,
            Backend::Memory => note(asked.wall, WALL_TICK),
            Backend::Directory(directory) => {
                let time = timeout(&*self.clock, limit, directory.store_time()).await.ok()?;
                let time =
                    time.inspect_err(|error| tracing::debug!(%error, "no time of the store"));
                note(WallTime::from_micros(time.ok()?.timestamp_micros()), directory.tick())
            }
            Backend::Custom => {
                let kept = self.time.0.lock().behind;
                if let Some(now) = kept.and_then(|kept| kept.extrapolate_to(asked.boot)) {
                    return Some(now);
                }
                let now = Box::pin(self.probe_time(limit)).await.ok()?;
                let now = self.time.note(now.at_least, RESOLUTION, asked.boot, now.at);
                self.time.0.lock().behind =
                    now.filter(|now| now.at_most.plus(TOLERANCE) < asked.wall);
                now
            }
        }
    }

    /// Writes a scratch object, and returns the store's time from its `Last-Modified`.
    ///
    /// # Errors
    /// The object cannot be written or read, or has no `Last-Modified`.
    pub(crate) async fn probe_time(&self, limit: Duration) -> Result<StoreTimeBounds> {
        let key = self.scratch().join(format!("time-{:032x}", self.rng.bits()));
        let (sent, body) = (self.clock.now().boot, "what time is it?\n".into());
        // The read decides, whatever the write returned: no other process writes this object (hazard H1).
        let written = self.put(&key, body, PutMode::Create, uncached("text/plain"), limit).await;
        let read = self.get(&key, None, 1024, limit).await;
        let at = self.clock.now().boot;
        self.delete(&key, limit).await;
        // If both requests failed, the failed write is the reason.
        let object = read.map_err(|failure| written.err().unwrap_or(failure).into_error(&key))?;
        let at_least = last_modified(&object.meta).ok_or_else(|| {
            Error::new(ErrorKind::Unavailable, "the store does not say when an object was written")
        })?;
        Ok(StoreTimeBounds {
            at_least,
            at_most: at_least.plus(RESOLUTION).plus(at.since(sent)),
            at,
        })
    }
}

/// Compares all dates that a store sends. If they cannot all come from one clock, its front ends disagree,
/// and this process ignores the store's time for an hour (hazard H24).
#[derive(Debug, Default)]
pub(crate) struct StoreClock(Mutex<ClockState>);

#[derive(Debug, Default)]
struct ClockState {
    /// Bounds for the store's time minus our monotonic clock, in microseconds, and when they were learned.
    offset: Option<(i64, i64, BootTime)>,
    disagreed: Option<BootTime>,
    /// The last probe, if our wall clock was ahead of it. Each lease may then look expired, and each poll would probe.
    behind: Option<StoreTimeBounds>,
}

impl StoreClock {
    /// Notes a `date` that the store sent between `sent` and `received`, rounded down to `resolution`.
    /// Returns `None` while front ends disagree.
    pub(crate) fn note(
        &self,
        date: WallTime,
        resolution: Duration,
        sent: BootTime,
        received: BootTime,
    ) -> Option<StoreTimeBounds> {
        let mut state = self.0.lock();
        let at_most = date.plus(resolution).plus(received.since(sent));
        // All these times are truncated to microseconds. The truncation must not look like a disagreement.
        let (mut low, mut high) = (offset(date, received) - 1, offset(at_most, received) + 1);
        if let Some((old_low, old_high, at)) = state.offset {
            let drift = micros(received.since(at) / DRIFT);
            let (both_low, both_high) = (low.max(old_low - drift), high.min(old_high + drift));
            if both_low <= both_high {
                (low, high) = (both_low, both_high);
            } else {
                tracing::warn!(
                    apart_us = both_low - both_high,
                    "the store's front ends disagree about the time: ignoring the store's clock for an hour"
                );
                state.disagreed = Some(received);
            }
        }
        state.offset = Some((low, high, received));
        let trusted = state.disagreed.is_none_or(|at| received.since(at) > DISTRUST);
        trusted.then_some(StoreTimeBounds { at_least: date, at_most, at: received })
    }
}

fn offset(wall: WallTime, boot: BootTime) -> i64 {
    wall.micros().saturating_sub(micros(boot.since_origin()))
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

    #[test]
    fn response_bounds_the_time_from_both_sides() {
        let now = StoreClock::default().note(date(1000), RESOLUTION, boot(500), boot(700)).unwrap();
        assert_eq!(now.at_least, date(1000));
        assert_eq!(now.at_most, WallTime::from_micros(1_001_200_000));
        assert_eq!(now.at, boot(700));
    }

    #[test]
    fn dates_from_one_clock_always_agree() {
        let clock = StoreClock::default();
        for step in 0..1000_u64 {
            let at = step * 37;
            // The store's clock is 5,000.4 s ahead of ours.
            let stamp = date((5_000_400 + at as i64) / 1000);
            assert!(clock.note(stamp, RESOLUTION, boot(at), boot(at + 3)).is_some(), "{step}");
        }
    }

    #[test]
    fn truncation_is_no_disagreement() {
        for ahead in (0..1_000).step_by(100) {
            let clock = StoreClock::default();
            // A clock with microseconds, less than one of them ahead of ours, read between two readings of
            // ours.
            for read in (1_000..50_000).step_by(370) {
                let (sent, received) = (read - read % 7 * 60, read + read % 11 * 30);
                let date = WallTime::from_micros((read + ahead) as i64 / 1_000);
                let [sent, received] =
                    [sent, received].map(|at| BootTime::new(Duration::from_nanos(at)));
                let now = clock.note(date, Duration::from_micros(1), sent, received);
                assert!(now.is_some(), "read at {read} ns, {ahead} ns ahead");
            }
        }
    }

    #[test]
    fn store_clock_is_ignored_for_an_hour_after_a_disagreement() {
        let clock = StoreClock::default();
        assert!(clock.note(date(1000), RESOLUTION, boot(0), boot(10)).is_some());
        assert!(clock.note(date(1009), RESOLUTION, boot(100), boot(110)).is_none());
        assert!(clock.note(date(1009), RESOLUTION, boot(200), boot(210)).is_none());
        let later = 2 * 60 * 60 * 1000;
        assert!(clock.note(date(1009 + 7200), RESOLUTION, boot(later), boot(later + 10)).is_some());
    }

    #[test]
    fn slow_drift_is_no_disagreement() {
        let clock = StoreClock::default();
        assert!(clock.note(date(0), RESOLUTION, boot(0), boot(1)).is_some());
        // Ten hours later, the store's clock is 20 s further ahead of ours.
        let later = 36_000_000;
        assert!(clock.note(date(36_020), RESOLUTION, boot(later), boot(later + 1)).is_some());
    }
}
