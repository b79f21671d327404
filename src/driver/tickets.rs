//! Opens, extends, closes and removes the tickets in the queue of a lock.
//!
//! A ticket is a lease whose record is in the queue's folder, so it has a machine and a guard like
//! any lock. It differs in three ways. Others can find it by a listing before its owner knows that
//! it exists. Its TTL is short until a holder needs a longer one. And its owner ends it by a plain
//! deletion, which needs no version.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use proto::lease::{DEFAULT_REQUEST_TIMEOUT, LeaseOp, request_allowance};
use proto::machine::{AcquireRequest, MAX_CONFLICTS, Role, Update, Wait, too_many_conflicts};
use proto::protocol::admission::Access;
use proto::protocol::expiry::{holder_validity, ticket, until_first_renewal};
use proto::record::{Kind, Record, Ticket};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::HolderId;

use crate::driver::acquire::AcquireHandle;
use crate::driver::record::RecordHandle;
use crate::driver::ticket_leases::TicketHandle;
use crate::driver::ticket_probe::{Freshness, TicketProbe};
use crate::lease::options::LockOptions;
use crate::runtime::tasks::Spawn;
use crate::storage::key;

/// For how long a shutdown waits for the deletion of a ticket that has been closed by a write. It is in
/// nobody's way, and only stays until it is pruned.
const DELETE_TIMEOUT_AT_SHUTDOWN: Duration = Duration::from_secs(2);

/// Creates `ticket` in the queue of `lock`. It is renewed until it is [closed](close).
///
/// # Errors
/// The ticket must not be used, but its object may exist.
pub(super) async fn open(lock: &RecordHandle, ticket: &Ticket) -> Result<()> {
    let store = lock.store();
    let record = lock.ticket(ticket);

    // Credentials may allow writes but no deletions. Each ticket would then hold up the queue until
    // it expires, so we try a deletion before our first creation.
    let is_worth_it =
        lock.drive(Spawn::Background, |locked| locked.machine().should_test_deletion(ticket));
    if is_worth_it == Some(true) {
        lock.services().may_delete_tickets.get_or_try_init(|| try_deletion(lock, ticket)).await?;
    }

    let began = store.clock.now();
    let handle = create(record, ticket).await?;

    // Others may have admitted the ticket before we knew that it exists. After a whole TTL they may
    // have ended it too, and our last attempt would have opened it again. They would go on believing
    // that it has ended, and remove its entry at any moment. And from half a TTL on, the ticket was
    // renewed before it had a guard, so that renewal would count for a broken entry (hazard H48).
    let is_in_time = store.clock.now().since(began) < until_first_renewal(ticket.waiting_ttl());
    // The record keeps the handle in both cases, so that `close` finds it.
    lock.drive(Spawn::Background, |locked| locked.attachments().keep_ticket(handle));
    if !is_in_time {
        let message = format!("the store took too long to create a ticket for {:?}", lock.name());
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    Ok(())
}

/// Acquires the lease of `ticket` in its `record`, which nobody has used before.
async fn create(record: RecordHandle, ticket: &Ticket) -> Result<Arc<TicketHandle>> {
    let services = Arc::clone(record.services());
    let store = &services.store;

    let options = LockOptions { ttl: Some(ticket.waiting_ttl()), ..LockOptions::default() };
    let request = AcquireRequest {
        id: HolderId::from_random(store.rng.bits()),
        kind: Kind::Ticket,
        access: Access::EXCLUSIVE,
        config: services.lease_config(&options)?,
        role: Role::Single,
        since: store.clock.now(),
        wait: Wait::Try,
        has_just_read: false,
    };
    let outcome = AcquireHandle::start(record, request, None).reply().await?;

    let guard = outcome.into_guard(&ticket.id.to_string())?;
    guard.state.mark_as_ticket();
    Ok(services.ticket_leases.register(ticket.id, guard))
}

/// Renews our `ticket` with the whole TTL in its name.
///
/// We go by the short TTL until the store has acknowledged the long one. Others go by the version that
/// they end, so an extension that is applied without our knowing only makes them wait longer.
///
/// # Errors
/// No guard may rely on the longer TTL, although the ticket may have it.
pub(super) async fn extend(lock: &RecordHandle, ticket: &Ticket) -> Result<()> {
    // This is transient for the acquisition, which takes another ticket.
    let lost = || {
        let message = format!("the ticket for {:?} ended before its hold began", lock.name());
        Error::new(ErrorKind::Unavailable, message)
    };
    let handle = own_handle(lock, ticket).ok_or_else(lost)?;
    let options = LockOptions { ttl: Some(ticket.ttl), ..LockOptions::default() };
    let config = lock.services().lease_config(&options)?;

    match handle.guard.execute(LeaseOp::Extend(Arc::clone(&config))).await {
        Ok(()) => handle.state.on_extended(config),
        Err(error) if error.kind() == ErrorKind::Lost => return Err(lost()),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// The handle of our `ticket`. `None` if its creation has failed, or it has been closed.
fn own_handle(lock: &RecordHandle, ticket: &Ticket) -> Option<Arc<TicketHandle>> {
    lock.drive(Spawn::Background, |locked| locked.attachments().ticket(ticket.id).cloned())?
}

/// Deletes a ticket like this one that has never existed. With the name of `ticket` itself, a copy of
/// the request could arrive after the creation, and end an entry that we still rely on.
async fn try_deletion(lock: &RecordHandle, ticket: &Ticket) -> Result<()> {
    let store = lock.store();
    let unused = ticket.with_id(HolderId::from_random(store.rng.bits()));
    let key = key::ticket_key(&store.prefix, lock.key(), &unused);
    match store.delete_ticket(&key, request_allowance(ticket.waiting_ttl())).await {
        // A store that is only busy must not cost us our place. We can close a ticket without it.
        Err(error) if error.is_transient() => Ok(()),
        result => result,
    }
}

/// Stops renewing one of our tickets, and deletes it if `deletes` says so. Returns whether it has
/// ended, by that deletion or by a write in its place.
pub(super) async fn close(lock: &RecordHandle, ticket: &Ticket, deletes: bool) -> bool {
    let store = lock.store();
    let record = lock.ticket(ticket);

    match own_handle(lock, ticket) {
        Some(handle) => {
            // Some servers take the update of a missing object for a creation, so a renewal that
            // arrived after the deletion would bring the ticket back. This waits for one in flight,
            // and only fails if the ticket is lost, which ends its renewals too.
            let _ = handle.guard.execute(LeaseOp::StopRenewals).await;
            // This ends the guard without a write, so that dropping it releases nothing.
            handle.state.begin_release();
        }
        // The creation has failed. Its cleanup may still be writing, for the same reason.
        None => record.flush().await,
    }
    if !deletes {
        return false;
    }

    // If the ticket stayed open, it would hold up the queue. After its TTL, others can tell that it
    // is dead.
    let deadline = store.clock.now().boot.plus(holder_validity(ticket.ttl));
    let timeout = request_allowance(ticket.ttl);
    let mut backoff = store.backoff();
    loop {
        let Err(error) = store.delete_ticket(record.key(), timeout).await else {
            record.on_ticket_deleted();
            return true;
        };

        // Stores limit and permit deletions apart from writes, so a write may well succeed.
        if close_by_write(&record, timeout).await.is_ok() {
            if error.is_transient() {
                lock.services().spawn(keep_deleting(record, ticket.waiting_ttl()));
            }
            return true;
        }

        let retry_at = store.clock.now().boot.plus(backoff.next_delay());
        if error.kind() != ErrorKind::Unavailable || retry_at >= deadline {
            tracing::warn!(%error, "a ticket was not deleted, and delays others until it expires");
            return false;
        }
        store.clock.sleep_until(retry_at).await;
    }
}

/// Ends our ticket in its `record`, unless it has ended or is gone.
async fn close_by_write(record: &RecordHandle, timeout: Duration) -> Result<()> {
    let update = Update {
        request_timeout: timeout,
        total_timeout: timeout,
        may_take_priority: false,
        ..Update::DEFAULT
    };
    let closing = record.rewrite(update, |current, _| match current {
        Some(open) if !open.holders.is_empty() => Ok(Some(Record::closed_ticket())),
        _ => Ok(None),
    });
    closing.await?;
    Ok(())
}

/// Repeats the deletion of our closed ticket at `record`. After its `ttl`, we leave it to a pruner.
async fn keep_deleting(record: RecordHandle, ttl: Duration) {
    let store = record.store();
    let began = store.clock.now();
    let mut backoff = store.backoff();
    loop {
        let pause = backoff.next_delay();
        let is_closing = record.services().ensure_open().is_err();
        let patience = if is_closing { DELETE_TIMEOUT_AT_SHUTDOWN } else { ttl };
        if store.clock.now().since(began) + pause >= patience {
            return;
        }
        store.clock.sleep_until(store.clock.now().boot.plus(pause)).await;

        let deletion = store.delete_ticket(record.key(), request_allowance(ttl)).await;
        if !deletion.is_err_and(|error| error.is_transient()) {
            return;
        }
    }
}

/// Deletes the ticket at `record` in the background, which a read has just found closed. It only
/// still exists if its owner could not delete it.
pub(super) fn remove_closed(record: &RecordHandle, timeout: Duration) {
    let Some(version) = record.snapshot().version().cloned() else { return };
    let services = record.services();
    let record = record.clone();
    services.spawn(async move {
        // After a failure it stays for the next process that finds it.
        let _ = record.store().delete_ended_ticket(record.key(), &version, timeout).await;
    });
}

/// Ends and deletes the `ticket` of a process that somebody knows to be dead, without waiting for its
/// expiry. It would otherwise seem to wait again as soon as the history has forgotten its turn.
///
/// The record `lock` must have shown no entry under the ticket since that
/// death. The crash of such a holder would otherwise look like an orderly end.
///
/// # Errors
/// The ticket may still exist. It expires by itself.
pub(crate) async fn remove_vouched(lock: &RecordHandle, ticket: &Ticket) -> Result<()> {
    let record = lock.ticket(ticket);

    let mut failures = 0;
    loop {
        let Err(error) = end_and_delete(&record).await else { return Ok(()) };
        failures += 1;
        if !error.is_transient() || !record.back_off(failures).await {
            return Err(error);
        }
    }
}

/// As [`remove_vouched`], for a holder whose entry has just been removed. A failure is only logged,
/// because the lock is free, and repeating the call would find nothing to do.
pub(crate) async fn remove_with_entry(lock: &RecordHandle, ticket: &Ticket) {
    if let Err(error) = remove_vouched(lock, ticket).await {
        tracing::warn!(%error, "a ticket was not deleted, and may delay others until it expires");
    }
}

/// One attempt of [`remove_vouched`]. The write comes first, because the owner may be alive after
/// all, and some stores would take its renewal of a deleted ticket for a creation.
async fn end_and_delete(record: &RecordHandle) -> Result<()> {
    let store = record.store();
    let key = record.key();
    for _ in 0..MAX_CONFLICTS {
        let snapshot = record.load().await?;
        let Some(version) = snapshot.version() else { return Ok(()) };
        if let Some(open) = snapshot.record()
            && !open.holders.is_empty()
            && !record.save(&snapshot, &ticket::end(open, store.clock.now().wall)).await?
        {
            continue;
        }
        return store.delete_ended_ticket(key, version, DEFAULT_REQUEST_TIMEOUT).await;
    }
    Err(too_many_conflicts(key.as_ref()))
}

/// Ends those `tickets` of other processes that have expired, and deletes them. If any of that
/// fails, the ticket stays for the next process that finds it in a listing.
pub(crate) async fn remove_dead(lock: &RecordHandle, tickets: &[Ticket], timeout: Duration) {
    join_all(tickets.iter().map(|ticket| remove_if_dead(lock, ticket, timeout))).await;
}

async fn remove_if_dead(lock: &RecordHandle, ticket: &Ticket, timeout: Duration) -> Result<()> {
    let store = lock.store();
    let record = lock.ticket(ticket);
    if store.keeps_ended_ticket(record.key()) {
        return Ok(());
    }

    // The listing proves nothing. If the owner is alive, a deletion would end its entry unnoticed.
    // It may have been admitted since our snapshot, so ending its ticket can be a takeover.
    let store_clock = lock.services().trusts_store_clock();
    let probe = TicketProbe { lock: lock.name(), ttl: ticket.ttl, store_clock, timeout };
    if probe.run(&record, Freshness::MayBeCached).await?.is_some() {
        return Ok(());
    }
    let ended = record.snapshot();
    let Some(version) = ended.version() else { return Ok(()) };
    store.delete_ended_ticket(record.key(), version, timeout).await
}
