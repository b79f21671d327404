//! Decides how long a wait keeps retrying while the store is failing.
//!
//! An *outage* is an unbroken series of transient errors. A wait with a deadline retries until that
//! deadline. A wait without one gives up after [`MAX_OUTAGE`], rather than hang silently for as
//! long as the store is down.

use std::time::Duration;

use leaselock_io::runtime::clock::BootTime;
use proto::machine::Wait;
use proto::types::error::Error;

/// How long an outage must last before a wait without a deadline reports it.
const MAX_OUTAGE: Duration = Duration::from_secs(30);

/// Tracks the current outage, if any, for one wait.
#[derive(Debug, Default)]
pub(crate) struct StoreOutage {
    /// When the outage's first error was seen. Only used by waits without a deadline.
    since: Option<BootTime>,
}

/// What a wait should do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterFailure {
    Retry,
    GiveUp,
}

impl StoreOutage {
    /// Records a failed request, and decides whether `wait` should continue.
    pub(crate) fn on_failure(&mut self, error: &Error, now: BootTime, wait: Wait) -> AfterFailure {
        // A permanent error, such as a denied permission, would just recur.
        if !error.is_transient() {
            return AfterFailure::GiveUp;
        }

        let is_over = match wait {
            Wait::Forever => {
                let since = *self.since.get_or_insert(now);
                now.since(since) >= MAX_OUTAGE
            }
            Wait::Try | Wait::Until(_) => wait.is_over(now),
        };
        if is_over { AfterFailure::GiveUp } else { AfterFailure::Retry }
    }

    /// Ends the outage, so that unrelated errors during a long wait don't count as a single outage.
    pub(crate) fn reset(&mut self) {
        self.since = None;
    }
}

#[cfg(test)]
mod tests {
    use proto::types::error::ErrorKind;

    use super::AfterFailure::{GiveUp, Retry};
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime::new(Duration::from_secs(seconds))
    }

    fn transient() -> Error {
        Error::new(ErrorKind::Unavailable, "no answer")
    }

    #[test]
    fn wait_without_a_deadline_gives_up_after_thirty_seconds_of_errors() {
        let mut outage = StoreOutage::default();
        assert_eq!(outage.on_failure(&transient(), at(100), Wait::Forever), Retry);
        assert_eq!(outage.on_failure(&transient(), at(129), Wait::Forever), Retry);
        assert_eq!(outage.on_failure(&transient(), at(130), Wait::Forever), GiveUp);

        outage.reset();
        assert_eq!(outage.on_failure(&transient(), at(131), Wait::Forever), Retry);
    }

    #[test]
    fn wait_with_a_deadline_retries_until_then() {
        let mut outage = StoreOutage::default();
        let wait = Wait::Until(at(90));
        assert_eq!(outage.on_failure(&transient(), at(0), wait), Retry);
        assert_eq!(outage.on_failure(&transient(), at(89), wait), Retry);
        assert_eq!(outage.on_failure(&transient(), at(90), wait), GiveUp);
    }

    #[test]
    fn permanent_error_is_not_retried() {
        let denied = Error::new(ErrorKind::PermissionDenied, "denied");
        assert_eq!(StoreOutage::default().on_failure(&denied, at(0), Wait::Forever), GiveUp);
    }
}
