//! Decides how long an acquisition keeps retrying while the store is failing.
//!
//! - An acquisition that doesn't wait tries four times, or for a few seconds if the store is
//!   throttling.
//! - An acquisition with a deadline retries until that deadline.
//! - An acquisition that waits "forever" fails after an outage of 30 to 45 seconds. Its caller
//!   meant to wait for a holder, not for a store that is down.

use std::time::Duration;

use crate::machine::io::{AcquireRequest, Wait};
use crate::storage::is_throttled;
use crate::types::backoff::THROTTLING_RETRY_TIMEOUT;
use crate::types::error::Error;
use crate::types::time::BootTime;

/// How many request timeouts [`tolerated_outage`] lasts, within its bounds.
const OUTAGE_REQUEST_TIMEOUTS: u32 = 2;

/// The bounds of [`tolerated_outage`]. The minimum lets a caller with a short TTL, and so short
/// timeouts, ride out a brief outage. The maximum stops a long TTL from hiding a dead store for
/// hours.
const MIN_OUTAGE: Duration = Duration::from_secs(30);
const MAX_OUTAGE: Duration = Duration::from_secs(45);

/// An acquisition that doesn't wait gives up after this many consecutive failures, which is enough
/// to get past a stray error and still answer quickly. If acquisitions keep retrying, we log a
/// warning at this count.
pub(super) const MAX_TRY_FAILURES: u32 = 4;
/// The count at which we log that warning if the store is throttling. A store that accepts one
/// write per second routinely refuses several quick attempts, but hardly ever this many.
pub(super) const THROTTLED_FAILURES_TO_REPORT: u32 = 12;

/// Consecutive failed requests since an acquisition last got a response from the store.
#[derive(Clone, Copy, Debug)]
pub(in crate::machine) struct FailureStreak {
    since: BootTime,
    failures: u32,
    /// Whether the latest failure was due to throttling.
    is_throttled: bool,
}

impl FailureStreak {
    /// Starts an empty streak at `since`. Call `on_failure` for every failure, including the first.
    pub(super) fn starting_at(since: BootTime) -> Self {
        Self { since, failures: 0, is_throttled: false }
    }

    pub(super) fn on_failure(&mut self, error: &Error) {
        self.failures += 1;
        self.is_throttled = is_throttled(error);
    }

    /// Whether `request` should fail now, rather than try again at `retry_at`.
    pub(in crate::machine) fn is_too_long_for(
        self,
        request: &AcquireRequest,
        retry_at: BootTime,
        now: BootTime,
    ) -> bool {
        match request.wait {
            Wait::Try => {
                let tolerates_throttling =
                    self.is_throttled && retry_at.since(self.since) < THROTTLING_RETRY_TIMEOUT;
                self.failures >= MAX_TRY_FAILURES && !tolerates_throttling
            }
            // No attempt is left before the deadline, so waiting would only delay the error.
            Wait::Until(deadline) => retry_at >= deadline,
            Wait::Forever => {
                // A hand-off waiter is judged by its predecessor's streak, which may have started
                // before the waiter arrived.
                let outage_start = self.since.max(request.since.boot);
                now.since(outage_start) >= tolerated_outage(request)
            }
        }
    }
}

/// Returns how long a wait without a deadline tolerates a failing or unresponsive store.
pub(super) fn tolerated_outage(request: &AcquireRequest) -> Duration {
    (request.config.request_timeout * OUTAGE_REQUEST_TIMEOUTS).clamp(MIN_OUTAGE, MAX_OUTAGE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::testing::{START, request};

    fn at(seconds: u64) -> BootTime {
        START.boot.plus(Duration::from_secs(seconds))
    }

    #[test]
    fn wait_without_a_deadline_tolerates_thirty_seconds() {
        let streak = FailureStreak::starting_at(at(0));
        let request = request(1, Wait::Forever);

        assert!(!streak.is_too_long_for(&request, at(31), at(29)));
        assert!(streak.is_too_long_for(&request, at(31), at(30)));
    }

    #[test]
    fn wait_fails_at_once_if_the_next_attempt_would_come_after_its_deadline() {
        let streak = FailureStreak::starting_at(at(0));
        let request = request(1, Wait::Until(at(10)));

        assert!(!streak.is_too_long_for(&request, at(9), at(8)));
        assert!(streak.is_too_long_for(&request, at(10), at(8)));
    }
}
