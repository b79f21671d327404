//! Checks what a guard tells its holder: that it still holds the lock, how the previous hold ended,
//! and that another user is waiting.

use leaselock::clock::WallTime;
use proto::record::{EndReason, HolderEntry, PastHolder, Record};

use super::Checker;
use super::ledger::locks::Wanted;
use super::ledger::users::{CallState, Writer};
use crate::clock::Time;

impl Checker {
    /// Called when a holder confirms its lock with a read that was sent after `began`.
    pub(crate) fn confirmed(&mut self, now: Time, number: usize, began: Time) {
        self.counts.add("confirmations");
        let guard = &self.guards[number];
        let (id, process) = (guard.id, guard.process);
        let left = self.locks[guard.lock].acquisitions.get(&id).and_then(|own| own.left);
        if let Some(left) = left.filter(|left| *left < began) {
            self.violate(now, "a confirmed lock was in the record during the call", || {
                format!("p{process}'s {id} left the record at {:.6} s", left.as_secs_f64())
            });
        }
    }

    /// Checks what a holder is `told` about how the previous hold ended.
    pub(crate) fn judge_previous(&mut self, now: Time, number: usize, told: Option<PastHolder>) {
        let guard = &self.guards[number];
        let (tracked, id, process) = (&self.locks[guard.lock], guard.id, guard.process);
        let Some(own) = tracked.acquisitions.get(&id) else { return };
        // After a hand-off within a process, the previous hold isn't in the record.
        if own.handoff.is_some() || tracked.deleted.is_some_and(|at| at >= own.applied) {
            return;
        }
        let since = tracked.deleted.unwrap_or_default();
        let before = tracked
            .acquisitions
            .iter()
            .filter(|(other, past)| **other != id && (since..=own.applied).contains(&past.applied));
        // A run is told about the previous run. A plain hold in between must not hide its outcome.
        let is_run = tracked.work.runs.contains_key(&id);
        let before = before.filter(|(other, _)| !is_run || tracked.work.runs.contains_key(other));
        // Skip abandoned holds. They never had a guard (we check that when they end), so they say
        // nothing about the work.
        let mut before: Vec<_> = before.collect();
        before.sort_by_key(|(_, past)| past.token);
        let last =
            before.into_iter().rev().find(|(_, past)| past.ended != Some(EndReason::Abandoned));
        let is_right = match (&told, last) {
            (Some(told), Some((_, past))) if is_run && told.ended == EndReason::Forgotten => {
                told.token.get() == past.token
            }
            (Some(told), Some((last, past))) => {
                told.id == *last && past.ended.as_ref().is_none_or(|how| told.ended == *how)
            }
            (told, last) => told.is_none() && last.is_none(),
        };
        if let Some(told) = &told {
            self.counts.add(&format!("last holds known: {}", told.ended));
        }
        if !is_right {
            let last = last.map(|(last, past)| format!("{last}, {:?}", past.ended));
            self.violate(now, "a holder knows how the last hold ended", || {
                format!("p{process}'s {id} knows {told:?}, not {last:?}")
            });
        }
    }

    /// Checks a guard's report that another user has been waiting for the lock since `since`.
    pub(crate) fn judge_wanted(&mut self, now: Time, number: usize, since: WallTime) {
        self.counts.add("holders that knew of a waiter");
        let guard = &self.guards[number];
        let (lock, id, process) = (guard.lock, guard.id, guard.process);
        let acquisitions = &self.locks[lock].acquisitions;
        let Some(own) = acquisitions.get(&id) else { return };
        let waited = self.calls.iter().enumerate().any(|(call, other)| {
            let until = match other.state {
                CallState::Pending | CallState::Dead => now,
                CallState::GivenUp(at) => at,
                CallState::Acquired(id) => acquisitions.get(&id).map_or(now, |its| its.applied),
            };
            other.lock == lock && own.call != Some(call) && until >= own.applied
        });
        // `since` may also come from a listing, which can show a waiter that has already left. Or
        // it may come from a call for a key's work, which has no ticket and may not have cleared
        // `wanted_since` yet.
        let is_set_by_run = self.locks[lock].work.wanted_since.contains(&since);
        let is_left_over = is_set_by_run || self.has_cleanup_met_fault(lock, since);
        if !waited && !is_left_over && !self.is_time_of_a_ticket(lock, since, own.call) {
            self.violate(now, "a lock is wanted only if another user waits", || {
                format!("p{process}'s {id}")
            });
        }
    }

    /// Notes who wrote the `wanted_since` in `record`, if the value is new.
    pub(super) fn note_wanted(&mut self, lock: usize, writer: Writer, record: &Record) {
        let Some(since) = record.wanted_since else { return };
        let wanted = Wanted { process: writer.process, sent: writer.sent, faulty_at: None };
        self.locks[lock].wanted.entry(since).or_insert(wanted);
    }

    /// Called when a fault hits a request of `process` for `key`.
    pub(crate) fn request_met_fault(&mut self, now: Time, process: usize, key: &str) {
        let Some(lock) = self.lock_of(key) else { return };
        let tracked = &mut self.locks[lock];
        if let Some(since) = tracked.record.as_ref().and_then(|record| record.wanted_since)
            && let Some(wanted) = tracked.wanted.get_mut(&since)
            && wanted.process == process
        {
            wanted.faulty_at = Some(now);
        }
    }

    /// Whether the waiter that wrote `since` gave up, and then met a fault that may have kept it
    /// from clearing the value. A holder whose listing is late keeps such a value on purpose.
    fn has_cleanup_met_fault(&self, lock: usize, since: WallTime) -> bool {
        let Some(wanted) = self.locks[lock].wanted.get(&since) else { return false };
        self.calls.iter().any(|call| {
            let CallState::GivenUp(ended) = call.state else { return false };
            (call.lock, call.process) == (lock, wanted.process)
                && (call.began..=ended).contains(&wanted.sent)
                && wanted.faulty_at.is_some_and(|at| at >= ended)
        })
    }

    /// Infers how a hold ended from who wrote the change that removed it. Returns `None` if the
    /// holder's own process may have either released it, or taken it over after it expired.
    pub(super) fn end_of(
        &self,
        lease: &HolderEntry,
        call: Option<usize>,
        writer: Writer,
    ) -> Option<EndReason> {
        // A ticket's owner ends an entry by deleting the ticket, and another process then removes
        // the entry.
        let is_deleted = lease.ticket_id().is_some_and(|ticket| self.tickets.was_deleted(ticket));
        let is_own =
            is_deleted || call.is_none_or(|call| self.calls[call].process == writer.process);
        if writer.operator {
            return Some(EndReason::Broken);
        }
        // If a break has marked only the ticket, it's incomplete, and its caller wasn't told that
        // it succeeded. The holder may not have read the mark yet, or may have left its ticket
        // earlier. Contenders never read that mark.
        if self.tickets.is_marked(lease.id) {
            return None;
        }
        (!is_own).then_some(EndReason::Expired)
    }
}
