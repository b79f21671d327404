//! Decides what this process does next with one record.
//!
//! A [`RecordMachine`] holds all that the process knows of the record, holds in it and wants from
//! it. It performs no I/O and reads no clock. The driver gives it inputs, such as
//! [`acquire`](RecordMachine::acquire) or [`handle_response`](RecordMachine::handle_response), and
//! then calls [`poll_action`](RecordMachine::poll_action) and
//! [`take_events`](RecordMachine::take_events) until there is nothing left to do. The model checker
//! does the same, and so explores the code that ships.
//!
//! The machine consists of parts, each with private state in a file or folder of its own. A part
//! may look at another one, but only this file moves things between them:
//!
//! ```text
//!  acquire ─┬─► HandoffQueues ── the lease of a guard that has ended ──┐
//!           │        │ nobody ahead any more                           ▼
//!           │        ▼                                               Leases ──► released
//!           └───► Acquirers ── our entry is in the snapshot ──────────►│
//!                    │ cancelled, failed or restarted                  │ lost under a ticket
//!                    └────────────────► Cleanups ◄─────────────────────┘
//! ```
//!
//! These rules hold throughout:
//!
//! - One write is in flight at a time, and it is a compare-and-swap on the version from which it
//!   was decided (hazard H12).
//! - We never reply to a caller on the basis of a write that we are still preparing, because that
//!   write may fail. What a reply says about the record comes from a version that the store has
//!   returned or acknowledged.
//! - A lease is measured from before its write was sent, and a lost lease is never renewed.
//! - An id that may have left the record is never written again (hazard H2).
//! - A check that the store passes uses up no caller's wait. A failed one does, like any outage, or
//!   a store that never passes could keep a caller far beyond its deadline.

mod acquire;
mod batch;
mod cleanup;
mod context;
mod errors;
mod handoff;
mod in_flight;
mod io;
mod leases;
mod op;
mod others_turn;
mod outbox;
mod queueing;
mod retry;
mod snapshot;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod updates;

use std::sync::Arc;
use std::time::Duration;

use crate::lease::{DEFAULT_REQUEST_TIMEOUT, LeaseConfig, LeaseOp, ReleaseKind, ReleaseOutcome};
use crate::machine::acquire::{
    Acquirers, Earlier, Next, Resolution, Round, SentFor, View, Withdrawn,
};
use crate::machine::batch::{Mutation, WriteBatch};
use crate::machine::cleanup::Cleanups;
pub use crate::machine::context::NEVER;
pub use crate::machine::context::{Context, Environment, StoreProfile};
use crate::machine::errors::queue_failed;
pub use crate::machine::errors::{limit_mismatch, too_many_conflicts, unreadable, wrong_kind};
use crate::machine::handoff::HandoffQueues;
use crate::machine::in_flight::{
    InFlight, PendingQuery, PendingWrite, ReadMode, RequestStart, Requester, WriteSource,
};
pub use crate::machine::io::{
    AcquireRequest, Action, Event, Grant, Query, QueryResult, Reply, Response, Role,
    TicketLiveness, TicketState, Update, Wait, Write,
};
use crate::machine::leases::{HeldLease, Leases, UnacknowledgedWrite};
pub use crate::machine::op::OpId;
use crate::machine::others_turn::{OthersTurn, TurnPace};
use crate::machine::outbox::Outbox;
use crate::machine::queueing::{OwnTickets, Priority, Queue, Writer};
pub use crate::machine::retry::MAX_CONFLICTS;
use crate::machine::retry::RetryState;
pub use crate::machine::snapshot::Snapshot;
use crate::machine::updates::{UpdateRequest, Updates};
use crate::protocol::admission::queue::note_crowd;
use crate::protocol::late_creation::MAX_DELAY;
use crate::record::{HolderEntry, Kind, Mode, Record, Ticket};
use crate::storage::{Read, RetryPolicy, WriteOutcome};
use crate::types::backoff::THROTTLING_RETRY_TIMEOUT;
use crate::types::error::{Error, Result};
use crate::types::holder::{HolderId, Nonce};
use crate::types::time::BootTime;

/// How often the driver sends the write of an update while it gets no clear answer. More attempts
/// outlast a longer fault of the store, but its caller hears of the failure later.
const UPDATE_ATTEMPTS: u32 = 5;

/// For how long acquisitions wait for a release of their process whose write fails. That is enough for a
/// few retries on S3. The release itself goes on for up to a TTL, which would break their timeouts.
const RELEASE_PATIENCE: Duration = Duration::from_secs(1);

/// The state machine of one record in one process.
#[derive(Clone, Debug, Default)]
pub struct RecordMachine {
    /// The lock's name, for errors.
    name: Arc<str>,
    snapshot: Snapshot,
    in_flight: InFlight,
    handoff: HandoffQueues,
    acquirers: Acquirers,
    /// What we know of the lock's queue. Acquisitions wait by it, and releases admit waiters from
    /// it.
    queue: Queue,
    /// The tickets that acquisitions, leases and `priority` use.
    tickets: OwnTickets,
    priority: Priority,
    leases: Leases,
    cleanups: Cleanups,
    /// The backoff of leases and cleanups, which share their writes.
    lease_retry: RetryState,
    updates: Updates,
    others_turn: OthersTurn,
    turn_pace: TurnPace,
    outbox: Outbox,
}

// What callers and guards ask for. None of these sends anything: `poll_action` does that
// afterwards.
impl RecordMachine {
    /// The machine for a record about which nothing is known. Errors call it `name`.
    pub fn new(name: Arc<str>) -> Self {
        Self { name, ..Self::default() }
    }

    /// Begins an acquisition. An [`Event::Reply`] with the returned id ends it.
    pub fn acquire(&mut self, request: AcquireRequest, cx: &Context<'_>) -> OpId {
        let op = self.outbox.next_op();

        // A ticket's name is a fresh random id, so we know that its record does not exist.
        if request.kind == Kind::Ticket {
            self.snapshot.skip_first_read();
        }

        // A request that cannot hand off, such as a fair lock or a quorum's vote, must get its
        // token from the store. A caller that does not wait needs the store's answer now. Any other
        // waits in memory if a predecessor will pass the lease to it, which saves its requests. It
        // also goes behind those who already wait while they have no predecessor for a moment, or
        // it would overtake them.
        let waits_for_handoff = request.can_hand_off()
            && request.wait != Wait::Try
            && (self.handoff.has_waiters(&request.config) || self.has_predecessor(&request.config));
        if waits_for_handoff {
            self.handoff.enqueue(op, request);
        } else {
            self.acquirers.insert(op, request, &mut self.outbox, cx);
        }
        op
    }

    /// Ends an acquisition whose caller has gone, without a reply. What it has written is undone.
    pub fn cancel(&mut self, op: OpId, cx: &Context<'_>) {
        match self.acquirers.index_of(op) {
            Some(index) => {
                self.withdraw(index, cx);
            }
            // It waits in a hand-off queue and has written nothing, or has been answered already.
            None => self.handoff.cancel(op),
        }
    }

    /// Begins an operation of `guard`, and returns its id. `None` if the guard has no lease any
    /// more.
    pub fn submit(&mut self, guard: OpId, op: LeaseOp) -> Option<OpId> {
        let id = self.leases.submit(guard, op, &mut self.outbox)?;
        // Somebody is waiting for this, and should not have to because an earlier write has failed.
        self.lease_retry.cancel_backoff();
        Some(id)
    }

    /// Begins the release of `guard`, and returns its id. `None` if the guard has no lease any
    /// more.
    ///
    /// The guard must have stopped trusting its lease, since the next holder may start at any
    /// moment.
    pub fn release(&mut self, guard: OpId, kind: ReleaseKind) -> Option<OpId> {
        let id = self.leases.begin_release(guard, kind, &mut self.outbox)?;
        // As in `submit`.
        self.lease_retry.cancel_backoff();
        Some(id)
    }

    /// Forgets the lease of `guard` and leaves its entry in the record, for another process to
    /// resume.
    pub fn detach(&mut self, guard: OpId) {
        self.leases.detach(guard, &mut self.outbox);
    }

    /// Grants `request` a lease that some process has detached. The caller has just renewed its
    /// `entry` by an update, which was sent after `request.since`.
    pub fn resume(&mut self, request: AcquireRequest, entry: &HolderEntry) -> OpId {
        let op = self.outbox.next_op();
        let lease = HeldLease::new(op, Arc::clone(&request.config), entry, request.since);

        // A guard reports the renewals that it has made itself, not those of earlier processes.
        let grant = Grant { renewals: 0, ..lease.grant(request, entry.token, None) };
        self.outbox.reply(op, Ok(Reply::Granted(grant)));
        self.leases.insert(lease);

        // Since that update, another task may have resumed or released the same lease. The snapshot
        // would show it, and the new guard must then be lost from the start. An unknown snapshot
        // has no record, and the lease would take that for a deletion.
        if !self.snapshot.is_unknown() {
            self.leases.on_snapshot(&self.snapshot, &mut self.outbox);
        }
        op
    }

    /// Begins a change of the record that needs no lease. [`Environment::apply_update`] is asked
    /// for the change itself, and an [`Event::Reply`] with the returned id ends it.
    pub fn update(&mut self, update: Update) -> OpId {
        let op = self.outbox.next_op();
        self.updates.push(op, update);
        op
    }

    /// Ends the pause before the next poll, as its timer would. The model checker calls this to try
    /// a poll at every moment, because its clocks only advance in a few large steps.
    pub fn poll_now(&mut self, now: BootTime) {
        self.acquirers.poll_by(now);
    }
}

// What comes out, and the choice of the next request.
impl RecordMachine {
    /// Takes the events for callers and guards. Deliver them before the next call of `poll_action`,
    /// because that asks the guards whether they still trust their leases.
    pub fn take_events(&mut self) -> Vec<Event> {
        self.outbox.take_events()
    }

    /// The next I/O to perform. Call this after every input, and at [`Context::poll_timeout`],
    /// until it returns `None`.
    pub fn poll_action(&mut self, cx: &mut Context<'_>) -> Option<Action> {
        cx.clear_timeout();
        self.advance(cx);

        // The outcome of the write in flight replaces the snapshot, so nothing can be decided
        // before. A release that waits for its listing holds back all other requests too, for at
        // most a second. Background actions, such as that listing, do not touch the record
        // and still go out.
        if self.in_flight.is_writing() || self.poll_release_awaits_listing(cx) {
            return self.outbox.pop_background_action();
        }

        // Updates and acquisitions cannot use their turn while a read is in flight, and keep it until
        // then. A renewal that is due still goes first, because their write may stall for longer than
        // the lease can wait.
        if self.others_turn != OthersTurn::Over
            && !self.in_flight.is_reading()
            && !self.leases.poll_renewal_is_due(cx)
        {
            let turn = std::mem::take(&mut self.others_turn);
            if let Some(action) = self.poll_updates_and_acquirers(turn, cx) {
                return Some(action);
            }
        }

        // A renewal or a release does not wait for a read or a query, which may hang for longer
        // than the lease lasts.
        if let Some(action) = self.poll_leases(cx) {
            // A guard may repeat its operation at once, so the others get a turn even if this request
            // fails. A renewal or a release that conflicts has to be retried first, so after those they
            // get one only from `on_leases_write_finished`.
            self.others_turn =
                if self.leases.has_ops() { OthersTurn::FirstRound } else { OthersTurn::Over };
            return Some(action);
        }

        if let Some(action) = self.poll_updates_and_acquirers(OthersTurn::Over, cx) {
            return Some(action);
        }
        self.outbox.pop_background_action()
    }

    /// Makes all transitions that need no request.
    ///
    /// Leases come first, so that one which is lost is never handed off. The queues come last,
    /// because the first two steps may have removed their predecessors.
    fn advance(&mut self, cx: &mut Context<'_>) {
        // Backwards, because a lease may be removed. Each cleanup is stored at once: asking the
        // next guard about a loss runs the user's clock, and a panic there must not lose it (hazard
        // H31).
        for index in (0..self.leases.len()).rev() {
            let outbox = &mut self.outbox;
            let cleanup = self.leases.advance(index, &self.snapshot, &self.in_flight, outbox, cx);
            self.cleanups.extend(cleanup);
        }

        self.resolve_acquisitions(cx);

        for index in 0..self.leases.len() {
            if self.leases.get_mut(index).is_vacated() {
                self.hand_off_or_release(index, cx);
            }
        }
        self.promote_local_waiters(cx);
        if self.priority.has_streak() && !self.in_flight.is_writing() {
            let has_entry_to_write = self.poll_has_entry_to_write(cx);
            self.priority.advance(has_entry_to_write, &self.snapshot, &self.tickets, cx);
        }
        self.advance_tickets();
    }

    /// Closes the tickets that nothing uses any more, and removes those of the dead.
    fn advance_tickets(&mut self) {
        if !self.tickets.is_empty() {
            // A lease that was lost may forbid the deletion of a ticket, so its news goes first.
            self.pass_on_ticket_ends();
            self.leases.release_by_deletion(
                &self.snapshot,
                &self.in_flight,
                &self.tickets,
                |id| self.acquirers.uses_ticket(id),
                &mut self.outbox,
            );
            self.pass_on_ticket_ends();
            // A renewal that was in flight when its lease was lost may move the entry off its ticket.
            let expects_news = !self.leases.is_empty() || self.in_flight.is_writing();
            self.tickets.delete_expiring(self.snapshot.record(), expects_news);

            let is_used = |id| {
                self.acquirers.uses_ticket(id)
                    || self.leases.uses_ticket(id)
                    || self.priority.uses_ticket(id)
            };
            for id in self.tickets.close_unused(is_used, &mut self.outbox) {
                self.queue.on_ticket_ended(id);
            }
        }

        if !self.in_flight.is_writing() {
            self.queue.remove_dead(&self.snapshot, DEFAULT_REQUEST_TIMEOUT, &mut self.outbox);
            if !self.has_participants() {
                self.queue.on_idle();
            }
        }
    }

    /// Whether this process holds the lock, contends for it, or has yet to remove an entry.
    fn has_participants(&self) -> bool {
        !(self.acquirers.is_empty() && self.leases.is_empty() && self.cleanups.is_empty())
    }

    /// Returns whether an entry of ours has to be renewed, changed, activated or removed, which no other
    /// process can do for us. Otherwise this sets the timer for the next renewal.
    fn poll_has_entry_to_write(&self, cx: &mut Context<'_>) -> bool {
        let has_other_entry = |record| {
            self.cleanups.has_any_entry_in(record) || self.acquirers.has_any_entry_in(record)
        };
        self.leases.poll_may_need_write(cx) || self.snapshot.record().is_some_and(has_other_entry)
    }

    fn pass_on_ticket_ends(&mut self) {
        for (id, end) in self.leases.take_ticket_ends() {
            self.tickets.on_lease_ended(id, end);
        }
    }

    /// Returns whether a release is held back for a listing of the queue, and then sets the timer.
    ///
    /// With a listing, the release also admits the next waiter. Otherwise the lock would be free
    /// until that waiter polls, and a newcomer could take it first. The first waiter lists for the
    /// same reason when it gives up: without `wanted_since`, newcomers would pass those who came
    /// after it.
    fn poll_release_awaits_listing(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(record) = self.snapshot.record() else { return false };
        // Waiters do not set `wanted_since` at once if the holder has come from the queue itself.
        let is_wanted = record.wanted_since.is_some() || self.queue.has_seen_waiters();
        let expects_waiters = |lease: &HeldLease| is_wanted || lease.is_leaving_ticket();

        // A release whose write has failed has lost enough time already. So has one that keeps
        // conflicting, but its first conflict is usually with a waiter that sets `wanted_since`.
        let may_list = record.kind.has_queue()
            && self.queue.is_usable(cx.now.boot)
            && self.lease_retry.failures() == 0
            && self.lease_retry.conflicts() <= 1;
        let needs_listing = self.leases.due_for_release().any(expects_waiters)
            || self.cleanups.clears_wanted_since(record);
        if !may_list || !needs_listing {
            self.queue.end_release_wait();
            return false;
        }
        self.queue.poll_release_waits(&self.snapshot, self.request_timeout(), &mut self.outbox, cx)
    }

    /// One write with all that is due for leases and cleanups, or else what they need to know
    /// first.
    fn poll_leases(&mut self, cx: &mut Context<'_>) -> Option<Action> {
        self.cleanups.advance(&self.snapshot, &self.in_flight, &self.lease_retry, cx);
        if self.leases.is_empty() && self.cleanups.is_empty() {
            // The next lease should not inherit the failures of one that is gone.
            self.lease_retry.reset();
            return None;
        }
        // We are backing off after a failure. Without that we would hammer a store that is in
        // trouble.
        if !self.lease_retry.poll_ready(cx) {
            return None;
        }

        let mut batch = WriteBatch::default();
        let lease_read =
            self.leases.add_to_batch(&mut batch, &self.snapshot, &self.lease_retry, cx);
        // A write is due, but we have no record from which to compute it.
        if lease_read == Some(ReadMode::Full) {
            return self.send_read(ReadMode::Full, cx);
        }
        let cleanups_need_read = self.cleanups.add_to_batch(&mut batch, &self.snapshot, cx);

        // A write also brings a new snapshot, so those who wanted a read are served by it too.
        if let Some(write) = self.send_write(WriteSource::Leases, batch, cx) {
            return Some(write);
        }
        // A guard wants proof that its entry is still there, or a cleanup has no snapshot.
        if lease_read.is_some() || cleanups_need_read {
            return self.send_read(ReadMode::IfChanged, cx);
        }
        // A creation of ours has timed out and may still arrive, with an entry that nobody wants.
        // The cleanup forestalls it by creating a free record, which needs an initial token. Only
        // one query may be in flight, and the response to the current one brings us back here.
        if self.cleanups.need_initial_token(&self.snapshot, &self.in_flight)
            && !self.in_flight.is_querying()
        {
            return Some(self.send_query(Requester::Cleanup, Query::InitialToken(None), cx));
        }
        None
    }

    /// The next request of an update, or else of the acquisitions. They only decide once no update is
    /// left, since an update always has a read or a write to send until it is answered.
    fn poll_updates_and_acquirers(
        &mut self,
        turn: OthersTurn,
        cx: &mut Context<'_>,
    ) -> Option<Action> {
        // A write would make us discard the response to the read in flight, and a second read is
        // not allowed. Unlike a renewal, updates and acquisitions can afford to wait for that
        // response.
        if self.in_flight.is_reading() {
            return None;
        }

        match self.updates.poll_request(&self.snapshot, &mut self.outbox, cx) {
            Some(UpdateRequest::Read(mode)) => self.send_read(mode, cx),
            Some(UpdateRequest::Write(batch)) => self.send_write(WriteSource::Update, batch, cx),
            None => self.poll_acquirers(turn, cx),
        }
    }

    /// Lets the acquisitions decide in their order of arrival. The result is one write for all that
    /// can acquire, or else the read or query that the first of them needs, or else a
    /// poll.
    fn poll_acquirers(&mut self, turn: OthersTurn, cx: &mut Context<'_>) -> Option<Action> {
        // Nobody decides if there is no acquisition, or while they wait for a query or back off.
        if !self.acquirers.begin_round(&self.snapshot, &self.in_flight, cx) {
            return None;
        }

        let expects_release = self.poll_expects_release(cx);
        let mut batch = WriteBatch::default();
        let mut first_blocked = None;
        let mut earlier = Earlier::Nobody;
        let mut index = 0;
        // The batch is only ever full if batching is off. After a write that may have been refused
        // for one acquisition's fault, each writes alone, so that only the culprit fails.
        while index < self.acquirers.len() && self.acquirers.has_room_in(&batch) {
            let view = View {
                name: &self.name,
                snapshot: &self.snapshot,
                leases: &self.leases,
                handoff: &self.handoff,
                expects_release,
            };
            let round = Round {
                batch: &mut batch,
                queue: &mut self.queue,
                tickets: &mut self.tickets,
                outbox: &mut self.outbox,
            };
            match self.acquirers.decide(index, earlier, round, &view, cx) {
                // It has changed its own state, and decides again at the same index.
                Next::Retry => {}
                Next::Batched => index += 1,
                // It waits for a response or for a timer of its own. Neither needs a poll.
                Next::Sleep => {
                    if self.acquirers.keeps_its_place(index) {
                        earlier = earlier.max(Earlier::Undecided);
                    }
                    index += 1;
                }
                Next::Blocked(until) => {
                    // The lock is busy, so it needs the polls below. If the holder has died, we can
                    // take over at `until` without waiting for one.
                    cx.wake_at(until);
                    first_blocked.get_or_insert(index);
                    if self.acquirers.keeps_its_place(index) {
                        earlier = Earlier::Blocked;
                    }
                    index += 1;
                }

                // This acquisition has decided on the batch, which the store may yet refuse. It
                // must not be answered from that, so we write what we have and it decides again
                // afterwards.
                Next::Read(_) | Next::Query(..) | Next::Finish(_) if !batch.is_empty() => {
                    self.others_turn = turn.after_unfinished_round();
                    break;
                }

                Next::Read(mode) => return self.send_poll(mode, cx),
                Next::Query(op, query) => {
                    return Some(self.send_query(Requester::Acquire(op), query, cx));
                }
                Next::Finish(reply) => {
                    self.finish_acquisition(index, reply, cx);
                    // Its cleanup, or a local waiter that was behind it, may need a request now,
                    // and this call has already passed them.
                    cx.wake_at(cx.now.boot);
                }
            }
        }

        if let Some(write) = self.send_write(WriteSource::Acquirers, batch, cx) {
            return Some(write);
        }
        // There is nothing to write. If no poll is due yet, this sets the timer for the next.
        if self.acquirers.poll_next_read(first_blocked, cx) {
            return self.send_poll(ReadMode::IfChanged, cx);
        }
        None
    }

    /// Returns whether an entry of ours is about to leave the record. If its write is failing, this sets
    /// the timer for when we stop counting on it.
    fn poll_expects_release(&self, cx: &mut Context<'_>) -> bool {
        if !self.leases.is_releasing() && self.cleanups.is_empty() {
            return false;
        }
        let failing_since = self.lease_retry.first_failed_write();
        failing_since.is_none_or(|since| !cx.poll_deadline(since.plus(RELEASE_PATIENCE)))
    }

    /// Begins a read for the acquisitions. They then look at the holders' tickets again too.
    fn send_poll(&mut self, mode: ReadMode, cx: &Context<'_>) -> Option<Action> {
        self.queue.on_poll();
        self.acquirers.on_poll(&self.snapshot, cx.now.boot);
        self.send_read(mode, cx)
    }

    /// Begins a read, unless one is in flight. That one's response will make us decide again.
    fn send_read(&mut self, mode: ReadMode, cx: &Context<'_>) -> Option<Action> {
        if self.in_flight.is_reading() {
            return None;
        }
        self.in_flight.on_read_sent(self.request_start(cx));

        // In this time the record may have been pruned, and a late copy of its creation may have brought
        // our version back. Only a full read shows that its counter is then too low (hazard H65).
        let may_have_returned = cx.now.boot.since(self.snapshot.last_seen()) >= MAX_DELAY;
        let if_none_match = match mode {
            ReadMode::Full => None,
            ReadMode::IfChanged if may_have_returned => None,
            ReadMode::IfChanged => self.snapshot.version_for_conditional_read().cloned(),
        };

        // A proxy or a captive portal can answer 404 in place of the store. If we believed it, we
        // would drop a valid lease or skip the cleanup of an entry. So when we have something in a
        // record that we know to have existed, we accept only a 404 that looks like the store's
        // (hazard H30). A lease implies that the record has existed. The write of an acquisition
        // does not, since it may have been a creation that never arrived, so there we also ask for
        // a version in the snapshot.
        let may_have_written = !self.cleanups.is_empty() || self.acquirers.may_be_in_record();
        let doubts_bare_404 = !self.leases.is_empty()
            || self.updates.doubt_bare_404()
            || (may_have_written && self.snapshot.version().is_some());

        Some(Action::Read { if_none_match, doubts_bare_404, timeout: self.read_timeout(cx) })
    }

    /// Begins the compare-and-swap of `batch`, unless it is empty.
    fn send_write(
        &mut self,
        source: WriteSource,
        mut batch: WriteBatch,
        cx: &Context<'_>,
    ) -> Option<Action> {
        if let Some(record) = batch.record_mut() {
            self.queue.move_start(record, &self.snapshot, cx);
        }
        if let Some(record) = batch.record_with_new_holders() {
            let unlisted = self.acquirers.first_unlisted(record, &self.queue, &self.snapshot, cx);
            self.queue.admit(record, unlisted, cx);
        }
        let mut batch = batch.finish()?;
        self.queue.end_release_wait();
        note_crowd(&mut batch.record);

        // On S3, equal bytes have equal ETags. Without a new nonce, a record could return to an
        // earlier version, and a stale compare-and-swap would succeed (hazard H3). The nonce is
        // also how we recognise our write when its response is lost (hazard H1).
        batch.record.nonce = Nonce::from_random(cx.env.rng().bits());

        let record: Arc<Record> = batch.record.into();
        let pending = PendingWrite {
            start: self.request_start(cx),
            source,
            record: Arc::clone(&record),
            mutations: batch.mutations,
            takeover: batch.takeover,
        };
        let write = Write {
            // The driver then deletes the record. That of a lock must stay, or its tokens would
            // restart.
            closes_ticket: record.kind == Kind::Ticket && pending.contains(Mutation::Release),
            record,
            expected: self.snapshot.version().cloned(),
            policy: self.retry_policy(source, batch.deadline),
        };

        // We ask for a pause only when we write again, because the last conflict may have ended the need.
        if self.writer_of(&pending).is_some() && self.queue.is_usable(cx.now.boot) {
            // A request gets a sixth of the TTL, so this is the shortest TTL of those who are here.
            let ttl = self.request_timeout() * 6;
            self.priority.open_if_due(ttl, &self.snapshot, &mut self.tickets, &mut self.outbox, cx);
        }

        self.in_flight.on_write_sent(pending);
        Some(Action::Write(write))
    }

    /// Begins a query, whose answer or failure goes to `requester`. The caller has made sure that
    /// no other query is in flight.
    fn send_query(&mut self, requester: Requester, query: Query, cx: &Context<'_>) -> Action {
        let start = self.request_start(cx);
        self.in_flight.on_query_sent(PendingQuery { start, requester, query: query.clone() });
        self.acquirers.on_query_sent();
        Action::Query(query, self.read_timeout(cx))
    }

    /// Dates a request that is sent now: by the clocks, from which a lease is measured, and by the
    /// newest operation, so that its response answers no caller who has come later.
    fn request_start(&self, cx: &Context<'_>) -> RequestStart {
        RequestStart { at: cx.now, last_op: self.outbox.last_op() }
    }

    /// How the driver should send a write of `source`, which is of no use after `deadline`.
    fn retry_policy(&self, source: WriteSource, deadline: BootTime) -> RetryPolicy {
        // A renewal gets the time that its lease allows. Otherwise a waiter with a short TTL could
        // make the renewals of a holder with a long one time out on a slow store. Cleanups without
        // any lease fall back on the common timeout.
        let timeout_of_leases = match source {
            WriteSource::Leases => self.leases.request_timeouts().min(),
            WriteSource::Acquirers | WriteSource::Update => None,
        };
        let request = timeout_of_leases.unwrap_or_else(|| self.request_timeout());

        // Leases and acquisitions retry through the machine, which lets them decide again in
        // between. An update has only this one chance, so the driver repeats it. But the machine is
        // blocked all that time, which we cannot afford if a renewal or an acquisition may need it.
        let is_alone = self.leases.is_empty() && self.acquirers.is_empty();
        let attempts = if source == WriteSource::Update && is_alone { UPDATE_ATTEMPTS } else { 1 };

        // Throttling is worth a short wait even then: no longer than one request may take anyway.
        let throttling_retry_timeout = match source {
            WriteSource::Update if is_alone => THROTTLING_RETRY_TIMEOUT,
            WriteSource::Update => THROTTLING_RETRY_TIMEOUT.min(request),
            WriteSource::Leases | WriteSource::Acquirers => Duration::ZERO,
        };

        RetryPolicy { request, until: deadline, attempts, throttling_retry_timeout }
    }

    /// The timeout of a request. Everybody may have to wait behind it, so the shortest one applies.
    fn request_timeout(&self) -> Duration {
        let timeouts = self
            .leases
            .request_timeouts()
            .chain(self.acquirers.request_timeouts())
            .chain(self.cleanups.request_timeouts())
            .chain(self.updates.request_timeouts());
        timeouts.min().unwrap_or(DEFAULT_REQUEST_TIMEOUT)
    }

    /// The timeout of a read or a query. It is cut short if every acquisition will have given up
    /// before, so that a read which hangs does not keep their callers past their deadlines.
    fn read_timeout(&self, cx: &Context<'_>) -> Duration {
        self.acquirers.shorten_timeout(self.request_timeout(), cx)
    }
}

// Responses.
impl RecordMachine {
    /// Takes the result of an [`Action`].
    pub fn handle_response(&mut self, response: Response, cx: &mut Context<'_>) {
        match response {
            Response::Read(read) => self.on_read_finished(read, cx),
            Response::Write(outcome) => self.on_write_finished(outcome, cx),
            Response::Query(result) => self.on_query_finished(result, cx),
            Response::TicketOpened(id, result) => self.on_ticket_opened(id, result, cx),
            Response::TicketClosed(id, is_deleted) => {
                self.tickets.on_closed(id, is_deleted, &mut self.outbox);
                self.priority.on_ticket_closed(id, &mut self.outbox);
            }
            Response::Tickets(Ok(tickets)) => {
                self.queue.set_round_trip(cx.env.store().round_trip);
                self.queue.on_listed(tickets, &self.snapshot, cx.now.boot);
            }
            Response::Tickets(Err(error)) => {
                let listing = self.queue.on_listing_failed(&error, cx);
                // The queue retries by itself, until the listing is overdue. If the whole store is down,
                // the acquisitions find that out by their own requests.
                if !error.is_transient() {
                    self.on_queue_failed(&error, listing, cx);
                }
            }
        }
    }

    fn on_ticket_opened(&mut self, id: HolderId, result: Result<()>, cx: &Context<'_>) {
        self.tickets.on_opened(id, result.is_ok());
        match result {
            // Waiters that started with us were not in the queue yet when we listed it last. If we
            // all went by such listings, we would all believe that we are first.
            Ok(()) => self.queue.discard_listing(),
            Err(error) => {
                let owner = self.acquirers.on_ticket_failed(id);
                self.queue.on_failure(&error, cx.now.boot);
                self.on_queue_failed(&error, owner, cx);
            }
        }
    }

    /// Backs off after a listing or the creation of a ticket has failed, if anybody waited for it.
    /// It was sent for the acquisitions up to `last_op`, and later ones get a request of their own.
    fn on_queue_failed(&mut self, error: &Error, last_op: Option<OpId>, cx: &Context<'_>) {
        if self.acquirers.awaits_queue() {
            let sent_for = SentFor::QueueUpTo(last_op.unwrap_or_default());
            self.on_acquirers_request_failed(&queue_failed(&self.name, error), sent_for, cx);
        }
    }

    /// Takes what a read has shown of the ticket of a holder or a waiter.
    fn on_ticket_checked(&mut self, ticket: Ticket, state: TicketState) {
        self.acquirers.on_ticket_checked(ticket.id, state);
        if matches!(state, TicketState::Open(_)) {
            return;
        }

        // If a waiter ahead of us has gone, others may have too, and one listing shows them all.
        let waiting = self.queue.listing().map(|listing| listing.waiting()).unwrap_or_default();
        if waiting.iter().any(|listed| listed.ticket.id == ticket.id) {
            self.queue.discard_listing();
        }
        match state {
            TicketState::Ended => self.queue.on_dead_ticket(ticket),
            _ => self.queue.on_ticket_ended(ticket.id),
        }
    }

    /// Makes the record that was read the new snapshot, or lets each part fail those who needed it.
    fn on_read_finished(&mut self, read: Result<Box<Read>>, cx: &Context<'_>) {
        // We discard a read that a write has overtaken. It may show an older record, without our
        // entry, and a holder would conclude that it had lost its lease.
        let Some(start) = self.in_flight.on_read_finished() else { return };
        let error = match read {
            Ok(read) => return self.update_snapshot(start, cx, |old| old.after_read(*read)),
            Err(error) => error,
        };

        self.updates.on_read_failed(start, &error, &self.snapshot, &mut self.outbox);

        // Without a snapshot, and for a cleanup, the same read is due again at once, so we back
        // off. Otherwise the read was a poll or a confirmation, whose failure must not delay
        // renewals.
        if self.snapshot.is_unknown() || !self.cleanups.is_empty() {
            self.lease_retry.on_failure(cx);
        }
        self.leases.on_read_failed(start, &error, &self.snapshot, &mut self.outbox);

        self.on_acquirers_request_failed(&error, SentFor::AllUpTo(start.last_op), cx);
    }

    /// Passes the outcome of the write in flight to the part that has made it. An applied write
    /// becomes the snapshot, and so does the record that was read back after a conflict.
    fn on_write_finished(&mut self, outcome: WriteOutcome, cx: &Context<'_>) {
        // Merely defensive: the driver answers each write once.
        let Some(write) = self.in_flight.on_write_finished() else { return };

        // The store may still apply this write. Unless we remember that, a read without our entry
        // would end its cleanup too early, and the late write would block the lock for nobody. The
        // snapshot cannot change while a write is in flight, so it has the expected version.
        if let WriteOutcome::Unknown(_) = outcome {
            self.in_flight.on_write_ambiguous(self.snapshot.version());
        }
        let may_be_late = self.snapshot.may_have_created_late(&write.record, cx.now);
        // The write may have used the initial token, and a second creation with it could repeat
        // tokens.
        self.snapshot.discard_initial_token();

        self.turn_pace.on_write_finished(write.source, &outcome, cx.now.boot);

        let writer = self.writer_of(&write);
        if let WriteOutcome::Conflict(read) = &outcome
            && let Some(winner) = &read.record
        {
            self.acquirers.on_lost_race(&self.snapshot, winner, cx.now.boot);
        }

        // Leases and acquisitions learn the outcome before they see the new snapshot. Otherwise a
        // lease would not recognise its own renewal in it, or would take its own release for a
        // loss.
        match write.source {
            WriteSource::Leases => self.on_leases_write_finished(&write, &outcome, cx),
            WriteSource::Acquirers => self.on_acquirers_write_finished(&write, &outcome, cx),
            WriteSource::Update => {}
        }

        // An update learns it afterwards, because its reply contains the new snapshot.
        let PendingWrite { start, source, record, .. } = *write;
        let is_update = source == WriteSource::Update;
        match outcome {
            WriteOutcome::Applied(version) => {
                self.update_snapshot(start, cx, |old| {
                    old.after_write(record, version, cx.now.boot)
                });
                if is_update {
                    self.updates.finish_first(Ok(Some(start.at)), &self.snapshot, &mut self.outbox);
                }
                self.priority.on_write_applied(&mut self.outbox);
                // Another record of this name may have come and gone meanwhile, with larger tokens.
                // Only a read tells when ours was created, so we must not grant its entries or
                // write over it before that (hazard H65).
                if may_be_late {
                    self.snapshot.forget();
                }
            }
            // The update stays first in its queue, and is decided again on the record that has won.
            WriteOutcome::Conflict(read) => {
                self.update_snapshot(start, cx, |old| old.after_read(*read));
                // Nobody can pause for a priority ticket before it exists. Its creation may have to
                // wait for the check of the store, and the update must not use up its attempts on that.
                if is_update && !self.priority.is_opening(&self.tickets) {
                    self.updates.on_conflict(&self.name, &self.snapshot, &mut self.outbox);
                }
                if let Some(writer) = writer {
                    self.priority.on_conflict(writer, start.at.boot, cx);
                }
            }
            // Leases and acquisitions retry, but an update ends here. If it was applied after all,
            // deciding it again could make its change twice.
            WriteOutcome::Unknown(error) | WriteOutcome::Failed(error) => {
                if is_update {
                    self.updates.finish_first(Err(error), &self.snapshot, &mut self.outbox);
                }
            }
        }
    }

    /// Who has to win the race for `write`, because no other process can make it for them. `None` for
    /// a contender, which can wait to be admitted, and for a record without a queue.
    fn writer_of(&self, write: &PendingWrite) -> Option<Writer> {
        let record = self.snapshot.record().filter(|record| record.kind.has_queue())?;
        let has_entry = |&(id, _): &(HolderId, Mutation)| {
            record.entry(id).is_some() || self.cleanups.has_entry_in(id, record)
        };
        match write.source {
            WriteSource::Update if self.updates.may_take_priority() => Some(Writer::Operator),
            WriteSource::Update => None,
            // That leaves out a cleanup which only clears `wanted_since`. That is not worth a
            // pause of all.
            WriteSource::Leases | WriteSource::Acquirers => {
                write.mutations.iter().any(has_entry).then_some(Writer::Holder)
            }
        }
    }

    /// Replaces the snapshot by what `next` makes of it, given the response to the request at
    /// `start`, and lets the parts draw their conclusions.
    fn update_snapshot(
        &mut self,
        start: RequestStart,
        cx: &Context<'_>,
        next: impl FnOnce(Snapshot) -> Snapshot,
    ) {
        self.snapshot = next(std::mem::take(&mut self.snapshot));
        self.snapshot.set_position(start.last_op, self.outbox.last_op());
        self.snapshot.set_requested_at(start.at);

        // This comes first, because acquisitions ask whether a write is still ambiguous.
        self.in_flight.on_snapshot(&self.snapshot);
        self.leases.on_snapshot(&self.snapshot, &mut self.outbox);
        self.acquirers.on_snapshot(&self.snapshot, start.at, &self.in_flight, cx);
        self.queue.on_snapshot(&self.snapshot, cx.now.boot);
    }

    /// Takes the outcome of a write of renewals, releases and cleanups. Cleanups need not hear of
    /// a failure, because they see in the next snapshot whether their ids have gone.
    fn on_leases_write_finished(
        &mut self,
        write: &PendingWrite,
        outcome: &WriteOutcome,
        cx: &Context<'_>,
    ) {
        let error = match outcome {
            WriteOutcome::Applied(_) => {
                self.lease_retry.reset();
                self.leases.on_write_applied(write, &mut self.outbox);
                self.cleanups.on_write_applied(write);
                self.acquirers.on_leases_written(write.start);
                if self.turn_pace.is_turn_due(cx.now.boot)
                    && self.leases.can_spare_a_write(cx.now.boot.since(write.start.at.boot))
                {
                    self.others_turn = OthersTurn::FirstRound;
                }
                return;
            }

            // Waiters and other holders write the record too, so a conflict is normal and is tried
            // again at once. Only a run of them counts as a failure, and backs off.
            WriteOutcome::Conflict(_) => {
                let conflicts = self.lease_retry.on_conflict();
                conflicts.is_multiple_of(MAX_CONFLICTS).then(|| too_many_conflicts(&self.name))
            }

            // One lease's change, such as a large payload, may have made the whole record invalid.
            // We then report nothing, and retry with one lease in each write to find the culprit.
            // That is done only once: cleanups are batched even when leases are not, so we could
            // otherwise try the same write for ever without a backoff.
            WriteOutcome::Failed(error) => {
                if !self.lease_retry.is_unbatched()
                    && self.lease_retry.disable_batching_after(write, error)
                {
                    return;
                }
                Some(error.clone())
            }
            WriteOutcome::Unknown(error) => Some(error.clone()),
        };

        // Every outcome that gets here has an error, except for a conflict that is retried at once.
        if error.is_some() {
            self.lease_retry.on_write_failed(write, cx);
        }

        let cleanups = self.leases.on_write_unacknowledged(
            UnacknowledgedWrite { write, outcome, error: error.as_ref() },
            &self.in_flight,
            &mut self.lease_retry,
            &mut self.outbox,
            cx,
        );
        self.cleanups.extend(cleanups);
    }

    /// Takes the outcome of a write for acquisitions. Even an applied write grants
    /// nothing here: `resolve_acquisitions` does that, when it finds the entry in the new snapshot.
    fn on_acquirers_write_finished(
        &mut self,
        write: &PendingWrite,
        outcome: &WriteOutcome,
        cx: &Context<'_>,
    ) {
        // A waiter must not fail just because it could not set `wanted_since`. No backoff is
        // needed either, because it does not try that again before its next poll.
        if write.mutations.iter().all(|(_, mutation)| *mutation == Mutation::SetWantedSince) {
            return;
        }

        match outcome {
            WriteOutcome::Applied(_) => self.acquirers.on_write_applied(write, &mut self.outbox),
            WriteOutcome::Conflict(_) => {
                self.queue.on_poll();
                self.acquirers.on_write_conflict(write, &mut self.outbox, cx);
            }
            WriteOutcome::Failed(error) => {
                // If one acquisition of several may be at fault, each now tries alone and nobody
                // fails yet. Otherwise one caller's oversized payload would fail them all.
                if !self.acquirers.disable_batching_after(write, error) {
                    self.acquirers.join_queue_after(write);
                    self.on_acquirers_request_failed(error, SentFor::Write(write), cx);
                }
            }
            WriteOutcome::Unknown(error) => {
                self.acquirers.join_queue_after(write);
                self.on_acquirers_request_failed(error, SentFor::Write(write), cx);
            }
        }
    }

    /// Stores the answer to a query where the next decision will find it. Whoever has asked is not
    /// resumed from here, but decides again in the next `poll_action`.
    fn on_query_finished(&mut self, result: Result<QueryResult>, cx: &mut Context<'_>) {
        // Merely defensive: the driver answers each query once.
        let Some(query) = self.in_flight.on_query_finished() else { return };
        match result {
            Ok(QueryResult::StoreChecked) => {
                let began = query.start.at.boot;
                self.acquirers.on_store_checked(began, &self.snapshot, &mut self.outbox, cx);
                self.handoff.on_store_checked(began, cx.now.boot);
            }
            Ok(QueryResult::StoreTime(time)) => self.snapshot.on_store_time(time),
            Ok(QueryResult::InitialToken(token)) => self.snapshot.on_initial_token(token),
            Ok(QueryResult::TicketExtended(id)) => self.tickets.on_extended(id),
            Ok(QueryResult::TicketsChecked(states)) => {
                for (ticket, state) in states {
                    self.on_ticket_checked(ticket, state);
                }
            }
            Err(error) => self.on_query_failed(query, &error, cx),
        }
    }

    /// Backs off after a failed query, and fails the acquisitions that cannot go on without it.
    fn on_query_failed(&mut self, failed: PendingQuery, error: &Error, cx: &mut Context<'_>) {
        let op = match failed.requester {
            Requester::Acquire(op) => op,
            // A cleanup has no caller to tell. It asks again, and would do so at once without a
            // backoff.
            Requester::Cleanup => {
                self.lease_retry.on_failure(cx);
                return;
            }
        };

        match failed.query {
            // A store that fails its check fails it for all who were waiting.
            Query::CheckStore => {
                // We promote those whose deadline has passed meanwhile, so that the next line fails them
                // too. Otherwise they would begin another check.
                self.promote_local_waiters(cx);
                self.on_acquirers_request_failed(error, SentFor::AllUpTo(failed.start.last_op), cx);
            }
            // An error that no retry will cure fails only the acquisition that has asked. The
            // others may not need this answer.
            Query::StoreTime
            | Query::InitialToken(_)
            | Query::ExtendTicket(_)
            | Query::CheckTickets { .. } => {
                self.on_acquirers_request_failed(error, SentFor::One(op), cx);
            }
        }
    }

    /// Backs off, and fails the acquisitions for which another attempt is pointless or too late.
    fn on_acquirers_request_failed(
        &mut self,
        error: &Error,
        sent_for: SentFor<'_>,
        cx: &Context<'_>,
    ) {
        // The request was for a lease or an update, or its callers have gone. A backoff would then
        // only be inherited by the next caller.
        if self.acquirers.is_empty() {
            return;
        }

        for failed in self.acquirers.on_request_failed(error, sent_for, &mut self.outbox, cx) {
            // Those who wait behind it for a hand-off have sat through the same outage, and fail
            // too if it has exhausted their own patience. Otherwise each in turn would begin to
            // count anew. An error that is not transient may be this acquisition's own fault, so
            // then the next one tries for itself.
            let gives_up = |request: &AcquireRequest| {
                error.is_transient()
                    && failed.streak.is_too_long_for(request, failed.retry_at, cx.now.boot)
            };
            for waiter in self.handoff.take_failed(self.acquirers.request(failed.index), gives_up) {
                self.outbox.reply(waiter.op, Err(error.clone()));
            }
            self.finish_acquisition(failed.index, Err(error.clone()), cx);
        }

        // This is true once in each outage, so that waiting callers leave a warning but no flood.
        if self.acquirers.take_outage_report(error) {
            self.outbox.emit(Event::Outage(error.clone()));
        }
    }
}

// Moves between the parts.
impl RecordMachine {
    /// Grants, restarts or fails every acquisition whose fate is clear without another request.
    fn resolve_acquisitions(&mut self, cx: &mut Context<'_>) {
        let record = self.snapshot.shared_record().cloned();

        // Every arm but the first takes the acquisition at `index` out of the list. A restart puts
        // it back in the same place with fresh state, so the next iteration looks at it again.
        let mut index = 0;
        while let Some(acquire) = self.acquirers.get(index) {
            let Self { name, in_flight, tickets, queue, .. } = &*self;
            match acquire.resolve(name, record.as_deref(), in_flight, tickets, queue, cx) {
                // It needs another request or more time, which `poll_acquirers` sees to.
                Resolution::Undecided => index += 1,
                // Its entry is in the snapshot and fit for use. `grant` also answers the caller.
                Resolution::Granted(own) => {
                    let lease = self.acquirers.grant(index, own, &mut self.outbox, cx);
                    self.leases.insert(lease);
                }
                // Its id is of no more use: it has lost or given up its ticket, or its entry
                // was broken or outdated before it had a guard.
                Resolution::Restart => self.restart_with_new_id(index, cx),
                Resolution::Beaten => {
                    let busy = Reply::Busy(self.snapshot.clone().into(), Some(cx.now.boot));
                    self.finish_acquisition(index, Ok(busy), cx);
                }
                // A request hangs for too long.
                Resolution::Failed(error) => self.finish_acquisition(index, Err(error), cx),
            }
        }

        self.acquirers.reset_if_empty();
    }

    /// Takes an acquisition out of the contest, and arranges for whatever it has written to be
    /// undone. Returns its id and its request.
    fn withdraw(&mut self, index: usize, cx: &Context<'_>) -> (OpId, AcquireRequest) {
        let Withdrawn { op, request, cleanup } =
            self.acquirers.withdraw(index, &self.queue, cx.now.boot);
        self.cleanups.extend(cleanup);
        (op, request)
    }

    /// Ends an acquisition without a guard.
    fn finish_acquisition(&mut self, index: usize, reply: Result<Reply>, cx: &Context<'_>) {
        let (op, _) = self.withdraw(index, cx);
        self.outbox.reply(op, reply);
    }

    /// Withdraws an acquisition from the record and starts it again under a new id.
    ///
    /// We cannot keep the old id, because its cleanup would remove the new entry as well. The
    /// protocol also relies on an entry never returning to a record: that is how a renewal proves
    /// that nobody else held the lock in between (hazards H2, H41).
    fn restart_with_new_id(&mut self, index: usize, cx: &Context<'_>) {
        let cleanup = self.acquirers.restart(index, &self.queue, &mut self.outbox, cx);
        self.cleanups.extend(cleanup);
    }

    /// Whether a lease of ours, or one that we are contending for, will be handed off to waiters
    /// with this config. A lease whose release is failing does not count, since its waiters could
    /// be stuck behind its retries for a whole TTL.
    fn has_predecessor(&self, config: &Arc<LeaseConfig>) -> bool {
        self.leases.will_hand_off_to(config, &self.lease_retry)
            || self.acquirers.will_hand_off_to(config)
    }

    /// Sends those waiters to the store that can no longer expect a hand-off in time.
    fn promote_local_waiters(&mut self, cx: &mut Context<'_>) {
        // During the check of the store they could send nothing, and a pass will move their deadlines.
        if !self.in_flight.is_checking_store() {
            for index in 0..self.handoff.len() {
                let has_predecessor = self.has_predecessor(self.handoff.config(index));
                for waiter in self.handoff.take_contenders(index, has_predecessor, cx) {
                    self.acquirers.insert(waiter.op, waiter.request, &mut self.outbox, cx);
                }
            }
        }
        self.handoff.remove_empty_queues();
    }

    /// Decides what becomes of the lease at `index`, whose guard has ended. If something has to be
    /// written first, the lease stays where it is, and `advance` comes back here after that write.
    fn hand_off_or_release(&mut self, index: usize, cx: &Context<'_>) {
        let lease = self.leases.get_mut(index);
        // There is none if nobody waits, if the lease is at risk or otherwise unfit to pass on, or
        // if we have handed it off for so long that other processes must get their turn.
        let Some(successor) = self.handoff.choose_successor(lease, cx) else {
            lease.release_at_store();
            return;
        };

        // Our own waiters will use the lease or release it, so the old guard's caller can go on now.
        if let Some(op) = lease.take_release_op() {
            self.outbox.reply(op, Ok(Reply::Released(ReleaseOutcome::Released)));
        }

        // The next guard begins only after the last write of this one, or the old guard's payload
        // could overwrite the new one's.
        if lease.has_unwritten_ops() {
            return;
        }

        // The next guard needs a token that an acknowledged write has reserved. Any other would be
        // issued again by the next acquisition at the store (hazard H28).
        if successor.needs_tokens {
            lease.reserve_tokens(self.handoff.tokens_needed());
            return;
        }

        // There is only a successor if a task waits, so `pop_first` always finds it.
        if let Some(waiter) = self.handoff.pop_first(lease.config()) {
            self.outbox.emit(Event::Ended(lease.guard()));
            lease.hand_off(waiter.op, waiter.request, successor.batch, &mut self.outbox);
        }
    }
}

// Questions of the driver.
impl RecordMachine {
    /// The latest version of the record that this machine has seen.
    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Whether a caller contends for a lease at the store, and will give up at a deadline.
    pub fn has_wait_with_deadline(&self) -> bool {
        self.acquirers.has_deadline()
    }

    /// Whether a caller is waiting for a lease.
    pub fn has_acquisitions(&self) -> bool {
        !self.acquirers.is_empty() || !self.handoff.is_empty()
    }

    /// Whether a shutdown has to wait for this machine: a write is in flight or due, without which
    /// an update would be lost or the lock would stay taken.
    pub fn has_unflushed_writes(&self) -> bool {
        self.in_flight.is_writing() || !self.updates.is_empty() || self.is_giving_back()
    }

    /// Whether an entry or a ticket that nobody uses any more has yet to leave the store. A priority
    /// ticket always counts, because it is only needed for a moment.
    pub fn is_giving_back(&self) -> bool {
        !self.cleanups.is_empty()
            || self.leases.is_releasing()
            || self.unused_tickets().next().is_some()
    }

    /// Our tickets that no acquisition or lease uses, and that have yet to leave the store.
    pub fn unused_tickets(&self) -> impl Iterator<Item = HolderId> {
        let is_used = |id| self.acquirers.uses_ticket(id) || self.leases.uses_ticket(id);
        self.tickets.ids().filter(move |&id| !is_used(id))
    }

    /// Whether to find out that we may delete tickets before we create this one.
    ///
    /// Readers and permits that have room are spared that request. They keep nobody waiting yet, and
    /// a thousand of them at once would use up the writes that a bucket allows in a second.
    pub fn should_test_deletion(&self, ticket: &Ticket) -> bool {
        let record = self.snapshot.record();
        let has_room = record.is_none_or(|record| record.has_room(ticket.mode, ticket.permits));
        ticket.mode == Mode::Exclusive || !has_room
    }

    /// Whether this is one of our tickets, or one that a lease of ours is still under.
    pub fn uses_ticket(&self, ticket: HolderId) -> bool {
        self.tickets.contains(ticket) || self.leases.has_lease_under(ticket)
    }

    /// Whether a lease may still need a renewal. Its requests then go before those of other
    /// records.
    pub fn has_lease_in_use(&self) -> bool {
        self.leases.is_any_in_use()
    }

    /// Whether the newest acquisition, `op`, has joined a hand-off queue behind another waiter. It
    /// then changes nothing about what the machine does next.
    pub fn is_queued_behind_another(&self, op: OpId) -> bool {
        self.handoff.is_queued_behind_another(op)
    }
}
