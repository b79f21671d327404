//! Performs the actions of a machine: sends their requests, and gives the responses back.
//!
//! Actions run in tasks of the library and never in a caller's future, so that no caller can
//! abandon a write by dropping that future (hazard H16). A response usually leads to another
//! action, as when a read is followed by a write. The same task then goes on with it, which saves a
//! spawn.
//!
//! The machine waits for the response to each read, write and query, and sends no other of that
//! kind meanwhile. So each of them must be answered, even after a panic, or else the record be
//! stopped.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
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
use crate::runtime::tasks::Spawn;
use crate::storage::{OnAbsence, Priority};

/// After this many actions, a task leaves the next one to a new task. A store in memory responds
/// without ever yielding, so one busy record could otherwise keep the thread to itself. The value
/// is a judgment call between that and the cost of a spawn.
const ACTIONS_PER_TASK: usize = 16;

/// How many tickets one query reads at a time. The first waiter after a crowd has hundreds to
/// read, and the lock stands still meanwhile. More would be faster, but each needs a connection.
const CONCURRENT_TICKET_READS: usize = 64;

/// How long a listing of a queue may take. Nobody waits that long for it, but even a late one lets the
/// next write admit waiters, and make later listings shorter.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a task for `action` and for those that follow from it.
pub(super) fn start(record: &RecordHandle, action: Action, spawn: Spawn) {
    let services = record.services();

    // A shutdown waits for the writes that the machine still has. But the machine does not track
    // this action, which has no response, so it needs a token of its own.
    let shutdown_token = match action {
        Action::RemoveTickets(..) => Some(services.shutdown_token()),
        _ => None,
    };

    let mut stop_on_drop = StopOnDrop { record: Some(record.clone()) };
    let task = async move {
        // It is always there, because only the next statement takes it away.
        if let Some(record) = &stop_on_drop.record {
            run(record, action).await;
        }
        stop_on_drop.disarm();
        drop(shutdown_token);
    };
    match spawn {
        Spawn::Inline => services.detached_tasks.spawn_inline(task),
        Spawn::Background => services.detached_tasks.spawn(task),
    }
}

/// Stops a record whose task is dropped before its end, which happens when the runtime shuts down,
/// or if the machine panics at a response. The machine and its callers would otherwise wait forever
/// for the response.
struct StopOnDrop {
    record: Option<RecordHandle>,
}

impl StopOnDrop {
    /// The task has run to its end and owes the machine no response, so the record may go on.
    fn disarm(&mut self) {
        self.record = None;
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(record) = &self.record {
            record.stop();
        }
    }
}

/// Performs `action`, then the first action that follows from its response, and so on.
async fn run(record: &RecordHandle, mut action: Action) {
    for _ in 0..ACTIONS_PER_TASK {
        // The span is created inside the block, because the user's subscriber may panic too.
        let performed = async {
            perform(record, &action)
                .instrument(tracing::info_span!("record", lock = %record.name()))
                .await
        };
        let response = match AssertUnwindSafe(performed).catch_unwind().await {
            Ok(response) => response,
            Err(_panic) => failure_response(&action, "a request panicked"),
        };
        // A removal of dead tickets has no response.
        let Some(response) = response else { return };

        // This task goes on with the first action, and the others get tasks of their own. A
        // removal of tickets always goes through `start`, which makes a shutdown wait for it.
        let mut actions = record.handle_response(response).into_iter().peekable();
        let next = actions.next_if(|action| !matches!(action, Action::RemoveTickets(..)));
        for other in actions {
            start(record, other, Spawn::Background);
        }

        let Some(next) = next else { return };
        action = next;
    }
    // This task has had its share, and the machine already counts `action` as in flight.
    start(record, action, Spawn::Background);
}

/// Sends the requests of one action. Returns `None` for an action that has no response.
async fn perform(record: &RecordHandle, action: &Action) -> Option<Response> {
    // A record has one write in flight at a time. So while it has a lease, its next renewal may
    // have to wait for any request of this record, and not only renewals are urgent.
    let priority = if record.has_lease_in_use() { Priority::Holder } else { Priority::Ordinary };

    // Each future is boxed. Otherwise every task would be as large as the largest of them.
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
            let is_deleted = tickets::close(record, ticket, *deletes).boxed().await;
            Some(Response::TicketClosed(ticket.id, is_deleted))
        }
        Action::ListTickets(store_time, from) => {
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

/// Reads the record once for the machine. A failure goes into the response, since the machine
/// decides whether to try again.
async fn send_read(
    record: &RecordHandle,
    if_none_match: Option<&Version>,
    doubts_bare_404: bool,
    timeout: Duration,
) -> Response {
    let store = record.store();
    // The machine retries, so it is better to give up early on a connection that hangs.
    let timeout = store.read_attempt_timeout(timeout);
    // If we have a version, the record has existed, and a 404 deserves suspicion (hazard H30). One
    // that comes from a proxy would make a held lock look deleted.
    let doubts_bare_404 = doubts_bare_404 || if_none_match.is_some();
    let on_absence = if doubts_bare_404 { OnAbsence::Act } else { OnAbsence::Create };

    // The store's first read also fetches the cached result of its check, which saves the first
    // acquisition a round trip.
    let read = store.read(record.key(), if_none_match, on_absence, timeout);
    Response::Read(store.with_cache_prefetch(timeout, read).await.map(Box::new))
}

/// Performs the machine's compare-and-swap. If it is applied, we also delete the record of a
/// ticket that it has closed.
async fn send_write(record: &RecordHandle, write: &Write) -> WriteOutcome {
    let store = record.store();
    let key = record.key();

    // A store that ignores conditions would let this write overwrite a holder (hazard H14). An
    // acquisition has already waited for the full check, but an update or a resumed lease has not.
    if let Err(error) = store.ensure_basic_check().await {
        return WriteOutcome::Failed(error);
    }

    let outcome =
        store.compare_and_swap(key, write.expected.as_ref(), &write.record, write.policy).await;

    // After any other outcome the write may not have happened, and a deletion could remove a ticket
    // that is still open. If it has happened after all, the ticket's record merely stays.
    if write.closes_ticket && matches!(outcome, WriteOutcome::Applied(_)) {
        // No ticket's name is used twice, so the records would only pile up. The record of a lock
        // has to stay, because it holds the counter of the tokens.
        store.delete(key, write.policy.request).await;
    }
    outcome
}

/// Answers a query, or fails when a shutdown begins. That cancels the acquisitions that asked, so
/// the query would only send needless requests.
async fn answer_unless_closing(
    record: &RecordHandle,
    query: &Query,
    timeout: Duration,
) -> Result<QueryResult> {
    // The cleanup of a cancelled acquisition may have to create the record, in order to invalidate
    // an ambiguous write. So this query is still needed during a shutdown (hazard H2).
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

/// Finds out what the machine needs to know beyond its own record. Some answers take writes, to a
/// probe object or to the record of a ticket.
async fn answer(record: &RecordHandle, query: &Query, timeout: Duration) -> Result<QueryResult> {
    let store = record.store();
    match query {
        Query::CheckStore => {
            // The check ignores the timeout, and outlasts the acquisition that asked for it.
            // Otherwise callers with short timeouts would keep restarting it, and never get a lock.
            store.ensure_verified().await?;
            Ok(QueryResult::StoreChecked)
        }
        // A holder or a result looks expired by our wall clock, and the store's time may prove it.
        // If that time is unknown, the machine just has to wait longer, so this cannot fail.
        Query::StoreTime => Ok(QueryResult::StoreTime(store.fetch_time(timeout).await)),
        // The record has to be created, and its tokens must start above those of any earlier record
        // of this name.
        Query::InitialToken(store_time) => {
            Ok(QueryResult::InitialToken(initial_token(store, *store_time, timeout).await?))
        }
        Query::ExtendTicket(ticket) => {
            tickets::extend(record, ticket).await?;
            Ok(QueryResult::TicketExtended(ticket.id))
        }
        // Holders or waiters of other processes are in our way. If their tickets have expired, the
        // probes end them, so that the machine may safely remove the entries.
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

/// Reads a ticket of a holder or a waiter of `lock`, and ends it if it has
/// expired.
async fn check_ticket(
    lock: &RecordHandle,
    ticket: Ticket,
    probe: TicketProbe<'_>,
) -> Result<(Ticket, TicketState)> {
    let record = lock.ticket(&ticket);

    // A ticket is deleted as soon as its owner is done, so an earlier read says little about it.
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

/// The response for an action that got none from the store, as after a panic in the user's own
/// store (hazard H31). The error is transient, so the machine will try again.
fn failure_response(action: &Action, reason: &str) -> Option<Response> {
    let error = Error::new(ErrorKind::Unavailable, reason);
    match action {
        Action::Read { .. } => Some(Response::Read(Err(error))),
        // A panic may have come after the write was sent, so we cannot say that it has failed.
        Action::Write(_) => Some(Response::Write(WriteOutcome::Unknown(error))),
        Action::Query(..) => Some(Response::Query(Err(error))),
        Action::OpenTicket(ticket) => Some(Response::TicketOpened(ticket.id, Err(error))),
        Action::CloseTicket { ticket, .. } => Some(Response::TicketClosed(ticket.id, false)),
        Action::ListTickets(..) => Some(Response::Tickets(Err(error))),
        Action::RemoveTickets(..) => None,
    }
}
