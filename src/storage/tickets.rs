//! Ticket objects. A waiter announces itself by creating one, which conflicts with no other write.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Attributes, PutMode};

use crate::record::{Ticket, key};
use crate::runtime::clock::timeout;
use crate::storage::RecordStore;
use crate::storage::requests::failure::Failure;
use crate::types::error::Result;

/// The largest number of objects to list: the length of one page.
const PAGE: usize = 1000;

impl RecordStore {
    /// Creates the object of a `ticket` for the lock at `lock`, with one request. The object may appear
    /// late, even after its deletion (hazard H33).
    ///
    /// # Errors
    /// There is no such object, and never will be.
    pub(crate) async fn create_ticket(
        &self,
        lock: &Path,
        ticket: &Ticket,
        limit: Duration,
    ) -> Result<()> {
        let key = self.ticket_key(lock, ticket);
        match self.put(&key, "".into(), PutMode::Create, Attributes::new(), limit).await {
            Err(failure) if !failure.may_have_been_applied() => Err(failure.into_error(&key)),
            _ => Ok(()),
        }
    }

    /// Deletes the object of a ticket. An absent object is no error.
    ///
    /// # Errors
    /// The object may still exist.
    pub(crate) async fn delete_ticket(
        &self,
        lock: &Path,
        ticket: &Ticket,
        limit: Duration,
    ) -> Result<()> {
        self.try_delete(&self.ticket_key(lock, ticket), limit).await
    }

    /// The ticket objects of the lock at `lock`, the oldest first, with one request. Skips objects whose
    /// names have another form.
    ///
    /// # Errors
    /// The request failed.
    pub(crate) async fn list_tickets(&self, lock: &Path, limit: Duration) -> Result<Vec<Ticket>> {
        let folder = key::ticket_folder(&self.prefix, lock);
        let objects = self.list(&folder).take(PAGE);
        let listed = timeout(&*self.clock, limit, objects.try_collect::<Vec<_>>()).await;
        let listed = listed.map_err(|late| Failure::Unclear(late.into()).into_error(&folder))?;
        let mut tickets = Vec::new();
        for object in listed? {
            let ticket = object.location.filename().and_then(Ticket::of_object_name);
            tickets.extend(ticket.map(|ticket| (object.last_modified, ticket)));
        }
        tickets.sort_by_key(|(created, ticket)| (*created, ticket.since, ticket.id));
        Ok(tickets.into_iter().map(|(_, ticket)| ticket).collect())
    }

    fn ticket_key(&self, lock: &Path, ticket: &Ticket) -> Path {
        key::ticket_folder(&self.prefix, lock).join(ticket.object_name())
    }
}
