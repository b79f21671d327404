//! The stored result of successful run-once work.
//!
//! The *runner*, the process that runs the work, holds the record like a lock. Its final write
//! replaces its entry with the `done` field. Later callers return that result instead of running
//! the work again.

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

/// The return value of finished work, stored for later callers.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub enum StoredResult {
    /// The value that the work returned.
    #[serde(rename = "result")]
    Value(Payload),
    /// The value couldn't be stored, for the given reason. The work still counts as done, and must
    /// not run again.
    #[serde(rename = "result_missing")]
    Missing(String),
}

impl StoredResult {
    /// Returns the value, or `None` if it couldn't be stored.
    pub fn value(&self) -> Option<&Payload> {
        match self {
            Self::Value(value) => Some(value),
            Self::Missing(_) => None,
        }
    }
}

/// A record's `done` field, which describes a successful run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct OnceResult {
    /// What the work returned.
    #[serde(flatten)]
    pub result: StoredResult,
    /// The digest of the request that the work ran for, if the runner supplied one. Used to detect
    /// a caller that reuses the key for a different request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The runner's schedule in human-readable form, if it had one. Used to detect two jobs that
    /// share a key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The cursor that a scheduled run left for later periods, if it set one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<Box<str>>,
    /// When the result was recorded, by the runner's wall clock.
    pub at: WallTime,
    /// The `Last-Modified` time of an earlier version of the record that already contained this
    /// result. Only needed if the result has a retention.
    #[serde(skip_serializing_if = "Option::is_none")]
    stamped_at: Option<WallTime>,
    /// The fencing token of the run.
    pub token: FencingToken,
    /// The runner's description.
    pub owner: OwnerEntry,
    /// How long the result is valid, by the store's clock, before the work may run again. `None`
    /// means forever.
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
    /// Creates the result that `runner` records at time `at`.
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
            cursor: None,
            at,
            stamped_at: None,
            token: runner.token,
            owner: runner.owner.clone().without_note(),
            retention,
            unknown: UnknownFields::new(),
        }
    }

    /// Returns the earliest time, by the store's clock, at which the record is known to have
    /// contained this result. The retention is measured from then. `last_modified` is the record's
    /// `Last-Modified` time.
    pub(crate) fn written_by_store(&self, last_modified: WallTime) -> WallTime {
        self.stamped_at.map_or(last_modified, |saved| saved.min(last_modified))
    }

    /// Whether rewriting the record without saving `Last-Modified` would restart the retention.
    pub(crate) fn needs_last_modified(&self) -> bool {
        self.retention.is_some() && self.stamped_at.is_none()
    }

    /// Saves the record's `Last-Modified` time, if there is a retention and no time is saved yet.
    pub(super) fn save_last_modified(&mut self, last_modified: WallTime) {
        if self.needs_last_modified() {
            self.stamped_at = Some(last_modified);
        }
    }

    pub(super) fn has_unknown_fields(&self) -> bool {
        !self.unknown.is_empty()
    }

    /// Decodes the `done` field. `counter` is the record's token counter.
    pub(super) fn decode(mut fields: Fields, counter: FencingToken) -> Decoded<Self> {
        let result = match fields.optional("result_missing", Fields::free_text)? {
            Some(reason) => StoredResult::Missing(reason),
            // Null is a valid result here: it's what work with no return value stores.
            None => StoredResult::Value(fields.payload("result")?),
        };
        Ok(Self {
            result,
            fingerprint: fields.optional("fingerprint", Fields::word)?,
            schedule: fields.optional("schedule", Fields::free_text)?,
            cursor: fields.optional("cursor", Fields::cursor)?,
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
