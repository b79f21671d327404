//! The model's lock guard, and the rules by which its process trusts it.
//!
//! A guard is valid for most of a TTL from the time at which its last confirmed write was sent.
//! Under a session, the last renewal of the session counts instead. A [`Judge`] applies these rules
//! with the clock and the session of one process. The library keeps them in `lease/state`, which is
//! outside the state machine, so the model has to restate them.

use std::time::Duration;

use leaselock::clock::ClockReading;
use leaselock::internals::machine::OpId;
use leaselock::internals::protocol::expiry::remaining;
use leaselock::internals::record::Mode;
use leaselock::{FencingToken, HolderId, LossReason};

use crate::locks::config::Config;
use crate::locks::mutants::Mutant;

#[derive(Clone, Debug)]
pub(super) struct Guard {
    pub(super) number: OpId,
    pub(super) entry: HolderId,
    pub(super) token: FencingToken,
    pub(super) mode: Mode,
    pub(super) sent: ClockReading,
    pub(super) provisional_ttl: Option<Duration>,
    pub(super) has_session: bool,
    pub(super) is_released: bool,
    /// The loss that the machine has reported.
    pub(super) loss: Option<LossReason>,
    /// For a session: the broken entry under it, and the last renewal that counts for that entry.
    pub(super) broken: Option<(HolderId, ClockReading)>,
}

/// The facts by which a process checks its guards for expiry.
#[derive(Clone, Copy)]
pub(super) struct Judge<'a> {
    pub(super) config: &'a Config,
    pub(super) now: ClockReading,
    pub(super) session: Option<&'a Guard>,
}

impl Judge<'_> {
    /// Whether work may go on under this guard. Broken work may, until it has stopped or its time is over.
    pub(super) fn trusts(&self, guard: &Guard) -> bool {
        !guard.is_released && self.is_valid(guard)
    }

    /// The same, whether the guard is released or not.
    pub(super) fn is_valid(&self, guard: &Guard) -> bool {
        matches!(guard.loss, None | Some(LossReason::Broken { .. }))
            && !self.has_expired(guard)
            && self.measured_from(guard).is_some_and(|sent| self.lasts(self.config.ttl, sent))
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
        let lasts = |sent| self.config.renews_late || self.lasts(self.config.ttl, sent);
        !self.measured_from(guard).is_some_and(lasts)
            || guard.provisional_ttl.is_some_and(|ttl| !self.lasts(ttl, guard.sent))
    }

    /// The last renewal of the session, while that is held.
    pub(super) fn held_session(&self) -> Option<ClockReading> {
        self.session.filter(|session| self.trusts(session)).map(|session| session.sent)
    }

    fn measured_from(&self, guard: &Guard) -> Option<ClockReading> {
        if !guard.has_session {
            return Some(guard.sent);
        }
        let frozen = self.break_of(guard).filter(|_| !self.config.has(Mutant::DeadlineMoved));
        frozen.or(self.session.map(|session| session.sent))
    }

    fn break_of(&self, guard: &Guard) -> Option<ClockReading> {
        let (entry, sent) = self.session?.broken?;
        (entry == guard.entry).then_some(sent)
    }

    fn lasts(&self, ttl: Duration, sent: ClockReading) -> bool {
        let ttl = if self.config.has(Mutant::NoHolderMargin) { ttl * 10 / 9 } else { ttl };
        !remaining(ttl, sent, self.now).is_zero()
    }
}
