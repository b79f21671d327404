//! Durations and timestamps, formatted for people.
//!
//! A record's timestamps come from other hosts' clocks, so every age and remaining time here is an
//! estimate, and must not be used to make decisions.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leaselock::inspect::HolderInfo;

use crate::clock;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Formats a duration, rounded down to at most two units, such as `3m 20s`.
///
/// Anything under a second is `0s`. Seconds are dropped from one hour upwards, and minutes from one
/// day upwards.
pub(crate) fn duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let rounded = match seconds {
        0..HOUR => seconds,
        HOUR..DAY => seconds / MINUTE * MINUTE,
        _ => seconds / HOUR * HOUR,
    };
    exact_duration(Duration::from_secs(rounded))
}

/// Formats a duration without rounding, such as `60days 5s`.
///
/// Days are the largest unit, because a `humantime` month is 30.44 days, which would turn `60days`
/// into an odd mix of units.
pub(crate) fn exact_duration(time: Duration) -> String {
    let days = time.as_secs() / DAY;
    let rest = time - Duration::from_secs(days * DAY);
    match days {
        // Under two days, `humantime` won't use months, and it gets the singular `1day` right.
        0 | 1 => humantime::format_duration(time).to_string(),
        _ if rest.is_zero() => format!("{days}days"),
        _ => format!("{days}days {}", humantime::format_duration(rest)),
    }
}

/// Formats a timestamp such as `2026-11-22T07:09:36Z`.
///
/// The time is clamped to the years 1970 to 9999. `humantime` panics outside that range, and any
/// client of the store could write such a time.
pub(crate) fn rfc3339(time: SystemTime) -> String {
    let end_of_9999 = UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_seconds(time.clamp(UNIX_EPOCH, end_of_9999)).to_string()
}

/// Formats a timestamp with its age, such as `2026-11-22T07:09:36Z (3m 20s ago)`.
pub(crate) fn time_and_age(time: SystemTime) -> String {
    let ago = duration(clock::age(time));
    format!("{} ({ago} ago)", rfc3339(time))
}

/// Estimates the time until the lease expires.
///
/// We prefer the library's estimate, which is available if it knows the store's time. The fallback
/// compares our wall clock with the holder's, so it's off by the skew between them.
pub(crate) fn time_left(holder: &HolderInfo) -> Duration {
    holder.remaining.unwrap_or_else(|| clock::ahead(holder.expires_at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_has_two_units() {
        assert_eq!(duration(Duration::from_millis(900)), "0s");
        assert_eq!(duration(Duration::from_secs(200)), "3m 20s");
        assert_eq!(duration(Duration::from_secs(3_725)), "1h 2m");
        assert_eq!(duration(Duration::from_secs(90_061)), "1day 1h");
    }
}
