//! The stored period of a scheduled job, which runs once per period.
//!
//! A job uses one record for all its periods. The `period` field says which period the record's
//! run, result and attempt count belong to.

use serde::Serialize;
use serde_json::Value;

use crate::record::fields::{Decoded, Fields};
use crate::record::json::UnknownFields;
use crate::record::once_result::OnceResult;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// RFC 3339 can express only UTC offsets of less than a day.
const SECONDS_PER_DAY: u32 = 24 * 60 * 60;

/// A record's `period` field.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PeriodEntry {
    /// The firing time that starts the period, and identifies it.
    pub start: WallTime,
    /// The next firing time.
    pub end: WallTime,
    /// The UTC offset at `start` in seconds, positive if ahead of UTC. It follows the time zone
    /// rules of the caller that started the period. `None` stands for UTC.
    #[serde(rename = "start_offset_s", skip_serializing_if = "Option::is_none")]
    pub start_offset: Option<i32>,
    /// The UTC offset at `end`, in the same form.
    #[serde(rename = "end_offset_s", skip_serializing_if = "Option::is_none")]
    pub end_offset: Option<i32>,
    /// The schedule and time zone of the caller that started the period.
    pub schedule: String,
    /// The number of consecutive periods without a success immediately before this one.
    pub missed: u32,
    /// The most recent success in an earlier period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_success: Option<PastSuccess>,
    #[serde(flatten)]
    pub(crate) unknown: UnknownFields,
}

/// A success in an earlier period.
///
/// If a run overruns its period, the next period can start before the run's waiters poll again.
/// They need this to find out that their period's work was done.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PastSuccess {
    /// The start of the period that succeeded.
    pub start: WallTime,
    /// That period's `done` field. A large result is omitted.
    pub done: OnceResult,
    #[serde(flatten)]
    pub(crate) unknown: UnknownFields,
}

impl PeriodEntry {
    /// Returns the midpoint of the period.
    pub fn middle(&self) -> WallTime {
        self.start.plus(self.end.since(self.start) / 2)
    }

    /// Decodes the `period` field. `counter` is the record's token counter.
    pub(super) fn decode(mut fields: Fields, counter: FencingToken) -> Decoded<Self> {
        let missed = fields.integer("missed", 0..=u32::MAX.into(), "0 to 4294967295")?;
        Ok(Self {
            start: fields.time("start")?,
            end: fields.time("end")?,
            start_offset: fields.lenient("start_offset_s", offset),
            end_offset: fields.lenient("end_offset_s", offset),
            schedule: fields.free_text("schedule")?,
            missed: missed.try_into().unwrap_or(u32::MAX),
            last_success: fields.optional("last_success", |fields, key| {
                PastSuccess::decode(fields.object(key)?, counter)
            })?,
            unknown: fields.into_unknown(),
        })
    }
}

impl PastSuccess {
    fn decode(mut fields: Fields, counter: FencingToken) -> Decoded<Self> {
        Ok(Self {
            start: fields.time("start")?,
            done: OnceResult::decode(fields.object("done")?, counter)?,
            unknown: fields.into_unknown(),
        })
    }
}

fn offset(value: &Value) -> Option<i32> {
    let seconds = i32::try_from(value.as_i64()?).ok()?;
    (seconds.unsigned_abs() < SECONDS_PER_DAY).then_some(seconds)
}
