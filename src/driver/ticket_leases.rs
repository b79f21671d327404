//! Tracks the leases of the tickets that this process has open in one store.
//!
//! A ticket is a waiter's place in a lock's queue. It's a lease on a record of its own, so it has a
//! machine and a guard like any lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use leaselock_io::runtime::mutex::Mutex;
use proto::types::holder::HolderId;

use crate::lease::guard::LockGuard;
use crate::lease::state::LeaseState;

/// An open ticket. Dropping the handle releases the ticket, so each record that depends on the
/// ticket keeps an `Arc` to it.
#[derive(Debug)]
pub(crate) struct TicketHandle {
    pub(crate) id: HolderId,
    pub(crate) state: Arc<LeaseState>,
    pub(crate) guard: LockGuard,
}

#[derive(Debug, Default)]
pub(super) struct TicketLeases {
    /// The lease state of each ticket. Unlike a handle, this doesn't keep the ticket open.
    states: Mutex<BTreeMap<HolderId, Arc<LeaseState>>>,
}

impl TicketLeases {
    /// Registers a newly opened ticket, and prunes the ones that have ended.
    pub(super) fn register(&self, id: HolderId, guard: LockGuard) -> Arc<TicketHandle> {
        let state = Arc::clone(&guard.state);

        let mut states = self.states.lock();
        // This is the only place where tickets are removed from the map. An overdue ticket is still
        // live and must stay, or the machines would give up the locks held under it.
        states.retain(|_, state| state.is_live());
        states.insert(id, Arc::clone(&state));

        Arc::new(TicketHandle { id, state, guard })
    }

    /// Returns the lease state of one of our tickets, which may have ended. Returns `None` for
    /// another process's ticket, or for an ended ticket that has been pruned.
    pub(super) fn state(&self, id: HolderId) -> Option<Arc<LeaseState>> {
        self.states.lock().get(&id).cloned()
    }
}
