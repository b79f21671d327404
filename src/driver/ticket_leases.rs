//! The leases of the tickets that this process has open on one store.
//!
//! A ticket is a lease on a record of its own, so it has a machine and a guard like any lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::types::holder::HolderId;

use crate::lease::guard::LockGuard;
use crate::lease::state::LeaseState;
use crate::runtime::mutex::Mutex;

/// An open ticket. Dropping it releases the ticket, so each record that relies on the ticket
/// keeps an `Arc` of it.
#[derive(Debug)]
pub(crate) struct TicketHandle {
    pub(crate) id: HolderId,
    pub(crate) state: Arc<LeaseState>,
    pub(crate) guard: LockGuard,
}

#[derive(Debug, Default)]
pub(super) struct TicketLeases {
    /// The leases of all tickets. Unlike a handle, these keep no ticket open.
    states: Mutex<BTreeMap<HolderId, Arc<LeaseState>>>,
}

impl TicketLeases {
    /// Notes a ticket that has just been opened, and forgets those that have ended.
    pub(super) fn register(&self, id: HolderId, guard: LockGuard) -> Arc<TicketHandle> {
        let state = Arc::clone(&guard.state);

        let mut states = self.states.lock();
        // Nothing else removes them, so the map would grow with each ticket. An overdue ticket is
        // still live and stays: without it, the machines would give up the locks under it.
        states.retain(|_, state| state.is_live());
        states.insert(id, Arc::clone(&state));

        Arc::new(TicketHandle { id, state, guard })
    }

    /// The lease of one of our tickets. It may have ended. `None` for a ticket of another
    /// process, and for an ended one that we have forgotten.
    pub(super) fn state(&self, id: HolderId) -> Option<Arc<LeaseState>> {
        self.states.lock().get(&id).cloned()
    }
}
