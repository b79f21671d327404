//! The rules by which a process trusts its guards.
//!
//! A guard is valid for most of a TTL from the time at which its last confirmed write was sent.
//! Under a ticket, the last renewal of that ticket counts instead. A [`Judge`] applies these rules
//! with the clock and the tickets of one process. The library keeps them in `lease/state`, which is
//! outside the state machine, so the model has to restate them.

use proto::lease::LossReason;
use proto::protocol::expiry::remaining;
use proto::types::time::ClockReading;

use crate::locks::config::Config;
use crate::locks::state::State;
use crate::locks::state::node::{Guard, Node};
use crate::locks::terms::address::{AcquisitionId, Address};
use crate::locks::terms::mutant::Mutant;

/// The facts by which a process checks its guards for expiry.
#[derive(Clone, Copy)]
pub(super) struct Judge<'a> {
    pub(super) config: &'a Config,
    pub(super) now: ClockReading,
    pub(super) process: u8,
    /// Only the guards of the tickets of `process` may be taken from it, because the cache of
    /// transitions knows nothing else of the state.
    pub(super) state: &'a State,
}

impl<'a> Judge<'a> {
    /// Whether work may go on under this guard. Broken work may, until it has stopped or its time is over.
    pub(super) fn trusts(&self, guard: &Guard) -> bool {
        !guard.is_released && self.is_valid(guard)
    }

    /// The same, whether the guard is released or not.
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

    /// Whether its time is over for good. A lease with late renewals is only overdue.
    pub(super) fn has_expired(&self, guard: &Guard) -> bool {
        let may_be_late = guard.renews_late && !guard.is_new_ticket;
        let ticket = guard.ticket.and_then(|id| self.ticket(id));
        ticket.is_some_and(|ticket| self.has_expired(ticket))
            || !self.measured_from(guard).is_some_and(|sent| may_be_late || self.lasts(guard, sent))
    }

    /// The guard of a ticket, if this process has one.
    pub(super) fn ticket(&self, id: AcquisitionId) -> Option<&'a Guard> {
        if id.process != self.process {
            return None;
        }
        self.state.guards(Address::owner_of(id)).first()
    }

    /// Whether this process may trust a ticket now.
    pub(super) fn holds_ticket(&self, id: AcquisitionId) -> bool {
        self.ticket(id).is_some_and(|ticket| self.trusts(ticket))
    }

    /// The start of its validity. `None` if its ticket is gone.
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
    /// Whether the timer of its process has a reason to run it.
    pub(super) fn is_due(&self, judge: &Judge<'_>) -> bool {
        let mut tickets = judge.state.tickets.iter().map(|(id, known)| (*id, known.ticket.id));
        self.wake.is_some_and(|wake| wake <= judge.now.boot)
            || self.guards.iter().any(|guard| judge.loss(guard) != guard.loss)
            || tickets.any(|(key, id)| self.machine.uses_ticket(id) && !judge.holds_ticket(key))
    }
}
