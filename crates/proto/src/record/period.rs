//! The period of work that runs once in each period of a schedule.
//!
//! One record serves all periods. Its field `period` says which of them its run, its result and
//! its count of attempts belong to.

use serde::Serialize;

use crate::record::fields::{Decoded, Fields};
use crate::record::json::UnknownFields;
use crate::record::once_result::OnceResult;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The field `period` of a record.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PeriodEntry {
    /// The firing time with which the period begins. It identifies the period.
    pub start: WallTime,
    /// The next firing time.
    pub end: WallTime,
    /// The schedule of the caller that has begun the period, as text for people.
    pub schedule: String,
    /// How many periods in a row have had no success just before this one.
    pub missed: u32,
    /// The latest success of an earlier period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_success: Option<PastSuccess>,
    #[serde(flatten)]
    pub(crate) unknown: UnknownFields,
}

/// The success of an earlier period.
///
/// If a run lasts into the next period, that one can begin before the run's waiters have looked
/// again. Without this, they could not tell that their work is done.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PastSuccess {
    /// The start of its period.
    pub start: WallTime,
    /// What the field `done` had then, but without a large result.
    pub done: OnceResult,
    #[serde(flatten)]
    pub(crate) unknown: UnknownFields,
}

impl PeriodEntry {
    /// Reads the field `period` of a record whose token is `counter`.
    pub(super) fn decode(mut fields: Fields, counter: FencingToken) -> Decoded<Self> {
        let missed = fields.integer("missed", 0..=u32::MAX.into(), "0 to 4294967295")?;
        Ok(Self {
            start: fields.time("start")?,
            end: fields.time("end")?,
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
