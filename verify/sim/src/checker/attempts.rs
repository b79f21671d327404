//! Checks a key's count of failed attempts, and the limits that callers set on attempts.
//!
//! Each unsuccessful run counts as one attempt, and nothing else does. The count is reset by a
//! success, a new period or `forget`.

use proto::record::EndReason;

use super::Checker;
use super::ledger::keys::{Failure, RunFacts, TrackedRun};
use super::ledger::users::TrackedCall;
use super::once::KeyWrite;
use crate::clock::Time;
use crate::host::Host;

impl Checker {
    /// Updates the checker's own attempt count for `write`, and compares it with the record's.
    pub(super) fn judge_attempts(&mut self, now: Time, write: &KeyWrite<'_>) {
        let run = write.left().filter(|entry| self.is_run(entry));
        let end = run.and_then(|entry| write.after.history_entry(entry.id));
        let work = &mut self.locks[write.lock].work;
        if let Some(end) = end {
            match end.ended {
                EndReason::Finished => work.reset_attempts(now),
                EndReason::Released | EndReason::Abandoned => {}
                _ => {
                    work.failures.push(Failure { at: now, date: end.to });
                    self.counts.add(&format!("attempts gone wrong: {}", end.ended));
                }
            }
        }
        if (write.forgets || write.changes_period()) && work.failed_attempts() > 0 {
            work.reset_attempts(now);
            self.counts.add(match write.forgets {
                true => "attempts forgotten",
                false => "attempts reset by a new period",
            });
        }

        let (counted, written) = (work.failed_attempts(), write.after.attempts);
        if counted != written {
            let promise = match (write.left(), run) {
                (Some(_), None) => "a plain hold is never an attempt",
                _ => "each run that goes wrong counts as one attempt",
            };
            let what = || format!("p{} wrote {written} instead of {counted}", write.process);
            self.violate(now, promise, what);
        }
    }

    /// Checks that `call`'s attempt limits allow it to start `run`.
    pub(super) fn judge_new_attempt(
        &mut self,
        now: Time,
        call: usize,
        run: TrackedRun,
        told: RunFacts,
        hosts: &[Host],
    ) {
        let TrackedCall { process, work: Some(work), .. } = self.calls[call] else { return };
        let failed = run.facts.failed_attempts;
        let what = || format!("c{call} was told of {} after {failed}", told.failed_attempts);
        if told.failed_attempts != failed {
            self.violate(now, "a run knows how many attempts have gone wrong", what);
        }
        if work.limits.max_attempts.is_some_and(|limit| failed >= limit) {
            self.violate(now, "no work begins once its attempts are used up", what);
        }

        let Some(failure) = run.last_failure else { return };
        let host = &hosts[process];
        // The host's wall clock may have been set back since the call decided to run.
        let is_disturbed = host.disturbed_at.is_some_and(|at| at >= failure.at);
        if work.limits.retry_after.is_zero() || is_disturbed {
            return;
        }
        self.counts.add("attempts after a pause");
        // A wrong host clock can shorten the wait, but only by as much as it's ahead of the store's
        // clock, or of the clock that timestamped the failure.
        let by_date =
            host.clock.wall(now).since(failure.date.min(self.store_clock.wall(failure.at)));
        let passed = now - failure.at;
        let age = by_date.max(host.clock.measure(passed)).max(self.store_clock.measure(passed));
        if age < work.limits.retry_after {
            self.violate(now, "no work begins before its pause after a failure is over", || {
                format!("c{call} began after {age:?} of {:?}", work.limits.retry_after)
            });
        }
    }

    /// Called when `call` gives up. Checks that the attempt limit had been reached at some point
    /// during the call.
    pub(super) fn judge_giving_up(&mut self, now: Time, call: usize) {
        let TrackedCall { lock, began, work: asked, .. } = self.calls[call];
        let work = &self.locks[lock].work;
        let earlier = work.resets.iter().filter(|(_, at)| *at >= began).map(|(count, _)| *count);
        let most = earlier.fold(work.failed_attempts(), u32::max);

        self.counts.add("calls that gave up");
        let limit = asked.and_then(|asked| asked.limits.max_attempts);
        if limit.is_none_or(|limit| most < limit) {
            self.violate(now, "a call gives up only once its attempts are used up", || {
                format!("c{call} after {most} of {limit:?}")
            });
        }
    }
}
