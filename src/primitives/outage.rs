//! How long a wait retries while the store fails.

use std::time::Duration;

use crate::machine::Wait;
use crate::runtime::clock::BootTime;
use crate::types::error::{Error, ErrorKind};

/// Since when the store has not answered.
#[derive(Default)]
pub(crate) struct StoreOutage(Option<BootTime>);

impl StoreOutage {
    /// An unlimited wait reports an outage after this time.
    const LONGEST: Duration = Duration::from_secs(30);

    /// Notes a failure. Returns whether it is worth another attempt.
    pub(crate) fn allows_retry(&mut self, error: &Error, now: BootTime, wait: Wait) -> bool {
        error.kind() == ErrorKind::Unavailable
            && match wait {
                Wait::Forever => now.since(*self.0.get_or_insert(now)) < Self::LONGEST,
                limited => !limited.is_over(now),
            }
    }

    pub(crate) fn end(&mut self) {
        self.0 = None;
    }
}
