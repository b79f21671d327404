//! Checks run-once work by comparing the results in the record with what users did, and with what
//! they were told.
//!
//! - A recorded success must come from work that ran to completion, for that key and period.
//! - Only the current holder may record a success.
//! - A success must stay until its retention or period ends, or an operator forgets it.
//! - A result reported as recorded must have been in the record.
//! - A result reported as refused must never reach the record, even through a late write.
//!
//! Every run returns a unique result. That lets us identify the run even if its result is recorded
//! under a later entry, with a different token.
//!
//! This module also forwards a key's events to `attempts`, `periods`, `cursors`, `repairs` and
//! `plain_holds`.

use leaselock::ErrorKind;
use proto::record::{EndReason, HolderEntry, OnceResult, Payload, Record};

use super::Checker;
use super::ledger::keys::{Recorded, RunFacts, TrackedRun, WorkCall};
use super::ledger::users::{Outcome, TrackedCall, Writer, call_of};
use crate::clock::Time;
use crate::host::Host;
use crate::plan::AttemptLimits;

/// One applied write to a key's record.
pub(super) struct KeyWrite<'a> {
    pub(super) lock: usize,
    pub(super) process: usize,
    pub(super) before: Option<&'a Record>,
    pub(super) after: &'a Record,
    /// Whether the write is an operator's `forget`.
    pub(super) forgets: bool,
}

impl KeyWrite<'_> {
    /// Returns the entry that the write removed, if any.
    pub(super) fn left(&self) -> Option<&HolderEntry> {
        self.before?.holders.first().filter(|entry| self.after.entry(entry.id).is_none())
    }

    /// Returns the entry that the write added, if any.
    pub(super) fn entered(&self) -> Option<&HolderEntry> {
        let was_there = |id| self.before.is_some_and(|before| before.entry(id).is_some());
        self.after.holders.first().filter(|entry| !was_there(entry.id))
    }

    pub(super) fn changes_period(&self) -> bool {
        let start = |record: &Record| record.period.as_ref().map(|period| period.start);
        self.before.and_then(start) != start(self.after)
    }
}

impl Checker {
    pub(crate) fn call_asks_for_work(
        &mut self,
        now: Time,
        call: usize,
        limits: AttemptLimits,
        hosts: &[Host],
    ) {
        let call = &mut self.calls[call];
        call.work = Some(WorkCall { limits, host_time: hosts[call.process].clock.wall(now) });
    }

    /// Whether `entry` was written to run its key's work. We go by what the caller asked for,
    /// because the flag in the record is itself under test.
    pub(super) fn is_run(&self, entry: &HolderEntry) -> bool {
        call_of(&entry.owner).is_some_and(|call| self.calls[call].work.is_some())
    }

    /// Checks a write that changes a key's record from `before` to `after`.
    pub(super) fn key_written(
        &mut self,
        now: Time,
        lock: usize,
        writer: Writer,
        before: Option<&Record>,
        after: &Record,
    ) {
        let has_new_line_of_forget = after.history.last().is_some_and(|line| {
            matches!(line.ended, EndReason::Forgotten | EndReason::Reset)
                && before.is_some_and(|before| before.history_entry(line.id).is_none())
        });
        let forgets = writer.operator && has_new_line_of_forget;
        let write = KeyWrite { lock, process: writer.process, before, after, forgets };

        self.judge_plain_holds(now, &write);
        self.judge_plan_of_repair(now, &write);
        self.note_end_of_period(&write);
        self.judge_repair(now, &write);
        self.judge_change_of_period(now, &write);
        self.judge_attempts(now, &write);
        self.judge_results(now, &write);
        self.note_wanted_since(&write);

        if let Some(entry) = write.entered().filter(|entry| self.is_run(entry)) {
            let period = after.period.as_ref().map(|period| period.start);
            let missed_periods = self.missed_before(lock, period);
            let work = &mut self.locks[lock].work;
            let facts = RunFacts {
                period,
                missed_periods,
                failed_attempts: work.failed_attempts(),
                cursor: work.load.received,
            };
            let last_failure = work.failures.last().copied();
            work.runs.insert(entry.id, TrackedRun { entered: now, facts, last_failure });

            if after.done.is_some() {
                let what = || entry.owner.label.clone();
                self.violate(now, "no run begins while its work is done", what);
            }
        }
    }

    /// Notes the `wanted_since` set by a call that is waiting to run the work. Such a call never
    /// takes a ticket, so this value stands in for one.
    fn note_wanted_since(&mut self, write: &KeyWrite<'_>) {
        let (Some(before), Some(since)) = (write.before, write.after.wanted_since) else { return };
        let asks_for_work = |call: &TrackedCall| {
            (call.lock, call.process) == (write.lock, write.process) && call.work.is_some()
        };
        if before.wanted_since.is_none()
            && !self.is_time_of_a_ticket(write.lock, since, None)
            && self.calls.iter().rev().any(asks_for_work)
        {
            self.locks[write.lock].work.wanted_since.insert(since);
        }
    }

    /// Called just before a pruner removes the record of `lock`, which need not be a key.
    pub(super) fn key_pruned(&mut self, now: Time, lock: usize, process: usize) {
        let Some(record) = &self.locks[lock].record else { return };
        let (has_result, has_period) = (record.done.is_some(), record.period.is_some());
        if self.locks[lock].work.load.received > 0 {
            self.violate(now, "pruning keeps a cursor", || format!("p{process} pruned one"));
        }
        if has_period {
            self.violate(now, "no period is passed over without a report", || {
                format!("p{process} pruned the count of missed periods")
            });
        }
        if has_result {
            self.counts.add("results pruned");
            self.judge_expiry_of_result(now, lock, process);
        }

        let work = &mut self.locks[lock].work;
        work.reset_attempts(now);
        if let Some(last) = work.recorded.last_mut() {
            last.until.get_or_insert(now);
            last.gone.get_or_insert(now);
        }
    }

    /// Checks what a write does to the result in the record.
    fn judge_results(&mut self, now: Time, write: &KeyWrite<'_>) {
        let identify = |done: &OnceResult| (done.token, done.result.clone(), done.retention);
        let before = write.before.and_then(|record| record.done.as_deref());
        let after = write.after.done.as_deref();

        if before.map(identify) != after.map(identify) {
            if before.is_some() {
                self.judge_end_of_result(now, write);
            }
            if let Some(done) = after {
                self.judge_new_result(now, write, done);
            }
        }

        let last_success = write.after.period.as_ref().and_then(|it| it.last_success.as_ref());
        let last_token = last_success.map(|success| success.done.token.get());
        for recorded in &mut self.locks[write.lock].work.recorded {
            if recorded.until.is_some() && Some(recorded.token) != last_token {
                recorded.gone.get_or_insert(now);
            }
        }
    }

    fn judge_end_of_result(&mut self, now: Time, write: &KeyWrite<'_>) {
        if write.forgets {
            self.counts.add("results forgotten");
        } else if !write.changes_period() {
            self.judge_expiry_of_result(now, write.lock, write.process);
            if !write.entered().is_some_and(|entry| self.is_run(entry)) {
                let what = || format!("p{} did so without a run", write.process);
                self.violate(now, "a plain hold never erases a result", what);
            }
        }
        if let Some(last) = self.locks[write.lock].work.recorded.last_mut() {
            last.until = Some(now);
        }
    }

    /// Checks that a result is leaving the record only after its retention has ended, by the
    /// store's clock.
    fn judge_expiry_of_result(&mut self, now: Time, lock: usize, process: usize) {
        let Some(result) = self.locks[lock].work.recorded.last() else { return };
        let age = self.store_clock.wall(now).since(self.store_clock.wall(result.from));
        let (token, retention) = (result.token, result.retention);
        let is_plain = |id| !self.locks[lock].work.runs.contains_key(id);
        let mut holds = self.locks[lock].acquisitions.iter();
        if holds.any(|(id, hold)| hold.applied > result.from && is_plain(id)) {
            self.counts.add("results expired after a plain hold");
        }
        self.counts.add("results expired");
        if retention.is_none_or(|time| age < time) {
            self.violate(now, "a result stays in the record for its retention", || {
                format!("p{process} removed the result of {token} after {age:?} of {retention:?}")
            });
        }
    }

    fn judge_new_result(&mut self, now: Time, write: &KeyWrite<'_>, done: &OnceResult) {
        let (token, process) = (done.token.get(), write.process);
        let holder = write.before.and_then(|record| record.holders.first());
        if holder.is_some_and(|entry| !self.is_run(entry)) {
            self.violate(now, "a plain hold is never a success", || format!("token {token}"));
        }
        let holder = holder.map(|lease| lease.token.get());
        if holder != Some(token) {
            self.violate(now, "only the holder in the record records a result", || {
                format!("p{process} recorded for {token} where {holder:?} was")
            });
        }

        let result = done.result.value().map_or_default(Payload::to_json);
        let period = write.after.period.as_ref().map(|period| period.start);
        let work = &self.locks[write.lock].work;
        let run_id = work.succeeded.get(&result).copied();
        let run = run_id.and_then(|id| work.runs.get(&id)).copied();
        let is_refused = work.refused.contains(&result);
        if run.is_none_or(|run| run.facts.period != period) {
            let promise =
                "a recorded success belongs to work that ran to its end, for that key and period";
            self.violate(now, promise, || format!("{result} for {period:?}, by {run:?}"));
        }
        if is_refused {
            self.violate(now, "a refused result is never in the record", || {
                format!("token {token}")
            });
        }

        self.counts.add("results recorded");
        if run.is_some_and(|run| self.was_taken_without_work(write.lock, run.entered)) {
            self.counts.add("results recorded after a hold without work");
        }
        if let Some(run) = run {
            self.judge_success_after_repair(now, write, run);
        }
        self.period_succeeded(now, write.lock, period);
        if let Some(id) = run_id {
            self.judge_new_cursor(now, write, id, done);
        }
        let retention = done.retention;
        let recorded =
            Recorded { token, result, retention, period, from: now, until: None, gone: None };
        self.locks[write.lock].work.recorded.push(recorded);
    }

    /// Whether another call has had an entry after `since` without running any work under it.
    fn was_taken_without_work(&self, lock: usize, since: Time) -> bool {
        let tracked = &self.locks[lock];
        tracked.acquisitions.iter().any(|(id, acquisition)| {
            let is_unused = acquisition.ended == Some(EndReason::Abandoned);
            acquisition.applied > since && (is_unused || !tracked.work.runs.contains_key(id))
        })
    }

    /// Called when `call` starts a run under `guard`.
    pub(crate) fn work_begins(
        &mut self,
        now: Time,
        call: usize,
        guard: usize,
        told: RunFacts,
        hosts: &[Host],
    ) {
        let (lock, id) = (self.guards[guard].lock, self.guards[guard].id);
        // If the guard never had an entry, `guard_begins` has already reported that.
        let Some(run) = self.locks[lock].work.runs.get(&id).copied() else { return };
        self.judge_period_of_run(now, call, run.facts, told, hosts);
        self.judge_cursor_of_run(now, run.facts, told);
        self.judge_new_attempt(now, call, run, told, hosts);
    }

    /// Called when a run's work has completed and its result is about to be recorded.
    pub(crate) fn work_succeeded(&mut self, guard: usize, result: &str) {
        let guard = &self.guards[guard];
        self.locks[guard.lock].work.succeeded.insert(format!("{result:?}"), guard.id);
    }

    /// Checks the error that ended a call for work, and returns the call's outcome.
    pub(crate) fn judge_failed_start(
        &mut self,
        now: Time,
        call: usize,
        error: &leaselock::Error,
        hosts: &[Host],
    ) -> Outcome {
        match error.kind() {
            ErrorKind::GaveUp => self.judge_giving_up(now, call),
            // A failed store check has the same error kind, and must not be excused.
            ErrorKind::UnfitStore
                if self.period.is_some() && error.message().contains("clocks") =>
            {
                self.judge_distrust_of_clocks(now, call, hosts);
            }
            ErrorKind::Busy => {
                self.judge_busy_beside_result(now, call, hosts);
                self.judge_end_of_wait(now, call, hosts);
                return Outcome::Held;
            }
            kind => return Outcome::Failed(kind),
        }
        Outcome::Refused
    }

    /// Called when a call reports that the work is already done.
    pub(crate) fn reported_done(
        &mut self,
        now: Time,
        call: usize,
        token: u64,
        result: &str,
        hosts: &[Host],
    ) {
        let TrackedCall { lock, process, began, .. } = self.calls[call];
        let found = self.locks[lock].work.recorded.iter().find(|recorded| {
            recorded.token == token
                && recorded.result == result
                && recorded.gone.is_none_or(|gone| gone >= began)
        });
        self.counts.add("results returned");
        let Some(&Recorded { period, retention, from, until, .. }) = found else {
            return self.violate(now, "a reported result is in the record", || {
                format!("p{process} received {result} of {token}")
            });
        };

        if let Some(start) = period {
            self.judge_own_period(now, call, start, hosts);
            self.counts.add(match until {
                Some(_) => "results returned after their period",
                None => "results returned in their period",
            });
        }
        self.judge_returned_result(now, call, from, retention, hosts);
    }

    /// Called when a run reports that its result was recorded.
    pub(crate) fn reported_recorded(&mut self, now: Time, guard: usize, result: &str) {
        let (lock, token) = (self.guards[guard].lock, self.token_of(guard));
        let mut recorded = self.locks[lock].work.recorded.iter();
        if !recorded.any(|recorded| recorded.token >= token && recorded.result == result) {
            self.violate(now, "a reported result is in the record", || {
                format!("{result} of {token} was acknowledged")
            });
        }
    }

    /// Called when a run reports that its result wasn't recorded, and never will be.
    pub(crate) fn reported_refused(&mut self, now: Time, guard: usize, result: &str) {
        let (lock, id) = (self.guards[guard].lock, self.guards[guard].id);
        let token = self.token_of(guard);
        let work = &mut self.locks[lock].work;
        work.refused.insert(result.to_owned());
        let is_there = work.recorded.iter().any(|recorded| recorded.result == result);
        let entered = work.runs.get(&id).map_or(now, |run| run.entered);
        let has_later_result = work.recorded.last().is_some_and(|last| last.from > entered);
        let has_left_period = work.period_changed.is_some_and(|at| at > entered);
        let is_repaired = !self.has_fingerprints && work.repaired.is_some_and(|it| it.at > entered);

        self.counts.add("results refused");
        if is_there {
            self.violate(now, "a refused result is never in the record", || {
                format!("token {token}")
            });
        }
        if is_repaired && !has_later_result {
            self.counts.add("results refused after a repair");
        } else if has_left_period {
            self.counts.add("results refused after their period");
        } else if !has_later_result {
            let promise = "a success yields only to another success, a later period or a repair";
            self.violate(now, promise, || format!("{result} of {token}"));
        }
    }
}
