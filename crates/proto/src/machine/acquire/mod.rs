//! This process's acquisitions that contend for one record at the store.
//!
//! The acquisitions share their requests: one read serves them all, and all that can acquire do so
//! in one write. They also share a backoff and a poll schedule. Until an acquisition ends, the
//! machine repeatedly calls two functions for it:
//!
//! - [`Acquirers::decide`] returns the request that it needs next (`decide/`).
//! - [`PendingAcquire::resolve`] checks whether it has been granted or has failed (`pending.rs`).
//!
//! A waiter takes a *ticket* to get a place in the lock's queue. Another process can then *admit*
//! the waiter by writing its entry for it. See "Vocabulary" in `ARCHITECTURE.md`.
//!
//! ```text
//!  polling ── it sees a queue, loses a race, has waited for half a TTL, or is fair and blocked
//!   │   ▲                                       │
//!   │   │                                       ▼
//!   │   └───── it is the first ───── creates a ticket, lists the queue, and polls
//!   │ has capacity: write                       │ another process admits it
//!   ▼                                           │
//!  our entry is in the snapshot ◄───────────────┘
//!   │ ready       │ over half a TTL old, or lacks what we asked for
//!   ▼             ▼
//!  HeldLease ◄── renew it
//! ```
//!
//! In any state, a cancellation, timeout or error deletes the acquisition's ticket. It also leaves
//! a [`Cleanup`] if the record may contain our id or our `wanted_since`. An acquisition restarts
//! under a new id if its ticket is lost, or if its entry is broken before it has a guard.
//!
//! The machine addresses acquisitions by index, in order of arrival. An index is valid only until
//! an acquisition is added or removed.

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
use crate::record::{Kind, Mode, Record};
use crate::storage::is_throttled;
use crate::types::backoff::RETRYING;
use crate::types::error::Error;
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading, WallTime};

/// The maximum backoff when an acquisition is near its deadline, because that caller expects an
/// answer soon.
const BRIEF_BACKOFF: Duration = Duration::from_millis(250);

/// On a slow store, [`BRIEF_BACKOFF`] is raised to this many round trips.
const BRIEF_BACKOFF_ROUND_TRIPS: u32 = 2;

#[derive(Clone, Debug, Default)]
pub(super) struct Acquirers {
    /// Sorted by operation id.
    pending: Vec<PendingAcquire>,
    retry: RetryState,
    ticket_cache: TicketCache,
    /// Set while any acquisition is polling.
    polls: Option<Box<PollSchedule>>,
    /// When the acquisitions last requested a read.
    polled_at: BootTime,
    /// If set, decisions wait for a snapshot that was requested after this id.
    must_read_after: Option<OpId>,
}

/// The acquisitions that a failed request was sent for. A permanent error fails only these.
#[derive(Clone, Copy)]
pub(super) enum SentFor<'a> {
    /// A read or the store check, which serves every acquisition that existed when it was sent
    /// (those up to this id). Later acquisitions get a request of their own before they fail.
    AllUpTo(OpId),
    /// Any other query, which only this acquisition needed.
    One(OpId),
    /// A write, which serves the acquisitions that have a mutation in it.
    Write(&'a PendingWrite),
    /// A listing or a ticket's creation, which serves the acquisitions up to this id that are
    /// waiting for it and can't continue without the queue.
    QueueUpTo(OpId),
}

/// The shared state that acquisitions may change during a round of decisions.
pub(super) struct Round<'a> {
    pub(super) batch: &'a mut WriteBatch,
    pub(super) queue: &'a mut Queue,
    pub(super) tickets: &'a mut OwnTickets,
    pub(super) outbox: &'a mut Outbox,
}

/// An acquisition that must give up after a failed request.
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

    /// Whether any acquisition still needs ticket `id`.
    pub(super) fn uses_ticket(&self, id: HolderId) -> bool {
        self.pending.iter().any(|acquire| acquire.uses_ticket(id))
    }

    /// Whether later acquisitions have to wait behind the one at `index`.
    pub(super) fn keeps_its_place(&self, index: usize) -> bool {
        let acquire = &self.pending[index];
        acquire.keeps_its_place() || acquire.waiter().awaits_queue()
    }

    /// Whether any acquisition is waiting for a listing or a ticket.
    pub(super) fn awaits_queue(&self) -> bool {
        self.pending.iter().any(|acquire| acquire.waiter().awaits_queue())
    }

    /// Returns when our first unlisted waiter began waiting. Our writes must not admit later
    /// waiters ahead of it.
    ///
    /// An unlisted waiter is an acquisition that keeps its place, but is neither in the listing nor
    /// a holder in `record`.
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

    /// Whether any acquisition has sent its id in a write. The record may then contain that id even
    /// if the snapshot doesn't.
    pub(super) fn may_be_in_record(&self) -> bool {
        self.pending.iter().any(PendingAcquire::may_be_in_record)
    }

    /// Whether `record` contains any acquisition's entry.
    pub(super) fn has_any_entry_in(&self, record: &Record) -> bool {
        self.pending.iter().any(|acquire| record.entry(acquire.id()).is_some())
    }

    /// Whether any acquisition is [starved](PendingAcquire::is_starved).
    pub(super) fn has_starved(&self, now: BootTime) -> bool {
        self.pending.iter().any(|acquire| acquire.is_starved(now))
    }

    /// Whether any acquisition is polling, because a holder or a waiter is ahead of it.
    pub(super) fn is_polling(&self) -> bool {
        !self.is_empty() && self.polls.is_some()
    }

    /// Whether any acquisition has a deadline.
    pub(super) fn has_deadline(&self) -> bool {
        self.pending.iter().any(|acquire| matches!(acquire.request().wait, Wait::Until(_)))
    }

    /// Returns each acquisition's request timeout. The machine uses the shortest, because they all
    /// wait behind the same request.
    pub(super) fn request_timeouts(&self) -> impl Iterator<Item = Duration> {
        self.pending.iter().map(|acquire| acquire.request().config.request_timeout)
    }

    /// Shortens a read's `timeout` if every acquisition will have given up before it elapses.
    ///
    /// Each acquisition still gets the usual time for one request, or its last attempt would always
    /// time out. Returns `timeout` unchanged if there are no acquisitions.
    pub(super) fn shorten_timeout(&self, timeout: Duration, cx: &Context<'_>) -> Duration {
        let needed = self.pending.iter().map(|acquire| {
            let request = acquire.request();
            let time_left = request.wait.clamp_to_deadline(cx.after(timeout)).since(cx.now.boot);
            time_left.max(request.config.request_allowance())
        });
        needed.max().map_or(timeout, |needed| needed.min(timeout))
    }

    /// Whether any acquisition contends for a lease that can be handed off to waiters with
    /// `config`.
    pub(super) fn will_hand_off_to(&self, config: &Arc<LeaseConfig>) -> bool {
        self.pending.iter().any(|acquire| {
            acquire.request().can_hand_off() && is_same_config(&acquire.request().config, config)
        })
    }

    // Arrivals and departures

    /// Adds an acquisition. A restarted acquisition keeps its `op`, and therefore its position.
    pub(super) fn insert(
        &mut self,
        op: OpId,
        request: AcquireRequest,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) {
        debug_assert!(self.index_of(op).is_none(), "an acquisition contends once at a time");

        // Don't make a new caller wait because an earlier caller's request failed.
        self.retry.cancel_backoff();

        // `OpId::FIRST` precedes every request, so the current snapshot counts as fresh. See
        // `AcquireRequest::has_just_read`.
        let has_just_read = request.has_just_read || matches!(request.role, Role::Vote(_));
        let started_op = if has_just_read { OpId::FIRST } else { outbox.next_op() };
        let index = self.pending.partition_point(|other| other.op() < op);
        self.pending.insert(index, PendingAcquire::new(op, started_op, request, cx));
    }

    /// Returns the acquisition at `index`, or `None` past the last one.
    pub(super) fn get(&self, index: usize) -> Option<&PendingAcquire> {
        self.pending.get(index)
    }

    /// Removes a granted acquisition, replies to its caller, and returns its lease.
    pub(super) fn grant(
        &mut self,
        index: usize,
        own: OwnEntryInRecord<'_>,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) -> HeldLease {
        // Our next waiter starts with a fresh poll schedule.
        self.polls = None;
        self.pending.remove(index).grant(own, outbox, cx)
    }

    /// Removes an acquisition that wasn't granted, without replying to its caller.
    pub(super) fn withdraw(&mut self, index: usize, queue: &Queue, now: BootTime) -> Withdrawn {
        self.pending.remove(index).withdraw(queue, now)
    }

    /// Restarts the acquisition at `index` under a new id. Returns the old id's cleanup, if any.
    pub(super) fn restart(
        &mut self,
        index: usize,
        queue: &Queue,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) -> Option<Cleanup> {
        let acquire = self.pending.remove(index);
        let failures = acquire.failures();
        let has_seen_busy = acquire.has_seen_busy();
        let wanted_since = acquire.waiter().wanted_since();
        let Withdrawn { op, mut request, mut cleanup } = acquire.withdraw(queue, cx.now.boot);

        request.id = request.id.next_incarnation(cx.env.rng().bits());
        self.insert(op, request, outbox, cx);
        // A ticket is usually lost because of an outage, so keep counting the same failure streak.
        self.pending[index].continue_streak(failures);
        if has_seen_busy {
            self.pending[index].on_busy_seen();
        }

        // The wait's start time hasn't changed, so our `wanted_since` in the record is still
        // correct.
        let (waiter, _) = self.pending[index].waiter_mut();
        waiter.inherit_wanted_since(wanted_since);
        if let Some(cleanup) = &mut cleanup {
            cleanup.forget_wanted_since();
        }
        cleanup
    }

    /// Resets the shared state once no acquisition is left. The next one may come hours later, and
    /// must not inherit a backoff or cached ticket states.
    pub(super) fn reset_if_empty(&mut self) {
        if self.is_empty() {
            // Free the buffer, which would otherwise make up a third of a held lease's memory.
            self.pending = Vec::new();
            self.retry.reset();
            self.ticket_cache = TicketCache::default();
            self.polls = None;
            self.must_read_after = None;
        }
    }

    // Decisions

    /// Prepares a round of decisions. Returns `false` if no round should run now.
    pub(super) fn begin_round(
        &mut self,
        snapshot: &Snapshot,
        in_flight: &InFlight,
        cx: &mut Context<'_>,
    ) -> bool {
        // Wait for a query in flight: only one is allowed at a time, and this round may need
        // another. Waiting also stops later acquisitions from overtaking the one that sent the
        // query. Wait out a backoff too, so that we don't hammer a failing store.
        if self.is_empty() || in_flight.is_querying() || !self.retry.poll_ready(cx) {
            return false;
        }
        self.ticket_cache.begin_decision(snapshot, cx.now.boot);
        true
    }

    /// Whether another acquisition may add its mutation to `batch`.
    ///
    /// Batching is turned off after a write that a single mutation may have made invalid. Each
    /// acquisition then writes alone, so that only the culprit gets the error.
    pub(super) fn can_add_to(&self, batch: &WriteBatch) -> bool {
        batch.is_empty() || !self.retry.is_unbatched()
    }

    /// Returns the next step of the acquisition at `index`. If the step is a write, also adds it to
    /// the write batch.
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
            fits_with_earlier: earlier == Earlier::Blocked
                && self.pending[index].request().wait.is_over(cx.now.boot)
                && self.fits_with_earlier(index, view.snapshot),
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

    /// Whether the acquisition at `index` could share the lock with its holders and with every
    /// earlier acquisition that keeps its place.
    fn fits_with_earlier(&self, index: usize, snapshot: &Snapshot) -> bool {
        let earlier = self.pending[..index].iter().filter(|it| it.keeps_its_place());
        let mut all = earlier.chain([&self.pending[index]]).map(|it| it.request().access);
        let permits = all.try_fold(0_u32, |sum, access| {
            (access.mode == Mode::Shared).then(|| sum.saturating_add(access.permits))
        });
        permits.is_some_and(|sum| {
            snapshot.record().is_none_or(|it| it.has_capacity(Mode::Shared, sum))
        })
    }

    /// Returns whether the next poll is due, and otherwise sets the timer. Called after a round
    /// that produced no request. `first_blocked` is the first acquisition that needs to poll.
    pub(super) fn poll_next_read(
        &mut self,
        first_blocked: Option<usize>,
        cx: &mut Context<'_>,
    ) -> bool {
        // No acquisition is blocked, so a poll would be wasted. Sleeping ones have their own
        // timers.
        let Some(first_blocked) = first_blocked else { return false };

        // The store has responded, and we're now just waiting. Reset the backoff, so that a much
        // later failure doesn't continue it.
        self.retry.reset();

        // One read serves every acquisition, so poll as often as the most demanding one requires.
        // Rebuild the schedule if an arrival or departure has changed that policy.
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

    /// Schedules the next poll no later than `time`, if any acquisition is polling.
    pub(super) fn poll_by(&mut self, time: BootTime) {
        if let Some(polls) = &mut self.polls {
            polls.poll_by(time);
        }
    }

    /// Called when the acquisitions poll the record, which makes cached ticket states outdated.
    pub(super) fn on_poll(&mut self, snapshot: &Snapshot, now: BootTime) {
        self.polled_at = now;
        self.ticket_cache.on_poll(snapshot, now);
    }

    /// Makes every acquisition read the record before deciding again.
    ///
    /// This takes a new operation id, and only requests sent from now on are newer than that id. A
    /// read that is already in flight therefore doesn't count.
    fn require_read(&mut self, outbox: &mut Outbox) {
        self.must_read_after = Some(outbox.next_op());
    }

    // Responses

    /// Passes a new snapshot to each acquisition, which checks what happened to its writes and its
    /// ticket. `requested` is when the snapshot's request was sent.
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

    /// Called when a write is acknowledged. That shows the store is working, so it resets every
    /// acquisition's failure streak, including those that weren't in the write.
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

    /// Called when a write for leases, sent at `start`, has been applied.
    pub(super) fn on_leases_written(&mut self, start: RequestStart) {
        for acquire in &mut self.pending {
            acquire.on_leases_written(start);
        }
    }

    /// Called when any write by this process conflicts. The write was based on `snapshot`, and
    /// `winner` is the record found instead.
    pub(super) fn on_any_write_conflict(&mut self, snapshot: &Snapshot, winner: &Record) {
        for acquire in &mut self.pending {
            acquire.on_any_write_conflict(snapshot, winner);
        }
    }

    /// Called when a write for acquisitions conflicts with another process's write.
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

        // Usually the winner now holds the lock, and we start waiting. But acquisitions that still
        // fit retry immediately, and could keep losing in lockstep forever. So from the second
        // conflict on, they back off for a random time and then read again.
        let conflicts = self.retry.on_conflict();
        if conflicts >= 2 && !self.pending.iter().all(|it| it.must_report_busy(cx.now.boot)) {
            let pause = RETRYING.pause(conflicts - 2, cx.env.rng());
            let is_too_long = |it: &PendingAcquire| it.request().wait.is_over(cx.after(pause));
            let would_outlast_a_wait = self.pending.iter().any(is_too_long);
            self.retry
                .back_off(if would_outlast_a_wait { shortened(pause, cx) } else { pause }, cx);
            self.require_read(outbox);
        }
    }

    /// Called when `write` conflicted or was refused. The first acquisition in that write joins the
    /// queue, and the rest wait behind it.
    ///
    /// A store responds with 429 or 503 if one object is written too often. If every contender
    /// treated that as an outage and retried, their writes would stop the holder from releasing.
    pub(super) fn join_queue_after(&mut self, write: &PendingWrite) {
        let took_part = |acquire: &&mut PendingAcquire| {
            write.mutation_for(acquire.id()) == Some(Mutation::Acquire)
        };
        if let Some(acquire) = self.pending.iter_mut().find(took_part) {
            let (waiter, request) = acquire.waiter_mut();
            waiter.join(request);
        }
    }

    /// Returns `true` if just one of several acquisitions in `write` may have caused `error`, for
    /// example with an oversized payload. Each acquisition then writes alone, and the caller
    /// shouldn't fail any yet. See [`RetryState::disable_batching_after`].
    pub(super) fn disable_batching_after(&mut self, write: &PendingWrite, error: &Error) -> bool {
        self.retry.disable_batching_after(write, error)
    }

    /// Backs off after a failed request, and returns the acquisitions that must fail with `error`.
    /// They are in descending index order, so the caller can remove them one by one.
    pub(super) fn on_request_failed(
        &mut self,
        error: &Error,
        sent_for: SentFor<'_>,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) -> Vec<GivingUp> {
        debug_assert!(!self.is_empty(), "a backoff for nobody would delay the next caller");
        let retry_at = self.back_off_after(error, cx);
        // A failed write may still have been applied, and the snapshot ages during the backoff.
        self.require_read(outbox);

        let mut giving_up = Vec::new();
        for (index, acquire) in self.pending.iter_mut().enumerate().rev() {
            let is_own_request = sent_for.includes(acquire);
            let streak = acquire.on_request_failed(error, cx.now.boot);
            let should_fail = if error.is_transient() {
                // An outage affects every acquisition, and each has its own limit for tolerating
                // it.
                streak.is_too_long_for(acquire.request(), retry_at, cx.now.boot)
            } else {
                // Retrying won't help the acquisitions that the request was sent for. The rest may
                // not have the same problem, so they get a request of their own.
                is_own_request
            };
            if should_fail {
                giving_up.push(GivingUp { index, streak, retry_at });
            }
        }
        giving_up
    }

    /// Counts a failure and starts a backoff. Returns when the backoff ends.
    ///
    /// A caller fails immediately if no attempt is left before its deadline. With a steady stream
    /// of callers, the shared backoff quickly reaches its cap and would fail them long before their
    /// timeouts, so we shorten it for them.
    ///
    /// We don't shorten it if the store is throttling. Extra requests would prolong the throttling,
    /// and use up the few writes that holders need for their renewals.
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

    /// Whether to warn now that acquisitions are retrying through an outage.
    ///
    /// Returns `true` once per outage, to avoid flooding the log. No warning is needed if every
    /// acquisition has given up, because their callers got the error.
    pub(super) fn take_outage_report(&mut self, error: &Error) -> bool {
        let due_at =
            if is_throttled(error) { THROTTLED_FAILURES_TO_REPORT } else { MAX_TRY_FAILURES };
        !self.is_empty() && self.retry.take_report_after(due_at)
    }

    /// Keeps cached ticket states from expiring until the decision that needs this query resumes.
    /// Otherwise, on a slow store, we could cycle through the same tickets forever.
    pub(super) fn on_query_sent(&mut self) {
        self.ticket_cache.on_query_sent();
    }

    /// Caches a ticket's state for the next decisions.
    pub(super) fn on_ticket_checked(&mut self, ticket: HolderId, state: TicketState) {
        self.ticket_cache.insert(ticket, state);
    }

    /// Called when the store passes a check that started at `began`, possibly many seconds ago.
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

        // A new record starts its tokens from the store's time in the response that found it
        // absent. That time is old by now, so read again. A ticket needs no initial token.
        let needs_token = |acquire: &PendingAcquire| acquire.request().kind != Kind::Ticket;
        if snapshot.record().is_none() && self.pending.iter().any(needs_token) {
            self.require_read(outbox);
        }
    }

    /// Called when ticket `id` could not be created. Clears the ticket from its acquisition and
    /// returns that acquisition's id, or `None` if the acquisition has already ended.
    pub(super) fn on_ticket_failed(&mut self, id: HolderId) -> Option<OpId> {
        let acquire = self.pending.iter_mut().find(|acquire| acquire.ticket_id() == Some(id))?;
        acquire.on_ticket_failed();
        Some(acquire.op())
    }
}

/// Returns `pause` if it's within [`BRIEF_BACKOFF`], or else a random pause that is.
fn shortened(pause: Duration, cx: &Context<'_>) -> Duration {
    let brief = BRIEF_BACKOFF.max(cx.env.store().round_trip * BRIEF_BACKOFF_ROUND_TRIPS);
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
