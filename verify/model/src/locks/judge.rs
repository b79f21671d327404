//! Decides whether a process may trust its guards.
//!
//! A guard is valid for most of its TTL, measured from when its last confirmed write was sent. If
//! it's under a ticket, the ticket's last renewal counts instead. A [`Judge`] applies these rules
//! using one process's clock and tickets.
//!
//! The library implements the rules in `lease/state`, outside the state machine, so the model has
//! to reimplement them.

use proto::lease::LossReason;
use proto::protocol::expiry::remaining;
use proto::types::time::ClockReading;

use crate::locks::config::Config;
use crate::locks::state::State;
use crate::locks::state::node::{Guard, Node};
use crate::locks::terms::address::{AcquisitionId, Address};
use crate::locks::terms::mutant::Mutant;

/// What one process knows when it checks its guards for expiry.
#[derive(Clone, Copy)]
pub(super) struct Judge<'a> {
    pub(super) config: &'a Config,
    pub(super) now: ClockReading,
    pub(super) process: u8,
    /// Use this only to look up the ticket guards of `process`. The transition cache's key covers
    /// no other part of the state.
    pub(super) state: &'a State,
}

impl<'a> Judge<'a> {
    /// Returns whether work may continue under `guard`. After a break, work may continue until it
    /// stops or its deadline passes.
    pub(super) fn trusts(&self, guard: &Guard) -> bool {
        !guard.is_released && self.is_valid(guard)
    }

    /// Like `trusts`, but ignores whether the guard has been released.
    pub(super) fn is_valid(&self, guard: &Guard) -> bool {
        matches!(guard.loss, None | Some(LossReason::Broken { .. }))
            && !self.has_expired(guard)
            && self.measured_from(guard).is_some_and(|sent| self.lasts(guard, sent))
    }

    pub(super) fn loss(&self, guard: &Guard) -> Option<LossReason> {
        if guard.is_released || guard.loss.is_some() {
            return guard.loss.clone();
        }
        match self.break_of(guard) {
            Some(_) => Some(LossReason::Broken { by: None, reason: None }),
            None => self.has_expired(guard).then_some(LossReason::Expired),
        }
    }

    /// Returns whether `guard` has expired for good. Past its deadline, a lease that allows late
    /// renewals is only overdue.
    pub(super) fn has_expired(&self, guard: &Guard) -> bool {
        let may_be_late = guard.renews_late && !guard.is_new_ticket;
        let ticket = guard.ticket.and_then(|id| self.ticket(id));
        ticket.is_some_and(|ticket| self.has_expired(ticket))
            || !self.measured_from(guard).is_some_and(|sent| may_be_late || self.lasts(guard, sent))
    }

    /// Returns this process's guard for ticket `id`, if it has one.
    pub(super) fn ticket(&self, id: AcquisitionId) -> Option<&'a Guard> {
        if id.process != self.process {
            return None;
        }
        self.state.guards(Address::owner_of(id)).first()
    }

    /// Returns whether this process may currently trust ticket `id`.
    pub(super) fn holds_ticket(&self, id: AcquisitionId) -> bool {
        self.ticket(id).is_some_and(|ticket| self.trusts(ticket))
    }

    /// Returns the time from which the guard's validity is measured, or `None` if its ticket is
    /// gone.
    pub(super) fn measured_from(&self, guard: &Guard) -> Option<ClockReading> {
        let Some(id) = guard.ticket else { return Some(guard.sent) };
        let ticket = self.ticket(id)?;
        match self.break_of(guard) {
            Some(frozen) if !self.config.has(Mutant::DeadlineMoved) => Some(frozen),
            _ => Some(ticket.sent),
        }
    }

    fn break_of(&self, guard: &Guard) -> Option<ClockReading> {
        let (entry, sent) = self.ticket(guard.ticket?)?.broken?;
        (entry == guard.entry).then_some(sent)
    }

    fn lasts(&self, guard: &Guard, sent: ClockReading) -> bool {
        let ttl = guard.ttl;
        let ttl = if self.config.has(Mutant::NoHolderMargin) { ttl * 10 / 9 } else { ttl };
        !remaining(ttl, sent, self.now).is_zero()
    }
}

impl Node {
    /// Returns whether the process's timer has a reason to run this node.
    pub(super) fn is_due(&self, judge: &Judge<'_>) -> bool {
        let mut tickets = judge.state.tickets.iter().map(|(id, known)| (*id, known.ticket.id));
        self.wake.is_some_and(|wake| wake <= judge.now.boot)
            || self.guards.iter().any(|guard| judge.loss(guard) != guard.loss)
            || tickets.any(|(key, id)| self.machine.uses_ticket(id) && !judge.holds_ticket(key))
    }
}
