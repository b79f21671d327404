//! [`Periods`]: what the record of a scheduled job says about its periods, and when the job is due.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leaselock::Result;
use leaselock::inspect::{EndReason, LockInfo, LockState, PastHolder, PeriodInfo};
use leaselock::schedule::{Period, Schedule};

use crate::recipes::status::verdict::{PeriodOutcome, PeriodVerdict};

/// It covers a scheduler that starts the job late, and is also the default of healthchecks.io.
const DEFAULT_GRACE: Duration = Duration::from_secs(60 * 60);

/// A record remembers 16 holds, which is enough for this many periods with two attempts in each.
const SHOWN_PERIODS: usize = 8;

/// The schedule by which to judge a job. It may have changed between the call that began the `recorded`
/// period and the one that succeeded in it.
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
    /// We cannot read the schedule, for example because this host does not know its zone.
    pub(super) fn new(
        info: &'a LockInfo,
        recorded: &'a PeriodInfo,
        grace: Option<Duration>,
    ) -> Result<Self> {
        let schedule = Schedule::from_record(latest_schedule(info, recorded))?;
        Ok(Self { info, recorded, schedule, grace })
    }

    /// The first firing that is still owed a success. `succeeded_at` is the end of the last one.
    pub(super) fn next_due(&self, succeeded_at: Option<SystemTime>) -> Result<SystemTime> {
        // The calls that came during a long run may have left, and cannot be blamed for that.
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

        // Calls move the period on even while the job is paused, which must not renew its grace.
        Ok(self.first_missed()?.max(after_success))
    }

    /// The start of the periods without a success that lead up to the recorded one, or else of that one.
    fn first_missed(&self) -> Result<SystemTime> {
        let mut first_missed = self.recorded.start;
        for _ in 0..u64::from(self.recorded.missed).min(Schedule::MAX_COUNT) {
            first_missed = self.schedule.period_at(first_missed - Duration::from_secs(1))?.start();
        }
        Ok(first_missed)
    }

    /// The end of the recorded period, by the latest schedule.
    fn period_end(&self) -> Result<SystemTime> {
        // Our rules for the zone may differ from those of the job's hosts. If ours fire an hour
        // later, we would take the recorded start for the last hour of the period before.
        if latest_schedule(self.info, self.recorded) == self.recorded.schedule {
            return Ok(self.recorded.end);
        }
        Ok(self.schedule.period_at(self.recorded.start)?.end())
    }

    /// The runs that went wrong in the period of the failure `last`, oldest first.
    pub(super) fn failures_up_to(&self, last: &PastHolder) -> Result<Vec<&'a PastHolder>> {
        // The history does not name the period of a run, so we place it by its end, which the store has
        // dated. If its host's clock was ahead, its start can be later, and has then chosen the period.
        let time_of = |run: &PastHolder| run.from.max(run.ended_at());
        // A run can outlast its period, but cannot belong to a later one than the record has.
        let since = self.schedule.period_at(time_of(last).min(self.recorded.start))?.start();
        Ok(self
            .runs()
            .filter(|run| run.ended.may_be_half_done() && time_of(run) >= since)
            .collect())
    }

    /// The end of the grace after `firing`.
    pub(super) fn after_grace(&self, firing: SystemTime) -> Result<SystemTime> {
        let period = self.schedule.period_at(firing)?;
        let length = period.end().duration_since(period.start()).unwrap_or_default();
        let grace = self.grace.unwrap_or(DEFAULT_GRACE.min(length / 2));
        // No time is that far away, and the sum must not overflow.
        let century = Duration::from_secs(100 * 365 * 24 * 60 * 60);
        Ok(firing + grace.min(century))
    }

    /// The latest periods, oldest first. They go back no further than the record remembers, and the
    /// present one is left out while the job may still start.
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

    /// Whether later holds, such as those of a backfill, may have pushed a success in `period` out of the
    /// history. Of the recorded period and those that it counts as missed, the record knows without that.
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

        // The history does not name the period of a run. A host whose clock is wrong can therefore
        // move a run to the period beside its own, which changes this strip but not the verdict.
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
