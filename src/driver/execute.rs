//! The requests for each [`Step`]. They run in tasks of the library, so no caller can drop a write (hazard H16).

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use futures::future::OptionFuture;
use tokio::sync::oneshot;
use tracing::Instrument;

use crate::driver::client::TicketRights;
use crate::driver::host::Bell;
use crate::driver::sessions::{SessionProbe, open_shared};
use crate::driver::{RecordHandle, SlotState};
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::machine::{Action, Query, QueryResult, Response, Snapshot, Write};
use crate::protocol::admission::ListedTickets;
use crate::record::Ticket;
use crate::runtime::clock::timeout;
use crate::storage::{RecordStore, StoreTimeBounds, Version, WriteOutcome};
use crate::types::error::{Error, ErrorKind, Result, shut_down};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// Steps after which a task leaves the next one to a new task. A store in memory never lets it wait.
const STEPS_PER_TASK: usize = 16;
/// An older ticket object is ignored and deleted: its writer has died, or its creation landed late.
const MAX_TICKET_AGE: Duration = Duration::from_secs(600);

/// Stops the record if its task is dropped early: the runtime has ended.
struct StepTask(Option<RecordHandle>);

impl RecordHandle {
    /// Starts a task for this step and those that follow from it.
    pub(super) fn start(&self, step: Action, here: bool) {
        let running = matches!(step, Action::DeleteTickets(..)).then(|| self.client.running());
        let mut task = StepTask(Some(self.clone()));
        let work = async move {
            if let Some(record) = &task.0 {
                record.run(step).await;
            }
            task.0 = None;
            drop((task, running));
        };
        if here {
            self.client.detached_tasks.spawn_inline(work)
        } else {
            self.client.detached_tasks.spawn(work)
        }
    }

    async fn run(&self, mut step: Action) {
        for _ in 0..STEPS_PER_TASK {
            let sent = async {
                self.send(&step)
                    .instrument(tracing::info_span!("record", lock = %self.slot.name))
                    .await
            };
            let answer = AssertUnwindSafe(sent)
                .catch_unwind()
                .await
                .unwrap_or_else(|_| unanswered(&step, "a request panicked"));
            let Some(answer) = answer else { return };
            let decided = self.decide(|locked| {
                locked.with(|local, moment| local.handle_response(answer, moment))
            });
            let mut steps = decided.into_iter().flat_map(|((), steps)| steps).peekable();
            let next = steps.next_if(|step| !matches!(step, Action::DeleteTickets(..)));
            steps.for_each(|step| self.start(step, false));
            let Some(next) = next else { return };
            step = next;
        }
        self.start(step, false);
    }

    async fn send(&self, step: &Action) -> Option<Response> {
        let is_one_of_many = matches!(&*self.slot.state.lock(), SlotState::Open(open) if open.0.releases_under_session());
        let clock = &*self.client.store.clock;
        let patience = match step {
            Action::Write(write) if is_one_of_many => {
                Some(write.policy.until.since(clock.now().boot))
            }
            Action::Read { timeout: limit, .. } if is_one_of_many => Some(*limit),
            _ => None,
        };
        let turn =
            patience.map(|patience| timeout(clock, patience, self.client.releases.acquire()));
        let Ok(_permit) = OptionFuture::from(turn).await.transpose() else {
            return unanswered(step, "earlier releases took all the time");
        };
        // Each future is boxed, so that a task has only the memory of the present one.
        Some(match step {
            Action::Read { if_none_match: unless, expect_present: existed, timeout: limit } => {
                Box::pin(self.send_read(unless.as_ref(), *existed, *limit)).await
            }
            Action::Write(write) => Response::Write(Box::pin(self.send_write(write)).await),
            Action::Query(question, limit) => {
                Response::Query(self.ask(*question, *limit).boxed().await)
            }
            Action::ListTickets(id, turns, limit) => {
                let mut listed = Box::pin(self.list_tickets(&[], *limit)).await;
                listed.tickets.retain(|ticket| turns.is_new(ticket));
                Response::Tickets(*id, listed)
            }
            Action::DeleteTickets(dead, limit) => {
                Box::pin(self.list_tickets(dead, *limit)).await;
                return None;
            }
            Action::CreateTicket(..) => return None,
        })
    }

    /// Updates a caller's own copy of the record. It bypasses the machine, where calls and a shutdown would wait for it.
    pub(crate) async fn poll(&self, known: &mut Snapshot, limit: Duration) -> Result<()> {
        let version = known.version_for_conditional_read();
        let read =
            self.client.store.read(&self.slot.key, version, version.is_some(), limit).await?;
        *known = std::mem::take(known).after_read(read);
        Ok(())
    }

    /// Reads the record for a caller that does not retry. It waits longer for a slow store than the machine does.
    pub(crate) async fn read_once(&self) -> Result<Snapshot> {
        let read =
            self.client.store.read(&self.slot.key, None, false, DEFAULT_REQUEST_TIMEOUT).await?;
        Ok(Snapshot::default().after_read(read))
    }

    async fn send_read(
        &self,
        unless: Option<&Version>,
        existed: bool,
        limit: Duration,
    ) -> Response {
        let (store, limit) = (&self.client.store, self.client.store.read_attempt_timeout(limit));
        let read = store.read(&self.slot.key, unless, existed || unless.is_some(), limit);
        Response::Read(store.with_cache_prefetch(limit, read).await.map(Box::new))
    }

    async fn send_write(&self, write: &Write) -> WriteOutcome {
        let (store, key) = (&self.client.store, &self.slot.key);
        // An acquisition has waited for the full check, which includes this one.
        if let Err(error) = store.ensure_basic_check().await {
            return WriteOutcome::Failed(error);
        }
        let outcome =
            store.compare_and_swap(key, write.expected.as_ref(), &write.record, write.policy).await;
        match (&outcome, &write.before) {
            (WriteOutcome::Applied(_), _) if write.closes_session => {
                store.delete(key, write.policy.request).await
            }
            (WriteOutcome::Applied(_), Some(before)) => {
                if let Some(bell) = Bell::of(self) {
                    bell.ring(before, &write.record);
                }
            }
            _ => {}
        }
        outcome
    }

    async fn ask(&self, question: Query, limit: Duration) -> Result<QueryResult> {
        let (client, store) = (&self.client, &self.client.store);
        let fact = async {
            Ok(match question {
                // The check outlasts its caller. Otherwise callers with little patience would never get a lock.
                Query::CheckStore => {
                    store.ensure_verified().await.map(|()| QueryResult::StoreChecked)?
                }
                Query::StoreTime => QueryResult::StoreTime(store.fetch_time(limit).await),
                Query::InitialToken(now) => {
                    QueryResult::InitialToken(initial_token(store, now, limit).await?)
                }
                Query::OpenSession(ttl, wait) => {
                    open_shared(client, ttl, wait).await.map(|()| QueryResult::SessionOpened)?
                }
                Query::Session { id, ttl, store_clock } => {
                    let checkup =
                        SessionProbe { lock: &self.slot.name, ttl, store_clock, timeout: limit };
                    QueryResult::Session(id, checkup.run(&client.session_record(id)?, false).await?)
                }
            })
        };
        if matches!(question, Query::InitialToken(_)) {
            // A withdrawal needs it during a shutdown too.
            return fact.await;
        }
        let mut closing = client.closing();
        tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => Err(shut_down()),
            fact = fact => fact,
        }
    }

    /// The ticket objects. Deletes those that are old, and those of `dead` acquisitions.
    async fn list_tickets(&self, dead: &[HolderId], limit: Duration) -> ListedTickets {
        let (store, key) = (&self.client.store, &self.slot.key);
        let now = store.clock.now();
        let listed = store.list_tickets(key, limit).await;
        let listed =
            listed.inspect_err(|error| tracing::debug!(%error, "ticket objects were not listed"));
        let is_useful =
            |it: &Ticket| now.wall.since(it.since) < MAX_TICKET_AGE && !dead.contains(&it.id);
        // A release may wait for the list, so a failure counts as an empty one.
        let (tickets, useless): (_, Vec<_>) = listed.into_iter().flatten().partition(is_useful);
        for ticket in useless {
            // If this fails, the next list tries again.
            let _ = store.delete_ticket(key, &ticket, limit).await;
        }
        ListedTickets { sent: now.boot, tickets }
    }

    /// Keeps a ticket object until it is `used`. The machine learns of a failure.
    pub(super) async fn offer_ticket(
        self,
        ticket: Box<Ticket>,
        limit: Duration,
        used: oneshot::Receiver<()>,
    ) {
        let Err(error) = self.keep_ticket(&ticket, limit, used).await else { return };
        tracing::debug!(%error, "a ticket object was not created or deleted");
        if error.kind() != ErrorKind::Unavailable {
            *self.client.ticket_rights.lock() = TicketRights::Denied;
        }
        let answer = Response::TicketFailed(ticket.id);
        self.drive(false, |it| it.with(|local, moment| local.handle_response(answer, moment)));
    }

    /// Creates a ticket object, and deletes it once it is `used` (hazard H33).
    async fn keep_ticket(
        &self,
        ticket: &Ticket,
        limit: Duration,
        used: oneshot::Receiver<()>,
    ) -> Result<()> {
        let (client, store, key) = (&self.client, &self.client.store, &self.slot.key);
        // An object that nobody may delete would come back until it is old.
        if *client.ticket_rights.lock() == TicketRights::Unknown {
            store.delete_ticket(key, ticket, limit).await?;
            *client.ticket_rights.lock() = TicketRights::Granted;
        }
        store.create_ticket(key, ticket, limit).await?;
        let _ = used.await;
        let is_valid =
            || client.sessions.state(ticket.session).is_some_and(|session| session.is_held());
        let mut backoff = store.backoff();
        loop {
            match store.delete_ticket(key, ticket, limit).await {
                Err(error) if error.kind() == ErrorKind::Unavailable && is_valid() => {}
                deleted => return deleted,
            }
            store.clock.sleep_until(store.clock.now().boot.plus(backoff.next())).await;
        }
    }
}

impl Drop for StepTask {
    fn drop(&mut self) {
        self.0.iter().for_each(RecordHandle::stop);
    }
}

/// The result of a step without an answer, such as after a panic in code of the user (hazard H31). A write may have landed.
fn unanswered(step: &Action, why: &str) -> Option<Response> {
    let error = Error::new(ErrorKind::Unavailable, why);
    match step {
        Action::Read { .. } => Some(Response::Read(Err(error))),
        Action::Write(_) => Some(Response::Write(WriteOutcome::Unknown(error))),
        Action::Query(..) => Some(Response::Query(Err(error))),
        Action::CreateTicket(..) | Action::ListTickets(..) | Action::DeleteTickets(..) => None,
    }
}

/// Adds the store's time to a record, if that could show the end of a lease.
pub(crate) async fn fetch_store_time(store: &RecordStore, known: &mut Snapshot, limit: Duration) {
    if known.needs_store_time(store.clock.now().wall, store.time_margin()) {
        known.on_store_time(store.fetch_time(limit).await);
    }
}

/// A lower bound for the first token of a new record: the latest possible store time in microseconds. Tokens
/// therefore keep rising when a record is deleted and created again (hazard H9). `now` comes from the answer
/// that found no record.
///
/// # Errors
/// The store's time is unknown. The clock of this machine is no substitute, because clocks differ between
/// machines.
pub(crate) async fn initial_token(
    store: &RecordStore,
    now: Option<StoreTimeBounds>,
    limit: Duration,
) -> Result<FencingToken> {
    // Answers from a cache have no valid time. The time stamp of a new object is valid.
    let now = match store.time_without_request(now, limit).await {
        Some(now) => now,
        None => store.probe_time(limit).await?,
    };
    let at_most = now.at_most.plus(store.clock.now().boot.since(now.at));
    let start = u64::try_from(at_most.micros()).ok().and_then(FencingToken::new);
    start.filter(|start| *start < FencingToken::LAST).ok_or_else(|| {
        let message = "the store's clock is far off: fencing tokens cannot start from its time";
        Error::new(ErrorKind::UnfitStore, message)
    })
}
