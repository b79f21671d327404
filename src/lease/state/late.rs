//! Renewals after the deadline, for work that stops in the meantime.
//!
//! **Invariant.** An overdue lease is not held. Only an acknowledged renewal makes it held again. An entry never
//! returns to a record, so that renewal proves that no other holder came in between (hazard H41).

use std::time::Duration;

use crate::lease::state::{LeaseFacts, LeaseState, LeaseWatch};
use crate::protocol::expiry::remaining;
use crate::runtime::clock::{BootTime, ClockReading};
use crate::types::holder::HolderId;

#[derive(Clone, Debug, Default)]
pub(super) struct LateRenewals {
    /// How long to ask the store.
    pub(super) limit: Duration,
    /// When the process noticed that the deadline had passed. A sleep before that does not count.
    /// With the reading from which that deadline counted.
    overdue_since: Option<(BootTime, ClockReading)>,
}

impl LateRenewals {
    pub(super) fn is_over(&self, now: ClockReading) -> bool {
        self.overdue_since.is_some_and(|(since, _)| now.boot.since(since) >= self.limit)
    }
}

impl LeaseWatch {
    /// Continues the renewals after the deadline, until the store answers or the guard ends.
    ///
    /// **The caller must stop the work at the deadline.** The lease stays [at risk](crate::LeasePhase::AtRisk) beyond it, so
    /// `lost` and `run` do not report it. `is_held` is false until a renewal succeeds.
    #[doc(hidden)]
    pub fn allow_late_renewals(&self) {
        self.states().for_each(|state| state.allow_late_renewals(Duration::MAX));
    }

    /// The ids of the entries and sessions that this lease has on record, for `Lock::expire`.
    #[doc(hidden)]
    pub fn holders(&self) -> Vec<HolderId> {
        let mut ids = Vec::new();
        // Entries know their session by its name.
        for state in self.states() {
            state.each_part(&mut |part| {
                ids.extend(part.name.parse().into_iter().chain([part.entry]))
            });
        }
        ids
    }
}

impl LeaseState {
    pub(crate) fn allow_late_renewals(&self, limit: Duration) {
        // Guards that share a session may allow different times.
        let allow = |facts: &mut LeaseFacts, _| {
            let late = facts.late.get_or_insert_default();
            late.limit = late.limit.max(limit);
        };
        self.each_part(&mut |part| part.change_if_live(allow));
    }

    /// Whether a renewal after the deadline can make the lease held again.
    pub(crate) fn allows_pause(&self) -> bool {
        self.facts.lock().late.is_some()
    }

    /// Lets the lease last as long as its session, also over a pause of that.
    pub(crate) fn pause_with_session(&self) {
        let late = LateRenewals { limit: Duration::MAX, overdue_since: None };
        self.change_if_live(|facts, _| facts.late = Some(Box::new(late)));
    }

    /// Returns whether the lease has just become overdue, or held again.
    pub(super) fn note_overdue(&self, facts: &mut LeaseFacts, now: ClockReading) -> bool {
        let sent = self.is_overdue_by(facts).then(|| self.sent(facts));
        let changed =
            facts.late.as_mut().filter(|late| late.overdue_since.map(|(_, of)| of) != sent);
        changed.map(|late| late.overdue_since = sent.map(|sent| (now.boot, sent))).is_some()
    }

    /// Whether the lease waits for a late renewal.
    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue_by(&self.facts.lock())
    }

    pub(super) fn is_overdue_by(&self, facts: &LeaseFacts) -> bool {
        facts.late.is_some()
            && facts.phase.is_live()
            && remaining(self.config.ttl, self.sent(facts), self.clock.now()).is_zero()
    }

    /// Visits this lease, and all that it rests on.
    fn each_part(&self, visit: &mut dyn FnMut(&Self)) {
        visit(self);
        let members = self.members.iter().flat_map(|members| members.states());
        members.chain(self.session.clone()).for_each(|part| part.each_part(visit));
    }
}
