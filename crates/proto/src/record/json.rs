//! Helpers for writing JSON, shared by records and by the views that `inspect` returns.

use std::time::{Duration, SystemTime};

use serde::{Serialize, Serializer};

use crate::types::time::WallTime;

/// The fields of a JSON object that this version does not know.
///
/// A newer version may have written them, so we keep them and write them back unchanged.
pub(super) type UnknownFields = serde_json::Map<String, serde_json::Value>;

/// Serialises a time as RFC 3339 text, and `None` as null. For `#[serde(serialize_with)]`.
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

/// For `#[serde(skip_serializing_if)]`.
pub fn is_zero(count: &u32) -> bool {
    *count == 0
}
