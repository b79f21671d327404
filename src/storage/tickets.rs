//! Ticket objects. A waiter announces itself by creating one, which conflicts with no other write.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Attributes, PutMode};

use crate::record::{Ticket, key};
use crate::runtime::clock::timeout;
use crate::storage::RecordStore;
use crate::storage::failure::Failure;
use crate::types::error::Result;

/// The largest number of objects to list: the length of one page.
const PAGE: usize = 1000;

impl RecordStore {
    /// Creates the object of a `ticket` for the lock at `lock`, with one request. Returns false if the
    /// object may still appear, even after its deletion.
    ///
    /// # Errors
    /// There is no such object, and never will be.
    pub(crate) async fn create_ticket(
        &self,
        lock: &Path,
        ticket: &Ticket,
        limit: Duration,
    ) -> Result<bool> {
        let key = self.ticket_key(lock, ticket);
        match self.put(&key, "".into(), PutMode::Create, Attributes::new(), limit).await {
            Ok((_, sent_again)) => Ok(!sent_again),
            Err(failure) if failure.may_have_been_applied() => Ok(false),
            Err(failure) => Err(failure.into_error(&key)),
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

#[cfg(all(test, feature = "aws-base"))]
mod tests {
    use std::time::Duration;

    use leaselock_test_support::emulators::Backend;
    use leaselock_test_support::proxy::Fault;
    use leaselock_test_support::test_store::TestStore;

    use crate::record::{Mode, Ticket};
    use crate::runtime::clock::WallTime;
    use crate::storage::open;
    use crate::types::holder::{HolderId, Owner};

    /// The first copy may land after the deletion of the object (hazard H33).
    #[tokio::test]
    async fn ticket_that_was_sent_twice_may_come_back() {
        let Some(test_store) = TestStore::on(Backend::Ministack) else { return };
        let (proxy, url) = test_store.url().expect("has a URL").proxied();
        let (store, _) = open::url(&url, Default::default()).unwrap();
        let (limit, at) = (Duration::from_secs(30), WallTime::from_micros(1));
        for (id, fault, is_certain) in [(1, Fault::Pass, true), (2, Fault::CloseBefore, false)] {
            proxy.on_put(1, fault);
            let [id, session] = [id, 9].map(HolderId::from_random);
            let ticket = Ticket::new(id, session, Mode::Exclusive, 1, limit, at, Owner::default());
            let created = store.create_ticket(&"x.lock".into(), &ticket, limit).await;
            assert_eq!(created.unwrap(), is_certain);
        }
    }
}
