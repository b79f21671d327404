//! JSON serialisation helpers, shared by records and by the views that `inspect` returns.

use std::time::{Duration, SystemTime};

use serde::{Serialize, Serializer};

use crate::types::time::WallTime;

/// The fields of a JSON object that this version doesn't recognise.
///
/// They may come from a newer version, so we preserve them and write them back unchanged.
pub(super) type UnknownFields = serde_json::Map<String, serde_json::Value>;

/// Serialises a time as an RFC 3339 string, or `None` as null. For `#[serde(serialize_with)]`.
pub fn rfc3339_or_null<S: Serializer>(
    time: &(impl Copy + Into<Option<SystemTime>>),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let time: Option<SystemTime> = (*time).into();
    time.map(WallTime::from).serialize(serializer)
}

/// Serialises a duration as whole milliseconds, and `None` as null. For `#[serde(serialize_with)]`.
pub fn ms<S: Serializer>(
    duration: &(impl Copy + Into<Option<Duration>>),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let duration: Option<Duration> = (*duration).into();
    duration.map(|duration| duration.as_millis()).serialize(serializer)
}

/// Predicate for `#[serde(skip_serializing_if)]` that omits a count of zero.
pub fn is_zero(count: &u32) -> bool {
    *count == 0
}
