//! Serialises times and durations in the same formats as the rest of the library's results.

#[cfg(feature = "schedule")]
use std::time::Duration;
use std::time::SystemTime;

use leaselock::clock::WallTime;
use serde::{Serialize, Serializer};

/// Serialises a time as RFC 3339 text, and `None` as null. For `#[serde(serialize_with)]`.
pub(super) fn rfc3339_or_null<S: Serializer>(
    time: &(impl Copy + Into<Option<SystemTime>>),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let time: Option<SystemTime> = (*time).into();
    time.map(WallTime::from).serialize(serializer)
}

/// Serialises a duration as whole milliseconds, and `None` as null. For `#[serde(serialize_with)]`.
#[cfg(feature = "schedule")]
pub(super) fn ms<S: Serializer>(
    duration: &(impl Copy + Into<Option<Duration>>),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let duration: Option<Duration> = (*duration).into();
    duration.map(|duration| duration.as_millis()).serialize(serializer)
}
