//! Ticket objects, by which waiters join the queue of a busy lock.
//!
//! The queue itself is in the lock's record. But if every waiter wrote the record to join it, they
//! would conflict with each other, and with the holder's renewals. So a waiter may instead create
//! an empty object, whose name encodes its ticket, in a folder that belongs to the lock. That
//! conflicts with no other write. A holder lists the folder and copies the tickets into the record,
//! and the objects are deleted afterwards.
//!
//! These objects only affect the order of waiters, never who may hold the lock. They are not
//! reliable: one may appear late, even after its deletion, and callers expect that (hazard H33).

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Attributes, PutMode};

use crate::record::{Ticket, key};
use crate::runtime::clock;
use crate::storage::transport::Transport;
use crate::storage::transport::error::RequestError;
use crate::types::error::Result;

/// The largest number of objects to list. It is the length of a page, and so needs one request. Any
/// further tickets have to wait for a later listing.
const MAX_LISTED: usize = 1000;

/// Creates the object of a `ticket` for the lock whose record is at `lock`.
///
/// `Ok` means that the object exists or may yet appear. We do not read it back to find out, since
/// a waiter has to cope with a ticket that no holder picks up anyway.
///
/// # Errors
/// There is no such object, and there never will be.
pub(super) async fn create(
    transport: &Transport,
    lock: &Path,
    ticket: &Ticket,
    timeout: Duration,
) -> Result<()> {
    let key = ticket_key(transport, lock, ticket);
    // A timeout or a failed condition counts as `Ok`. If we reported an error for an object that
    // then appears, the caller would not know that it has one to delete.
    match transport.put(&key, "".into(), PutMode::Create, Attributes::new(), timeout).await {
        Err(error) if !error.may_have_been_applied() => Err(error.into_error(&key)),
        _ => Ok(()),
    }
}

/// Deletes the object of a ticket. An absent object is no error. A holder may have deleted it after
/// copying it, or its creation may never have arrived. The driver also calls this before its first
/// creation, to find out whether it may delete at all.
///
/// # Errors
/// The object may still exist.
pub(super) async fn delete(
    transport: &Transport,
    lock: &Path,
    ticket: &Ticket,
    timeout: Duration,
) -> Result<()> {
    transport.delete(&ticket_key(transport, lock, ticket), timeout).await
}

/// The tickets that have objects for the lock whose record is at `lock`, the oldest first. Objects
/// whose names are not tickets are skipped.
///
/// # Errors
/// The listing failed.
pub(super) async fn list(
    transport: &Transport,
    lock: &Path,
    timeout: Duration,
) -> Result<Vec<Ticket>> {
    let folder = key::ticket_folder(transport.prefix(), lock);
    let listing = transport.list(&folder).take(MAX_LISTED).try_collect::<Vec<_>>();
    // The transport only limits the wait for each object, so we limit the whole here.
    let objects = match clock::timeout(&**transport.clock(), timeout, listing).await {
        Ok(listed) => listed?,
        Err(timed_out) => {
            return Err(RequestError::Indeterminate(timed_out.into()).into_error(&folder));
        }
    };

    let mut tickets = Vec::new();
    for object in objects {
        if let Some(ticket) = object.location.filename().and_then(Ticket::from_object_name) {
            tickets.push((object.last_modified, ticket));
        }
    }

    // The store's clock decides, so that a waiter whose own clock is behind cannot jump the queue.
    // It may have whole seconds only, so the waiters' clocks and then their ids break ties. A
    // `ConditionalStore` lists no times at all, so there the waiters' clocks decide.
    tickets.sort_by_key(|(created, ticket)| (*created, ticket.since, ticket.id));
    Ok(tickets.into_iter().map(|(_, ticket)| ticket).collect())
}

/// The key of a ticket's object: below `.leaselock/queue/`, in the folder of this lock. The name
/// carries the whole ticket, so a listing is enough to learn it, without a read of each object.
fn ticket_key(transport: &Transport, lock: &Path, ticket: &Ticket) -> Path {
    key::ticket_folder(transport.prefix(), lock).join(ticket.object_name())
}
