//! Real time, as used by the processes under test.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[allow(clippy::disallowed_methods, reason = "real processes, real time, no suspend")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Returns microseconds since 1970, which is also the unit of a new record's first token.
#[allow(clippy::disallowed_methods, reason = "real processes, real time")]
pub(crate) fn wall_micros() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Polls until `is` returns true. Returns false if `timeout` elapses first.
pub(crate) fn wait_until(timeout: Duration, mut is: impl FnMut() -> bool) -> bool {
    let end = now() + timeout;
    loop {
        if is() {
            return true;
        }
        if now() >= end {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}
