//! Checks what a repair (`Store::forget`) does to a key.
//!
//! - It ends a run only by removing an expired entry, and erases only a success that its plan saw.
//! - It rejects the late success of every earlier run, unless that has a fingerprint (hazard H88).
//!   A plain `forget` of failed attempts rejects none, which `once` checks.
//! - It keeps the period of a run that has lost its entry, or no fingerprint could save that run.
//! - The cursor that it sets is what the next run receives, whatever earlier runs still do.

use proto::record::EndReason;

use super::Checker;
use super::ledger::keys::{Output, Repaired, TrackedRun};
use super::ledger::repairs::RepairOrder;
use super::once::KeyWrite;
use crate::clock::Time;

impl Checker {
    /// Whether a call that raced with `forget` has had an entry in `lock` without a period. Such a
    /// record looks like an unscheduled key's, so a repair may refuse to set its cursor.
    pub(crate) fn has_looked_unscheduled(&self, lock: usize) -> bool {
        self.locks[lock].work.runs.values().any(|run| run.facts.period.is_none())
    }

    /// Checks `write` if it's part of a repair, and notes what it has changed.
    pub(super) fn judge_repair(&mut self, now: Time, write: &KeyWrite<'_>) {
        let what = || format!("p{}", write.process);
        let mut reasons = write.after.breaks.iter().filter_map(|it| it.reason.as_deref());
        if reasons.any(|reason| RepairOrder::parse(reason).is_some()) {
            self.violate(now, "a repair stops no run that may be alive", what);
        }

        let Some(order) = RepairOrder::last_in(write.after) else { return };
        let Some(line) = write.after.history.last() else { return };
        if line.ended == EndReason::Broken && write.left().is_some_and(|run| run.id == line.id) {
            self.counts.add("expired runs ended by a repair");
        }
        if !write.forgets {
            return;
        }

        let erases_result = write.before.is_some_and(|before| before.done.is_some());
        if erases_result && !order.has_seen_success {
            self.violate(now, "a repair erases only a success that it has seen", what);
        }
        let rejects_all = erases_result || order.cursor.is_some();
        if !rejects_all && self.may_period_succeed_late(write) {
            self.counts.add("periods kept by a repair");
            if write.changes_period() {
                self.violate(now, "a repair keeps a period whose success may still arrive", what);
            }
        }

        let repaired = Repaired { at: now, entry: line.id, rejects_all };
        self.locks[write.lock].work.repaired = Some(repaired);
        match order.cursor {
            Some(cursor) => self.note_set_cursor(write, cursor),
            None => self.counts.add("keys repaired"),
        }
    }

    /// Whether a run of the period that `write` found has lost its entry, and is still in the
    /// history.
    fn may_period_succeed_late(&self, write: &KeyWrite<'_>) -> bool {
        let Some(before) = write.before.filter(|before| before.period.is_some()) else {
            return false;
        };
        let work = &self.locks[write.lock].work;
        before.history.iter().any(|hold| {
            matches!(hold.ended, EndReason::Expired | EndReason::Broken)
                && work
                    .runs
                    .get(&hold.id)
                    .is_some_and(|run| Some(run.entered) > work.period_changed)
        })
    }

    /// Checks that `write`, which records the success of `run`, doesn't undo a repair.
    pub(super) fn judge_success_after_repair(
        &mut self,
        now: Time,
        write: &KeyWrite<'_>,
        run: TrackedRun,
    ) {
        let Some(repaired) = self.locks[write.lock].work.repaired else { return };
        // The protocol promises this only while the history has the repair's entry.
        if run.entered > repaired.at || write.after.history_entry(repaired.entry).is_none() {
            return;
        }
        if self.has_fingerprints && !repaired.rejects_all {
            return self.counts.add("results with a fingerprint recorded after a repair");
        }
        self.violate(now, "a repair rejects the late success of an earlier run", || {
            format!("p{} recorded {run:?}", write.process)
        });
    }

    /// Sets the job's cursor. As the manual tells it to, the operator also makes the outputs end at
    /// that row, and earlier runs are fenced.
    fn note_set_cursor(&mut self, write: &KeyWrite<'_>, cursor: u64) {
        let work = &mut self.locks[write.lock].work;
        let has_run = !work.runs.is_empty();
        let load = &mut work.load;
        let token = write.after.token.get();
        load.received = cursor;
        load.rows = load.rows.max(cursor);
        load.fenced_up_to = token;
        load.outputs.clear();
        if cursor > 0 {
            load.outputs.insert(0, Output { last: cursor, token });
        }

        self.counts.add(match cursor {
            0 => "cursors cleared",
            _ if has_run => "cursors set",
            _ => "cursors set before the first run",
        });
    }
}
