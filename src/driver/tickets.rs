//! Opens, extends, closes and removes tickets.
//!
//! A *ticket* is a waiter's place in a lock's queue. Any process can *admit* the waiter by adding a
//! holder entry to the lock's record. That entry is *under* the ticket, and lasts as long as the
//! ticket does. See the vocabulary in ARCHITECTURE.md.
//!
//! A ticket is a lease whose record is in the queue's folder, so it has a machine and a guard like
//! any lock. It differs from a lock in three ways:
//!
//! - Other processes can find it in a listing before its owner knows that it was created.
//! - Its TTL is short until a holder needs a longer one.
//! - Its owner ends it with an unconditional delete.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use leaselock_io::runtime::log_queue::{displayed, log_later};
use leaselock_io::runtime::tasks::Spawn;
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
use crate::storage::key;

/// How long a shutdown waits for the deletion of a ticket that was already closed by a write. Such
/// a ticket blocks no one, and just remains until it's pruned.
const DELETE_TIMEOUT_AT_SHUTDOWN: Duration = Duration::from_secs(2);

/// Creates `ticket` in the queue of `lock`, and keeps renewing it until it's [closed](close).
///
/// # Errors
/// After an error, the ticket must not be used, but its object may exist.
pub(super) async fn open(lock: &RecordHandle, ticket: &Ticket) -> Result<()> {
    let store = lock.store();
    let record = lock.ticket(ticket);

    // Our credentials may allow writes but not deletes. Every ticket would then block the queue
    // until it expired, so test a delete before creating our first ticket.
    let is_worth_it =
        lock.drive(Spawn::Background, |locked| locked.machine().should_test_deletion(ticket));
    if is_worth_it == Some(true) {
        lock.services().may_delete_tickets.get_or_try_init(|| try_deletion(lock, ticket)).await?;
    }

    let began = store.clock.now();
    let handle = create(record, ticket).await?;

    // Other processes may have admitted the ticket before we knew that it existed, which makes a
    // slow creation unsafe:
    // - After a whole TTL, they may also have ended it, and our last attempt would have reopened
    //   it. They'd still consider it ended, and could remove its entry at any moment.
    // - After half a TTL, the ticket was renewed before it had a guard, so that renewal would count
    //   even for an entry that had been broken (hazard H48).
    let is_in_time = store.clock.now().since(began) < until_first_renewal(ticket.waiting_ttl());
    // Keep the handle either way, so that `close` can find it.
    lock.drive(Spawn::Background, |locked| locked.attachments().keep_ticket(handle));
    if !is_in_time {
        let message = format!("the store took too long to create a ticket for {:?}", lock.name());
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    Ok(())
}

/// Acquires the lease for `ticket` on its `record`, which has never been used before.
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

/// Renews our `ticket` with the full TTL from its name, instead of the shorter waiting TTL.
///
/// We keep using the short TTL until the store acknowledges the long one. Other processes use the
/// TTL in the version that they end, so an extension that's applied without our knowledge only
/// makes them wait longer.
///
/// # Errors
/// After an error, no guard may rely on the longer TTL, although it may have been applied.
pub(super) async fn extend(lock: &RecordHandle, ticket: &Ticket) -> Result<()> {
    // Report a lost ticket as a transient error, so that the acquisition opens another.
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

/// Returns the handle for our `ticket`, or `None` if its creation failed or it has been closed.
fn own_handle(lock: &RecordHandle, ticket: &Ticket) -> Option<Arc<TicketHandle>> {
    lock.drive(Spawn::Background, |locked| locked.attachments().ticket(ticket.id).cloned())?
}

/// Tests whether we may delete tickets, by deleting one like `ticket` that has never existed.
///
/// We can't use the name of `ticket` itself: a delayed copy of the delete could arrive after the
/// ticket is created, and end an entry that we still rely on.
async fn try_deletion(lock: &RecordHandle, ticket: &Ticket) -> Result<()> {
    let store = lock.store();
    let unused = ticket.with_id(HolderId::from_random(store.rng.bits()));
    let key = key::ticket_key(&store.prefix, lock.key(), &unused);
    match store.delete_ticket(&key, request_allowance(ticket.waiting_ttl())).await {
        // Don't lose our place in the queue just because the store is busy. We can still close a
        // ticket without deleting it.
        Err(error) if error.is_transient() => Ok(()),
        result => result,
    }
}

/// Stops renewing one of our tickets, and deletes it if `deletes` is set. Returns whether the
/// ticket was ended, either by the delete or by the fallback write.
pub(super) async fn close(lock: &RecordHandle, ticket: &Ticket, deletes: bool) -> bool {
    let store = lock.store();
    let record = lock.ticket(ticket);

    match own_handle(lock, ticket) {
        Some(handle) => {
            // Wait for any renewal in flight. Some servers treat an update of a missing object as a
            // create, so a renewal that arrived after the delete would resurrect the ticket. This
            // only fails if the ticket is lost, which also stops its renewals.
            let _ = handle.guard.execute(LeaseOp::StopRenewals).await;
            // End the guard without a write, so that dropping it doesn't send a release.
            handle.state.begin_release();
        }
        // The creation failed, but its cleanup may still be writing. Wait, for the same reason.
        None => record.flush().await,
    }
    if !deletes {
        return false;
    }

    // An open ticket blocks the queue, so keep trying for almost its full TTL. After its TTL,
    // other processes can tell that it's dead.
    let deadline = store.clock.now().boot.plus(holder_validity(ticket.ttl));
    let timeout = request_allowance(ticket.ttl);
    let mut backoff = store.latency().backoff();
    loop {
        let Err(error) = store.delete_ticket(record.key(), timeout).await else {
            record.on_ticket_deleted();
            return true;
        };

        // Stores have separate rate limits and permissions for deletes and writes, so a write may
        // still succeed.
        if close_by_write(&record, timeout).await.is_ok() {
            if error.is_transient() {
                lock.services().spawn(keep_deleting(record, ticket.waiting_ttl()));
            }
            return true;
        }

        let retry_at = store.clock.now().boot.plus(backoff.next_delay());
        if error.kind() != ErrorKind::Unavailable || retry_at >= deadline {
            log_later!(
                WARN,
                error = displayed(&error),
                "a ticket was not deleted, and delays waiters until it expires"
            );
            return false;
        }
        store.clock.sleep_until(retry_at).await;
    }
}

/// Closes our ticket by writing to its `record`, unless it has already ended or been deleted.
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

/// Retries deleting our closed ticket at `record`. Gives up after `ttl`, leaving it to be pruned.
async fn keep_deleting(record: RecordHandle, ttl: Duration) {
    let store = record.store();
    let began = store.clock.now();
    let mut backoff = store.latency().backoff();
    loop {
        let pause = backoff.next_delay();
        let is_closing = record.services().ensure_open().is_err();
        let timeout = if is_closing { DELETE_TIMEOUT_AT_SHUTDOWN } else { ttl };
        if store.clock.now().since(began) + pause >= timeout {
            return;
        }
        store.clock.sleep_until(store.clock.now().boot.plus(pause)).await;

        let deletion = store.delete_ticket(record.key(), request_allowance(ttl)).await;
        if !deletion.is_err_and(|error| error.is_transient()) {
            return;
        }
    }
}

/// Deletes the ticket at `record` in the background. Called when a read has just found it closed,
/// in which case it still exists only if its owner couldn't delete it.
pub(super) fn remove_closed(record: &RecordHandle, timeout: Duration) {
    let Some(version) = record.snapshot().version().cloned() else { return };
    let services = record.services();
    let record = record.clone();
    services.spawn(async move {
        // If this fails, the next process to find the ticket will try again.
        let _ = record.store().delete_ended_ticket(record.key(), &version, timeout).await;
    });
}

/// Ends and deletes the `ticket` of a process that is known to be dead, without waiting for it to
/// expire. If the ticket stayed, it would look like a waiter again once its turn dropped out of the
/// lock's history.
///
/// The caller must have seen, after the process died, that the record `lock` has no entry under the
/// ticket. Otherwise a holder's crash would look like a clean release.
///
/// # Errors
/// After an error, the ticket may still exist. It will expire by itself.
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

/// Like [`remove_vouched`], for a holder whose entry was just removed. A failure is only logged,
/// because the lock is already free, and repeating the operation would find nothing to do.
pub(crate) async fn remove_with_entry(lock: &RecordHandle, ticket: &Ticket) {
    if let Err(error) = remove_vouched(lock, ticket).await {
        log_later!(
            WARN,
            error = displayed(&error),
            "a ticket was not deleted, and may delay waiters until it expires"
        );
    }
}

/// Makes one attempt at [`remove_vouched`].
///
/// The ticket is ended with a write before it's deleted. The owner may be alive after all, and some
/// stores would treat its renewal of a deleted ticket as a create.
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

/// Ends and deletes any of `tickets` that have expired. The tickets belong to other processes. On
/// failure, a ticket is left for the next process that finds it in a listing.
pub(crate) async fn remove_dead(lock: &RecordHandle, tickets: &[Ticket], timeout: Duration) {
    join_all(tickets.iter().map(|ticket| remove_if_dead(lock, ticket, timeout))).await;
}

async fn remove_if_dead(lock: &RecordHandle, ticket: &Ticket, timeout: Duration) -> Result<()> {
    let store = lock.store();
    let record = lock.ticket(ticket);
    if store.keeps_ended_ticket(record.key()) {
        return Ok(());
    }

    // Probe the ticket first, because a listing doesn't prove that it has expired. If the owner is
    // alive, a delete would end its entry without it noticing. The owner may also have been
    // admitted since our snapshot, so ending its ticket can amount to a takeover.
    let store_clock = lock.services().trusts_store_clock();
    let probe = TicketProbe { lock: lock.name(), ttl: ticket.ttl, store_clock, timeout };
    if probe.run(&record, Freshness::MayBeCached).await?.is_some() {
        return Ok(());
    }
    let ended = record.snapshot();
    let Some(version) = ended.version() else { return Ok(()) };
    store.delete_ended_ticket(record.key(), version, timeout).await
}
