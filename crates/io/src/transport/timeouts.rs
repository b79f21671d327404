//! Learns the store's latency from each request, and derives timeouts and retry delays from it.
//! [`rtt`](super::rtt) has the estimator.

use std::sync::Arc;
use std::time::Duration;

use proto::storage::USUAL_REQUEST;
use proto::types::backoff::{Backoff, RETRYING};

use crate::transport::error::RequestError;
use crate::transport::{Attempt, CHECK_REQUEST_TIMEOUT, RequestKind, Transport};

/// The longest timeout that is granted in full to the first read-back attempt after a write times
/// out.
///
/// It's capped because the raised estimate also applies to later requests. Otherwise one caller
/// with a very long timeout would make them all slow to detect a lost packet.
const MAX_READ_BACK_TIMEOUT: Duration = Duration::from_secs(60);

impl Transport {
    /// Returns the timeout for one attempt at a read that the caller retries, at most `available`.
    ///
    /// Unlike `attempt_timeout`, this cuts the attempt short even if little time would remain,
    /// because the caller's next attempt gets a fresh timeout.
    pub fn read_attempt_timeout(&self, available: Duration) -> Duration {
        available.min(self.read_rtt.lock().timeout())
    }

    /// Returns the timeout for an optional request that isn't retried. It adapts to the store's
    /// latency, because a fixed timeout would always expire on a slow store.
    pub fn optional_request_timeout(&self) -> Duration {
        self.attempt_timeout(RequestKind::Update, CHECK_REQUEST_TIMEOUT)
    }

    /// Returns the median read latency, or zero before the first read.
    pub fn usual_read_time(&self) -> Duration {
        self.read_rtt.lock().usual().unwrap_or_default()
    }

    /// Whether any read has received a definite response, rather than a timeout or transient error.
    pub fn has_responded(&self) -> bool {
        self.read_rtt.lock().has_responded()
    }

    /// Returns the median write latency, or zero before the first write.
    pub fn usual_write_time(&self) -> Duration {
        self.write_rtt.lock().usual().unwrap_or_default()
    }

    /// Returns the backoff for retrying a failed request.
    ///
    /// The first delay can be as long as a round trip. High-latency stores allow only a few writes
    /// per second to an object, and would just throttle a faster retry.
    pub fn backoff(&self) -> Backoff {
        Backoff::new(RETRYING.at_least(self.usual_read_time()), Arc::clone(&self.rng))
    }

    /// Returns the timeout for one attempt, given the total time `available` to the caller.
    pub(super) fn attempt_timeout(&self, kind: RequestKind, available: Duration) -> Duration {
        // Writes use the larger of the two estimates, because slow reads imply slow writes, but not
        // vice versa. For reads, `USUAL_REQUEST` has no effect, since no estimate is lower.
        let for_writes =
            if kind.is_read() { USUAL_REQUEST } else { self.write_rtt.lock().timeout() };
        let estimate = self.read_rtt.lock().timeout().max(for_writes);

        // Only cut an attempt short if there's time for a longer one afterwards. Otherwise, on a
        // store that has slowed down, two short attempts would fail where one long one would
        // succeed.
        if available <= estimate.saturating_mul(2) { available } else { estimate }
    }

    /// Updates the latency estimate from an attempt.
    ///
    /// Don't call this for large transfers, or this store's locks would poll too rarely and hedge
    /// too late.
    pub(super) fn learn_latency<T>(&self, kind: RequestKind, attempt: &Attempt<T>) {
        let rtt = if kind.is_read() { &self.read_rtt } else { &self.write_rtt };
        match &attempt.result {
            // The store may have slowed down, so double the timeout. Otherwise the next attempt
            // would time out too.
            Err(error) if error.is_timeout() => rtt.lock().on_timeout(attempt.latency),
            // Ignore these. A refused connection or a proxy error returns quickly without the store
            // doing any work, and would make the store seem faster than it is.
            Err(RequestError::Indeterminate(_) | RequestError::NotApplied { .. }) => {}
            // A success or a definite response (such as 304, 404, 412 or 403) is a real round trip.
            _ => rtt.lock().on_response(attempt.latency),
        }
    }

    /// Raises the read timeout for the read-back that follows a timed-out write.
    ///
    /// The link may have become slow. Reads would discover that by timing out and doubling their
    /// timeout, but a lease could expire in the meantime.
    ///
    /// We report a wait of a third of `timeout`, which `on_timeout` doubles to two thirds. Since
    /// that's more than half, [`attempt_timeout`](Self::attempt_timeout) grants the full `timeout`,
    /// up to [`MAX_READ_BACK_TIMEOUT`].
    pub(super) fn extend_read_back_timeout(&self, timeout: Duration) {
        self.read_rtt.lock().on_timeout(timeout.min(MAX_READ_BACK_TIMEOUT) / 3);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Backend;

    #[test]
    fn attempt_is_cut_short_only_if_a_longer_one_can_follow() {
        let transport = Transport::in_memory(Backend::Memory);
        assert_eq!(
            transport.attempt_timeout(RequestKind::Get, USUAL_REQUEST * 2),
            USUAL_REQUEST * 2
        );
        assert_eq!(transport.attempt_timeout(RequestKind::Get, USUAL_REQUEST * 3), USUAL_REQUEST);
    }

    #[test]
    fn read_after_an_unanswered_write_gets_the_whole_timeout() {
        let transport = Transport::in_memory(Backend::Memory);
        let timeout = Duration::from_secs(45);

        transport.extend_read_back_timeout(timeout);

        assert_eq!(transport.attempt_timeout(RequestKind::Get, timeout), timeout);
    }
}
