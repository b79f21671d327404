//! Applies the mutants that change how the store handles a write, or which response the sender
//! gets. Ticket and quorum mutants are applied in their own modules.

use proto::machine::{TicketLiveness, TicketState};
use proto::record::Record;
use proto::types::error::Result;

use crate::locks::shared::Shared;
use crate::locks::state::State;
use crate::locks::state::node::Input;
use crate::locks::terms::action::RequestStep;
use crate::locks::terms::address::Address;
use crate::locks::terms::mutant::Mutant;
use crate::locks::world::World;

use Mutant as M;

impl World {
    /// Returns whether a mutant makes this update succeed regardless of the record's version.
    pub(super) fn ignores_condition(&self, state: &State, at: Address, record: &Record) -> bool {
        let (exists, is_held) = (state.object(at.key).is_some(), !record.holders.is_empty());
        match self.config.mutant {
            Some(M::IfMatchIgnored) => exists,
            Some(M::ReleaseByDelete) => !is_held,
            Some(M::RenewalRecreates) => !exists && record.holders.iter().any(|it| it.renewals > 0),
            Some(M::ResultOfAnotherRun) => record.done.is_some(),
            Some(M::EndedUnconditionally) => !at.is_lock() && !is_held,
            Some(M::RenewalRevives) => !at.is_lock() && is_held,
            _ => false,
        }
    }

    /// Returns whether a mutant makes an overdue holder accept an unchanged record as a renewal.
    pub(super) fn only_reads(&self, state: &State, at: Address, expected: Option<u64>) -> bool {
        self.config.has(M::ReadRevives)
            && expected == state.version(at.key)
            && state.guards(at).iter().any(|it| !it.is_released && !self.works(state, at, it))
    }

    pub(super) fn mutate_outcome(&self, outcome: Input, step: RequestStep) -> Input {
        let was_refused = step == RequestStep::ReadBack && matches!(outcome, Input::Applied(_));
        let is_denied = match self.config.mutant {
            Some(M::NoReadBack) => was_refused,
            Some(M::AmbiguousWriteIgnored) => matches!(outcome, Input::Unknown),
            _ => false,
        };
        if is_denied { Input::Failed } else { outcome }
    }

    pub(super) fn mutate_verdict(
        &self,
        state: &State,
        at: Address,
        verdict: &Shared<Result<TicketState>>,
    ) -> Shared<Result<TicketState>> {
        if self.config.has(M::TicketWithoutLease) && matches!(**verdict, Ok(TicketState::Ended)) {
            let until = self.config.clock(at.process, state.tick).boot.plus(self.config.ttl);
            return Shared::new(Ok(TicketState::Open(TicketLiveness { until, renewed_by: until })));
        }
        verdict.clone()
    }
}
