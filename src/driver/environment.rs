//! Gives a machine access to the rest of the process: randomness, what we know about the store, and
//! the state of our guards and tickets (places in a lock's queue).
//!
//! The machine calls these methods while its record is locked, so they must not block or drive a
//! record.

use leaselock_io::runtime::clock::{BootTime, ClockReading};
use proto::lease::LossReason;
use proto::machine::{Environment, OpId, Snapshot, StoreProfile};
use proto::record::Record;
use proto::types::error::Result;
use proto::types::holder::HolderId;
use proto::types::rng::Randomness;

use crate::driver::attachments::Attachments;
use crate::driver::services::Services;

/// The production [`Environment`]. It lives for a single call into a machine.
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
        // A lease only detects its expiry when it's refreshed from the clocks. Without this, the
        // machine could renew or hand off an expired lease.
        state.refresh();
        state.loss()
    }

    fn ticket_end(&self, ticket: HolderId) -> Option<BootTime> {
        // `None` tells the machine that the ticket has ended permanently or isn't ours. That's
        // accurate here, because we only forget our own tickets after they end.
        let state = self.services.ticket_leases.state(ticket)?;
        // Writes that depend on the ticket are allowed until the end of its validity.
        if state.is_held() {
            Some(state.write_deadline())
        } else if state.is_live() {
            // The ticket is overdue: we can't rely on it now, but a late renewal may revive it.
            // Report a time in the past, because `None` would make the machine give up everything
            // under the ticket.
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
            // Defensive: an update's closure stays registered until the update is answered.
            None => Ok(None),
        }
    }
}
