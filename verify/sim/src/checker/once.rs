//! Checks work that runs once, by comparing the results in the record with what users are told.
//!
//! Only the current holder may record a result, and the result must stay for its retention. A
//! result that is reported as recorded must have been in the record. One that is reported as
//! refused must never get there, not even by a late write. Each run has a result of its own, by
//! which we know it also when it is recorded under a later entry, with another token.

use std::time::Duration;

use leaselock::internals::record::{Payload, Record};

use super::Checker;
use super::ledger::locks::Recorded;
use crate::clock::Time;

impl Checker {
    /// Checks what a write does to the result in the record.
    pub(super) fn judge_results(&mut self, now: Time, lock: usize, process: usize, new: &Record) {
        let tracked = &self.locks[lock];
        let before = tracked.record.as_ref().and_then(|record| record.done.as_ref());
        if before == new.done.as_ref() {
            return;
        }
        if before.is_some() {
            self.judge_end_of_result(now, lock, process);
        }
        let Some(done) = &new.done else { return };
        let token = done.token.get();
        let holder = self.locks[lock].record.as_ref().and_then(|record| record.holders.first());
        let holder = holder.map(|lease| lease.token.get());
        if holder != Some(token) {
            self.violate(now, "only the holder in the record records a result", || {
                format!("p{process} recorded for {token} where {holder:?} was")
            });
        }
        let results = &mut self.locks[lock].results;
        let result = done.result.value().map(Payload::to_json).unwrap_or_default();
        let refused = results.refused.contains(&result);
        results.recorded.push(Recorded {
            token,
            result,
            retention: done.retention,
            from: now,
            until: None,
        });
        self.counts.add("results recorded");
        if refused {
            self.violate(now, "a refused result is never in the record", || {
                format!("token {token}")
            });
        }
    }

    /// Checks that a result leaves the record only after its retention, by the store's clock.
    pub(super) fn judge_end_of_result(&mut self, now: Time, lock: usize, process: usize) {
        let Some(result) = self.locks[lock].results.recorded.last_mut() else { return };
        result.until = Some(now);
        let micros =
            self.store_clock.wall(now).micros() - self.store_clock.wall(result.from).micros();
        let age = Duration::from_micros(micros.unsigned_abs());
        let (token, retention) = (result.token, result.retention);
        self.counts.add("results expired");
        if retention.is_none_or(|time| age < time) {
            self.violate(now, "a result stays in the record for its retention", || {
                format!("p{process} removed the result of {token} after {age:?} of {retention:?}")
            });
        }
    }

    /// A call reported that the work is done.
    pub(crate) fn reported_done(&mut self, now: Time, call: usize, token: u64, result: &str) {
        let (lock, process, began) =
            (self.calls[call].lock, self.calls[call].process, self.calls[call].began);
        let was_in_record = self.locks[lock].results.recorded.iter().any(|recorded| {
            recorded.token == token
                && recorded.result == result
                && recorded.until.is_none_or(|until| until >= began)
        });
        self.counts.add("results returned");
        if !was_in_record {
            self.violate(now, "a reported result is in the record", || {
                format!("p{process} received {result} of {token}")
            });
        }
    }

    /// A run reported that its result is in the record.
    pub(crate) fn reported_recorded(&mut self, now: Time, guard: usize, result: &str) {
        let (lock, token) = (self.guards[guard].lock, self.token_of(guard));
        let mut recorded = self.locks[lock].results.recorded.iter();
        if !recorded.any(|recorded| recorded.token >= token && recorded.result == result) {
            self.violate(now, "a reported result is in the record", || {
                format!("{result} of {token} was acknowledged")
            });
        }
    }

    /// A run reported that its result is not in the record.
    pub(crate) fn reported_refused(&mut self, now: Time, guard: usize, result: &str) {
        let (lock, token) = (self.guards[guard].lock, self.token_of(guard));
        let results = &mut self.locks[lock].results;
        results.refused.insert(result.to_owned());
        let there = results.recorded.iter().any(|recorded| recorded.result == result);
        self.counts.add("results refused");
        if there {
            self.violate(now, "a refused result is never in the record", || {
                format!("token {token}")
            });
        }
    }
}
