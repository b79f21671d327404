//! Checks what a repair (`Store::forget`) does to a key.
//!
//! - It ends a run only by removing an expired entry, and erases only a success that its plan saw.
//! - It rejects the late success of every earlier run, unless that has a fingerprint (hazard H88).
//!   A plain `forget` of failed attempts rejects none, which `once` checks.
//! - The cursor that it sets is what the next run receives, whatever earlier runs still do.

use proto::record::EndReason;

use super::Checker;
use super::ledger::keys::{Output, Repaired, TrackedRun};
use super::ledger::repairs::RepairOrder;
use super::once::KeyWrite;
use crate::clock::Time;

impl Checker {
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

        if write.before.is_some_and(|before| before.done.is_some()) && !order.has_seen_success {
            self.violate(now, "a repair erases only a success that it has seen", what);
        }
        self.locks[write.lock].work.repaired = Some(Repaired { at: now, entry: line.id });
        match order.cursor {
            Some(cursor) => self.note_set_cursor(write, cursor),
            None => self.counts.add("keys repaired"),
        }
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
        if self.has_fingerprints {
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
