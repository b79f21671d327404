//! Checks priority tickets, which a process that keeps losing write races uses to ask all other
//! processes to pause.
//!
//! Because a priority ticket holds up every other process, it may be taken only after conflicts,
//! and must be deleted soon. It's never admitted.

use std::time::Duration;

use super::Checker;
use super::ledger::tickets::TrackedTicket;
use crate::clock::Time;
use crate::host::Host;

/// How many conflicts a process must have had for each priority ticket that it takes.
const CONFLICTS: u32 = 2;

impl Checker {
    /// Called when `process` sends a write to `key`.
    pub(crate) fn write_sent(&mut self, now: Time, process: usize, key: &str) {
        let Some(lock) = self.lock_of(key) else { return };
        let races = self.locks[lock].races.entry(process).or_default();
        races.not_won += 1;
        races.last_sent = now;
    }

    /// Called when the store has applied a write, and the response has reached the sender in time.
    pub(crate) fn write_won(&mut self, process: usize, key: &str) {
        let Some(lock) = self.lock_of(key) else { return };
        let races = self.locks[lock].races.entry(process).or_default();
        races.not_won = races.not_won.saturating_sub(1);
    }

    /// Called when `process` creates a priority ticket for `lock`.
    pub(super) fn judge_new_priority(&mut self, now: Time, lock: usize, process: usize) {
        self.counts.add("priority tickets");
        let races = self.locks[lock].races.entry(process).or_default();
        races.priority_tickets += 1;
        if races.not_won < races.priority_tickets * CONFLICTS {
            let what = format!("p{process}: {races:?}");
            self.violate(now, "a priority ticket is only taken after conflicts", || what);
        }
    }

    /// Whether the owner of a priority ticket may still be trying to write.
    pub(super) fn needs_priority(&self, now: Time, tracked: &TrackedTicket) -> bool {
        let races = self.locks[tracked.lock].races.get(&tracked.process);
        races.is_some_and(|races| now < races.last_sent + self.grace())
    }

    /// Checks the age of a priority ticket that is still open. On a healthy store, it must do its
    /// job within the time that a holder's TTL has to allow for a renewal.
    pub(super) fn check_priority_age(
        &mut self,
        now: Time,
        tracked: &TrackedTicket,
        hosts: &[Host],
    ) {
        let longest = (self.round_trip * 40 + Duration::from_secs(4)).mul_f64(self.slow_second);
        if now > tracked.created + longest && self.is_healthy(tracked.process, tracked.sent, hosts)
        {
            let name = tracked.ticket.name().to_owned();
            self.violate(now, "a priority ticket is gone soon on a healthy store", || name);
        }
    }

    /// Whether `process` has an open priority ticket for `lock`.
    pub(super) fn has_priority(&self, lock: usize, process: usize) -> bool {
        self.tickets.all.values().any(|tracked| {
            let is_its = (tracked.lock, tracked.process) == (lock, process);
            is_its && tracked.ticket.has_priority() && !tracked.is_over()
        })
    }

    /// Whether `lock`'s queue has contained a priority ticket at any time since `since`.
    pub(super) fn was_paused(&self, lock: usize, since: Time) -> bool {
        self.tickets.all.values().any(|tracked| {
            let is_gone = self.tickets.deleted_at(tracked.ticket.id).is_some_and(|at| at < since);
            tracked.lock == lock && tracked.ticket.has_priority() && !is_gone
        })
    }
}
