//! Computes a job's [`JobStatus`] from its record. This module performs no I/O.
//!
//! A success has two timestamps, and either can be too late: the host's if its clock is ahead, and
//! the store's if the record has since been copied. We use the earlier one, or a job that has
//! stopped running would still look healthy.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::SignedDuration;
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::time::WallTime;

use crate::inspect::{EndReason, HolderInfo, LockInfo, LockState, Owner, PastHolder, PeriodInfo};
use crate::status::periods::{Periods, latest_schedule};
use crate::status::verdict::{Health, JobStatus, PeriodOutcome};

/// How far a host's timestamp may differ from the store's when neither clock is wrong. A bucket's
/// timestamps have one-second resolution, and lag by a few seconds.
pub(super) const USUAL_SKEW: Duration = Duration::from_secs(10);

/// `once_per` tolerates a skew of half a period between the host's clock and the store's, clamped
/// to these bounds.
const MIN_CLOCK_TOLERANCE: Duration = Duration::from_secs(5);
const MAX_CLOCK_TOLERANCE: Duration = Duration::from_mins(5);

/// How far in the future a record's period may start, or its last write may be dated. A new
/// `once_per` call applies the same limit to the period.
const MAX_LEAD: Duration = MAX_CLOCK_TOLERANCE.saturating_mul(2);

/// The description of a run whose lease expired. We can't tell which of the two happened.
const CRASH: &str = "died or was cut off";

/// What the current holder of a job's record is doing.
#[derive(Clone, Copy)]
enum Activity<'a> {
    Idle,
    Running(&'a HolderInfo),
    /// A run's lease has expired, and nobody has taken over.
    Crashed(&'a HolderInfo),
    Paused(&'a HolderInfo),
}

/// Returns the status for a name that has no record.
pub(super) fn absent(name: &str, within: Option<Duration>) -> JobStatus {
    JobStatus {
        name: name.to_owned(),
        why: Some("has never started".to_owned()),
        within: within.unwrap_or_default(),
        ..JobStatus::default()
    }
}

/// Returns the status of a job that can't be evaluated because of `error`.
pub(super) fn unreadable(name: &str, error: &Error) -> JobStatus {
    JobStatus {
        health: Health::Unreadable,
        state: LockState::Unreadable,
        why: Some(error.message().to_owned()),
        ..absent(name, None)
    }
}

/// Fails if the record's last write is dated far after `now`. Its success would otherwise look
/// recent until that date. This happens when a clock shared by the host and the store is set back
/// (hazard H75).
pub(super) fn refuse_future_write(info: &LockInfo, now: SystemTime) -> Result<()> {
    if info.last_modified.is_some_and(|written| between(now, written) > MAX_LEAD) {
        let message = "its record was written in the future; correct the clocks";
        return Err(Error::new(ErrorKind::UnreadableRecord, message));
    }
    Ok(())
}

/// Evaluates a job only by the age of its last success. This suits a job that is attempted often
/// and may fail occasionally.
pub(super) fn by_age(info: &LockInfo, within: Duration, now: SystemTime) -> JobStatus {
    let mut verdict = base_status(info, now);
    // `refuse_future_write` misses a future success if the record has been written since, for
    // example by a failed run.
    if let Some(success) = &verdict.last_success
        && between(now, success.ended_at().min(success.to)) > MAX_LEAD
    {
        let message = "its last success is dated in the future; correct the clocks";
        return unreadable(&info.name, &Error::new(ErrorKind::UnreadableRecord, message));
    }
    verdict.within = within;
    verdict.is_ok = verdict.age.is_some_and(|age| age <= within);

    // The schedule is only for display here, so omit it if we can't parse it.
    let periods = info.period.as_ref().and_then(|recorded| Periods::new(info, recorded, None).ok());
    if let Some(periods) = &periods {
        verdict.periods = periods.latest(now).unwrap_or_default();
        verdict.next_due_at = shown_next_due(info, periods, verdict.succeeded_at, now).ok();
    }

    let activity = Activity::of(info);
    let has_failed = open_failure(info).is_some() || matches!(activity, Activity::Crashed(_));
    verdict.health = match activity {
        Activity::Paused(_) => Health::Paused,
        Activity::Running(_) if verdict.is_ok => Health::Running,
        _ if verdict.is_ok => Health::Ok,
        _ if has_failed => Health::Failing,
        _ => Health::Late,
    };

    let lateness = format!("has not succeeded within {}", describe_duration(within));
    verdict.why = join([
        (verdict.health == Health::Late).then_some(lateness),
        open_failure(info).map(|last| describe_failures(last, periods.as_ref())),
        activity.describe(now),
    ]);
    verdict
}

/// Evaluates a scheduled job against the schedule in its record.
pub(super) fn by_schedule(info: &LockInfo, grace: Option<Duration>, now: SystemTime) -> JobStatus {
    let Some(recorded) = &info.period else {
        let activity = Activity::of(info);
        let is_paused = matches!(activity, Activity::Paused(_));
        let lateness = "its period was forgotten, and no host has started it since".to_owned();
        return JobStatus {
            health: if is_paused { Health::Paused } else { Health::Late },
            why: join([Some(lateness), activity.describe(now)]),
            ..base_status(info, now)
        };
    };
    by_periods(info, recorded, grace, now).unwrap_or_else(|error| unreadable(&info.name, &error))
}

fn by_periods(
    info: &LockInfo,
    recorded: &PeriodInfo,
    grace: Option<Duration>,
    now: SystemTime,
) -> Result<JobStatus> {
    // If the period is in the future, the job's callers refuse to run, and the recorded success
    // would keep the job looking healthy until then.
    if between(now, recorded.start) > MAX_LEAD {
        let message = "its period lies in the future; correct the clocks, and `forget` the key \
                       only if this remains";
        return Err(Error::new(ErrorKind::UnreadableRecord, message));
    }
    let periods = Periods::new(info, recorded, grace)?;
    let mut verdict = base_status(info, now);
    verdict.periods = periods.latest(now)?;

    // If the store has no timestamps, we only have the hosts'. Ignore a success dated in the
    // future, which would count for every firing until then.
    let succeeded_at =
        verdict.last_success.as_ref().map(|success| end_for_periods(success, recorded));
    let succeeded_at = succeeded_at.filter(|&at| between(now, at) <= USUAL_SKEW);
    let next_due = periods.next_due(succeeded_at)?;
    verdict.next_due_at = shown_next_due(info, &periods, succeeded_at, now).ok();

    // A running job has until the end of its period. Otherwise the deadline is for starting the
    // next run.
    let activity = Activity::of(info);
    let is_running = matches!(activity, Activity::Running(_));
    let due = if is_running { recorded.end } else { next_due };
    let deadline = periods.after_grace(due)?;
    let is_late = now > deadline;

    // Retrying once after a failure is normal, so don't raise an alarm during the second attempt.
    // But a job that fails again, or fails in every period, must not look healthy just because it's
    // running.
    let failure = open_failure(info);
    let has_missed_a_period = next_due < recorded.start;
    let is_first_retry = is_running && info.attempts <= 1 && !has_missed_a_period;
    let is_failing =
        (failure.is_some() && !is_first_retry) || matches!(activity, Activity::Crashed(_));

    verdict.is_ok = !is_late && !is_failing;
    verdict.health = match activity {
        Activity::Paused(_) => Health::Paused,
        Activity::Running(_) if is_late => Health::Overdue,
        _ if is_failing => Health::Failing,
        Activity::Running(_) => Health::Running,
        _ if is_late => Health::Late,
        _ => Health::Ok,
    };
    // Express the deadline as an age, because alerts compare `within` to the age of the last
    // success.
    let allowed_until = if verdict.is_ok { deadline } else { UNIX_EPOCH };
    verdict.within = between(verdict.succeeded_at.unwrap_or(UNIX_EPOCH), allowed_until);

    let lateness = format!("not started, {} late", describe_duration(between(due, now)));
    verdict.why = join([
        (is_late && !is_running && !is_failing).then_some(lateness),
        failure.map(|last| describe_failures(last, Some(&periods))),
        activity.describe(now),
    ]);

    // Mention a failure, such as a dead host, even if another host has since done the work. Stop
    // once a later period has succeeded.
    let succeeded = verdict.periods.iter().rfind(|it| it.outcome == PeriodOutcome::Succeeded);
    if verdict.why.is_none()
        && let Some(failure) = info.last_failure()
        && succeeded.is_some_and(|latest| failure.from >= latest.start)
    {
        let ago = describe_duration(between(failure.ended_at(), now));
        let failures = describe_failures(failure, Some(&periods));
        verdict.why = Some(format!("recovered after a run {ago} ago: {failures}"));
    }
    Ok(verdict)
}

/// Returns the next due time to show, which assumes that a run in progress is about to succeed.
fn shown_next_due(
    info: &LockInfo,
    periods: &Periods<'_>,
    succeeded_at: Option<SystemTime>,
    now: SystemTime,
) -> Result<SystemTime> {
    let is_running = matches!(Activity::of(info), Activity::Running(_));
    periods.next_due(if is_running { Some(now) } else { succeeded_at })
}

/// Returns the end time of `success` to use when deciding which firing is due next.
///
/// A host timestamp earlier than the store's means that the host's clock is behind or that the
/// record was copied, and we can't tell which. A slow clock could date the success before a firing
/// that occurred during the run, and that firing would then appear to be due. So we use the store's
/// timestamp if the difference is within the skew that `once_per` tolerates.
fn end_for_periods(success: &PastHolder, recorded: &PeriodInfo) -> SystemTime {
    let half_period = between(recorded.start, recorded.end) / 2;
    // Extend the upper bound to allow for the write's latency. Don't extend `half_period`, or a
    // copy made soon after the job became late would be mistaken for a slow clock.
    let tolerance = half_period.clamp(MIN_CLOCK_TOLERANCE, MAX_CLOCK_TOLERANCE + USUAL_SKEW);
    let by_store = success.ended_at();
    if between(success.to, by_store) > tolerance { success.to } else { by_store }
}

/// Returns the last unsuccessful hold, unless the job has succeeded since.
pub(super) fn open_failure(info: &LockInfo) -> Option<&PastHolder> {
    let success = info.last_success().map(|success| success.token);
    info.last_failure().filter(|failure| Some(failure.token) > success)
}

/// Returns a status with only the fields that come directly from the record.
fn base_status(info: &LockInfo, now: SystemTime) -> JobStatus {
    let success = info.history.iter().rfind(|hold| {
        let is_success = info.kind.is_some_and(|kind| hold.ended.is_success_of(kind));
        is_success && !is_forgotten(info, hold)
    });
    // Clamp the host's timestamp, which can be anything, even a date that some platforms can't
    // display.
    let succeeded_at = success.map(|hold| hold.ended_at().min(hold.to).min(now).max(UNIX_EPOCH));

    JobStatus {
        name: info.name.clone(),
        kind: info.kind,
        state: info.state,
        schedule: info.period.as_ref().map(|recorded| latest_schedule(info, recorded).to_owned()),
        succeeded_at,
        age: succeeded_at.map(|at| between(at, now)),
        last_success: success.cloned(),
        last_failure: info.last_failure().cloned(),
        history: info.history.clone(),
        holders: info.holders.clone(),
        warning: success.and_then(describe_wrong_clock),
        judged_at: Some(now),
        ..JobStatus::default()
    }
}

impl<'a> Activity<'a> {
    fn of(info: &'a LockInfo) -> Self {
        let Some(holder) = info.holders.first() else { return Self::Idle };
        let is_plain_hold = info.kind.is_some_and(|kind| !holder.counts_for(kind));
        match (info.state == LockState::Expired, is_plain_hold) {
            (false, false) => Self::Running(holder),
            (false, true) => Self::Paused(holder),
            (true, false) => Self::Crashed(holder),
            (true, true) => Self::Idle,
        }
    }

    fn describe(self, now: SystemTime) -> Option<String> {
        match self {
            Self::Idle => None,
            Self::Running(holder) => {
                let time = describe_duration(between(holder.acquired_at, now));
                let broken = break_suffix([holder]);
                Some(format!("has been running for {time} on {}{broken}", host_name(&holder.owner)))
            }
            Self::Crashed(holder) => Some(format!("{CRASH} on {}", host_name(&holder.owner))),
            Self::Paused(holder @ HolderInfo { owner, .. }) => {
                let note = owner.note.as_ref().map_or_default(|note| format!(": {note}"));
                let broken = break_suffix([holder]);
                Some(format!("held by {} on {}{note}{broken}", owner.label, host_name(owner)))
            }
        }
    }
}

/// Returns what to add to a description of `holders` if an operator has broken a lease. A broken
/// holder stays in the record until it stops or expires, and would otherwise look healthy.
pub(super) fn break_suffix<'a>(holders: impl IntoIterator<Item = &'a HolderInfo>) -> &'static str {
    let is_broken = holders.into_iter().any(|holder| holder.broken);
    if is_broken { "; broken: waiting for the holder to stop" } else { "" }
}

/// Returns the time from `earlier` to `later`, or zero if `later` is actually earlier.
pub(super) fn between(earlier: SystemTime, later: SystemTime) -> Duration {
    later.duration_since(earlier).unwrap_or_default()
}

fn join<const COUNT: usize>(phrases: [Option<String>; COUNT]) -> Option<String> {
    let phrases: Vec<_> = phrases.into_iter().flatten().collect();
    if phrases.is_empty() { None } else { Some(phrases.join("; ")) }
}

/// Describes the failure `last` and the other failures in its period, as in
/// `exit 1 on web-2, web-3`. Naming only the last host would suggest a fault there, when all hosts
/// may be affected.
fn describe_failures(last: &PastHolder, periods: Option<&Periods<'_>>) -> String {
    let of_period = periods.and_then(|periods| periods.failures_up_to(last).ok());

    let mut hosts_by_cause: Vec<(String, BTreeSet<&str>)> = Vec::new();
    for failure in of_period.unwrap_or_else(|| vec![last]) {
        let cause = describe_cause(failure);
        let host = host_name(&failure.owner);
        if let Some((_, hosts)) = hosts_by_cause.iter_mut().find(|(known, _)| *known == cause) {
            hosts.insert(host);
        } else {
            hosts_by_cause.push((cause, BTreeSet::from([host])));
        }
    }

    let mut phrases = Vec::new();
    for (cause, hosts) in hosts_by_cause {
        phrases.push(format!("{cause} on {}", Vec::from_iter(hosts).join(", ")));
    }
    phrases.join("; ")
}

fn describe_cause(failure: &PastHolder) -> String {
    match (&failure.ended, &failure.reason) {
        (EndReason::Expired, _) => CRASH.to_owned(),
        (EndReason::Failed, Some(reason)) => reason.clone(),
        (ended, Some(reason)) => format!("{ended} ({reason})"),
        (ended, None) => ended.to_string(),
    }
}

fn host_name(owner: &Owner) -> &str {
    if owner.host.is_empty() { "an unnamed host" } else { &owner.host }
}

/// Formats a duration like `4m 54s` or `26h 3m`.
pub(super) fn describe_duration(time: Duration) -> String {
    let rounded = match time.as_secs() {
        0 => Duration::from_millis(time.subsec_millis().into()),
        seconds @ ..3600 => Duration::from_secs(seconds),
        seconds => Duration::from_secs(seconds / 60 * 60),
    };
    format!("{:#}", SignedDuration::try_from(rounded).unwrap_or(SignedDuration::MAX))
}

/// Whether an operator has erased this `success` with `forget`.
fn is_forgotten(info: &LockInfo, success: &PastHolder) -> bool {
    info.history.iter().any(|it| it.token == success.token && it.ended == EndReason::Forgotten)
}

/// Describes the clock skew of the host that ended `hold`. Returns `None` if the skew is normal.
fn describe_wrong_clock(hold: &PastHolder) -> Option<String> {
    let (by_host, by_store) = (WallTime::from(hold.to), WallTime::from(hold.ended_at()));
    let (error, direction) = if by_host > by_store {
        (by_host.since(by_store), "ahead of the store's")
    } else {
        (by_store.since(by_host), "behind the store's, or the record was copied")
    };
    if error <= USUAL_SKEW {
        return None;
    }
    let (host, seconds) = (&hold.owner.host, error.as_secs());
    Some(format!("the clock of {host:?} was {seconds} s {direction}"))
}
