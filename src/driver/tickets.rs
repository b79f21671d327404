//! Opens, closes and removes the tickets in the queue of a lock.
//!
//! A ticket is a session whose record is in the queue's folder, so it has a machine and a guard
//! like any other. It differs in two ways. Others can find it by a listing before its owner knows
//! that it exists. And its owner ends it by a plain deletion, which needs no version.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::driver::record::RecordHandle;
use crate::driver::sessions::{self, Freshness, SessionHandle, SessionProbe};
use crate::lease::guard::{LeaseOp, LockGuard};
use crate::lease::options::{LockOptions, request_allowance};
use crate::machine::Wait;
use crate::protocol::expiry::{holder_validity, until_first_renewal};
use crate::record::{Ticket, key};
use crate::runtime::tasks::Spawn;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

/// Creates `ticket` in the queue of `lock`. It is renewed until it is [closed](close).
///
/// # Errors
/// The ticket must not be used, but its object may exist.
pub(super) async fn open(lock: &RecordHandle, ticket: &Ticket) -> Result<()> {
    let store = lock.store();
    let record = lock.session(&ticket.address());

    // Credentials may allow writes but no deletions. Each ticket would then hold up the queue until
    // it expires, so we try a deletion before our first creation.
    let is_worth_it =
        lock.drive(Spawn::Background, |locked| locked.machine().should_test_deletion(ticket));
    if is_worth_it == Some(true) {
        lock.services().may_delete_tickets.get_or_try_init(|| try_deletion(lock, ticket)).await?;
    }

    let began = store.clock.now();
    let options = LockOptions { ttl: Some(ticket.ttl), ..LockOptions::default() };
    let session = sessions::open_at(record, ticket.id, &options, Wait::Try).await?;

    // Others may have admitted the ticket before we knew that it exists. After a whole TTL they may
    // have ended it too, and our last attempt would have opened it again. They would go on believing
    // that it has ended, and remove its entry at any moment. And from half a TTL on, the ticket was
    // renewed before it had a guard, so that renewal would count for a broken entry (hazard H48).
    let is_in_time = store.clock.now().since(began) < until_first_renewal(ticket.ttl);
    // The record keeps the session in both cases, so that `close` finds it.
    lock.drive(Spawn::Background, |locked| locked.attachments().keep_session(&session));
    if !is_in_time {
        let message = format!("the store took too long to create a ticket for {:?}", lock.name());
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    Ok(())
}

/// The ticket under which `guard` holds `lock`. `None` if it is under none, or its lease is gone.
pub(crate) fn session_of(lock: &RecordHandle, guard: &LockGuard) -> Option<Arc<SessionHandle>> {
    lock.drive(Spawn::Background, |locked| locked.attachments().session_of(&guard.state).cloned())?
}

/// Deletes a ticket like this one that has never existed. With the name of `ticket` itself, a copy of
/// the request could arrive after the creation, and end an entry that we still rely on.
async fn try_deletion(lock: &RecordHandle, ticket: &Ticket) -> Result<()> {
    let store = lock.store();
    let id = HolderId::from_random(store.rng.bits());
    let unused =
        Ticket::new(ticket.since, id, ticket.ttl, ticket.mode, ticket.permits, &ticket.owner());
    let key = key::session_key(&store.prefix, lock.key(), &unused.address());
    store.delete_ticket(&key, request_allowance(ticket.ttl)).await
}

/// Stops renewing one of our tickets, and deletes it if `deletes` says so. Returns whether it has
/// been deleted.
pub(super) async fn close(lock: &RecordHandle, ticket: &Ticket, deletes: bool) -> bool {
    let store = lock.store();
    let record = lock.session(&ticket.address());

    let session =
        lock.drive(Spawn::Background, |locked| locked.attachments().session(ticket.id).cloned());
    match session.flatten() {
        Some(session) => {
            // Some servers take the update of a missing object for a creation, so a renewal that
            // arrived after the deletion would bring the ticket back. This waits for one in flight,
            // and only fails if the session is lost, which ends its renewals too.
            let _ = session.guard.execute(LeaseOp::StopRenewals).await;
            // This ends the guard without a write, so that dropping it releases nothing.
            session.state.begin_release();
        }
        // The creation has failed. Its cleanup may still be writing, for the same reason.
        None => record.flush().await,
    }
    if !deletes {
        return false;
    }

    // If the ticket stayed, it would hold up the queue. After its TTL, others can tell that it is
    // dead.
    let deadline = store.clock.now().boot.plus(holder_validity(ticket.ttl));
    let mut backoff = store.backoff();
    loop {
        let Err(error) = store.delete_ticket(record.key(), request_allowance(ticket.ttl)).await
        else {
            return true;
        };
        let retry_at = store.clock.now().boot.plus(backoff.next());
        if error.kind() != ErrorKind::Unavailable || retry_at >= deadline {
            tracing::warn!(%error, "a ticket was not deleted, and delays others until it expires");
            return false;
        }
        store.clock.sleep_until(retry_at).await;
    }
}

/// Ends those `tickets` of other processes that have expired, and deletes them. If any of that
/// fails, the ticket stays for the next process that finds it in a listing.
pub(crate) async fn remove_dead(lock: &RecordHandle, tickets: &[Ticket], timeout: Duration) {
    join_all(tickets.iter().map(|ticket| remove_if_dead(lock, ticket, timeout))).await;
}

async fn remove_if_dead(lock: &RecordHandle, ticket: &Ticket, timeout: Duration) -> Result<()> {
    let store = lock.store();
    let record = lock.session(&ticket.address());
    if store.keeps_ended_session(record.key()) {
        return Ok(());
    }

    // The listing proves nothing. If the owner is alive, a deletion would end its entry unnoticed.
    // It may have been admitted since our snapshot, so ending its ticket can be a takeover.
    let store_clock = lock.services().trusts_store_clock();
    let probe = SessionProbe { lock: lock.name(), ttl: ticket.ttl, store_clock, timeout };
    if probe.run(&record, Freshness::MayBeCached).await?.is_some() {
        return Ok(());
    }
    let ended = record.snapshot();
    let Some(version) = ended.version() else { return Ok(()) };
    store.delete_ended_session(record.key(), version, timeout).await
}
