//! Performs a machine's actions: sends the requests and feeds the responses back to the machine.
//!
//! Actions run in library tasks, never in a caller's future, so a caller can't abandon a write by
//! dropping its future (hazard H16). A response usually leads to another action, as when a read is
//! followed by a write. The same task then performs that action too, which saves a spawn.
//!
//! The machine has at most one read, one write and one query in flight, and waits for the response
//! before it sends another of the same kind. Each of these must therefore get a response, even
//! after a panic, or else the record must be stopped.
//!
//! Several actions concern *tickets*, the waiters' places in a lock's queue. See [`tickets`].

use std::mem::DropGuard;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use leaselock_io::runtime::tasks::Spawn;
use proto::machine::{Action, Query, QueryResult, Response, TicketState, Write};
use proto::protocol::expiry::{TicketStatus, ticket};
use proto::record::Ticket;
use proto::storage::{Version, WriteOutcome};
use proto::types::error::{Error, ErrorKind, Result, shut_down};
use tracing::Instrument;

use crate::driver::record::RecordHandle;
use crate::driver::store_time::initial_token;
use crate::driver::ticket_probe::{Freshness, TicketProbe};
use crate::driver::{list, tickets};
use crate::storage::{OnAbsence, Priority};

/// Number of actions after which a task passes the next one to a new task. An in-memory store
/// responds without ever yielding, so one busy record could otherwise monopolise the thread. The
/// value is a judgment call that balances this against the cost of a spawn.
const ACTIONS_PER_TASK: usize = 16;

/// Maximum number of concurrent ticket reads per query. The first waiter behind a crowd (more than
/// four holders, all under tickets) may have hundreds to read, and the lock makes no progress until
/// it's done. More would be faster, but each read needs a connection.
const CONCURRENT_TICKET_READS: usize = 64;

/// Timeout for listing a queue. Nothing waits this long for a listing, but a late result is still
/// useful: it lets the next write admit waiters and shorten later listings.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);

/// Spawns a task that performs `action` and the actions that follow from it.
pub(super) fn start(record: &RecordHandle, action: Action, spawn: Spawn) {
    let services = record.services();

    // A shutdown waits for the machine's pending writes. `RemoveTickets` has no response, so the
    // machine doesn't track it, and it needs its own shutdown token.
    let shutdown_token = match action {
        Action::RemoveTickets(..) => Some(services.shutdown_token()),
        _ => None,
    };

    // The task is dropped early when the runtime shuts down, or when the machine panics while
    // handling a response. Stop the record then, or the machine and its callers would wait forever.
    let record = DropGuard::new(record.clone(), |record| record.stop());
    let task = async move {
        run(&record, action).await;
        DropGuard::dismiss(record);
        drop(shutdown_token);
    };
    match spawn {
        Spawn::Inline => services.detached_tasks.spawn_inline(task),
        Spawn::Background => services.detached_tasks.spawn(task),
    }
}

/// Performs `action`, then the first action that follows from its response, and so on.
async fn run(record: &RecordHandle, mut action: Action) {
    for _ in 0..ACTIONS_PER_TASK {
        // Create the span inside the block, so that a panic in the user's subscriber is caught too.
        let performed = async {
            perform(record, &action)
                .instrument(tracing::debug_span!("record", name = %record.name()))
                .await
        };
        let response = match AssertUnwindSafe(performed).catch_unwind().await {
            Ok(response) => response,
            Err(_panic) => failure_response(&action, "a request panicked"),
        };
        // `RemoveTickets` has no response.
        let Some(response) = response else { return };
        note_error(record, &response);

        // Continue with the first action in this task, and spawn new tasks for the rest.
        // `RemoveTickets` must always go through `start`, which makes a shutdown wait for it.
        let mut actions = record.handle_response(response).into_iter().peekable();
        let next = actions.next_if(|action| !matches!(action, Action::RemoveTickets(..)));
        for other in actions {
            start(record, other, Spawn::Background);
        }

        let Some(next) = next else { return };
        action = next;
    }
    // This task has reached its limit. The machine already counts `action` as in flight, so pass it
    // to a new task.
    start(record, action, Spawn::Background);
}

/// Keeps the error of a read or write, for a call that reaches its deadline during the retries.
fn note_error(record: &RecordHandle, response: &Response) {
    let error = match response {
        Response::Read(Err(error))
        | Response::Write(WriteOutcome::Unknown(error) | WriteOutcome::Failed(error)) => {
            Some(error)
        }
        Response::Read(_) | Response::Write(_) => None,
        _ => return,
    };
    *record.services().last_error.lock() = error.cloned();
}

/// Sends the requests for one action. Returns `None` if the action has no response.
async fn perform(record: &RecordHandle, action: &Action) -> Option<Response> {
    // While the record has a lease, prioritise all of its reads and writes, not just renewals. A
    // record has only one write in flight at a time, so the next renewal may have to wait for any
    // of them.
    let priority = if record.has_lease_in_use() { Priority::Holder } else { Priority::Ordinary };

    // Box each future, or every task would be as large as the largest of them.
    match action {
        Action::Read { if_none_match, doubts_bare_404, timeout } => {
            let read = send_read(record, if_none_match.as_ref(), *doubts_bare_404, *timeout);
            Some(priority.scope(Box::pin(read)).await)
        }
        Action::Write(write) => {
            Some(Response::Write(priority.scope(Box::pin(send_write(record, write))).await))
        }
        Action::Query(query, timeout) => {
            Some(Response::Query(answer_unless_closing(record, query, *timeout).boxed().await))
        }
        Action::OpenTicket(ticket) => {
            Some(Response::TicketOpened(ticket.id, tickets::open(record, ticket).boxed().await))
        }
        Action::CloseTicket { ticket, deletes } => {
            let has_ended = tickets::close(record, ticket, *deletes).boxed().await;
            Some(Response::TicketClosed { id: ticket.id, has_ended })
        }
        Action::ListTickets { store_time, from } => {
            let listing =
                list::tickets(record.store(), record.key(), *from, *store_time, LISTING_TIMEOUT);
            Some(Response::Tickets(Box::pin(listing).await))
        }
        Action::RemoveTickets(dead, timeout) => {
            tickets::remove_dead(record, dead, *timeout).boxed().await;
            None
        }
    }
}

/// Reads the record once. Errors are returned in the response, because the machine decides whether
/// to retry.
async fn send_read(
    record: &RecordHandle,
    if_none_match: Option<&Version>,
    doubts_bare_404: bool,
    timeout: Duration,
) -> Response {
    let store = record.store();
    // The machine will retry, so give up early on a hung connection.
    let timeout = store.latency().read_attempt_timeout(timeout);
    // If we have a version, the record has existed, so be suspicious of a 404 (hazard H30). A 404
    // from a proxy would make a held lock look deleted.
    let doubts_bare_404 = doubts_bare_404 || if_none_match.is_some();
    let on_absence = if doubts_bare_404 { OnAbsence::Act } else { OnAbsence::Create };

    // The first read from a store also prefetches the cached result of the store check, which saves
    // the first acquisition a round trip.
    let read = store.read(record.key(), if_none_match, on_absence, timeout);
    Response::Read(store.check().with_cache_prefetch(timeout, read).await.map(Box::new))
}

/// Performs the machine's compare-and-swap. If the write closes a ticket and is applied, also
/// deletes the ticket's record.
async fn send_write(record: &RecordHandle, write: &Write) -> WriteOutcome {
    let store = record.store();
    let key = record.key();

    // On a store that ignores conditions, this write could overwrite a holder (hazard H14).
    // Acquisitions have already waited for the full store check, but updates and resumed leases
    // haven't.
    if let Err(error) = store.check().ensure_basic_check().await {
        return WriteOutcome::Failed(error);
    }

    let outcome =
        store.compare_and_swap(key, write.expected.as_ref(), &write.record, write.policy).await;

    // Delete only if the write was definitely applied, or we could remove a ticket that's still
    // open. If an ambiguous write did succeed, the ticket's record is just left behind.
    if write.closes_ticket && matches!(outcome, WriteOutcome::Applied(_)) {
        // Ticket names are never reused, so their records would only pile up. A lock's record, by
        // contrast, must stay because it holds the token counter.
        store.delete(key, write.policy.request).await;
    }
    outcome
}

/// Answers a query, or fails as soon as a shutdown begins. A shutdown cancels the acquisitions that
/// made the query, so any further requests would be wasted.
async fn answer_unless_closing(
    record: &RecordHandle,
    query: &Query,
    timeout: Duration,
) -> Result<QueryResult> {
    // This query is still needed during a shutdown: cleaning up a cancelled acquisition may have to
    // create the record, in order to invalidate an ambiguous write (hazard H2).
    if matches!(query, Query::InitialToken(_)) {
        return answer(record, query, timeout).await;
    }

    let mut closing = record.services().closing();
    tokio::select! {
        biased;
        _ = closing.wait_for(|closing| *closing) => Err(shut_down()),
        result = answer(record, query, timeout) => result,
    }
}

/// Fetches information that the machine needs from outside its own record. Some queries also write,
/// to a probe object or a ticket's record.
async fn answer(record: &RecordHandle, query: &Query, timeout: Duration) -> Result<QueryResult> {
    let store = record.store();
    match query {
        Query::CheckStore => {
            // The store check ignores `timeout`, and keeps running after the acquisition that asked
            // for it has ended. Otherwise callers with short timeouts would keep restarting it and
            // never get a lock.
            store.check().ensure_verified().await?;
            Ok(QueryResult::StoreChecked)
        }
        // A lease or stored result looks expired, and the store's time may prove it. This can't
        // fail: if the time is unknown, the machine just waits longer.
        Query::StoreTime(unconfirmed) => {
            Ok(QueryResult::StoreTime(store.time().fetch(*unconfirmed, timeout).await))
        }
        // We're about to create the record, and its tokens must start above those of any earlier
        // record with this name.
        Query::InitialToken(store_time) => {
            Ok(QueryResult::InitialToken(initial_token(store, *store_time, timeout).await?))
        }
        Query::ExtendTicket(ticket) => {
            tickets::extend(record, ticket).await?;
            Ok(QueryResult::TicketExtended(ticket.id))
        }
        // We're blocked by holders or waiters in other processes. The probes end any of their
        // tickets that have expired, so that the machine can safely remove the entries.
        Query::CheckTickets { tickets, store_clock } => {
            let checks = stream::iter(tickets.clone()).map(|ticket| {
                let ttl = ticket.ttl;
                let probe =
                    TicketProbe { lock: record.name(), ttl, store_clock: *store_clock, timeout };
                check_ticket(record, ticket, probe)
            });
            Ok(QueryResult::TicketsChecked(
                checks.buffered(CONCURRENT_TICKET_READS).try_collect().await?,
            ))
        }
    }
}

/// Reads the ticket of one of `lock`'s holders or waiters, and ends it if it has expired.
async fn check_ticket(
    lock: &RecordHandle,
    ticket: Ticket,
    probe: TicketProbe<'_>,
) -> Result<(Ticket, TicketState)> {
    let record = lock.ticket(&ticket);

    // Always read. A ticket is deleted as soon as its owner is done, so an earlier read tells us
    // little.
    let state = match probe.run(&record, Freshness::AlwaysRead).await? {
        Some(liveness) => TicketState::Open(liveness),
        None => match ticket::how_ended(record.snapshot().record()) {
            TicketStatus::Closed => TicketState::Closed,
            _ => TicketState::Ended,
        },
    };
    if matches!(state, TicketState::Closed) {
        tickets::remove_closed(&record, probe.timeout);
    }
    Ok((ticket, state))
}

/// Builds an error response for an action that got no response from the store, for example because
/// the user's store implementation panicked (hazard H31). The error is transient, so the machine
/// will retry.
fn failure_response(action: &Action, reason: &str) -> Option<Response> {
    let error = Error::new(ErrorKind::Unavailable, reason);
    match action {
        Action::Read { .. } => Some(Response::Read(Err(error))),
        // The panic may have happened after the write was sent, so its outcome is unknown.
        Action::Write(_) => Some(Response::Write(WriteOutcome::Unknown(error))),
        Action::Query(..) => Some(Response::Query(Err(error))),
        Action::OpenTicket(ticket) => Some(Response::TicketOpened(ticket.id, Err(error))),
        Action::CloseTicket { ticket, .. } => {
            Some(Response::TicketClosed { id: ticket.id, has_ended: false })
        }
        Action::ListTickets { .. } => Some(Response::Tickets(Err(error))),
        Action::RemoveTickets(..) => None,
    }
}
