//! Checks that no period of a schedule is passed over without a report.
//!
//! A period could be lost in two ways. Its call could be answered with the success, or the run, of
//! another period. So the period of each answer is compared with the clocks of the caller and of the
//! store. Or it could end without a success, and nobody is told. So each run must know how many
//! periods have had none, by the checker's own count.

use std::ops::RangeInclusive;
use std::time::Duration;

use leaselock::clock::WallTime;
use leaselock::schedule::Schedule;

use super::Checker;
use super::ledger::keys::RunFacts;
use super::ledger::users::{Mode, TrackedCall};
use super::once::KeyWrite;
use crate::clock::Time;
use crate::host::Host;

const NO_PERIOD_IS_LOST: &str = "no period is passed over without a report";

/// How far the times that the store tells can be from its clock: they are rounded down, its hosts
/// differ, and the dates of its answers lag.
const DATE_ERROR: Duration = Duration::from_secs(4);

/// How far apart the clocks of a host and the store may be, even if they name different periods.
fn tolerance(period: Duration) -> Duration {
    (period / 2).clamp(Duration::from_secs(5), Duration::from_secs(300))
}

/// A call that comes at most this long before a period is for that period.
fn early_start(period: Duration) -> Duration {
    (period / 10).min(Duration::from_secs(30))
}

impl Checker {
    /// Checks that the record's period only moves forward, and never under a run.
    pub(super) fn judge_change_of_period(&mut self, now: Time, write: &KeyWrite<'_>) {
        if !write.changes_period() {
            return;
        }
        let old = write.before.and_then(|record| record.period.as_ref()).map(|it| it.start);
        let new = write.after.period.as_ref().map(|period| period.start);
        let what = || format!("p{} went from {old:?} to {new:?}", write.process);

        let mut holders = write.before.iter().flat_map(|record| &record.holders);
        if holders.any(|entry| self.is_run(entry)) {
            self.violate(now, "the period never changes during a run", what);
        }
        if new < old && !write.forgets {
            self.violate(now, "no period follows a later one", what);
        }
        if write.after.done.is_some() {
            self.violate(now, NO_PERIOD_IS_LOST, || format!("{}, and kept the result", what()));
        }

        self.counts.add(if write.forgets { "periods forgotten" } else { "periods begun" });
        let work = &mut self.locks[write.lock].work;
        work.period_changed = Some(now);
        work.latest_period = work.latest_period.max(new);
        if old.is_none() || new.is_none() {
            work.unsuccessful_from = new;
        }
    }

    /// A success has been recorded, for the period with this `start` if there is a schedule.
    pub(super) fn period_succeeded(&mut self, now: Time, lock: usize, start: Option<WallTime>) {
        let Some((start, period)) = start.zip(self.period) else { return };
        let before = self.locks[lock].work.unsuccessful_from.replace(start.plus(period));
        self.counts.add("periods with a success");
        if before > Some(start) {
            self.violate(now, "a period has at most one success", || format!("{start:?}"));
        }
    }

    /// How many periods in a row have had no success just before the one with this `start`.
    pub(super) fn missed_before(&self, lock: usize, start: Option<WallTime>) -> u32 {
        match (start, self.locks[lock].work.unsuccessful_from, self.period) {
            (Some(start), Some(from), Some(period)) => {
                (start.since(from).as_secs() / period.as_secs()) as u32
            }
            _ => 0,
        }
    }

    /// Compares what a run is `told` of its period with the `facts` when its entry was written.
    pub(super) fn judge_period_of_run(
        &mut self,
        now: Time,
        call: usize,
        facts: RunFacts,
        told: RunFacts,
        hosts: &[Host],
    ) {
        let what = || format!("c{call} was told {told:?} instead of {facts:?}");
        if told.period != facts.period || told.period.is_some() != self.period.is_some() {
            self.violate(now, "a run knows its period", what);
        }
        let Some(start) = facts.period else { return };
        self.judge_own_period(now, call, start, hosts);

        // The library stops counting a long gap.
        let least = facts.missed_periods.min(Schedule::MAX_COUNT as u32);
        if !(least..=facts.missed_periods).contains(&told.missed_periods) {
            self.violate(now, NO_PERIOD_IS_LOST, what);
        }
        self.counts.add(match told.missed_periods {
            0 => "runs that missed no period",
            _ => "runs told of missed periods",
        });
    }

    /// Checks that a call which has got the run or the success of the period with this `start` was
    /// meant for that period.
    pub(super) fn judge_own_period(
        &mut self,
        now: Time,
        call: usize,
        start: WallTime,
        hosts: &[Host],
    ) {
        let Some((period, meant)) = self.period.zip(self.times_meant(now, call, hosts)) else {
            return;
        };
        if start.plus(period) <= *meant.start() || start > *meant.end() {
            self.violate(now, NO_PERIOD_IS_LOST, || {
                format!("c{call} for {meant:?} got the period from {start:?}")
            });
        }
    }

    /// The times for whose periods a call may be meant. `None` without a schedule.
    ///
    /// Its scheduler may go by the clock of the host or of the store, so the later one is right as
    /// long as they are near each other. If they are not, the call may only go on with a period that
    /// is near both.
    pub(super) fn times_meant(
        &self,
        now: Time,
        call: usize,
        hosts: &[Host],
    ) -> Option<RangeInclusive<WallTime>> {
        let TrackedCall { process, began, work, .. } = self.calls[call];
        let (period, by_host) = (self.period?, work?.host_time);

        // The call has asked the store at some time since it began.
        let store_at_most = self.store_clock.wall(now).plus(DATE_ERROR);
        let near_both = by_host.min(store_at_most).plus(tolerance(period));
        let latest = by_host.max(store_at_most).min(near_both).plus(early_start(period));

        // A slow answer proves little about the store's time.
        let mut earliest = by_host;
        if hosts[process].troubled_until() <= began {
            let error = DATE_ERROR + self.round_trip + tolerance(period);
            earliest = earliest.max(self.store_clock.wall(began).minus(error));
        }
        Some(earliest..=latest)
    }

    /// Checks that a call has refused to choose a period only if the clocks are far apart.
    pub(super) fn judge_distrust_of_clocks(&mut self, now: Time, call: usize, hosts: &[Host]) {
        let TrackedCall { process, began, work: Some(work), .. } = self.calls[call] else { return };
        let Some(period) = self.period else { return };
        let (by_host, by_store) = (work.host_time, self.store_clock.wall(began));
        self.counts.add(match by_host > by_store {
            true => "calls refused for a clock that is ahead",
            false => "calls refused for a clock that is behind",
        });

        let host = &hosts[process];
        let apart = by_host.since(by_store).max(by_store.since(by_host));
        let drift = host.clock.measure(now - began).abs_diff(self.store_clock.measure(now - began));
        let is_disturbed = host.disturbed_at.is_some_and(|at| at >= began);
        if apart + drift + DATE_ERROR <= tolerance(period) && !is_disturbed {
            self.violate(now, "a call trusts clocks that are near each other", || {
                format!("c{call}, whose clock was {apart:?} from the store's")
            });
        }
    }

    /// Checks a call that was told "busy". Without a limit, only the end of its period ends its wait.
    pub(super) fn judge_end_of_wait(&mut self, now: Time, call: usize, hosts: &[Host]) {
        let TrackedCall { lock, process, began, mode, .. } = self.calls[call];
        if !matches!(mode, Mode::Forever | Mode::Dropped) {
            return;
        }
        let is_over = |(period, meant): (Duration, RangeInclusive<WallTime>)| {
            let into_period = meant.start().micros() % period.as_micros() as i64;
            let end = WallTime::from_micros(meant.start().micros() - into_period).plus(period);
            // A host whose clock is ahead may have begun the next period.
            let latest_begun = self.locks[lock].work.latest_period;
            let began_at = (*meant.start()).max(self.store_clock.wall(began).plus(DATE_ERROR));
            let passed = hosts[process].clock.measure(now - began);
            began_at.plus(passed.max(self.store_clock.measure(now - began))) >= end
                || latest_begun >= Some(end)
        };
        let is_over = self.period.zip(self.times_meant(now, call, hosts)).is_some_and(is_over);

        self.counts.add("waits that ended with their period");
        if !is_over {
            self.violate(now, "a call waits until its period is over", || format!("c{call}"));
        }
    }
}
