//! How long an acquisition keeps trying while the store fails.
//!
//! A caller who waits "for ever" means to wait for a holder, not for a store that is down. So even
//! that wait ends with an error after an outage of 30 to 45 seconds. An acquisition with a deadline
//! tries until then, and one that does not wait tries four times, or for a few seconds if the
//! store throttles it.

use std::time::Duration;

use crate::machine::io::{AcquireRequest, Wait};
use crate::storage::is_throttled;
use crate::types::backoff::THROTTLING_RETRY_TIMEOUT;
use crate::types::error::Error;
use crate::types::time::BootTime;

/// The bounds of [`tolerated_outage`]. The lower one lets a short TTL, with its short timeouts,
/// ride out a brief outage. The upper one keeps a long TTL from hiding a dead store for hours.
const MIN_OUTAGE: Duration = Duration::from_secs(30);
const MAX_OUTAGE: Duration = Duration::from_secs(45);

/// An acquisition that does not wait gives up at this many failures in a row. For those that go on,
/// it is the point at which we log a warning. A few attempts get past a stray error, and still
/// answer within moments.
pub(super) const MAX_TRY_FAILURES: u32 = 4;
/// The point of that warning while the store throttles. A store that accepts one write a second
/// refuses several quick attempts in ordinary use, but hardly ever this many.
pub(super) const THROTTLED_FAILURES_TO_REPORT: u32 = 12;

/// The requests that have failed in a row, since an acquisition last heard from the store.
#[derive(Clone, Copy, Debug)]
pub(in crate::machine) struct FailureStreak {
    since: BootTime,
    failures: u32,
    /// Whether the store has throttled the last of them.
    is_throttled: bool,
}

impl FailureStreak {
    /// An outage that began at `since`. No failure is counted yet: `on_failure` does that, also for
    /// the first.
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
                let is_patient =
                    self.is_throttled && retry_at.since(self.since) < THROTTLING_RETRY_TIMEOUT;
                self.failures >= MAX_TRY_FAILURES && !is_patient
            }
            // No attempt is left before the deadline, so waiting for it would only delay the error.
            Wait::Until(deadline) => retry_at >= deadline,
            Wait::Forever => {
                // A waiter in a hand-off queue is measured by the streak of its predecessor, which
                // may have begun before that waiter arrived.
                let outage_start = self.since.max(request.since.boot);
                now.since(outage_start) >= tolerated_outage(request)
            }
        }
    }
}

/// How long a wait without a deadline tolerates a store that fails or does not answer: the timeouts of
/// two requests, within bounds.
pub(super) fn tolerated_outage(request: &AcquireRequest) -> Duration {
    (request.config.request_timeout * 2).clamp(MIN_OUTAGE, MAX_OUTAGE)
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
