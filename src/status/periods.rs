//! [`Periods`]: derives a scheduled job's recent periods and next due time from its record.
//!
//! A period runs from one *firing* time of the schedule to the next.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::types::error::Result;

use crate::inspect::{EndReason, LockInfo, LockState, PastHolder, PeriodInfo};
use crate::schedule::{Period, Schedule};
use crate::status::verdict::{PeriodOutcome, PeriodVerdict};

/// Allows for a scheduler that starts the job late. This is also the default at healthchecks.io.
const DEFAULT_GRACE: Duration = Duration::from_hours(1);

/// A record keeps 16 past holds, which covers this many periods at two attempts each.
const SHOWN_PERIODS: usize = 8;

/// Returns the schedule to evaluate a job against. The schedule may have changed between the call
/// that started the `recorded` period and the call that succeeded in it.
pub(super) fn latest_schedule<'a>(info: &'a LockInfo, recorded: &'a PeriodInfo) -> &'a str {
    info.done.as_ref().and_then(|done| done.schedule.as_deref()).unwrap_or(&recorded.schedule)
}

pub(super) struct Periods<'a> {
    info: &'a LockInfo,
    /// The latest period in which the job was called.
    recorded: &'a PeriodInfo,
    schedule: Schedule,
    grace: Option<Duration>,
}

impl<'a> Periods<'a> {
    /// # Errors
    /// Fails if the schedule can't be parsed, for example because this host doesn't know its time
    /// zone.
    pub(super) fn new(
        info: &'a LockInfo,
        recorded: &'a PeriodInfo,
        grace: Option<Duration>,
    ) -> Result<Self> {
        let schedule = Schedule::from_record(latest_schedule(info, recorded))?;
        Ok(Self { info, recorded, schedule, grace })
    }

    /// Returns the earliest firing that still needs a successful run. `succeeded_at` is when the
    /// last success ended.
    pub(super) fn next_due(&self, succeeded_at: Option<SystemTime>) -> Result<SystemTime> {
        // Firings during a long run don't count as missed, because their calls may have exited
        // without waiting.
        let after_success = match succeeded_at {
            Some(end) => self.schedule.period_at(end)?.end(),
            None => UNIX_EPOCH,
        };
        if self.info.done.is_some() {
            return Ok(self.period_end()?.max(after_success));
        }
        if self.recorded.missed > 0 && succeeded_at.is_some() {
            return Ok(after_success);
        }

        // Count from the first missed period. Calls advance the recorded period even while the job
        // is paused, and that must not restart the grace period.
        Ok(self.first_missed()?.max(after_success))
    }

    /// Returns the start of the streak of missed periods just before the recorded period. If there
    /// is no such streak, returns the start of the recorded period.
    fn first_missed(&self) -> Result<SystemTime> {
        let mut first_missed = self.recorded.start;
        for _ in 0..u64::from(self.recorded.missed).min(Schedule::MAX_COUNT) {
            first_missed = self.schedule.period_at(first_missed - Duration::from_secs(1))?.start();
        }
        Ok(first_missed)
    }

    /// Returns the end of the recorded period, according to the latest schedule.
    fn period_end(&self) -> Result<SystemTime> {
        // Use the recorded end if the schedule is unchanged, because our time zone rules may differ
        // from the job's hosts'. If ours fired an hour later, we'd place the recorded start in the
        // last hour of the previous period.
        if latest_schedule(self.info, self.recorded) == self.recorded.schedule {
            return Ok(self.recorded.end);
        }
        Ok(self.schedule.period_at(self.recorded.start)?.end())
    }

    /// Returns the unsuccessful runs in the same period as the failure `last`, oldest first.
    pub(super) fn failures_up_to(&self, last: &PastHolder) -> Result<Vec<&'a PastHolder>> {
        // The history doesn't store a run's period, so infer it from the run's end time, which
        // comes from the store's clock. If the host's clock was ahead, the start time can be later
        // than that. Use the start time then, since it determined the period.
        let time_of = |run: &PastHolder| run.from.max(run.ended_at());
        // A run can outlast its period, but can't belong to a later period than the recorded one.
        let since = self.schedule.period_at(time_of(last).min(self.recorded.start))?.start();
        Ok(self
            .runs()
            .filter(|run| run.ended.may_be_half_done() && time_of(run) >= since)
            .collect())
    }

    /// Returns the end of the grace period after `firing`.
    pub(super) fn after_grace(&self, firing: SystemTime) -> Result<SystemTime> {
        let period = self.schedule.period_at(firing)?;
        let length = period.end().duration_since(period.start()).unwrap_or_default();
        let grace = self.grace.unwrap_or(DEFAULT_GRACE.min(length / 2));
        // Cap the grace period so that the sum can't overflow. A century is as good as forever.
        let century = Duration::from_hours(36_500 * 24);
        Ok(firing + grace.min(century))
    }

    /// Returns the most recent periods, oldest first, going back no further than the record's
    /// history. Omits the current period if the job hasn't started but still has time to.
    pub(super) fn latest(&self, now: SystemTime) -> Result<Vec<PeriodVerdict>> {
        let first_run = self.runs().map(|run| run.from).min().unwrap_or(self.recorded.start);
        let known_since = self.info.complete_since.unwrap_or(first_run).min(self.recorded.start);

        let mut periods = Vec::new();
        let mut period = self.schedule.period_at(now)?;
        while periods.len() < SHOWN_PERIODS && period.end() > known_since {
            let (start, outcome) = (period.start(), self.outcome_of(&period));
            if outcome != PeriodOutcome::Succeeded && self.may_have_lost_success(&period)? {
                break;
            }
            if outcome != PeriodOutcome::Missed || now > self.after_grace(start)? {
                periods.push(PeriodVerdict { start, outcome });
            }
            let Ok(earlier) = self.schedule.period_at(start - Duration::from_secs(1)) else {
                break;
            };
            period = earlier;
        }
        periods.reverse();
        Ok(periods)
    }

    /// Whether later holds, such as those of a backfill, may have pushed a success in `period` out
    /// of the history. This doesn't apply to the recorded period or those counted as missed, whose
    /// outcomes the record stores separately.
    fn may_have_lost_success(&self, period: &Period) -> Result<bool> {
        let is_incomplete = self.info.complete_since.is_some_and(|since| period.start() <= since);
        Ok(is_incomplete && period.end() <= self.first_missed()?)
    }

    fn outcome_of(&self, period: &Period) -> PeriodOutcome {
        let span = period.start()..period.end();
        if span.contains(&self.recorded.start) {
            match (self.info.run(), self.info.state) {
                (Some(_), LockState::Expired) => return PeriodOutcome::Failed,
                (Some(_), _) => return PeriodOutcome::Running,
                (None, _) if self.info.done.is_some() => return PeriodOutcome::Succeeded,
                (None, _) => {}
            }
        }

        // The history doesn't store a run's period, so a host with a wrong clock can shift a run
        // into an adjacent period. That affects the periods shown, but not the job's health.
        let mut runs = self.runs().filter(|run| span.contains(&run.from));
        if runs.clone().any(|run| run.ended == EndReason::Finished) {
            PeriodOutcome::Succeeded
        } else if runs.any(|run| run.ended.may_be_half_done()) {
            PeriodOutcome::Failed
        } else {
            PeriodOutcome::Missed
        }
    }

    fn runs(&self) -> impl Iterator<Item = &'a PastHolder> + Clone {
        self.info.history.iter().filter(|hold| hold.is_run)
    }
}
