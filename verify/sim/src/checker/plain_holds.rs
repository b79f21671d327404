//! Checks plain holds of keys. A plain hold excludes runs, but must have no other effect on the
//! key's work.
//!
//! The checker treats a key as one lock, so `guards` catches a plain hold that overlaps a run.
//! `once` and `attempts` catch one that changes a result or the attempt count. This module checks
//! the rest, and counts how often those guarantees were exercised.

use std::time::Duration;

use proto::record::{EndReason, Kind};

use super::Checker;
use super::ledger::users::{CallState, TrackedCall};
use super::once::KeyWrite;
use crate::clock::Time;
use crate::host::Host;

/// How long a result may outlast its retention, because the store's timestamps are coarse.
const RETENTION_MARGIN: Duration = Duration::from_secs(9);

/// A result expires only if the caller's wall clock agrees. It does agree if it's this close to the
/// store's clock.
const NEAR: Duration = Duration::from_secs(2);

impl Checker {
    pub(super) fn judge_plain_holds(&mut self, now: Time, write: &KeyWrite<'_>) {
        let held = write.before.and_then(|record| record.holders.first());
        if let Some(entry) = held.filter(|entry| !self.is_run(entry))
            && (write.forgets || write.changes_period())
        {
            self.counts.add(match write.forgets {
                true => "keys forgotten under a plain hold",
                false => "periods begun under a plain hold",
            });
            if write.after.entry(entry.id).is_none() {
                let promise = "`forget` and a new period leave a plain holder alone";
                self.violate(now, promise, || entry.owner.label.clone());
            }
        }
        if write.forgets && held.is_some_and(|entry| self.is_run(entry)) {
            self.violate(now, "`forget` never touches a run", || format!("p{}", write.process));
        }

        if let Some(entry) = write.after.holders.iter().find(|it| it.is_run != self.is_run(it)) {
            self.violate(now, "the record tells runs from plain holds", || {
                entry.owner.label.clone()
            });
        }

        self.count_entry_of_key(write);
        self.count_end_of_hold(write);
    }

    fn count_entry_of_key(&mut self, write: &KeyWrite<'_>) {
        let Some(entry) = write.entered().filter(|entry| !self.is_run(entry)) else { return };
        if write.after.kind == Kind::Lock {
            self.counts.add("plain holds before the first run");
        }
        if write.after.done.is_some() {
            self.counts.add("plain holds beside a result");
        }
        if write.after.attempts > 0 {
            self.counts.add("plain holds between attempts");
        }
        if write.after.kind == Kind::Once && entry.ticket.is_some() {
            self.counts.add("plain holds of a key from its queue");
        }
    }

    fn count_end_of_hold(&mut self, write: &KeyWrite<'_>) {
        let Some(entry) = write.left() else { return };
        let was_run = self.is_run(entry);
        let is_other_sort_waiting = self.calls.iter().rev().any(|call| {
            call.lock == write.lock
                && call.state == CallState::Pending
                && call.work.is_some() != was_run
        });
        if is_other_sort_waiting {
            self.counts.add(match was_run {
                true => "runs that held back a plain hold",
                false => "plain holds that held back a run",
            });
        }

        if let Some(end) = write.after.history_entry(entry.id)
            && !was_run
            && write.after.kind == Kind::Once
            && end.ended != EndReason::Abandoned
        {
            self.counts.add(&format!("plain holds of a key ended: {}", end.ended));
        }
    }

    /// Checks that a call didn't return "busy" if its result was in the record throughout the call.
    pub(super) fn judge_busy_beside_result(&mut self, now: Time, call: usize, hosts: &[Host]) {
        let TrackedCall { lock, began, .. } = self.calls[call];
        let Some(last) = self.locks[lock].work.recorded.last() else { return };
        let age = self.store_clock.measure(now - last.from);
        let is_valid = last.until.is_none() && last.retention.is_none_or(|time| age < time);
        let is_its_period = match (last.period, self.period, self.times_meant(now, call, hosts)) {
            (Some(start), Some(period), Some(meant)) => {
                start <= *meant.start() && *meant.end() < start.plus(period)
            }
            _ => true,
        };
        if last.from < began && is_valid && is_its_period {
            let what = format!("c{call} was busy beside {}", last.result);
            self.violate(now, "a plain hold never delays a result", || what);
        }
    }

    /// Checks that a call wasn't given a result long after its `retention` ended. The retention
    /// began at `recorded`. This could go wrong because every write by a plain holder makes the
    /// record look new.
    pub(super) fn judge_returned_result(
        &mut self,
        now: Time,
        call: usize,
        recorded: Time,
        retention: Option<Duration>,
        hosts: &[Host],
    ) {
        let TrackedCall { lock, process, began, work: Some(work), .. } = self.calls[call] else {
            return;
        };
        let record = self.locks[lock].record.as_ref();
        let holder = record.and_then(|record| record.holders.first());
        if holder.is_some_and(|entry| !self.is_run(entry)) {
            self.counts.add("results returned during a plain hold");
        }

        let Some(retention) = retention else { return };
        let Some(done) = record.and_then(|record| record.done.as_ref()) else { return };
        let by_store = self.store_clock.wall(began);
        let age = by_store.since(self.store_clock.wall(recorded));
        let is_near = work.host_time.since(by_store).max(by_store.since(work.host_time)) < NEAR;
        // Results stay forever if the store's time is unknown. A process also distrusts the store's
        // time for an hour once it has diverged from the process's own clock.
        let host = &hosts[process];
        let knows_time = self.answers_have_dates
            && host.disturbed_at.is_none()
            && host.clock.measure(now) == self.store_clock.measure(now);
        let is_sure = knows_time
            && is_near
            && work.host_time.since(done.at) > retention
            && host.troubled_until() <= began;
        if is_sure && age > retention + RETENTION_MARGIN + self.round_trip {
            self.violate(now, "a plain hold never prolongs a retention", || {
                format!("c{call} got a result after {age:?} of {retention:?}")
            });
        }
    }
}
