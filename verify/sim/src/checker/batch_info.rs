//! Checks the counts from `Each::inspect`, provided that no record changed while it was reading.
//!
//! The counts must then be exact, except where the reader can't tell whether a lease or a retention
//! has expired.

use std::time::Duration;

use leaselock::clock::WallTime;
use leaselock::each::{BatchInfo, Failure};

use super::Checker;
use crate::clock::Time;
use crate::host::Host;
use crate::plan::items::ITEMS;

const PROMISE: &str = "`inspect` is right once all is quiet";

/// How far the times that a bucket reports can lag (docs/internals/protocol.md).
const CLOCK_LAG: Duration = Duration::from_secs(4);

/// How long an expired lease or result may still look current, because the store's timestamps are
/// coarse.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);

/// One call of `inspect`.
#[derive(Clone, Copy)]
struct Inspection<'a> {
    began: Time,
    knows_time: bool,
    /// The reader's wall time at the start of the call. `None` unless we're sure of it and the
    /// reader knows the store's time.
    reader_time: Option<WallTime>,
    info: &'a BatchInfo,
}

impl Checker {
    pub(crate) fn judge_batch_info(
        &mut self,
        now: Time,
        process: usize,
        began: Time,
        info: Option<&BatchInfo>,
        hosts: &[Host],
    ) {
        if self.batch.disturbed >= began {
            return;
        }
        if info.map(|info| info.first_list_length)
            != self.batch.plan.map(|plan| plan.first_list_length)
        {
            self.violate(now, PROMISE, || format!("the plan of {info:?}"));
        }
        let Some(info) = info else { return };
        self.counts.add("each: inspections checked");
        let knows_time = self.batch.knows_time[process];
        let host = &hosts[process];
        let is_sure = knows_time && host.disturbed_at.is_none_or(|at| at < began);
        let reader_time = is_sure.then(|| host.clock.wall(began));
        let inspection = Inspection { began, knows_time, reader_time, info };

        self.judge_count_of_successes(now, inspection);
        self.judge_running(now, inspection, hosts);
        self.judge_failures(now, info);
    }

    fn judge_count_of_successes(&mut self, now: Time, inspection: Inspection<'_>) {
        let Inspection { began, knows_time, info, .. } = inspection;
        let mut least = 0;
        let mut most = 0;
        for success in (0..ITEMS.len()).filter_map(|item| self.batch.success_of(item)) {
            let lasts = success.retention.is_none();
            if lasts || (knows_time && self.is_retained(success, now + CLOCK_LAG)) {
                least += 1;
            }
            if lasts
                || !knows_time
                || self.is_retained(success, began.saturating_sub(EXPIRY_MARGIN))
            {
                most += 1;
            }
        }
        if !(least..=most).contains(&info.succeeded) {
            self.violate(now, PROMISE, || format!("{least} to {most} have succeeded: {info:?}"));
        }
    }

    fn judge_running(&mut self, now: Time, inspection: Inspection<'_>, hosts: &[Host]) {
        let Inspection { knows_time, info, .. } = inspection;
        for running in &info.running {
            self.counts.add("each: running items inspected");
            let is_held = |name: &str| self.may_seem_held(name, &running.owner.label, inspection);
            let is_right = ITEMS.iter().any(|item| item.text == running.item && is_held(&item.key));
            if !is_right {
                self.violate(now, PROMISE, || format!("{running:?} is not running"));
            }
        }

        // A reader that has only its own clock can mistake any lease for expired.
        if !knows_time {
            return;
        }
        for (index, item) in ITEMS.iter().enumerate() {
            let Some(attempt) = self.valid_attempts(now, index, hosts).pop() else { continue };
            let label = format!("c{}", attempt.call);
            if !info.running.iter().any(|it| it.item == item.text && it.owner.label == label) {
                self.violate(now, PROMISE, || format!("{label} runs {}: {info:?}", item.text));
            }
        }
    }

    /// Whether record `name` has a lease that belongs to `owner` and hasn't clearly expired.
    fn may_seem_held(&self, name: &str, owner: &str, inspection: Inspection<'_>) -> bool {
        let Some((record, written)) = self.batch.records.get(name) else { return false };
        let Some(holder) = record.holders.first() else { return false };

        // These are the two ages in the store-clock rule in protocol.md.
        let wait = holder.ttl + EXPIRY_MARGIN;
        let modified = self.store_clock.wall(*written);
        let is_old_by_store = self.store_clock.wall(inspection.began) > modified.plus(wait);
        let end_for_reader = modified.max(holder.renewed_at).plus(wait);
        let is_old_by_reader = inspection.reader_time.is_some_and(|time| time > end_for_reader);
        holder.owner.label == owner && !(is_old_by_store && is_old_by_reader)
    }

    fn judge_failures(&mut self, now: Time, info: &BatchInfo) {
        let mut expected = Vec::new();
        for (index, item) in ITEMS.iter().enumerate() {
            let Some((record, _)) = self.batch.records.get(&item.key) else { continue };
            let is_running = info.running.iter().any(|it| it.item == item.text);
            // A holder that isn't running has crashed, and the record hasn't counted that attempt
            // yet.
            let attempts = record.attempts + record.holders.len() as u32;
            if is_running || attempts == 0 || self.batch.success_of(index).is_some() {
                continue;
            }
            self.counts.add(match record.holders.is_empty() {
                true => "each: failures inspected",
                false => "each: crashes inspected",
            });
            expected.push((&item.text, attempts));
        }

        expected.sort();
        let gone_wrong = info.failures.iter().chain(&info.interrupted);
        let mut found: Vec<_> = gone_wrong.map(|it| (&it.item, it.attempts)).collect();
        found.sort();
        let is_sorted = |list: &[Failure]| list.is_sorted_by_key(|failure| &failure.item);
        if found != expected || !is_sorted(&info.failures) || !is_sorted(&info.interrupted) {
            self.violate(now, PROMISE, || format!("{expected:?} have failed: {info:?}"));
        }
    }
}
