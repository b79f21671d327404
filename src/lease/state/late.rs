//! For a supervisor that can stop the work, as `leaselock run` does: renewals after the deadline, and the entries to
//! free after a crash.
//!
//! **Invariant.** An overdue lease is not held. Only an acknowledged renewal makes it held again. An entry never
//! returns to a record, so that renewal proves that no other holder came in between (hazard H41).

use crate::lease::state::{LeaseFacts, LeasePhase, LeaseState, LeaseWatch};
use crate::protocol::expiry::{holder_validity, remaining};
use crate::runtime::clock::BootTime;
use crate::types::holder::HolderId;

impl LeaseWatch {
    /// Continues the renewals after the deadline, until the store answers or the guard ends.
    ///
    /// **The caller must stop the work at the deadline.** The lease stays [at risk](LeasePhase::AtRisk) beyond it, so
    /// `lost` and `run` do not report it. `is_held` is false until a renewal succeeds.
    #[doc(hidden)]
    pub fn allow_late_renewals(&self) {
        self.states().for_each(LeaseState::allow_late_renewals);
    }

    /// The ids of the entries and sessions that this lease has on record, for `Lock::expire`.
    #[doc(hidden)]
    pub fn holders(&self) -> Vec<HolderId> {
        let mut ids = Vec::new();
        // Entries know their session by its name.
        for state in self.states() {
            state.each_part(&mut |part| ids.extend(part.name.parse().into_iter().chain([part.id])));
        }
        ids
    }
}

impl LeaseState {
    pub(super) fn allow_late_renewals(&self) {
        self.each_part(&mut |part| part.change_if_live(|facts, _| facts.renews_late = true));
    }

    /// Whether the lease waits for a late renewal.
    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue_by(&self.facts.borrow())
    }

    pub(super) fn is_overdue_by(&self, facts: &LeaseFacts) -> bool {
        facts.renews_late
            && facts.phase.is_live()
            && remaining(self.ttl, self.sent(facts), self.clock.now()).is_zero()
    }

    /// Whether a renewal is due before its time. The schedule misses a sleep that only the wall clock counts.
    pub(crate) fn has_overslept(&self) -> bool {
        let facts = self.facts.borrow();
        facts.renews_late && facts.phase == LeasePhase::AtRisk && facts.failure.is_none()
    }

    /// No attempt of the present renewal begins later.
    pub(crate) fn last_renewal(&self) -> BootTime {
        let renews_late = self.facts.borrow().renews_late;
        match renews_late {
            true => self.clock.now().boot.plus(holder_validity(self.ttl)),
            false => self.last_write(),
        }
    }

    /// Visits this lease, and all that it rests on.
    fn each_part(&self, visit: &mut dyn FnMut(&Self)) {
        visit(self);
        let members = self.members.iter().flat_map(|members| members.states());
        members.chain(self.session.clone()).for_each(|part| part.each_part(visit));
    }
}
