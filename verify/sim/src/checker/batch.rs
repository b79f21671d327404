//! Checks a batch of `each`, by comparing its records with the work that runs, and with what its calls
//! report.
//!
//! An item can run under the lease of its group or of its key, and its success can be in either record.
//! So these promises are about items. Those about a single record are left to the runs without a batch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use leaselock::ErrorKind;
use leaselock::each::{self, Report};
use proto::record::{Kind, Record};

use super::Checker;
use super::guards::{next_status, trusts_status};
use super::ledger::batch::{Attempt, BatchCall, Success};
use super::ledger::users::Writer;
use crate::clock::Time;
use crate::host::Host;
use crate::plan::items::{BATCH_RECORD, GROUPS, ITEMS};

/// "The times that a bucket reports can be that far behind" (docs/reference/bounds.md).
pub(super) const CLOCK_LAG: Duration = Duration::from_secs(4);

impl Checker {
    // The records.

    /// A write of the batch's record with this `name` has been applied.
    pub(super) fn batch_written(&mut self, now: Time, writer: Writer, name: &str, body: &Bytes) {
        let record = match Record::decode_of(Kind::Once, body) {
            Ok(record) => record,
            Err(fault) => {
                let promise = "every record that the library writes is readable";
                return self.violate(now, promise, || format!("{name}: {fault}"));
            }
        };
        if let Some((before, _)) = self.batch.records.get(name) {
            let left = before.holders.iter().filter(|entry| record.entry(entry.id).is_none());
            let freed = left.filter(|entry| writer.may_free(entry));
            self.batch.freed.extend(freed.map(|entry| entry.id));
        }

        if name == BATCH_RECORD {
            self.judge_plan(now, writer.process, Some(&record));
        }
        // An operator may forget the key of an item, but not a group.
        let may_forget = writer.operator && !GROUPS.contains(&name);
        self.judge_successes(now, name, Some(&record), may_forget);
        self.batch.records.insert(name.to_owned(), (record, now));
        self.batch.disturbed = now;
    }

    pub(super) fn batch_pruned(&mut self, now: Time, process: usize, name: &str) {
        if name == BATCH_RECORD {
            self.judge_plan(now, process, None);
        } else if GROUPS.contains(&name) {
            self.counts.add("each: groups pruned");
        } else {
            self.counts.add("each: keys pruned");
        }
        self.judge_successes(now, name, None, false);
        self.batch.records.remove(name);
        self.batch.disturbed = now;
    }

    pub(crate) fn batch_listing_spoiled(&mut self, now: Time) {
        self.counts.add("each: wrong listings");
        self.batch.disturbed = now;
    }

    pub(crate) fn has_batch_begun(&self) -> bool {
        self.batch.plan.is_some()
    }

    fn judge_plan(&mut self, now: Time, process: usize, record: Option<&Record>) {
        let notes = record.and_then(|record| record.payload.as_ref());
        if notes.is_some_and(|notes| notes.to_json().contains(r#""survey":{"#)) {
            self.counts.add("each: writes with a survey");
        }

        let result = record.and_then(|record| record.done.as_ref()?.result.value());
        let plan: Option<each::Plan> = result.map(|it| it.deserialize().expect("is a plan"));
        if plan == self.batch.plan {
            return;
        }
        if self.has_batch_begun() {
            self.violate(now, "a batch never begins again", || format!("p{process}: {plan:?}"));
        }
        self.batch.plan = plan;

        if let Some(retention) = self.retention_of_batch()
            && (self.batch.knows_time[process] || self.listings_tell_ages)
        {
            let first_call = self.store_clock.wall(self.batch.calls[0].began);
            let earliest = first_call.plus(retention).minus(CLOCK_LAG);
            let latest = self.store_clock.wall(now).plus(retention + self.date_skew);
            let end = plan.and_then(|plan| plan.ends_at);
            if !end.is_some_and(|end| (earliest..=latest).contains(&end)) {
                self.violate(now, "a batch in groups ends with its retention", || {
                    format!("{plan:?}")
                });
            }
        }
    }

    /// Checks the successes that come and go when the record with this `name` becomes `after`.
    fn judge_successes(&mut self, now: Time, name: &str, after: Option<&Record>, may_forget: bool) {
        let is_in_group = GROUPS.contains(&name);
        let before = self.batch.records.get(name).map(|(record, _)| record);
        let old = before.map(|record| successes_in(name, record)).unwrap_or_default();
        let new = after.map(|record| successes_in(name, record)).unwrap_or_default();

        for &item in old.difference(&new) {
            let mut successes = self.batch.successes.iter_mut();
            let success = successes.rfind(|it| it.item == item && it.is_in_group == is_in_group);
            let success = success.expect("was noted when it came");
            success.gone = Some(now);
            let success = *success;
            if may_forget {
                self.counts.add("each: successes forgotten");
            } else if self.is_retained(success, now) {
                self.violate(now, "the success of an item stays for its retention", || {
                    format!("{} left {name}", ITEMS[item].text)
                });
            } else {
                self.counts.add("each: successes expired");
            }
        }

        for &item in new.difference(&old) {
            if !self.batch.finished.contains(&item) {
                let promise = "only an item whose work ran to its end has a success";
                self.violate(now, promise, || ITEMS[item].text.clone());
            }
            let (from, retention) = if is_in_group {
                self.counts.add("each: successes in checkpoints");
                (self.batch.calls[0].began, self.retention_of_batch())
            } else {
                self.counts.add("each: successes in keys");
                (now, after.and_then(|record| record.done.as_ref()?.retention))
            };
            self.batch.successes.push(Success { item, is_in_group, retention, from, gone: None });
        }
        if new.len() > old.len() + 1 {
            self.counts.add("each: saves of several successes");
        }
    }

    fn retention_of_batch(&self) -> Option<Duration> {
        self.batch.plan?.retention_ms.map(Duration::from_millis)
    }

    /// Whether the retention of `success` still lasts `at` that time, by the store's clock.
    pub(super) fn is_retained(&self, success: Success, at: Time) -> bool {
        let age = self.store_clock.measure(at.saturating_sub(success.from));
        success.retention.is_none_or(|retention| age < retention)
    }

    // The work.

    /// The work on an item begins. Returns the number of this attempt.
    pub(crate) fn attempt_begins(&mut self, now: Time, attempt: Attempt, hosts: &[Host]) -> usize {
        let Attempt { call, item, lease, .. } = attempt;
        let BatchCall { process, is_misfit, .. } = self.batch.calls[call];
        let what = || format!("c{call} of p{process} began {}", ITEMS[item].text);
        self.count_attempt(&attempt);
        self.batch.attempts.push(attempt);
        self.check_cover(now, item, hosts);

        let is_done = self.batch.success_of(item).is_some_and(|it| self.is_retained(it, now));
        if is_done && !self.batch.freed.contains(&lease) {
            self.violate(now, "a recorded success never runs again within its retention", what);
        }
        if self.must_know_of_end(now, process, hosts) {
            self.violate(now, "no item begins after its batch has ended", what);
        }
        if is_misfit {
            self.violate(now, "a call that contradicts the plan is refused", what);
        }
        self.batch.attempts.len() - 1
    }

    fn count_attempt(&mut self, attempt: &Attempt) {
        let attempts = &self.batch.attempts;
        if attempts.iter().any(|other| other.call == attempt.call && !other.is_over) {
            self.counts.add("each: attempts beside another of their call");
        }
        let Some(last) = attempts.iter().rfind(|other| other.item == attempt.item) else { return };
        if !last.is_over {
            self.counts.add("each: items taken over from a live worker");
        }
        if last.is_in_group && !attempt.is_in_group {
            self.counts.add("each: items moved to keys");
        }
        if self.batch.successes.iter().any(|success| success.item == attempt.item) {
            self.counts.add("each: items repeated after their success had gone");
        } else if self.batch.finished.contains(&attempt.item) {
            self.counts.add("each: items repeated for lack of a record");
        }
    }

    /// The work of an attempt has returned. Its lease may have been renewed late since it began.
    pub(crate) fn attempt_returns(
        &mut self,
        now: Time,
        number: usize,
        is_success: bool,
        hosts: &[Host],
    ) {
        let item = self.batch.attempts[number].item;
        self.check_cover(now, item, hosts);
        if is_success {
            self.batch.finished.insert(item);
        }
    }

    /// The work of an attempt has returned, was dropped, or has died with its process.
    pub(crate) fn attempt_ends(&mut self, number: usize) {
        self.batch.attempts[number].is_over = true;
    }

    fn check_cover(&mut self, now: Time, item: usize, hosts: &[Host]) {
        if let [first, second, ..] = self.valid_attempts(now, item, hosts)[..] {
            let what = format!("{} runs in c{} and c{}", ITEMS[item].text, first.call, second.call);
            self.violate(now, "no two valid leases cover one item", || what);
        }
    }

    /// The running attempts at `item` whose processes trust their leases.
    pub(super) fn valid_attempts(
        &mut self,
        now: Time,
        item: usize,
        hosts: &[Host],
    ) -> Vec<&Attempt> {
        let mut valid = Vec::new();
        for attempt in &mut self.batch.attempts {
            if attempt.item != item || attempt.is_over || self.batch.freed.contains(&attempt.lease)
            {
                continue;
            }
            let host = &hosts[self.batch.calls[attempt.call].process];
            while let Some(status) = next_status(&mut attempt.watch, host.clock.reading(now)) {
                attempt.status = status;
            }
            if trusts_status(&attempt.status, now, host) {
                valid.push(&*attempt);
            }
        }
        valid
    }

    // The end of the batch. "If the store does not tell it, it is the time of this host."

    /// Whether the batch has ended by every clock that `process` may go by.
    pub(super) fn must_know_of_end(&self, at: Time, process: usize, hosts: &[Host]) -> bool {
        let Some(end) = self.batch.plan.and_then(|plan| plan.ends_at) else { return false };
        self.store_clock.wall(at) >= end.plus(CLOCK_LAG)
            && (self.batch.knows_time[process] || hosts[process].clock.wall(at) >= end)
    }

    /// Whether it has ended by any of those clocks. That of the host may have been set back since.
    pub(super) fn may_know_of_end(&self, at: Time, process: usize, hosts: &[Host]) -> bool {
        let Some(end) = self.batch.plan.and_then(|plan| plan.ends_at) else { return false };
        let by_host = hosts[process].clock.wall(at) >= end || hosts[process].disturbed_at.is_some();
        let by_store = self.store_clock.wall(at).plus(self.date_skew) >= end;
        by_store || (!self.batch.knows_time[process] && by_host)
    }

    // The calls.

    /// Returns the number of the call.
    pub(crate) fn batch_call_begins(&mut self, call: BatchCall) -> usize {
        self.batch.calls.push(call);
        self.batch.calls.len() - 1
    }

    pub(crate) fn judge_report(&mut self, now: Time, number: usize, report: &Report) {
        let call = self.batch.calls[number].clone();
        let during_call = |success: &&Success| success.gone.is_none_or(|gone| gone >= call.began);
        let successes = self.batch.successes.iter().filter(during_call);
        let recorded: BTreeSet<_> = successes.map(|success| success.item).collect();
        let missing = call.list.iter().filter(|item| !recorded.contains(item));
        let missing: Vec<_> = missing.map(|&item| &ITEMS[item].text).collect();
        let what = || format!("c{number}: {report:?}, while {missing:?} have no success");

        if report.is_success() && !missing.is_empty() {
            self.violate(now, "a call that reports success has no item missing", what);
        }
        let accounted = report.done + report.failures.len() + report.open;
        if report.done + missing.len() > call.list.len()
            || (accounted != call.list.len() && !report.is_halted)
            || (report.open > 0 && call.waits)
        {
            self.violate(now, "a report accounts for every item", what);
        }
        if call.is_misfit {
            self.violate(now, "a call that contradicts the plan is refused", what);
        }
        if call.is_final && !report.is_success() {
            self.violate(now, "without faults every item gets done", what);
        }

        self.counts.add(if report.is_success() {
            "each: calls that succeeded"
        } else if report.is_halted {
            "each: calls that halted"
        } else if report.open > 0 {
            "each: calls that left items to others"
        } else {
            "each: calls that gave items up"
        });
        if self.batch.plan.is_some_and(|plan| plan.first_list_length < call.list.len()) {
            self.counts.add("each: lists longer than the first");
        }
    }

    pub(crate) fn judge_failed_batch_call(
        &mut self,
        now: Time,
        number: usize,
        error: &leaselock::Error,
        hosts: &[Host],
    ) {
        let BatchCall { process, is_misfit, is_final, .. } = self.batch.calls[number];
        let is_shut_down = hosts[process].shutting_down;
        match error.kind() {
            ErrorKind::InvalidOptions if is_misfit => {
                self.counts.add("each: calls refused for their options");
            }
            ErrorKind::InvalidOptions if self.may_know_of_end(now, process, hosts) => {
                let has_worked = self.batch.attempts.iter().any(|attempt| attempt.call == number);
                self.counts.add(match has_worked {
                    true => "each: calls stopped by the end",
                    false => "each: calls refused after the end",
                });
            }
            _ if is_final => {
                self.violate(now, "without faults every item gets done", || {
                    format!("c{number}: {error}")
                });
            }
            kind => self.judge_error(now, process, "a batch", kind, is_shut_down),
        }
    }
}

/// The items whose success is in the `record` with this `name`.
fn successes_in(name: &str, record: &Record) -> BTreeSet<usize> {
    let items = 0..ITEMS.len();
    if !GROUPS.contains(&name) {
        return items.filter(|&item| ITEMS[item].key == name && record.done.is_some()).collect();
    }
    let Some(payload) = &record.payload else { return BTreeSet::new() };
    let checkpoint: BTreeMap<String, String> = payload.deserialize().expect("is a checkpoint");
    items.filter(|&item| checkpoint["done"].contains(&ITEMS[item].digest)).collect()
}
