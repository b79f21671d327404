//! Checks that an incremental load with a cursor has each row exactly once (hazard H87).
//!
//! Rows are numbered from 1, and more have arrived whenever a run looks. A run loads all rows after
//! its cursor into an *output* named after that cursor, and sets the cursor to the last of them.
//! Outputs are fenced, because nothing else stops a former holder's late write.

use leaselock::HolderId;
use proto::record::OnceResult;

use super::Checker;
use super::ledger::keys::{Output, RunFacts};
use super::once::KeyWrite;
use crate::clock::Time;

impl Checker {
    /// Writes the output of the run under `guard`, which received the cursor `after`. Returns the
    /// cursor to set, or `None` if the output is fenced.
    pub(crate) fn load_rows(&mut self, now: Time, guard: usize, after: u64) -> Option<u64> {
        let (lock, id) = (self.guards[guard].lock, self.guards[guard].id);
        let token = self.token_of(guard);
        let load = &mut self.locks[lock].work.load;
        let is_replaced = load.outputs.get(&after).is_some_and(|output| output.token > token);
        if is_replaced || token <= load.fenced_up_to {
            return None;
        }

        load.rows += 1;
        let last = load.rows;
        load.cursors_set.insert(id, last);
        if load.outputs.insert(after, Output { last, token }).is_some() {
            self.counts.add("outputs replaced");
        }
        self.judge_outputs(now, lock);
        Some(last)
    }

    /// Compares the cursor that a run was `told` with the `facts` when its entry was written.
    pub(super) fn judge_cursor_of_run(&mut self, now: Time, facts: RunFacts, told: RunFacts) {
        if told.cursor != facts.cursor {
            let promise =
                "a run receives the latest cursor that was set, or left and not forgotten";
            self.violate(now, promise, || format!("{told:?} instead of {facts:?}"));
        }
        if facts.cursor > 0 && facts.missed_periods > 0 {
            self.counts.add("cursors received after missed periods");
        }
    }

    /// Notes that `write` has undone the cursor of the record's period, or made it final.
    pub(super) fn note_end_of_period(&mut self, write: &KeyWrite<'_>) {
        if !write.changes_period() {
            return;
        }
        let load = &mut self.locks[write.lock].work.load;
        let Some(left) = load.left.take() else { return };
        if write.forgets {
            self.counts.add("cursors forgotten");
        } else {
            load.received = left;
        }
    }

    /// Checks the cursor that `write` stores with `done`, the success of `run`.
    pub(super) fn judge_new_cursor(
        &mut self,
        now: Time,
        write: &KeyWrite<'_>,
        run: HolderId,
        done: &OnceResult,
    ) {
        let work = &mut self.locks[write.lock].work;
        let Some(entered) = work.runs.get(&run).map(|run| run.entered) else { return };
        let replaced = write.left().map(|entry| entry.id);
        let mut others = work.runs.iter().filter(|(id, _)| Some(**id) != replaced);
        let is_followed = others.any(|(_, other)| other.entered > entered);
        let set = work.load.cursors_set.get(&run).copied();
        let stored = done.cursor.as_deref().and_then(|text| text.parse().ok());
        work.load.left = stored;

        match (set, stored) {
            (None, None) => {}
            (Some(_), None) if is_followed => self.counts.add("cursors withheld from a success"),
            _ if set != stored => self.violate(now, "a success stores its run's cursor", || {
                format!("{stored:?} instead of {set:?}")
            }),
            _ if replaced == Some(run) => self.counts.add("cursors stored"),
            _ => self.counts.add("cursors stored under a later entry"),
        }
        self.judge_outputs(now, write.lock);
    }

    /// Checks that the outputs have no gap or overlap, and that the next run would leave none.
    fn judge_outputs(&mut self, now: Time, lock: usize) {
        let load = &self.locks[lock].work.load;
        let mut is_exact = true;
        let (mut last_name, mut last_row) = (0, 0);
        for (&after, output) in &load.outputs {
            is_exact &= after == last_row;
            (last_name, last_row) = (after, output.last);
        }

        // The next run either replaces the last output, or continues after it.
        let cursor = load.next_cursor();
        if !is_exact || ![last_name, last_row].contains(&cursor) {
            let what = format!("the cursor is {cursor}, with the outputs {:?}", load.outputs);
            self.violate(now, "outputs named by cursor have each row exactly once", || what);
        }
    }
}
