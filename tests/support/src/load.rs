//! Real times that fit the machine. A lease of a second ends on a busy one, for want of the processor.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

/// `time`, and a second more for each runnable process per core beyond the four of the tests themselves.
///
/// The addition is at most 8 s, and the same for a whole process. `LEASELOCK_TEST_SLACK` sets it, in seconds.
pub fn fitted(time: Duration) -> Duration {
    static SLACK: LazyLock<u64> = LazyLock::new(|| match std::env::var("LEASELOCK_TEST_SLACK") {
        Ok(text) => text.parse().expect("LEASELOCK_TEST_SLACK is a whole number of seconds"),
        Err(_) => load_per_core().unwrap_or(0).saturating_sub(4).min(8),
    });
    time + Duration::from_secs(*SLACK)
}

/// [`fitted`], of whole seconds.
pub fn fitted_seconds(seconds: u64) -> Duration {
    fitted(Duration::from_secs(seconds))
}

/// [`fitted_seconds`] as an argument of a command, such as `2s`.
pub fn fitted_text(seconds: u64) -> &'static str {
    format!("{}s", fitted_seconds(seconds).as_secs()).leak()
}

/// The average of the last minute. Both files describe the whole machine, also in a container.
fn load_per_core() -> Option<u64> {
    let load: u64 = fs::read_to_string("/proc/loadavg").ok()?.split('.').next()?.parse().ok()?;
    load.checked_div(fs::read_to_string("/proc/stat").ok()?.matches("\ncpu").count() as u64)
}
