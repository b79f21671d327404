//! How long a response of one store may take.
//!
//! No fixed timeout suits every store. A slow link would never deliver a response in time, and a fast one
//! would waste the whole limit on a lost packet. So the timeout follows the store's response times, like
//! TCP's retransmission timer (RFC 6298): it doubles when it was too short, and falls slowly.

use std::time::Duration;

use crate::runtime::mutex::Mutex;

/// The first and the shortest timeout. It applies while responses take less than a third of it.
pub(crate) const MIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times longer than the last response the next one may take.
const MARGIN: u32 = 3;

#[derive(Debug)]
pub(super) struct AdaptiveTimeout(Mutex<ResponseTime>);

#[derive(Clone, Copy, Debug)]
struct ResponseTime {
    limit: Duration,
    /// The average, in which a response counts an eighth, as in TCP. `None` before the first response.
    average: Option<Duration>,
}

impl Default for AdaptiveTimeout {
    fn default() -> Self {
        Self(Mutex::new(ResponseTime { limit: MIN_TIMEOUT, average: None }))
    }
}

impl AdaptiveTimeout {
    /// How long to wait for the next response.
    pub(super) fn limit(&self) -> Duration {
        self.0.lock().limit
    }

    /// How long a response usually takes; zero before the first.
    pub(super) fn average(&self) -> Duration {
        self.0.lock().average.unwrap_or_default()
    }

    /// Records that a response took this long.
    pub(super) fn responded(&self, took: Duration) {
        self.change(|times| {
            let ResponseTime { limit, average } = *times;
            times.limit = (limit - limit / 8).max(took.saturating_mul(MARGIN)).max(MIN_TIMEOUT);
            times.average = Some(average.map_or(took, |average| average - average / 8 + took / 8));
        });
    }

    /// Records that no response came within this time.
    pub(super) fn timed_out(&self, after: Duration) {
        // Several requests may have timed out together: they must not double the limit more than once.
        self.change(|times| times.limit = times.limit.max(after.saturating_mul(2)));
    }

    fn change(&self, change: impl FnOnce(&mut ResponseTime)) {
        change(&mut self.0.lock());
    }
}

/// The timeout of one attempt within `limit`. It is the whole limit if no longer attempt could follow.
pub(super) fn attempt_within(limit: Duration, adaptive: Duration) -> Duration {
    if limit <= adaptive.saturating_mul(2) { limit } else { adaptive }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_secs(6);

    #[test]
    fn slow_store_succeeds_at_the_second_attempt() {
        let timeout = AdaptiveTimeout::default();
        timeout.timed_out(timeout.limit());
        assert!(timeout.limit() > SLOW);
        timeout.responded(SLOW);
        assert_eq!(timeout.limit(), SLOW * MARGIN);
    }

    #[test]
    fn simultaneous_timeouts_count_once() {
        let timeout = AdaptiveTimeout::default();
        for _ in 0..8 {
            timeout.timed_out(MIN_TIMEOUT);
        }
        assert_eq!(timeout.limit(), MIN_TIMEOUT * 2);
    }

    #[test]
    fn timeout_falls_slowly_after_quick_responses() {
        let timeout = AdaptiveTimeout::default();
        timeout.responded(SLOW);
        timeout.responded(Duration::from_millis(1));
        assert!(timeout.limit() > SLOW);
        for _ in 0..32 {
            timeout.responded(Duration::from_millis(1));
        }
        assert_eq!(timeout.limit(), MIN_TIMEOUT);
    }
}
