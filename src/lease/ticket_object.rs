//! The ticket object of one acquisition.
//!
//! **Invariant.** Its writer deletes it. It removes an entry of its id without a guard (hazard H33). An entry
//! that comes later ends with its first lease (hazard H46).

use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;
use tokio::sync::watch;

use crate::lease::cleanup::StaleEntry;
use crate::lease::context::Context;
use crate::protocol::queue::{LIST_LIFETIME, ListedTickets};
use crate::record::Ticket;
use crate::runtime::clock::WallTime;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

/// The shortest and the longest pause between two checks of the record.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// An older object is ignored and deleted: its writer has died, or its creation landed late.
const MAX_AGE: Duration = Duration::from_secs(600);

/// What became of the acquisition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Waits,
    /// Its id is on record, so the object is not needed any more.
    OnRecord,
    /// It has a guard.
    Granted,
}

/// A ticket object while its acquisition waits. A task creates and deletes it.
#[derive(Debug)]
pub(crate) struct TicketObject(watch::Sender<Progress>);

impl TicketObject {
    /// Creates the object of `ticket`. `entry` is what the acquisition may leave on record.
    pub(crate) fn create(entry: StaleEntry, ticket: Ticket) -> Self {
        let (sender, progress) = watch::channel(Progress::Waits);
        let context = Arc::clone(&entry.context);
        context.spawn(attend(entry, ticket, progress));
        Self(sender)
    }

    /// Whether the object could not be created.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.is_closed()
    }

    pub(crate) fn on_record(&self) {
        self.0.send_if_modified(|progress| {
            let waits = *progress == Progress::Waits;
            if waits {
                *progress = Progress::OnRecord;
            }
            waits
        });
    }

    pub(crate) fn granted(&self) {
        self.0.send_replace(Progress::Granted);
    }
}

/// Creates the object, and deletes it when the acquisition is on record or has ended.
async fn attend(entry: StaleEntry, ticket: Ticket, mut progress: watch::Receiver<Progress>) {
    let (context, limit) = (&entry.context, entry.request_timeout);
    // An object that nobody may delete would come back for 10 minutes.
    if !context.cache.may_delete_ticket_objects() {
        match context.store.delete_ticket(&entry.key, &ticket, limit).await {
            Ok(()) => context.cache.deleted_ticket_object(),
            Err(error) => return refused(context, &error),
        }
    }
    let created = match context.store.create_ticket(&entry.key, &ticket, limit).await {
        Ok(created) => created,
        Err(error) => return refused(context, &error),
    };
    // An error means that the acquisition has ended.
    let _ = progress.wait_for(|progress| *progress != Progress::Waits).await;
    let deleted = delete(&entry, &ticket).await;
    // No list from now on has the ticket. Earlier ones are used while the history still has its tenure.
    let in_time = progress.has_changed().is_ok() || context.holds(ticket.id);
    while progress.changed().await.is_ok() {}
    let (is_gone, granted) = (created && deleted, *progress.borrow() == Progress::Granted);
    if is_gone && in_time && granted {
        return;
    }
    let mut closing = context.closing();
    tokio::select! {
        biased;
        // The session ends with the store, and the entry with the session.
        _ = closing.wait_for(|closing| *closing) => {}
        () = check(&entry, &ticket, is_gone, granted) => {}
    }
}

/// Notes that the store refused a request for a ticket object.
fn refused(context: &Context, error: &Error) {
    tracing::debug!(%error, "a ticket object was not created or deleted");
    if error.kind() != ErrorKind::Unavailable {
        context.cache.disable_ticket_objects();
    }
}

/// Deletes the object. Returns false if the store refuses that, or the session has ended.
async fn delete(entry: &StaleEntry, ticket: &Ticket) -> bool {
    let store = &entry.context.store;
    let mut backoff = store.backoff();
    loop {
        let deleted = store.delete_ticket(&entry.key, ticket, entry.request_timeout).await;
        let Err(error) = deleted else { return true };
        refused(&entry.context, &error);
        if error.kind() != ErrorKind::Unavailable || !entry.is_valid() {
            return false;
        }
        store.clock().sleep_until(store.clock().now().boot.plus(backoff.next())).await;
    }
}

/// Clears the record until no list with the ticket can change it any more. Such a list changes it only by the
/// release of a holder that had the lock before the list was too old. An object that may still exist is
/// deleted again until lists ignore it for its age.
async fn check(entry: &StaleEntry, ticket: &Ticket, is_gone: bool, granted: bool) {
    let (store, clock) = (&entry.context.store, entry.context.store.clock());
    let (began, shortest) = (clock.now().boot, store.round_trip().max(SHORTEST_PAUSE));
    // The entry of a waiter that gave up blocks the queue, so the first checks come soon.
    let (mut pause, mut before) = (if granted { LIST_LIFETIME } else { Duration::ZERO }, None);
    while entry.is_valid() {
        clock.sleep_until(clock.now().boot.plus(pause)).await;
        pause = (pause * 2).clamp(shortest, LONGEST_PAUSE);
        if !is_gone {
            let _ = store.delete_ticket(&entry.key, ticket, entry.request_timeout).await;
        }
        let now = clock.now();
        if entry.context.holds(ticket.id) {
            continue;
        }
        let Ok(Some(holder)) = entry.try_to_clear().await else { continue };
        if now.boot.since(began) < LIST_LIFETIME {
            continue;
        }
        let has_changed = holder.is_none() || before.is_some_and(|before| before != holder);
        if has_changed && (is_gone || is_forgotten(ticket, now.wall)) {
            return;
        }
        before = Some(holder);
    }
}

fn is_old(ticket: &Ticket, now: WallTime) -> bool {
    now.since(ticket.since) >= MAX_AGE
}

/// Whether even the last list with this ticket is too old to be used.
fn is_forgotten(ticket: &Ticket, now: WallTime) -> bool {
    now.since(ticket.since) >= MAX_AGE + 2 * LIST_LIFETIME
}

/// The ticket objects of the lock at `key`. Deletes those that are old, and those of `ended` acquisitions.
///
/// # Errors
/// They cannot be listed.
pub(crate) async fn list(
    context: &Context,
    key: &Path,
    ended: &[HolderId],
    limit: Duration,
) -> Result<ListedTickets> {
    let now = context.store.clock().now();
    let (tickets, useless) = context
        .store
        .list_tickets(key, limit)
        .await?
        .into_iter()
        .partition(|ticket| !is_old(ticket, now.wall) && !ended.contains(&ticket.id));
    let useless: Vec<Ticket> = useless;
    for ticket in useless {
        // If this fails, the next list tries again.
        let _ = context.store.delete_ticket(key, &ticket, limit).await;
    }
    Ok(ListedTickets { sent: now.boot, tickets })
}
