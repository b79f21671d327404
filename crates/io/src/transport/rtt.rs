//! An adaptive timeout based on the store's round-trip time, like TCP's retransmission timer (RFC
//! 6298).
//!
//! A fixed timeout wouldn't work. A short one fails every request on a slow link, and a long one
//! wastes the rest of a lease waiting for a lost packet. So the timeout rises immediately when the
//! store is slow or unresponsive, and falls gradually when it speeds up again.
//!
//! We also track the *usual* latency, as a median. With a mean, one request that stalls for seconds
//! would skew the next few dozen estimates, making us hedge too late and poll too rarely.

use std::time::Duration;

use proto::storage::USUAL_REQUEST;

/// The timeout is at least this multiple of the last response's latency. Latency varies, so a
/// smaller margin would time out normal responses from a slow store.
const MARGIN: u32 = 3;
/// A response lowers the timeout by at most its value divided by this. Otherwise one fast response
/// from a mostly slow store would make the following requests time out.
const DECAY_DIVISOR: u32 = 8;
/// How many responses the median covers. It reflects a lasting change after half this many.
const WINDOW: usize = 9;

/// Estimates the latency of one kind of request, such as reads.
#[derive(Debug, Default)]
pub(super) struct RttEstimator {
    /// The timeout before applying the minimum of [`USUAL_REQUEST`].
    timeout: Duration,
    has_responded: bool,
    /// A ring buffer of the most recent latencies.
    recent: [Duration; WINDOW],
    responses: usize,
    /// The median of `recent`.
    usual: Option<Duration>,
}

impl RttEstimator {
    /// Returns how long to wait for the next response, which is at least `USUAL_REQUEST`. Without
    /// that minimum, the timeout would start at zero, and on a fast store any hiccup would fail a
    /// request.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout.max(USUAL_REQUEST)
    }

    /// Returns the median latency, or `None` before the first measurement.
    pub(super) fn usual(&self) -> Option<Duration> {
        self.usual
    }

    pub(super) fn has_responded(&self) -> bool {
        self.has_responded
    }

    /// Records a response that took `latency`. A slow response immediately raises the timeout to
    /// `MARGIN` times its latency, while fast ones lower it gradually.
    pub(super) fn on_response(&mut self, latency: Duration) {
        let decayed = self.timeout - self.timeout / DECAY_DIVISOR;
        self.timeout = decayed.max(latency.saturating_mul(MARGIN));

        self.has_responded = true;
        // Zero latency means that the response came from a cache or a fake, not over a network.
        if latency.is_zero() {
            return;
        }
        self.recent[self.responses % WINDOW] = latency;
        self.responses = self.responses.wrapping_add(1).max(1);
        let mut sorted = self.recent;
        let measured = &mut sorted[..self.responses.min(WINDOW)];
        measured.sort_unstable();
        // With an even count, use the lower middle value, so that the second response corrects a
        // slow first one.
        self.usual = Some(measured[(measured.len() - 1) / 2]);
    }

    /// Records that a request timed out after `waited`, so that the next one waits twice as long.
    pub(super) fn on_timeout(&mut self, waited: Duration) {
        // Double this request's wait rather than the current timeout. Otherwise, if many requests
        // timed out together, each would double it again.
        self.timeout = self.timeout.max(waited.saturating_mul(2));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_secs(6);

    #[test]
    fn slow_store_succeeds_at_the_second_attempt() {
        let mut rtt = RttEstimator::default();
        rtt.on_timeout(rtt.timeout());
        assert!(rtt.timeout() > SLOW);
        rtt.on_response(SLOW);
        assert_eq!(rtt.timeout(), SLOW * MARGIN);
    }

    #[test]
    fn usual_time_ignores_stalls_and_follows_a_lasting_change() {
        let quick = Duration::from_millis(25);
        let mut rtt = RttEstimator::default();
        assert_eq!(rtt.usual(), None);
        rtt.on_response(Duration::ZERO);
        assert_eq!(rtt.usual(), None);
        rtt.on_response(SLOW);
        for _ in 0..WINDOW {
            rtt.on_response(quick);
            assert_eq!(rtt.usual(), Some(quick));
        }
        for _ in 0..WINDOW / 2 {
            rtt.on_response(SLOW);
            assert_eq!(rtt.usual(), Some(quick));
        }
        rtt.on_response(SLOW);
        assert_eq!(rtt.usual(), Some(SLOW));
    }

    #[test]
    fn simultaneous_timeouts_count_once() {
        let mut rtt = RttEstimator::default();
        for _ in 0..8 {
            rtt.on_timeout(USUAL_REQUEST);
        }
        assert_eq!(rtt.timeout(), USUAL_REQUEST * 2);
    }

    #[test]
    fn timeout_falls_slowly_after_quick_responses() {
        let mut rtt = RttEstimator::default();
        rtt.on_response(SLOW);
        rtt.on_response(Duration::from_millis(1));
        assert!(rtt.timeout() > SLOW);
        for _ in 0..32 {
            rtt.on_response(Duration::from_millis(1));
        }
        assert_eq!(rtt.timeout(), USUAL_REQUEST);
    }
}
