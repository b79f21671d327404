//! Creates, lists and deletes ticket objects.
//!
//! A waiter normally queues by writing a ticket into the lock's record. Where those writes would
//! keep conflicting, it creates a *ticket object* instead: an empty object whose name is the
//! ticket, and which a holder later copies into the record. These objects only affect the order of
//! waiters, never who holds the lock, so no failure here fails an acquisition. A waiter whose
//! object could not be created writes its ticket into the record after all.

use std::time::Duration;

use object_store::path::Path;
use tokio::sync::oneshot;

use crate::driver::own_sessions::OwnSessions;
use crate::protocol::admission::ListedTickets;
use crate::record::Ticket;
use crate::runtime::mutex::Mutex;
use crate::storage::RecordStore;
use crate::types::error::{ErrorKind, Result};
use crate::types::holder::HolderId;

/// An older ticket object is ignored and deleted. Its writer has probably died, or its creation was
/// applied after the writer had given up, and it would otherwise be listed forever. The value is a
/// judgment call. If it is too short, that only affects the order of waiters.
const MAX_TICKET_AGE: Duration = Duration::from_secs(600);

/// The ticket objects that this process creates on one store.
#[derive(Debug, Default)]
pub(super) struct TicketObjects {
    permission: Mutex<Permission>,
}

/// Whether the store lets this process create and delete ticket objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Permission {
    #[default]
    Unknown,
    Granted,
    Denied,
}

impl TicketObjects {
    /// False for good once a creation or deletion has failed other than by an outage, usually
    /// because the credentials do not allow it. Waiters then queue in the record only, instead of
    /// each repeating a request that will be refused.
    pub(super) fn are_usable(&self) -> bool {
        *self.permission.lock() != Permission::Denied
    }

    /// Creates the object for `ticket`, and deletes it once the sender of `used` is dropped.
    ///
    /// # Errors
    /// The object could not be created, or not be deleted.
    pub(super) async fn keep_until_used(
        &self,
        store: &RecordStore,
        sessions: &OwnSessions,
        key: &Path,
        ticket: &Ticket,
        timeout: Duration,
        used: oneshot::Receiver<()>,
    ) -> Result<()> {
        let lifetime = async {
            // A creation that has timed out may be applied after our deletion. We leave such an
            // object to `MAX_TICKET_AGE`.
            self.create(store, key, ticket, timeout).await?;
            let _ = used.await;
            delete(store, sessions, key, ticket, timeout).await
        };
        let result = lifetime.await;

        if let Err(error) = &result {
            tracing::debug!(%error, "a ticket object was not created or deleted");
            // An outage is transient, so it must not turn ticket objects off for good. Any other
            // error is taken for a refusal, which would be repeated for every later waiter.
            if error.kind() != ErrorKind::Unavailable {
                *self.permission.lock() = Permission::Denied;
            }
        }
        result
    }

    /// Creates the object for `ticket`. The first time, it also finds out whether we may delete
    /// such objects, and creates nothing if that fails.
    async fn create(
        &self,
        store: &RecordStore,
        key: &Path,
        ticket: &Ticket,
        timeout: Duration,
    ) -> Result<()> {
        // Credentials may allow writes but no deletions. An object that we cannot delete would be
        // listed again and again until it is old, so we try a deletion before the first creation.
        if *self.permission.lock() == Permission::Unknown {
            store.delete_ticket(key, ticket, timeout).await?;
            *self.permission.lock() = Permission::Granted;
        }
        store.create_ticket(key, ticket, timeout).await?;
        Ok(())
    }
}

/// Deletes one of our ticket objects.
///
/// If it stayed, a holder could admit a waiter that no longer waits (hazard H33). So we retry
/// through an outage, but only while the ticket's session is held: after that, others can tell that
/// the ticket is dead.
async fn delete(
    store: &RecordStore,
    sessions: &OwnSessions,
    key: &Path,
    ticket: &Ticket,
    timeout: Duration,
) -> Result<()> {
    let is_session_held = || sessions.state(ticket.session).is_some_and(|state| state.is_held());

    let mut backoff = store.backoff();
    loop {
        match store.delete_ticket(key, ticket, timeout).await {
            Err(error) if error.kind() == ErrorKind::Unavailable && is_session_held() => {}
            // It is deleted, the store refuses, or the session is no longer held.
            result => return result,
        }
        store.clock.sleep_until(store.clock.now().boot.plus(backoff.next())).await;
    }
}

/// Lists the ticket objects of the record at `key`. Those that are too old, or that belong to the
/// `dead` acquisitions, are deleted instead of returned.
pub(super) async fn list_and_prune(
    store: &RecordStore,
    key: &Path,
    dead: &[HolderId],
    timeout: Duration,
) -> ListedTickets {
    let sent = store.clock.now();
    let listed = match store.list_tickets(key, timeout).await {
        Ok(listed) => listed,
        Err(error) => {
            // A release may be waiting for the listing, so a failure counts as an empty one.
            tracing::debug!(%error, "ticket objects were not listed");
            Vec::new()
        }
    };

    // Nobody else would delete the objects of dead waiters, and a holder that copied one into the
    // record would give a turn to nobody.
    let is_current = |ticket: &Ticket| {
        sent.wall.since(ticket.since) < MAX_TICKET_AGE && !dead.contains(&ticket.id)
    };
    let (tickets, stale): (Vec<_>, Vec<_>) = listed.into_iter().partition(is_current);
    for ticket in stale {
        // If this fails, a later listing finds the object again.
        let _ = store.delete_ticket(key, &ticket, timeout).await;
    }

    ListedTickets { sent: sent.boot, tickets }
}
