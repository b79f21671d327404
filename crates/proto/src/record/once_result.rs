//! What work that runs once leaves behind when it has succeeded.
//!
//! The process that runs the work holds its record like a lock. Its last write replaces its entry
//! by the field `done`, and later callers return that result instead of running the work again.

use std::time::Duration;

use serde::Serialize;

use crate::record::fields::{Decoded, Fields};
use crate::record::holder::HolderEntry;
use crate::record::json::{UnknownFields, ms};
use crate::record::limits::{MAX_RETENTION, MIN_RETENTION};
use crate::record::owner::OwnerEntry;
use crate::record::payload::Payload;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The value that finished work has left for later callers.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub enum StoredResult {
    /// The value that the work returned.
    #[serde(rename = "result")]
    Value(Payload),
    /// The value could not be stored, for this reason. The work is done all the same, and must not
    /// run again.
    #[serde(rename = "result_missing")]
    Missing(String),
}

impl StoredResult {
    /// The value, unless it is missing.
    pub fn value(&self) -> Option<&Payload> {
        match self {
            Self::Value(value) => Some(value),
            Self::Missing(_) => None,
        }
    }
}

/// The field `done` of a record: a run that has succeeded.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct OnceResult {
    /// What the work returned.
    #[serde(flatten)]
    pub result: StoredResult,
    /// The digest of the request for which the work ran, if the runner gave one. It reveals a
    /// caller that uses the same key for another request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The runner's schedule, if it had one, as text for people. It reveals two jobs that share a key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// When the result was recorded, by the runner's wall clock.
    pub at: WallTime,
    /// The `Last-Modified` time of an earlier version of the record that had this result already. Only
    /// a result with a retention needs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    stamped_at: Option<WallTime>,
    /// The fencing token of the run.
    pub token: FencingToken,
    /// The runner's description.
    pub owner: OwnerEntry,
    /// How long the result is valid, by the store's clock. After that the work may run again.
    /// `None` means forever.
    #[serde(
        rename = "retention_ms",
        serialize_with = "ms",
        skip_serializing_if = "Option::is_none"
    )]
    pub retention: Option<Duration>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl OnceResult {
    /// The result that the holder of the entry `runner` records at `at`.
    pub fn new(
        runner: &HolderEntry,
        result: StoredResult,
        fingerprint: Option<String>,
        schedule: Option<String>,
        retention: Option<Duration>,
        at: WallTime,
    ) -> Self {
        Self {
            result,
            fingerprint,
            schedule,
            at,
            stamped_at: None,
            token: runner.token,
            owner: runner.owner.clone().without_note(),
            retention,
            unknown: UnknownFields::new(),
        }
    }

    /// The earliest known time, by the store's clock, at which the record had this result. Its
    /// retention counts from then. `last_modified` is the record's own `Last-Modified` time.
    pub(crate) fn written_by_store(&self, last_modified: WallTime) -> WallTime {
        self.stamped_at.map_or(last_modified, |saved| saved.min(last_modified))
    }

    /// Whether another write of the record would make the retention start again.
    pub(crate) fn needs_last_modified(&self) -> bool {
        self.retention.is_some() && self.stamped_at.is_none()
    }

    /// Saves the record's `Last-Modified` time, unless there is an earlier one or no retention.
    pub(super) fn save_last_modified(&mut self, last_modified: WallTime) {
        if self.needs_last_modified() {
            self.stamped_at = Some(last_modified);
        }
    }

    pub(super) fn has_unknown_fields(&self) -> bool {
        !self.unknown.is_empty()
    }

    /// Reads the field `done` of a record whose token is `counter`.
    pub(super) fn decode(mut fields: Fields, counter: FencingToken) -> Decoded<Self> {
        let result = match fields.optional("result_missing", Fields::free_text)? {
            Some(reason) => StoredResult::Missing(reason),
            // Null is a result like any other here: it is what work without a value returns.
            None => StoredResult::Value(fields.payload("result")?),
        };
        Ok(Self {
            result,
            fingerprint: fields.optional("fingerprint", Fields::word)?,
            schedule: fields.optional("schedule", Fields::free_text)?,
            at: fields.time("at")?,
            stamped_at: fields.optional("stamped_at", Fields::time)?,
            token: fields.token_up_to("token", counter)?,
            owner: OwnerEntry::decode(&mut fields)?,
            retention: fields.optional("retention_ms", |fields, key| {
                fields.millis(key, MIN_RETENTION..=MAX_RETENTION, "1000 to 3155760000000")
            })?,
            unknown: fields.into_unknown(),
        })
    }
}
