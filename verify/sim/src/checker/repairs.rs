//! Checks what a repair (`Store::forget`) does to a key.
//!
//! - It ends a run only by removing an expired entry.
//! - It erases only a success that its plan saw, and replaces only a cursor that its plan saw.
//! - If it names a folder, it never forgets work with a fingerprint, whether that has succeeded,
//!   failed or crashed. Nothing else refuses a folder.
//! - It rejects the late success of every earlier run, unless that has a fingerprint (hazard H88).
//!   A plain `forget` of failed attempts rejects none, which `once` checks, so a repair that follows
//!   one still has a mark to write.
//! - It keeps the period of a run that has lost its entry, or no fingerprint could save that run.
//!   But it never keeps a period that hasn't begun by the operator's clock (hazard H75).
//! - The cursor that it sets is what the next run receives, whatever earlier runs still do.

use leaselock::HolderId;
use proto::record::{EndReason, Record};

use super::Checker;
use super::ledger::keys::{Output, Repaired, TrackedRun};
use super::ledger::locks::TrackedLock;
use super::ledger::repairs::RepairOrder;
use super::once::KeyWrite;
use crate::clock::Time;

impl Checker {
    /// Whether a call that raced with `forget` has had an entry in `lock` without a period. Such a
    /// record looks like an unscheduled key's, so a repair may refuse to set its cursor.
    pub(crate) fn has_looked_unscheduled(&self, lock: usize) -> bool {
        self.locks[lock].work.runs.values().any(|run| run.facts.period.is_none())
    }

    /// Called when a repair of the folder around `lock`, which started at `began`, is refused.
    pub(crate) fn judge_refused_folder(&mut self, now: Time, lock: usize, began: Time) {
        let TrackedLock { work, acquisitions, .. } = &self.locks[lock];
        let has_lasted = |end: Option<Time>| end.is_none_or(|at| at >= began);
        let had_success = work.recorded.iter().any(|success| has_lasted(success.until));
        let had_failure = work.failed_attempts() > 0
            || work.resets.iter().any(|&(failures, at)| failures > 0 && at >= began);
        let had_run = work.runs.keys().any(|id| has_lasted(acquisitions[id].left));

        if !self.has_fingerprints || !(had_success || had_failure || had_run) {
            let promise = "a folder is refused only for work with a fingerprint";
            return self.violate(now, promise, || format!("since {:.6} s", began.as_secs_f64()));
        }
        self.counts.add(match had_success {
            true => "folders refused for a success",
            false => "folders refused for unfinished work",
        });
    }

    /// Called when a repair that names `lock`, and started at `began`, finds nothing to forget.
    pub(crate) fn judge_empty_plan(&mut self, now: Time, lock: usize, began: Time) {
        let TrackedLock { work, acquisitions, record: Some(record), .. } = &self.locks[lock] else {
            return;
        };
        let superseded =
            work.recorded.last().map(|it| it.from).max(work.repaired.map(|repair| repair.at));
        let is_missed = |id: &HolderId| {
            work.runs.get(id).is_some_and(|run| Some(run.entered) > superseded)
                && acquisitions[id].left.is_some_and(|at| at < began)
        };
        let missed = lost_holds(record).find(is_missed);
        if let Some(id) = missed
            && !self.has_fingerprints
        {
            self.violate(now, "a repair finds every run that may still succeed", || id.to_string());
        }
    }

    /// Checks that a repair's `write` forgets only what its plan showed, and was allowed to forget.
    /// Must be called before the ledger notes the write.
    pub(super) fn judge_plan_of_repair(&mut self, now: Time, write: &KeyWrite<'_>) {
        let Some(order) = RepairOrder::last_in(write.after).filter(|_| write.forgets) else {
            return;
        };
        let what = || format!("p{}: {order:?}", write.process);
        let work = &self.locks[write.lock].work;
        let (cursor, has_failed) = (work.load.next_cursor(), work.failed_attempts() > 0);
        let has_result = write.before.is_some_and(|before| before.done.is_some());

        if has_result && !order.has_seen_success {
            self.violate(now, "a repair erases only a success that it has seen", what);
        }
        if order.cursor.is_some() && cursor != order.seen_cursor {
            self.violate(now, "a repair replaces only a cursor that it has seen", what);
        }
        if order.names_folder {
            self.counts.add("keys repaired by their folder");
            if self.has_fingerprints && (has_result || has_failed) {
                self.violate(now, "a folder never forgets work with a fingerprint", what);
            }
        }

        let has_period = write.before.is_some_and(|before| before.period.is_some());
        if !has_result && !has_failed && !has_period && order.cursor.is_none() {
            self.counts.add("lost runs marked after a reset");
        }
    }

    /// Called when a repair of `lock` has stopped as busy.
    pub(crate) fn count_stopped_repair(&mut self, lock: usize, order: RepairOrder) {
        let cursor = self.locks[lock].work.load.next_cursor();
        if order.cursor.is_some() && cursor != order.seen_cursor {
            self.counts.add("rewinds stopped after the cursor had changed");
        }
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
        let rejects_all = erases_result || order.cursor.is_some();
        // The history's new line is dated by the operator's clock.
        let is_early =
            |record: &Record| record.period.as_ref().is_some_and(|it| it.start > line.to);
        if write.before.is_some_and(is_early) {
            self.counts.add("periods repaired before their start");
            if !write.changes_period() {
                self.violate(now, "a repair keeps no period that hasn't begun", what);
            }
        } else if !rejects_all && self.may_period_succeed_late(write) {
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
        lost_holds(before)
            .any(|id| work.runs.get(&id).is_some_and(|run| Some(run.entered) > work.period_changed))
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

/// Returns the holds in the history of `record` that expired or were broken.
fn lost_holds(record: &Record) -> impl Iterator<Item = HolderId> {
    let holds = record.history.iter();
    holds.filter(|it| matches!(it.ended, EndReason::Expired | EndReason::Broken)).map(|it| it.id)
}
