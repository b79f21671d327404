//! Checks that "busy" is never a guess.
//!
//! At some time during the call, the lock must have lacked capacity for it, either because of the
//! holders, or because of the holders and the other waiters together. Lost races and priority
//! tickets are no reason.

use proto::record::{Kind, Mode, Record};

use super::Checker;
use super::ledger::locks::Occupancy;
use super::ledger::users::{CallState, Claim, TrackedCall};
use crate::clock::Time;
use crate::host::Host;

impl Checker {
    pub(crate) fn call_claims(&mut self, call: usize, claim: Claim) {
        self.calls[call].claim = claim;
    }

    /// Called when `record` is written.
    pub(super) fn note_occupancy(&mut self, now: Time, lock: usize, record: &Record) {
        let held: u64 = record.holders.iter().map(|entry| u64::from(entry.permits)).sum();
        self.locks[lock].occupancy.push(Occupancy {
            from: now,
            holders: record.holders.len(),
            has_exclusive_holder: record.holders.iter().any(|it| it.mode == Mode::Exclusive),
            free_permits: u64::from(record.limit).saturating_sub(held),
        });
    }

    /// Called when `call` reports that the lock is busy.
    pub(crate) fn judge_busy(&mut self, now: Time, call: usize, hosts: &[Host]) {
        let TrackedCall { process, paired_call, work, began, mode, .. } = self.calls[call];
        // A key is also busy during the pause after a failed attempt, and when a period ends.
        if work.is_some_and(|work| !work.limits.retry_after.is_zero() || self.period.is_some()) {
            return;
        }

        // One busy lock is enough for a call that needs two.
        let parts = || [Some(call), paired_call].into_iter().flatten();
        if parts().any(|part| self.lacked_capacity(part, &[])) {
            self.counts.add("busy locks explained by a holder");
        } else if parts().any(|part| self.lacked_capacity(part, &self.rivals_of(part, hosts))) {
            self.counts.add("busy locks explained by a waiter");
        } else {
            self.violate(now, "a lock is busy only for a reason", || {
                format!("p{process}'s c{call}, {mode:?}, began at {:.3} s", began.as_secs_f64())
            });
        }
    }

    /// Whether, at some time since `call` began, the lock couldn't have served it along with all of
    /// `rivals`.
    fn lacked_capacity(&self, call: usize, rivals: &[Claim]) -> bool {
        let TrackedCall { lock, claim, began, .. } = self.calls[call];
        let tracked = &self.locks[lock];
        let mut versions = self.records_of(lock).into_iter().flat_map(|record| {
            let all = &self.locks[record].occupancy;
            &all[all.partition_point(|version| version.from < began).saturating_sub(1)..]
        });

        if tracked.kind == Kind::Semaphore {
            let wanted: u64 = rivals.iter().chain([&claim]).map(|it| u64::from(it.permits)).sum();
            // Without a record, the caller goes by its own limit, which we don't know.
            let had_no_record = tracked.deleted.is_some()
                || tracked.occupancy.first().is_none_or(|first| first.from >= began);
            return versions.any(|version| version.free_permits < wanted)
                || (had_no_record && !rivals.is_empty());
        }
        match claim.mode {
            Mode::Exclusive => !rivals.is_empty() || versions.any(|version| version.holders > 0),
            Mode::Shared => {
                rivals.iter().any(|rival| rival.mode == Mode::Exclusive)
                    || versions.any(|version| version.has_exclusive_holder)
            }
        }
    }

    /// Returns the claims of the waiters that `call` may have seen: those with a ticket, and the
    /// other calls of its process.
    fn rivals_of(&self, call: usize, hosts: &[Host]) -> Vec<Claim> {
        let TrackedCall { lock, process, began, .. } = self.calls[call];
        // The record shows a waiter until its cleanup. After a fault, a listing can be of any age,
        // and can show a ticket that the call itself has lost.
        let is_healthy = self.is_healthy(process, began, hosts);
        let records = self.records_of(lock);
        let tickets = self.tickets.all.values().filter(|tracked| {
            let deleted = self.tickets.deleted_at(tracked.ticket.id);
            let is_gone = deleted.is_some_and(|at| at + self.grace() < began);
            records.contains(&tracked.lock)
                && !tracked.ticket.has_priority()
                && !(is_healthy && (is_gone || tracked.call == Some(call)))
        });
        let queued = tickets.map(|it| Claim { mode: it.ticket.mode, permits: it.ticket.permits });

        let acquisitions = &self.locks[lock].acquisitions;
        let neighbours = self.calls.iter().enumerate().filter(|(number, other)| {
            let ended = match other.state {
                CallState::Pending => None,
                CallState::GivenUp(at) => Some(at),
                CallState::Acquired(id) => acquisitions.get(&id).and_then(|its| its.left),
                CallState::Dead => return false,
            };
            *number != call
                && (other.lock, other.process) == (lock, process)
                && ended.is_none_or(|at| at >= began)
        });
        queued.chain(neighbours.map(|(_, other)| other.claim)).collect()
    }
}
