//! Checks that no period of a schedule is skipped without being reported.
//!
//! A period could be lost in two ways:
//!
//! - Its call could be given another period's success or run. To catch this, we compare the period
//!   of each result with the caller's clock and the store's.
//! - It could end without a success, and never be reported. To catch this, each run must be told
//!   how many periods had no success, and we compare that with the checker's own count.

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

/// How far the store's reported times can be from its clock. They're rounded down, its servers'
/// clocks differ, and the dates on its responses lag.
const DATE_ERROR: Duration = Duration::from_secs(4);

/// How far apart a host's clock and the store's may be, even if they fall in different periods.
fn tolerance(period: Duration) -> Duration {
    (period / 2).clamp(Duration::from_secs(5), Duration::from_mins(5))
}

/// How long before a period starts a call may arrive and still count as being for that period.
fn early_start(period: Duration) -> Duration {
    (period / 10).min(Duration::from_secs(30))
}

impl Checker {
    /// Checks that the record's period only moves forward, and never changes during a run.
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

    /// Called when a success is recorded. `start` is the start of its period, if there's a
    /// schedule.
    pub(super) fn period_succeeded(&mut self, now: Time, lock: usize, start: Option<WallTime>) {
        let Some((start, period)) = start.zip(self.period) else { return };
        let before = self.locks[lock].work.unsuccessful_from.replace(start.plus(period));
        self.counts.add("periods with a success");
        if before > Some(start) {
            self.violate(now, "a period has at most one success", || format!("{start:?}"));
        }
    }

    /// Returns how many consecutive periods had no success just before the one beginning at
    /// `start`.
    pub(super) fn missed_before(&self, lock: usize, start: Option<WallTime>) -> u32 {
        match (start, self.locks[lock].work.unsuccessful_from, self.period) {
            (Some(start), Some(from), Some(period)) => {
                (start.since(from).as_secs() / period.as_secs()) as u32
            }
            _ => 0,
        }
    }

    /// Compares what a run was `told` about its period with the `facts` at the time that its entry
    /// was written.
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

        // The library caps the count after a long gap.
        let least = facts.missed_periods.min(Schedule::MAX_COUNT as u32);
        if !(least..=facts.missed_periods).contains(&told.missed_periods) {
            self.violate(now, NO_PERIOD_IS_LOST, what);
        }
        self.counts.add(match told.missed_periods {
            0 => "runs that missed no period",
            _ => "runs told of missed periods",
        });
    }

    /// Checks that `call` was meant for the period beginning at `start`, whose run or success it
    /// was given.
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

    /// Returns the range of times whose periods `call` may be meant for, or `None` if there's no
    /// schedule.
    ///
    /// The caller's scheduler may follow either the host's clock or the store's, so the later of
    /// the two is right as long as they're close. If they aren't, the call may proceed only with a
    /// period that is close to both.
    pub(super) fn times_meant(
        &self,
        now: Time,
        call: usize,
        hosts: &[Host],
    ) -> Option<RangeInclusive<WallTime>> {
        let TrackedCall { process, began, work, .. } = self.calls[call];
        let (period, by_host) = (self.period?, work?.host_time);

        // The call read the store's time at some point since it began.
        let store_at_most = self.store_clock.wall(now).plus(DATE_ERROR);
        let near_both = by_host.min(store_at_most).plus(tolerance(period));
        let latest = by_host.max(store_at_most).min(near_both).plus(early_start(period));

        // A slow response says little about the store's time.
        let mut earliest = by_host;
        if hosts[process].troubled_until() <= began {
            let error = DATE_ERROR + self.round_trip + tolerance(period);
            earliest = earliest.max(self.store_clock.wall(began).minus(error));
        }
        Some(earliest..=latest)
    }

    /// Called when a call refuses to choose a period. Checks that the clocks really were far apart.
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

    /// Checks a call that returned "busy". If it had no timeout, it may stop waiting only when its
    /// period ends.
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
