//! Values of options.

use std::ops::RangeInclusive;
use std::time::Duration;

use leaselock::{FencingToken, HolderId};

pub(crate) const DEFAULT_TTL: &str = "30s";
/// The bounds of the library, which checks them only when it takes a lock.
pub(crate) const TTL: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(24 * 60 * 60);

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|error| format!("{error} (such as 30s, 5m, 1h30m)"))
}

/// The pause between two listings, each of which costs requests.
pub(super) fn interval(text: &str) -> Result<Duration, String> {
    let time = Some(duration(text)?).filter(|time| time.as_millis() >= 500);
    time.ok_or_else(|| "at least 500ms is expected".to_owned())
}

/// Empty text usually comes from a shell variable that is not set, and would make different requests look equal.
pub(super) fn not_empty(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("it is empty; check that its variable is set".to_owned());
    }
    Ok(text.to_owned())
}

pub(super) fn holder(text: &str) -> Result<HolderId, String> {
    text.parse().map_err(|error: leaselock::Error| error.to_string())
}

pub(super) fn token(text: &str) -> Result<FencingToken, String> {
    text.parse().map_err(|_| "not a fencing token: a whole number is expected".to_owned())
}
