//! The acquisitions of this process that contend at the store for one record.
//!
//! They share their requests: one read serves all of them, and all that can acquire do so
//! in one write. They also share one backoff and one schedule of polls. An acquisition goes through
//! two functions again and again until it ends:
//!
//! - [`Acquirers::decide`] says which request it needs next (`decide/`).
//! - [`PendingAcquire::resolve`] says whether it has been granted or has failed (`pending.rs`).
//!
//! ```text
//!  polling ── it sees a queue, loses a race, has waited for half a TTL, or is fair and blocked
//!   │   ▲                                       │
//!   │   │                                       ▼
//!   │   └───── it is the first ───── creates a ticket, lists the queue, and polls
//!   │ has room: write                           │ another process admits it
//!   ▼                                           │
//!  our entry is in the snapshot ◄───────────────┘
//!   │ ready       │ over half a TTL old, or lacks what we asked for
//!   ▼             ▼
//!  HeldLease ◄── renew it
//! ```
//!
//! In any state, a cancellation, a timeout or an error deletes its ticket, and leaves a [`Cleanup`] if
//! the record may contain our id or our `wanted_since`. If its ticket is lost, or its entry is broken
//! before it has a guard, it starts again under a new id.
//!
//! The machine addresses acquisitions by their index, which is their order of arrival. It is only
//! valid until one is added or removed.

mod decide;
mod outage;
mod pending;
mod ticket_cache;

use std::sync::Arc;
use std::time::Duration;

use crate::lease::{LeaseConfig, PollPolicy};
use crate::machine::acquire::decide::Decider;
pub(super) use crate::machine::acquire::decide::{Earlier, Next, View};
use crate::machine::acquire::outage::{
    FailureStreak, MAX_TRY_FAILURES, THROTTLED_FAILURES_TO_REPORT,
};
use crate::machine::acquire::pending::PendingAcquire;
pub(super) use crate::machine::acquire::pending::{OwnEntryInRecord, Resolution, Withdrawn};
use crate::machine::acquire::ticket_cache::TicketCache;
use crate::machine::batch::{Mutation, WriteBatch};
use crate::machine::cleanup::Cleanup;
use crate::machine::context::Context;
use crate::machine::in_flight::{InFlight, PendingWrite, RequestStart};
use crate::machine::io::{AcquireRequest, Event, Role, TicketState, Wait};
use crate::machine::leases::{HeldLease, is_same_config};
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::machine::queueing::{OwnTickets, PollSchedule, Queue, longest_pause_with};
use crate::machine::retry::RetryState;
use crate::machine::snapshot::Snapshot;
use crate::record::{Kind, Record};
use crate::storage::is_throttled;
use crate::types::backoff::RETRYING;
use crate::types::error::Error;
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading, WallTime};

/// The longest backoff if somebody's wait is about to be over, unless two round trips take longer. That
/// caller expects its answer within moments.
const BRIEF_BACKOFF: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Default)]
pub(super) struct Acquirers {
    /// In the order of their operation ids.
    pending: Vec<PendingAcquire>,
    retry: RetryState,
    ticket_cache: TicketCache,
    /// Set while somebody polls.
    polls: Option<Box<PollSchedule>>,
    /// When they last asked for a read.
    polled_at: BootTime,
    /// If set, nobody decides before the response to a request that was sent after this point.
    must_read_after: Option<OpId>,
}

/// The acquisitions for which a failed request was sent. A permanent error ends only these.
#[derive(Clone, Copy)]
pub(super) enum SentFor<'a> {
    /// A read, or the check of the store. It serves all that existed when it was sent, which are
    /// those up to this id. Later ones deserve a request of their own before they fail.
    AllUpTo(OpId),
    /// Any other query, which only this acquisition needed.
    One(OpId),
    /// Those with a mutation in this write.
    Write(&'a PendingWrite),
    /// A listing or a ticket. It serves those up to this id that wait for it and cannot do without.
    QueueUpTo(OpId),
}

/// What acquisitions change besides their own state when they decide.
pub(super) struct Round<'a> {
    pub(super) batch: &'a mut WriteBatch,
    pub(super) queue: &'a mut Queue,
    pub(super) tickets: &'a mut OwnTickets,
    pub(super) outbox: &'a mut Outbox,
}

/// An acquisition that has to fail after a failed request.
pub(super) struct GivingUp {
    pub(super) index: usize,
    pub(super) streak: FailureStreak,
    /// When the next attempt would have been.
    pub(super) retry_at: BootTime,
}

impl Acquirers {
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn index_of(&self, op: OpId) -> Option<usize> {
        self.pending.iter().position(|acquire| acquire.op() == op)
    }

    pub(super) fn request(&self, index: usize) -> &AcquireRequest {
        self.pending[index].request()
    }

    /// Whether the ticket `id` has to stay for the sake of one of them.
    pub(super) fn uses_ticket(&self, id: HolderId) -> bool {
        self.pending.iter().any(|acquire| acquire.uses_ticket(id))
    }

    /// Whether later acquisitions have to wait behind the one at `index`.
    pub(super) fn keeps_its_place(&self, index: usize) -> bool {
        let acquire = &self.pending[index];
        acquire.keeps_its_place() || acquire.waiter().awaits_queue()
    }

    /// Whether one of them cannot go on without a listing or a ticket.
    pub(super) fn awaits_queue(&self) -> bool {
        self.pending.iter().any(|acquire| acquire.waiter().awaits_queue())
    }

    /// Since when the first of them has waited that keeps its place, is no holder in `record`, and
    /// is not in the listing. A write of ours must not admit later waiters before it.
    pub(super) fn first_unlisted(
        &self,
        record: &Record,
        queue: &Queue,
        snapshot: &Snapshot,
        cx: &Context<'_>,
    ) -> Option<WallTime> {
        let listing = queue.listing()?;
        let is_unlisted = |acquire: &&PendingAcquire| match acquire.ticket_id() {
            Some(ticket) => {
                record.entry_from_ticket(ticket).is_none()
                    && !listing.all().any(|listed| listed.ticket.id == ticket)
            }
            None => acquire.keeps_its_place() && record.entry(acquire.id()).is_none(),
        };
        let first = self.pending.iter().find(is_unlisted)?;
        Some(first.waiter().next_since(first.request(), snapshot, cx))
    }

    /// Whether one of them has sent its id in a write, so that the record may
    /// contain it even if the snapshot does not.
    pub(super) fn may_be_in_record(&self) -> bool {
        self.pending.iter().any(PendingAcquire::may_be_in_record)
    }

    /// Whether `record` has the entry of one of them.
    pub(super) fn has_any_entry_in(&self, record: &Record) -> bool {
        self.pending.iter().any(|acquire| record.entry(acquire.id()).is_some())
    }

    /// Whether one of them gives up at a deadline.
    pub(super) fn has_deadline(&self) -> bool {
        self.pending.iter().any(|acquire| matches!(acquire.request().wait, Wait::Until(_)))
    }

    /// The timeout that each one's options allow a request. The machine takes the shortest, because
    /// they all wait behind the same request.
    pub(super) fn request_timeouts(&self) -> impl Iterator<Item = Duration> {
        self.pending.iter().map(|acquire| acquire.request().config.request_timeout)
    }

    /// Shortens the `timeout` of a read if all acquisitions will have given up before it ends. Each
    /// still gets the usual time of one request, or the last attempt of a wait would always time
    /// out. Without acquisitions the timeout stays as it is.
    pub(super) fn shorten_timeout(&self, timeout: Duration, cx: &Context<'_>) -> Duration {
        let needed = self.pending.iter().map(|acquire| {
            let request = acquire.request();
            let time_left = request.wait.clamp_to_deadline(cx.after(timeout)).since(cx.now.boot);
            time_left.max(request.config.request_allowance())
        });
        needed.max().map_or(timeout, |needed| needed.min(timeout))
    }

    /// Whether one of them contends for a lease that will then pass to waiters with this config.
    pub(super) fn will_hand_off_to(&self, config: &Arc<LeaseConfig>) -> bool {
        self.pending.iter().any(|acquire| {
            acquire.request().can_hand_off() && is_same_config(&acquire.request().config, config)
        })
    }

    // Arrivals and departures

    /// Lets an acquisition contend. One that is restarted keeps its `op`, and so its place.
    pub(super) fn insert(
        &mut self,
        op: OpId,
        request: AcquireRequest,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) {
        debug_assert!(self.index_of(op).is_none(), "an acquisition contends once at a time");

        // A new caller should not have to wait because the request of an earlier one has failed.
        self.retry.cancel_backoff();

        // A quorum has always just read the record, for its pre-vote. Dating the acquisition before
        // every response lets it use that snapshot, where a new id would cost it a second read.
        let has_just_read = request.has_just_read || matches!(request.role, Role::Vote(_));
        let started_op = if has_just_read { OpId::FIRST } else { outbox.next_op() };
        let index = self.pending.partition_point(|other| other.op() < op);
        self.pending.insert(index, PendingAcquire::new(op, started_op, request, cx));
    }

    /// The acquisition at `index`, to ask what the snapshot means for it. `None` after the last
    /// one.
    pub(super) fn get(&self, index: usize) -> Option<&PendingAcquire> {
        self.pending.get(index)
    }

    /// Takes out an acquisition that has been granted, answers it, and returns its lease.
    pub(super) fn grant(
        &mut self,
        index: usize,
        own: OwnEntryInRecord<'_>,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) -> HeldLease {
        // Our next waiter begins with a fresh schedule of polls.
        self.polls = None;
        self.pending.remove(index).grant(own, outbox, cx)
    }

    /// Takes out an acquisition that has not been granted. It has not been answered.
    pub(super) fn withdraw(&mut self, index: usize, queue: &Queue, now: BootTime) -> Withdrawn {
        self.pending.remove(index).withdraw(queue, now)
    }

    /// Starts the acquisition at `index` again under a new id. Returns the cleanup of the old one.
    pub(super) fn restart(
        &mut self,
        index: usize,
        queue: &Queue,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) -> Option<Cleanup> {
        let acquire = self.pending.remove(index);
        let failures = acquire.failures();
        let wanted_since = acquire.waiter().wanted_since();
        let Withdrawn { op, mut request, mut cleanup } = acquire.withdraw(queue, cx.now.boot);

        request.id = request.id.next_incarnation(cx.env.rng().bits());
        self.insert(op, request, outbox, cx);
        // An outage is the usual reason for a lost ticket, and must not begin to count anew.
        self.pending[index].continue_streak(failures);

        // It still waits since the same time, so its `wanted_since` in the record stays true.
        let (waiter, _) = self.pending[index].waiter_mut();
        waiter.inherit_wanted_since(wanted_since);
        if let Some(cleanup) = &mut cleanup {
            cleanup.forget_wanted_since();
        }
        cleanup
    }

    /// Forgets what the acquisitions have shared, once none is left. The next one may come hours
    /// later, and must not inherit a backoff or trust what we knew of tickets.
    pub(super) fn reset_if_empty(&mut self) {
        if self.is_empty() {
            // Its capacity would be a third of the memory of a held lease.
            self.pending = Vec::new();
            self.retry.reset();
            self.ticket_cache = TicketCache::default();
            self.polls = None;
            self.must_read_after = None;
        }
    }

    // Decisions

    /// Prepares a round of decisions. Returns `false` if there is to be none now.
    pub(super) fn begin_round(
        &mut self,
        snapshot: &Snapshot,
        in_flight: &InFlight,
        cx: &mut Context<'_>,
    ) -> bool {
        // Only one query may be in flight, and a round may need another. Waiting for its answer
        // also keeps later acquisitions from overtaking the one that has asked. During a backoff
        // they send nothing, or they would hammer a store that is failing.
        if self.is_empty() || in_flight.is_querying() || !self.retry.poll_ready(cx) {
            return false;
        }
        self.ticket_cache.begin_decision(snapshot, cx.now.boot);
        true
    }

    /// Whether another acquisition may add its mutation to `batch`. It may not while batching is
    /// off, after a write that one of its mutations may have made invalid. Each then writes alone,
    /// so that only the culprit gets the error.
    pub(super) fn has_room_in(&self, batch: &WriteBatch) -> bool {
        batch.is_empty() || !self.retry.is_unbatched()
    }

    /// Decides what the acquisition at `index` needs next. A write that it needs goes into the
    /// batch.
    pub(super) fn decide(
        &mut self,
        index: usize,
        earlier: Earlier,
        round: Round<'_>,
        view: &View<'_>,
        cx: &mut Context<'_>,
    ) -> Next {
        let Round { batch, queue, tickets, outbox } = round;
        let mut decider = Decider {
            must_read: self
                .must_read_after
                .is_some_and(|op| !view.snapshot.was_requested_after(op)),
            earlier,
            later: self.pending.len() - index - 1,
            polled_at: self.polled_at,
            acquire: &mut self.pending[index],
            ticket_cache: &mut self.ticket_cache,
            queue,
            tickets,
            batch,
            outbox,
            view,
        };
        decider.decide(cx)
    }

    /// After a round that has produced no request: returns whether it is time to read the record
    /// again, and otherwise sets the timer. `first_blocked` is the first acquisition that has to
    /// poll.
    pub(super) fn poll_next_read(
        &mut self,
        first_blocked: Option<usize>,
        cx: &mut Context<'_>,
    ) -> bool {
        // Nobody waits for a holder. Those that sleep have timers of their own, so a poll is
        // wasted.
        let Some(first_blocked) = first_blocked else { return false };

        // The store has answered, and all that remains is to wait. A failure much later must not
        // continue the backoff of earlier ones.
        self.retry.reset();

        // One read serves all of them, so it has to come as early as the one with the least
        // patience would want it. If that one has come or gone, the old schedule no longer fits.
        let policies = self.pending.iter().map(|acquire| acquire.request().config.polling);
        let Some(policy) = policies.reduce(PollPolicy::as_often_as_both) else { return false };
        if self.polls.as_ref().is_some_and(|polls| polls.policy() != policy) {
            self.polls = None;
        }
        let now = cx.now.boot;
        let polls = self.polls.get_or_insert_with(|| PollSchedule::new(policy, now).into());

        let first = &self.pending[first_blocked];
        polls.on_waiter(first.request().since.boot, first.waiter().estimate());
        for ticket in self.pending.iter().filter_map(|acquire| acquire.waiter().ticket()) {
            polls.poll_by(now.plus(longest_pause_with(ticket)));
        }

        let next = polls.next_poll(now, cx.env.store().round_trip, cx.env.rng());
        let is_due = cx.poll_deadline(next);
        if is_due {
            polls.on_polled();
        }
        is_due
    }

    /// Makes their next poll come by `time`, if they are polling.
    pub(super) fn poll_by(&mut self, time: BootTime) {
        if let Some(polls) = &mut self.polls {
            polls.poll_by(time);
        }
    }

    /// Notes that they are about to get a newer record, so that what they know of tickets is old.
    pub(super) fn on_poll(&mut self, snapshot: &Snapshot, now: BootTime) {
        self.polled_at = now;
        self.ticket_cache.on_poll(snapshot, now);
    }

    /// Makes all acquisitions read the record before they decide again. We do that by drawing a new
    /// operation id: only a response to a request that is sent from now on is newer, so a read that
    /// is already in flight does not count.
    fn require_read(&mut self, outbox: &mut Outbox) {
        self.must_read_after = Some(outbox.next_op());
    }

    // Responses

    /// Lets each acquisition find out from a new snapshot what has become of its writes and its
    /// ticket. The request for it was sent at `requested`.
    pub(super) fn on_snapshot(
        &mut self,
        snapshot: &Snapshot,
        requested: ClockReading,
        in_flight: &InFlight,
        cx: &Context<'_>,
    ) {
        for acquire in &mut self.pending {
            acquire.on_snapshot(snapshot.record(), requested, in_flight, cx);
        }
    }

    /// Takes an acknowledged write. It shows that the store works, so it ends the streak of
    /// failures of every acquisition, including those that had no part in it.
    pub(super) fn on_write_applied(&mut self, write: &PendingWrite, outbox: &mut Outbox) {
        self.retry.reset();
        if let Some(rule) = write.takeover {
            outbox.emit(Event::TookOver(rule));
        }

        for acquire in &mut self.pending {
            acquire.on_store_responded();
            // Only a write of the entry itself may move the start of its lease.
            if write.mutation_for(acquire.id()) == Some(Mutation::Acquire) {
                acquire.on_entry_written(write.start.at);
            }
        }
    }

    /// Tells each of them of an applied write of leases, which was sent at `start`.
    pub(super) fn on_leases_written(&mut self, start: RequestStart) {
        for acquire in &mut self.pending {
            acquire.on_leases_written(start);
        }
    }

    /// Takes any write of this process over `snapshot` that has lost against `winner`.
    pub(super) fn on_lost_race(&mut self, snapshot: &Snapshot, winner: &Record, now: BootTime) {
        for acquire in &mut self.pending {
            acquire.on_lost_race(snapshot, winner, now);
        }
    }

    /// Takes a write of theirs that has lost a race against another process.
    pub(super) fn on_write_conflict(
        &mut self,
        write: &PendingWrite,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) {
        for acquire in &mut self.pending {
            acquire.on_store_responded();
        }
        self.join_queue_after(write);

        // Usually the winner holds the lock now, and we go on to wait. But those who still have
        // room retry at once, and could lose in the same rhythm for ever. So from their second
        // conflict on they back off for a random time, and then read again.
        let conflicts = self.retry.on_conflict();
        if conflicts >= 2 && !self.pending.iter().all(PendingAcquire::is_beaten) {
            let pause = RETRYING.pause(conflicts - 2, cx.env.rng());
            let is_too_long = |it: &PendingAcquire| it.request().wait.is_over(cx.after(pause));
            let is_hurried = self.pending.iter().any(is_too_long);
            self.retry.back_off(if is_hurried { shortened(pause, cx) } else { pause }, cx);
            self.require_read(outbox);
        }
    }

    /// Lets the first acquisition that took part in `write` join the queue, because that write has
    /// conflicted or was refused. The others wait behind it.
    ///
    /// A store that is asked to write one object too often answers 429 or 503. If everybody took
    /// that for an outage and tried again, the crowd would keep the holder from releasing.
    pub(super) fn join_queue_after(&mut self, write: &PendingWrite) {
        let took_part = |acquire: &&mut PendingAcquire| {
            write.mutation_for(acquire.id()) == Some(Mutation::Acquire)
        };
        if let Some(acquire) = self.pending.iter_mut().find(took_part) {
            let (waiter, request) = acquire.waiter_mut();
            waiter.join(request);
        }
    }

    /// Returns `true` if `error` may be the fault of just one of several acquisitions in `write`,
    /// such as one with an oversized payload. Each then writes alone, and the caller should fail
    /// nobody yet. See [`RetryState::disable_batching_after`].
    pub(super) fn disable_batching_after(&mut self, write: &PendingWrite, error: &Error) -> bool {
        self.retry.disable_batching_after(write, error)
    }

    /// Backs off after a failed request, and returns the acquisitions that have to fail with
    /// `error`. The last one comes first, so that the caller can remove them in this order.
    pub(super) fn on_request_failed(
        &mut self,
        error: &Error,
        sent_for: SentFor<'_>,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) -> Vec<GivingUp> {
        debug_assert!(!self.is_empty(), "a backoff for nobody would delay the next caller");
        let retry_at = self.back_off_after(error, cx);
        // A write that has failed may have been applied, and the snapshot ages during the backoff.
        self.require_read(outbox);

        let mut giving_up = Vec::new();
        for (index, acquire) in self.pending.iter_mut().enumerate().rev() {
            let is_own_request = sent_for.includes(acquire);
            let streak = acquire.on_request_failed(error, cx.now.boot);
            let should_fail = if error.is_transient() {
                // The store is in trouble for everybody, and each tolerates that as long as it can.
                streak.is_too_long_for(acquire.request(), retry_at, cx.now.boot)
            } else {
                // No retry will help those who sent the request. The others may not have the same
                // problem, so they get a request of their own.
                is_own_request
            };
            if should_fail {
                giving_up.push(GivingUp { index, streak, retry_at });
            }
        }
        giving_up
    }

    /// Counts a failure and begins its backoff. Returns the end of that.
    ///
    /// A caller fails at once if no attempt is left before its deadline. With a steady stream of callers,
    /// the shared backoff reaches its cap within moments, and would fail them long before their timeouts.
    /// So we shorten it for them. But not if the store throttles, because more requests would prolong
    /// that, and would take the few writes that it allows from the holders' renewals.
    fn back_off_after(&mut self, error: &Error, cx: &Context<'_>) -> BootTime {
        let now = cx.now.boot;
        let retry_at = self.retry.on_failure(cx);
        let ends_during_backoff = |acquire: &PendingAcquire| {
            let wait = acquire.request().wait;
            !wait.is_over(now) && wait.is_over(retry_at)
        };
        if !is_throttled(error) && self.pending.iter().any(ends_during_backoff) {
            return self.retry.back_off(shortened(retry_at.since(now), cx), cx);
        }
        retry_at
    }

    /// Whether this is the moment to warn that acquisitions go on despite an outage. It comes once
    /// in each outage, so that the log is not flooded. If all have given up, their callers have the
    /// error, and there is nothing to warn of.
    pub(super) fn take_outage_report(&mut self, error: &Error) -> bool {
        let due_at =
            if is_throttled(error) { THROTTLED_FAILURES_TO_REPORT } else { MAX_TRY_FAILURES };
        !self.is_empty() && self.retry.take_report_after(due_at)
    }

    /// Keeps what we know of tickets from expiring before the decision that waits for this query
    /// has gone on. On a slow store we might otherwise look up the same tickets in turn for ever.
    pub(super) fn on_query_sent(&mut self) {
        self.ticket_cache.on_query_sent();
    }

    /// Keeps the answer about a ticket for the next decisions.
    pub(super) fn on_ticket_checked(&mut self, ticket: HolderId, state: TicketState) {
        self.ticket_cache.insert(ticket, state);
    }

    /// The store has passed a check that began at `began`, and may have taken many seconds.
    pub(super) fn on_store_checked(
        &mut self,
        began: BootTime,
        snapshot: &Snapshot,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) {
        for acquire in &mut self.pending {
            acquire.on_store_checked(began, cx.now.boot);
        }

        // If we are about to create the record, its tokens start from the store's time in the response
        // that found it absent. We read again rather than rely on a time that old. A ticket needs no
        // such token.
        let needs_token = |acquire: &PendingAcquire| acquire.request().kind != Kind::Ticket;
        if snapshot.record().is_none() && self.pending.iter().any(needs_token) {
            self.require_read(outbox);
        }
    }

    /// The ticket `id` could not be created, so its acquisition has none. Returns that acquisition,
    /// unless it has ended already.
    pub(super) fn on_ticket_failed(&mut self, id: HolderId) -> Option<OpId> {
        let acquire = self.pending.iter_mut().find(|acquire| acquire.ticket_id() == Some(id))?;
        acquire.on_ticket_failed();
        Some(acquire.op())
    }
}

/// `pause` if it is brief, and otherwise a new one that is. See [`BRIEF_BACKOFF`].
fn shortened(pause: Duration, cx: &Context<'_>) -> Duration {
    let brief = BRIEF_BACKOFF.max(cx.env.store().round_trip * 2);
    if pause > brief { cx.env.rng().up_to(brief) } else { pause }
}

impl SentFor<'_> {
    /// Whether the failed request was sent on behalf of `acquire`.
    fn includes(self, acquire: &PendingAcquire) -> bool {
        match self {
            Self::AllUpTo(last_op) => acquire.op() <= last_op,
            Self::One(op) => acquire.op() == op,
            Self::Write(write) => write.mutation_for(acquire.id()).is_some(),
            Self::QueueUpTo(last_op) => {
                let needs_queue = acquire.waiter().awaits_queue() && acquire.request().access.queue;
                needs_queue && acquire.op() <= last_op
            }
        }
    }
}
