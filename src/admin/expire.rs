//! Ends the lease of a process that is known to be dead.
//!
//! The caller must be a *witness*: someone who can vouch that the holder's work has stopped, such
//! as the watchdog of `leaselock run`. Unlike a break, this doesn't wait for the holder, so safety
//! depends entirely on the witness being right (hazard H42).

use std::sync::{Arc, OnceLock};

use proto::lease::DEFAULT_REQUEST_TIMEOUT;
use proto::machine::{Snapshot, Update};
use proto::record::{EndReason, HolderEntry};
use proto::types::error::Result;
use proto::types::holder::HolderId;

use crate::driver::{LockTarget, list, tickets};

/// Removes the entry identified by `holders` from `target`'s record, and deletes the entry's
/// ticket. If there is no such entry, removes the tickets listed in `holders` from the queue.
pub(crate) async fn expire(target: &LockTarget, holders: &[HolderId]) -> Result<()> {
    let record = target.record()?;
    let holders = holders.to_vec();
    let store = Arc::clone(&target.client.store);

    // Remember the entry as soon as any attempt sees it. If that attempt's write is applied but its
    // response is lost, the retry finds no entry and can't tell which ticket to delete.
    let dead_entry = Arc::new(OnceLock::new());
    let remove_entry = {
        let dead_entry = Arc::clone(&dead_entry);
        let holders = holders.clone();
        move |snapshot: &Snapshot, now| {
            let Some(current) = snapshot.record() else { return Ok(None) };
            let Some(dead) = current.holders.iter().find(|entry| is_listed(entry, &holders)) else {
                return Ok(None);
            };
            let _ = dead_entry.set(dead.clone());

            // Other tasks in the dead process may hold entries under the same ticket. Expire those
            // too, because once the ticket is deleted their crash would look like a release.
            let ticket = dead.ticket_id();
            let is_dead = |entry: &HolderEntry| {
                entry.id == dead.id || (ticket.is_some() && entry.ticket_id() == ticket)
            };
            let mut next = current.clone();
            next.move_holders_to_history(|entry| is_dead(entry).then_some(EndReason::Expired), now);
            Ok(Some(next))
        }
    };

    let work = async move {
        // It's safe to give up, because the lease will also expire on its own.
        let mut failures = 0;
        while let Err(error) = record.update(Update::DEFAULT, remove_entry.clone()).await {
            failures += 1;
            if !error.is_transient() || !record.back_off(failures).await {
                return Err(error);
            }
        }

        match dead_entry.get() {
            Some(dead) => {
                if let Some(ticket) = &dead.ticket {
                    tickets::remove_with_entry(&record, ticket).await;
                }
            }
            // We found no entry, so the process may have died while still in the queue.
            None => {
                let from = record.last_seen().and_then(|current| current.queue_from);
                let listing =
                    list::tickets(&store, record.key(), from, None, DEFAULT_REQUEST_TIMEOUT).await;
                let listing = match listing {
                    Err(error) if error.is_transient() => return Err(error),
                    // If we aren't allowed to list the queue, neither was the dead process.
                    listing => listing.unwrap_or_default(),
                };
                for listed in listing {
                    if holders.contains(&listed.ticket.id) {
                        tickets::remove_vouched(&record, &listed.ticket).await?;
                    }
                }
            }
        }
        Ok(())
    };
    target.client.call(work).await
}

/// Whether `entry` belongs to the dead process. Also matches on the entry's ticket, because the
/// process may have been admitted to the lock after it last reported its ids.
fn is_listed(entry: &HolderEntry, holders: &[HolderId]) -> bool {
    holders.contains(&entry.id) || entry.ticket_id().is_some_and(|ticket| holders.contains(&ticket))
}
