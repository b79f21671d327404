//! Encodes a [`Record`] as JSON.

use std::borrow::Cow;
use std::time::{Duration, SystemTime};

use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::record::error::out_of_range;
use crate::record::{OwnerEntry, Record, RecordError, TOKENS};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

impl Record {
    /// Encodes the record as JSON. Drops the oldest tenures if the record is too large for its kind.
    ///
    /// # Errors
    /// The record is too large even without history, or a counter is out of its range. No process could read
    /// it.
    pub fn encode(&self) -> Result<Vec<u8>, RecordError> {
        // Only the token can leave its range by a change: all other values were checked when they were read or set.
        if self.token > FencingToken::LAST {
            return Err(RecordError::new("token", out_of_range(self.token, TOKENS)));
        }
        let (limit, mut record) = (self.kind.max_bytes(), Cow::Borrowed(self));
        loop {
            let mut body = serde_json::to_vec(&record)
                .map_err(|cause| RecordError::new("", format!("not JSON: {cause}")))?;
            if body.len() <= limit {
                // The bytes stay in memory while the lock is held, and some stores keep them as well.
                body.shrink_to_fit();
                return Ok(body);
            }
            if record.history.is_empty() {
                return Err(RecordError::oversized(body.len(), limit));
            }
            record.to_mut().history.remove(0);
        }
    }
}

impl Serialize for OwnerEntry {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("label", &self.label)?;
        map.serialize_entry("host", &self.host)?;
        self.pid.iter().try_for_each(|pid| map.serialize_entry("pid", pid))?;
        self.note.iter().try_for_each(|note| map.serialize_entry("note", note))?;
        self.unknown.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.end()
    }
}

/// RFC 3339, or null.
pub(crate) fn rfc3339_or_null<S: Serializer>(
    at: &(impl Copy + Into<Option<SystemTime>>),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    (*at).into().map(WallTime::from).serialize(serializer)
}

/// Milliseconds, or null.
pub(crate) fn ms<S: Serializer>(
    time: &(impl Copy + Into<Option<Duration>>),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    (*time).into().map(|time| time.as_millis()).serialize(serializer)
}

/// Any serialisable view as indented JSON.
pub(crate) fn to_pretty_json(view: &impl Serialize) -> String {
    serde_json::to_string_pretty(view).unwrap_or_else(|error| format!("{{\"error\": \"{error}\"}}"))
}
