//! Checks an `each` batch by comparing its records with the work that actually runs, and with what
//! its calls report.
//!
//! These guarantees are about items. Guarantees about a single record are left to runs that have no
//! batch.

use std::collections::BTreeSet;

use bytes::Bytes;
use leaselock::ErrorKind;
use leaselock::each::{self, Report};
use object_store::ObjectMeta;
use proto::record::{Kind, Record};

use super::Checker;
use super::guards::{next_status, trusts_status};
use super::ledger::batch::{Attempt, BatchCall, Success};
use super::ledger::users::Writer;
use crate::clock::Time;
use crate::host::Host;
use crate::plan::items::{BATCH_RECORD, ITEMS, record_at};

impl Checker {
    // Records

    /// Called when a write to the batch record `name` is applied.
    pub(super) fn batch_written(&mut self, now: Time, writer: Writer, name: &str, body: &Bytes) {
        let record = match Record::decode_of(Kind::Once, body) {
            Ok(record) => record,
            Err(fault) => {
                let promise = "every record that the library writes is readable";
                return self.violate(now, promise, || format!("{name}: {fault}"));
            }
        };
        if writer.may_free()
            && let Some((before, _)) = self.batch.records.get(name)
        {
            let left = before.holders.iter().filter(|entry| record.entry(entry.id).is_none());
            self.batch.freed.extend(left.map(|entry| entry.id));
        }

        if name == BATCH_RECORD {
            self.judge_plan(now, writer.process, Some(&record));
        }
        self.judge_success(now, name, Some(&record), writer.operator);
        self.batch.records.insert(name.to_owned(), (record, now));
        self.batch.disturbed = now;
    }

    pub(super) fn batch_pruned(&mut self, now: Time, process: usize, name: &str) {
        if name == BATCH_RECORD {
            self.judge_plan(now, process, None);
        } else {
            self.counts.add("each: keys pruned");
        }
        self.judge_success(now, name, None, false);
        self.batch.records.remove(name);
        self.batch.disturbed = now;
    }

    pub(crate) fn batch_listing_spoiled(&mut self, now: Time) {
        self.counts.add("each: wrong listings");
        self.batch.disturbed = now;
    }

    /// Called when a listing shows the `listed` records as they were at `as_of`. `process` sent the
    /// request at `sent`.
    pub(crate) fn stale_batch_listing_served(
        &mut self,
        process: usize,
        sent: Time,
        as_of: Time,
        listed: &[ObjectMeta],
    ) {
        // If the item list is long enough for a survey, a process makes only one call at a time.
        let is_sender = |call: &BatchCall| call.process == process && call.began <= sent;
        let Some(call) = self.batch.calls.iter().rposition(is_sender) else { return };

        let names: Vec<_> =
            listed.iter().filter_map(|it| record_at(it.location.as_ref())).collect();
        for &(item, erased_at) in &self.batch.erased {
            if as_of < erased_at && names.contains(&ITEMS[item].key.as_str()) {
                self.batch.hidden_erasures.entry(call).or_default().insert(item);
            }
        }
    }

    fn judge_plan(&mut self, now: Time, process: usize, record: Option<&Record>) {
        let notes = record.and_then(|record| record.payload.as_ref());
        if notes.is_some_and(|notes| !notes.to_json().contains(r#""summaries":"""#)) {
            self.counts.add("each: writes with a survey");
        }

        let result = record.and_then(|record| record.done.as_ref()?.result.value());
        let plan: Option<each::Plan> = result.map(|it| it.deserialize().expect("is a plan"));
        if plan == self.batch.plan {
            return;
        }
        if self.batch.plan.is_some() {
            self.violate(now, "a batch never begins again", || format!("p{process}: {plan:?}"));
        }
        self.batch.plan = plan;
    }

    /// Checks any success that is added or removed when record `name` changes to `after`.
    fn judge_success(&mut self, now: Time, name: &str, after: Option<&Record>, may_forget: bool) {
        let Some(item) = ITEMS.iter().position(|item| item.key == name) else { return };
        let mut successes = self.batch.successes.iter_mut();
        let old = successes.find(|it| it.item == item && it.gone.is_none());

        match (old, after.and_then(|record| record.done.as_ref())) {
            (Some(success), None) => {
                success.gone = Some(now);
                let success = *success;
                if may_forget || after.is_none() {
                    self.batch.erased.push((item, now));
                }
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
            (None, Some(done)) => {
                if !self.batch.finished.contains(&item) {
                    let promise = "only an item whose work ran to its end has a success";
                    self.violate(now, promise, || ITEMS[item].text.clone());
                }
                self.counts.add("each: successes recorded");
                let retention = done.retention;
                self.batch.successes.push(Success { item, retention, from: now, gone: None });
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
    }

    /// Whether `success` is still within its retention at time `at`, by the store's clock.
    pub(super) fn is_retained(&self, success: Success, at: Time) -> bool {
        let age = self.store_clock.measure(at.saturating_sub(success.from));
        success.retention.is_none_or(|retention| age < retention)
    }

    // Work

    /// Called when work on an item starts. Returns the attempt's number.
    pub(crate) fn attempt_begins(&mut self, now: Time, attempt: Attempt, hosts: &[Host]) -> usize {
        let Attempt { call, item, lease, .. } = attempt;
        let process = self.batch.calls[call].process;
        let what = || format!("c{call} of p{process} began {}", ITEMS[item].text);
        self.count_attempt(&attempt);
        self.batch.attempts.push(attempt);
        self.check_item_exclusion(now, item, hosts);

        let is_done = self.batch.success_of(item).is_some_and(|it| self.is_retained(it, now));
        if is_done && !self.batch.freed.contains(&lease) {
            self.violate(now, "a recorded success never runs again within its retention", what);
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
        if self.batch.successes.iter().any(|success| success.item == attempt.item) {
            self.counts.add("each: items repeated after their success had gone");
        } else if self.batch.finished.contains(&attempt.item) {
            self.counts.add("each: items repeated for lack of a record");
        }
    }

    /// Called when an attempt's work returns. Its lease may have had a late renewal since the work
    /// started, so we check for overlap again.
    pub(crate) fn attempt_returns(
        &mut self,
        now: Time,
        number: usize,
        is_success: bool,
        hosts: &[Host],
    ) {
        let item = self.batch.attempts[number].item;
        self.check_item_exclusion(now, item, hosts);
        if is_success {
            self.batch.finished.insert(item);
        }
    }

    /// Called when an attempt's work has returned, been dropped, or died with its process.
    pub(crate) fn attempt_ends(&mut self, number: usize) {
        self.batch.attempts[number].is_over = true;
    }

    fn check_item_exclusion(&mut self, now: Time, item: usize, hosts: &[Host]) {
        if let [first, second, ..] = self.valid_attempts(now, item, hosts)[..] {
            let what = format!("{} runs in c{} and c{}", ITEMS[item].text, first.call, second.call);
            self.violate(now, "no two valid leases cover one item", || what);
        }
    }

    /// Returns the running attempts at `item` whose processes still trust their leases.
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

    // Calls

    /// Registers a call and returns its number.
    pub(crate) fn batch_call_begins(&mut self, call: BatchCall) -> usize {
        self.batch.calls.push(call);
        self.batch.calls.len() - 1
    }

    pub(crate) fn judge_batch_call(
        &mut self,
        now: Time,
        number: usize,
        outcome: &leaselock::Result<Report>,
        hosts: &[Host],
    ) {
        let report = match outcome {
            Ok(report) => report,
            Err(error) => match error.find::<Report>() {
                Some(report) if error.kind() == ErrorKind::GaveUp => report,
                _ => return self.judge_failed_batch_call(now, number, error, hosts),
            },
        };
        let what = || format!("c{number}: {outcome:?}, with {report:?}");

        // A halted call can leave items undone, even if other calls have since completed the items
        // that it failed.
        let has_left_items = report.done + report.open < self.batch.calls[number].list.len();
        let has_failed = !report.failures.is_empty() || (report.is_halted && has_left_items);
        if outcome.is_err() != has_failed {
            self.violate(now, "a batch fails exactly if items have failed or it has halted", what);
        }
        self.judge_report(now, number, report);
    }

    fn judge_report(&mut self, now: Time, number: usize, report: &Report) {
        let call = self.batch.calls[number].clone();
        let during_call = |success: &&Success| success.gone.is_none_or(|gone| gone >= call.began);
        let successes = self.batch.successes.iter().filter(during_call);
        let recorded: BTreeSet<_> = successes.map(|success| success.item).collect();
        let mut missing: Vec<_> =
            call.list.iter().filter(|item| !recorded.contains(item)).collect();

        // A call can miss a `forget` or a deletion until it shows up in the store's listing. See
        // docs/concepts/guarantees.md.
        if let Some(hidden) = self.batch.hidden_erasures.get(&number) {
            if report.done + missing.len() > call.list.len() {
                self.counts.add("each: erasures hidden by a stale listing");
            }
            missing.retain(|item| !hidden.contains(item));
        }
        let missing: Vec<_> = missing.into_iter().map(|&item| &ITEMS[item].text).collect();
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

    fn judge_failed_batch_call(
        &mut self,
        now: Time,
        number: usize,
        error: &leaselock::Error,
        hosts: &[Host],
    ) {
        let BatchCall { process, is_final, .. } = self.batch.calls[number];
        let is_shut_down = hosts[process].shutting_down;
        if is_final {
            self.violate(now, "without faults every item gets done", || {
                format!("c{number}: {error}")
            });
        } else {
            self.judge_error(now, process, "a batch", error.kind(), is_shut_down);
        }
    }
}
