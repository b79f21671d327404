//! Answers a machine's questions about the process in which it runs.
//!
//! The machine asks while its record is locked, so nothing here may wait or drive a record.

use proto::lease::LossReason;
use proto::machine::{Environment, OpId, Snapshot, StoreProfile};
use proto::record::Record;
use proto::types::error::Result;
use proto::types::holder::HolderId;
use proto::types::rng::Randomness;

use crate::driver::attachments::Attachments;
use crate::driver::services::Services;
use crate::runtime::clock::{BootTime, ClockReading};

/// The real [`Environment`], for one call into one machine.
pub(super) struct DriverEnv<'a> {
    services: &'a Services,
    attachments: &'a mut Attachments,
}

impl<'a> DriverEnv<'a> {
    pub(super) fn new(services: &'a Services, attachments: &'a mut Attachments) -> Self {
        Self { services, attachments }
    }
}

impl Environment for DriverEnv<'_> {
    fn rng(&self) -> &dyn Randomness {
        &*self.services.store.rng
    }

    fn store(&self) -> StoreProfile {
        self.services.store_profile()
    }

    fn loss(&self, guard: OpId) -> Option<LossReason> {
        let state = self.attachments.guard(guard)?;
        // A lease only notices its deadline when somebody makes it look at the clocks. Without
        // this, the machine could renew or hand off a lease that has expired.
        state.refresh();
        state.loss()
    }

    fn ticket_end(&self, ticket: HolderId) -> Option<BootTime> {
        // `None` tells the machine that the ticket has ended for good, or is not ours. We forget
        // our own tickets only after their end.
        let state = self.services.ticket_leases.state(ticket)?;
        // Writes that rely on the ticket may go on until the end of its validity.
        if state.is_held() {
            Some(state.write_deadline())
        } else if state.is_live() {
            // The ticket is overdue: we must not trust it now, but a late renewal may continue it.
            // A time in the past says so, whereas `None` would give up everything under it.
            Some(BootTime::default())
        } else {
            None
        }
    }

    fn ticket_valid_from(&self, ticket: HolderId) -> Option<ClockReading> {
        Some(self.services.ticket_leases.state(ticket)?.last_write_sent())
    }

    fn apply_update(
        &mut self,
        op: OpId,
        snapshot: &Snapshot,
        now: ClockReading,
    ) -> Result<Option<Record>> {
        match self.attachments.update_closure(op) {
            Some(decide) => decide(snapshot, now.wall),
            // This is defensive: an update keeps its closure until it has been answered.
            None => Ok(None),
        }
    }
}
