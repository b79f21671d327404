//! The answer of [`StatusQuery::read`](super::StatusQuery::read), as plain data.

use std::fmt;
use std::time::{Duration, SystemTime};

use leaselock::inspect::{HolderInfo, Kind, LockState, PastHolder};
use serde::Serialize;

use crate::recipes::json::{ms, rfc3339_or_null};

/// The result of a status query.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
#[must_use = "`is_ok` says whether a job needs attention"]
pub struct Overview {
    /// Whether there are jobs, and none needs attention. If there are none, the store URL may be wrong,
    /// or the scheduler may never have worked.
    #[serde(rename = "ok")]
    pub is_ok: bool,
    /// First the jobs that need attention, then those that are running or paused, and then the rest.
    /// Each of these is sorted by name.
    pub jobs: Vec<JobStatus>,
}

/// The status of one job: its health, holders and recent runs.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct JobStatus {
    /// The name of the lock or key.
    pub name: String,
    /// Whether it needs no attention.
    #[serde(rename = "ok")]
    pub is_ok: bool,
    /// Its health, in one word.
    pub health: Health,
    /// A human-readable reason, such as `exit 1 on web-3`. A job that is fine has one only if a
    /// recent run went wrong. It quotes strings from the record, which may contain control
    /// characters.
    pub why: Option<String>,
    /// The output of the failure after which it has not succeeded, if that was kept.
    pub output: Option<String>,
    /// The kind of the record that was evaluated; `None` if there is no readable one.
    pub kind: Option<Kind>,
    /// The state of that record.
    pub state: LockState,
    /// Its schedule, followed by its time zone unless that is UTC.
    pub schedule: Option<String>,
    /// Up to eight of the latest periods of that schedule, oldest first.
    pub periods: Vec<PeriodVerdict>,
    /// How old the last success may become before the job needs attention, or without a success, the
    /// time since 1970. It is zero if the job's schedule says that it needs attention now.
    #[serde(rename = "within_ms", serialize_with = "ms")]
    pub within: Duration,
    /// The end of the last success that counts, by the store's clock or that of its host, whichever is
    /// earlier.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub succeeded_at: Option<SystemTime>,
    /// How long ago that was, by the store's clock if it reports its time, and otherwise by ours.
    #[serde(rename = "age_ms", serialize_with = "ms")]
    pub age: Option<Duration>,
    /// That success, as the history has it.
    pub last_success: Option<PastHolder>,
    /// The last hold that went wrong, before or after that success.
    pub last_failure: Option<PastHolder>,
    /// The past holds that the record remembers, oldest first.
    pub history: Vec<PastHolder>,
    /// The current holders, who run the job or have paused it.
    pub holders: Vec<HolderInfo>,
    /// A sentence about the host of the last success, if its clock was wrong or the record was copied.
    pub warning: Option<String>,
}

/// The health of a job, such as late or failing. All variants but the first three always need
/// attention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Health {
    /// It has succeeded in time.
    Ok,
    /// It is running, and still has time.
    Running,
    /// Somebody holds its name as a plain lock. It needs attention if it is also late or failing.
    Paused,
    /// It should have run by now, and has not.
    Late,
    /// Its last run went wrong.
    Failing,
    /// It is still running, although its period and the grace are over.
    Overdue,
    /// It has never started, or its record was deleted.
    #[default]
    Absent,
    /// Its record is unreadable, or is dated in the future.
    Unreadable,
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ok => "ok",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Late => "late",
            Self::Failing => "failing",
            Self::Overdue => "overdue",
            Self::Absent => "absent",
            Self::Unreadable => "unreadable",
        })
    }
}

/// One period of a scheduled job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PeriodVerdict {
    /// The firing time with which it begins.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub start: SystemTime,
    /// Its outcome.
    pub outcome: PeriodOutcome,
}

/// The outcome of one period of a scheduled job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PeriodOutcome {
    /// A run has succeeded, perhaps after others had failed.
    Succeeded,
    /// All its runs went wrong.
    Failed,
    /// Its run has not ended.
    Running,
    /// It has had no run.
    Missed,
}
