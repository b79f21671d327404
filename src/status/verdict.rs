//! The plain data types returned by [`StatusQuery::read`](super::StatusQuery::read).

use std::fmt;
use std::time::{Duration, SystemTime};

use proto::record::{ms, rfc3339_or_null};
use serde::Serialize;

use crate::inspect::{HolderInfo, Kind, LockState, PastHolder};

/// The result of a status query.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
#[must_use = "`is_ok` says whether a job needs attention"]
pub struct Overview {
    /// Whether no job or lock needs attention, and a query for jobs found at least one. Finding no
    /// jobs may mean that the store URL is wrong, or that the scheduler has never worked.
    #[serde(rename = "ok")]
    pub is_ok: bool,
    /// The jobs that need attention, followed by those that are running or paused, and then the
    /// rest. Each group is sorted by name.
    pub jobs: Vec<JobStatus>,
    /// The locks and elections that the query named, starting with those that need attention.
    pub locks: Vec<LockStatus>,
}

/// The status of one job: its health, holders and recent runs.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct JobStatus {
    /// The name of the lock or key.
    pub name: String,
    /// True unless the job needs attention.
    #[serde(rename = "ok")]
    pub is_ok: bool,
    /// A one-word summary of the job's health.
    pub health: Health,
    /// A human-readable reason, such as `exit 1 on web-3`.
    ///
    /// A healthy job has one only if it's running or paused, or if a recent run was unsuccessful.
    /// The text quotes strings from the record, which may contain control characters.
    pub why: Option<String>,
    /// The output of the last failure, if it was stored and the job hasn't succeeded since.
    pub output: Option<String>,
    /// The kind of the job's record, or `None` if it has no readable record.
    pub kind: Option<Kind>,
    /// The state of the job's record.
    pub state: LockState,
    /// The job's schedule, followed by its time zone unless that is UTC.
    pub schedule: Option<String>,
    /// The earliest firing time that still needs a run, not counting a run in progress. It's in the
    /// past if the job is late or failing.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub next_due_at: Option<SystemTime>,
    /// The schedule's most recent periods, oldest first. There are at most eight.
    pub periods: Vec<PeriodVerdict>,
    /// How old the last success may get before the job needs attention.
    ///
    /// If the job has no success, this is measured from 1970. It's zero if the job already needs
    /// attention according to its schedule.
    #[serde(rename = "within_ms", serialize_with = "ms")]
    pub within: Duration,
    /// When `last_success` ended, by the store's clock or the host's, whichever is earlier.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub succeeded_at: Option<SystemTime>,
    /// The time since `succeeded_at`. Uses the store's clock if the store reports its time, and the
    /// local clock otherwise.
    #[serde(rename = "age_ms", serialize_with = "ms")]
    pub age: Option<Duration>,
    /// The history entry of the last success that hasn't been forgotten.
    pub last_success: Option<PastHolder>,
    /// The last unsuccessful hold, whether it came before or after the last success.
    pub last_failure: Option<PastHolder>,
    /// The past holds that the record still keeps, oldest first.
    pub history: Vec<PastHolder>,
    /// The current holders, which are either running the job or pausing it.
    pub holders: Vec<HolderInfo>,
    /// A warning if the last success came from a host with a wrong clock, or the record was copied.
    pub warning: Option<String>,
    /// The locks that a scheduled job is waiting for, through nested `leaselock` commands.
    ///
    /// A wait appears after about two seconds, and doesn't affect the job's health. If the waiting
    /// command dies with no chance to clean up and the job goes on, the wait remains for about 15
    /// seconds. With [`succeeded_within`](super::StatusQuery::succeeded_within), only a job that
    /// needs attention is checked for waits.
    pub waiting_for: Vec<Wait>,
    /// The time used as "now" to evaluate the job.
    #[serde(skip)]
    pub(super) judged_at: Option<SystemTime>,
}

/// A lock that a job is waiting for.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Wait {
    /// The name of the lock or key.
    pub name: String,
    /// When the job reported the wait, by its host's clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub since: SystemTime,
    /// A human-readable description of the holders, which may contain control characters.
    pub why: String,
    /// The age of the longest hold.
    #[serde(rename = "held_ms", serialize_with = "ms")]
    pub held_for: Duration,
    /// The lock's live holders, longest hold first. There is at least one.
    pub holders: Vec<HolderInfo>,
}

/// The status of a lock or an election that the query named.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct LockStatus {
    /// The name of the lock or election.
    pub name: String,
    /// True unless the lock needs attention.
    #[serde(rename = "ok")]
    pub is_ok: bool,
    /// A one-word summary of the lock's health.
    pub health: LockHealth,
    /// A human-readable reason, which may contain control characters. A free lock has none.
    pub why: Option<String>,
    /// The state of the lock's record.
    pub state: LockState,
    /// The age of the longest hold, or `None` if there is no live holder.
    #[serde(rename = "held_ms", serialize_with = "ms")]
    pub held_for: Option<Duration>,
    /// The longest acceptable hold, or `None` for an election.
    #[serde(rename = "held_at_most_ms", serialize_with = "ms")]
    pub held_at_most: Option<Duration>,
    /// The lock's live holders, longest hold first.
    pub holders: Vec<HolderInfo>,
}

/// The health of a lock or an election. All variants except `Free` and `Held` need attention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LockHealth {
    /// The lock has no live holder.
    Free,
    /// The lock is held within its limit, or the election has a leader.
    Held,
    /// The lock has been held for longer than its limit.
    Overdue,
    /// The election has no leader.
    Leaderless,
    /// The lock has never been used, or its record was deleted.
    #[default]
    Absent,
    /// The lock's record is unreadable.
    Unreadable,
}

impl fmt::Display for LockHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The health of a job, such as late or failing.
///
/// All variants except `Ok`, `Running` and `Paused` always mean that the job needs attention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Health {
    /// The job succeeded on time.
    Ok,
    /// The job is running, and isn't overdue.
    Running,
    /// The job's name is held as a plain lock. The job needs attention if it's also late or
    /// failing.
    Paused,
    /// The job should have run by now, but hasn't.
    Late,
    /// The job's last run was unsuccessful.
    Failing,
    /// The job is still running after the end of its period and the grace period.
    Overdue,
    /// The job has never started, or its record was deleted.
    #[default]
    Absent,
    /// The job's record is unreadable, or is dated in the future.
    Unreadable,
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// One period of a scheduled job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PeriodVerdict {
    /// The firing time at which the period starts.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub start: SystemTime,
    /// The period's outcome.
    pub outcome: PeriodOutcome,
}

/// The outcome of one period of a scheduled job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PeriodOutcome {
    /// A run succeeded, possibly after earlier runs failed.
    Succeeded,
    /// Every run in the period was unsuccessful.
    Failed,
    /// The period's run hasn't ended yet.
    Running,
    /// There was no run in the period.
    Missed,
}
