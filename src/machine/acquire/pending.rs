//! One acquisition that contends at the store, from its first read until it is granted or ends.
//!
//! What matters most for safety is whether the record may contain its id. From its first write on
//! it may, even if that write seems to have failed. That has three consequences:
//!
//! - The entry can appear at any time, by that write or because a release admits our ticket. A
//!   lease is then measured from before the write, since contenders may have been counting from
//!   there.
//! - If the acquisition ends without a guard, a [`Cleanup`] has to remove the id.
//! - Once the id is not in the record and can no longer arrive there, it is never written again.
//!
//! ```text
//!  NeverSent ── we write an entry or a ticket ──► MaybeInRecord ── entry is ready ──► granted
//!      ▲                                              │
//!      └── new id: the old one is not in the record ──┘
//!          and cannot arrive, or has to be given up
//! ```

use std::sync::Arc;
use std::time::Duration;

use crate::lease::guard::lost;
use crate::lease::state::LossReason;
use crate::machine::acquire::outage::{FailureStreak, tolerated_outage};
use crate::machine::cleanup::Cleanup;
use crate::machine::context::Context;
use crate::machine::in_flight::InFlight;
use crate::machine::io::{AcquireRequest, Reply, Wait};
use crate::machine::leases::HeldLease;
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::machine::queueing::Waiter;
use crate::protocol::expiry::until_first_renewal;
use crate::record::{HolderEntry, Record};
use crate::types::error::{Error, ErrorKind};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading};

#[derive(Clone, Debug)]
pub(super) struct PendingAcquire {
    op: OpId,
    request: AcquireRequest,
    /// The point among the operations at which it began to contend. Older responses do not answer
    /// it. It is a fresh id each time, also after a wait for a hand-off or a restart. Only a
    /// quorum's vote has `OpId::FIRST`, so that the snapshot of its pre-vote may answer it.
    started_op: OpId,
    /// The session of its ticket and entry: the caller's, or the shared one once that is open.
    session: Option<HolderId>,
    presence: Presence,
    /// The time to its first renewal. It is drawn once, so that every attempt announces the same.
    renews_in: Option<Duration>,
    failures: Option<FailureStreak>,
    waiter: Waiter,
    /// The holder during whose turn we last assumed, without a read, that a session is alive.
    assumed_alive_during: Option<HolderId>,
}

/// Whether the record may contain our id.
#[derive(Clone, Copy, Debug)]
enum Presence {
    NeverSent,
    /// `sent` is a time before every write that may have made our entry as it is now.
    MaybeInRecord {
        sent: ClockReading,
    },
}

/// What the current snapshot means for an acquisition.
pub(in crate::machine) enum Resolution<'r> {
    /// It needs another request, or more time.
    Undecided,
    Granted(OwnEntryInRecord<'r>),
    /// It has to give up its id, and start again under a new one.
    Restart,
    Failed(Error),
}

/// The entry of an acquisition, in a record that the store has returned or acknowledged.
#[derive(Clone, Copy)]
pub(in crate::machine) struct OwnEntryInRecord<'r> {
    pub(super) record: &'r Record,
    entry: &'r HolderEntry,
    valid_from: ClockReading,
}

/// An acquisition that has stopped contending without a guard.
pub(in crate::machine) struct Withdrawn {
    pub(in crate::machine) op: OpId,
    pub(in crate::machine) request: AcquireRequest,
    /// Set if it may have left something in the record.
    pub(in crate::machine) cleanup: Option<Cleanup>,
}

impl PendingAcquire {
    pub(super) fn new(
        op: OpId,
        started_op: OpId,
        request: AcquireRequest,
        cx: &Context<'_>,
    ) -> Self {
        Self {
            op,
            started_op,
            session: request.access.session,
            presence: Presence::NeverSent,
            renews_in: request.config.until_renewal(cx.env.rng()),
            failures: None,
            waiter: Waiter::new(&request),
            assumed_alive_during: None,
            request,
        }
    }

    pub(super) fn op(&self) -> OpId {
        self.op
    }

    pub(super) fn started_op(&self) -> OpId {
        self.started_op
    }

    /// The id that it has, or would have, in the record.
    pub(super) fn id(&self) -> HolderId {
        self.request.id
    }

    pub(super) fn request(&self) -> &AcquireRequest {
        &self.request
    }

    pub(super) fn session(&self) -> Option<HolderId> {
        self.session
    }

    pub(super) fn renews_in(&self) -> Option<Duration> {
        self.renews_in
    }

    pub(super) fn waiter(&self) -> &Waiter {
        &self.waiter
    }

    /// Its state as a waiter, with the request that the rules of queueing look at.
    pub(super) fn waiter_mut(&mut self) -> (&mut Waiter, &AcquireRequest) {
        (&mut self.waiter, &self.request)
    }

    /// Whether our current id has gone out in a write or a ticket object, even one that seems to
    /// have failed. It then needs a cleanup if the acquisition ends without a guard.
    pub(super) fn may_be_in_record(&self) -> bool {
        matches!(self.presence, Presence::MaybeInRecord { .. })
    }

    /// Returns whether the caller has stopped waiting for a holder, and otherwise sets the timer.
    pub(super) fn poll_wait_is_over(&self, cx: &mut Context<'_>) -> bool {
        match self.request.wait {
            Wait::Try => true,
            Wait::Until(deadline) => cx.poll_deadline(deadline),
            Wait::Forever => false,
        }
    }

    /// Whether an entry that came from its ticket has to leave the session before it is used.
    ///
    /// Such a caller has options that need renewals of its own, or has turned queueing off. It only
    /// took a ticket because it would have starved, and expects an ordinary lease all the same.
    pub(super) fn needs_own_lease(&self) -> bool {
        self.request.is_simple_lock() && !self.request.config.queue_on_contention
    }

    /// Adopts the session that this process shares for its tickets. From now on the acquisition
    /// keeps it open, and starts again under a new id if that session is no longer held.
    pub(super) fn on_session_opened(&mut self, session: HolderId) {
        debug_assert!(self.session.is_none(), "a ticket never changes its session");
        self.session = Some(session);
    }

    pub(super) fn assumed_alive_during(&self) -> Option<HolderId> {
        self.assumed_alive_during
    }

    /// Notes that we have skipped the read of a session during the turn of `holder`. We do that
    /// only once in each turn, or we could wait for ever behind waiters that have died.
    pub(super) fn on_assumed_alive(&mut self, holder: HolderId) {
        self.assumed_alive_during = Some(holder);
    }

    /// Notes that a request with our id is about to be sent.
    ///
    /// If there has been one before, its time stays. We may never learn which of them was applied,
    /// and measuring the lease from a later one would let us trust it for longer than contenders
    /// wait.
    pub(super) fn on_id_sent(&mut self, now: ClockReading) {
        if !self.may_be_in_record() {
            self.presence = Presence::MaybeInRecord { sent: now };
        }
    }

    /// The store has acknowledged the write that added or renewed our entry. So we know that it was
    /// this write, and can measure the lease from when it was `sent`.
    pub(super) fn on_entry_written(&mut self, sent: ClockReading) {
        self.presence = Presence::MaybeInRecord { sent };
    }

    /// Counts a failed request, and returns the streak so far.
    pub(super) fn on_request_failed(&mut self, now: BootTime) -> FailureStreak {
        let streak = self.failures.get_or_insert(FailureStreak::starting_at(now));
        streak.on_failure();
        *streak
    }

    /// Notes that the store has been failing since `since`, as another acquisition has found out.
    /// A streak that has begun already keeps its own start and count.
    pub(super) fn on_outage(&mut self, since: BootTime) {
        self.failures.get_or_insert(FailureStreak::starting_at(since));
    }

    /// Ends the streak of failures, so that separate outages during a long wait do not add up to an
    /// error. A conflict counts as an answer too, since it shows that the store works.
    pub(super) fn on_store_answered(&mut self) {
        self.failures = None;
    }

    /// Finds out from a new snapshot what has become of our writes. `record` is `None` if it is
    /// absent or corrupt, and the snapshot before it had arrived at `previous_read`.
    pub(super) fn on_snapshot(
        &mut self,
        record: Option<&Record>,
        previous_read: BootTime,
        in_flight: &InFlight,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) {
        // An id that was never sent cannot be in the record, and need not be replaced below.
        if !self.may_be_in_record() {
            return;
        }
        let id = self.id();

        let entry = record.and_then(|record| record.entry(id));
        // If another process has admitted our ticket, it has dated the entry by its own clock.
        if let Some(entry) = entry {
            self.waiter.on_entry_seen(entry, previous_read, cx);
        }
        // Our id has arrived, so we keep it. A ticket object has done its job, and if it stayed, a
        // holder could copy it in again after our turn.
        if entry.is_some() || record.is_some_and(|record| record.ticket(id).is_some()) {
            self.waiter.withdraw_ticket_object(id, outbox);
            return;
        }

        // The id may still arrive, by a write of ours or because a holder copies in our ticket
        // object. We have to keep it, or we would not recognise the entry as ours. Holders skip an
        // object whose id is in the history, though.
        let is_in_history = record.is_some_and(|record| record.history_entry(id).is_some());
        let may_be_copied_in = self.waiter.has_ticket_object() && !is_in_history;
        if in_flight.has_ambiguous_write() || may_be_copied_in {
            return;
        }

        // Our id is not in the record, but it may have been added and removed between two of our
        // reads. Other processes may remember it, from the history or as an entry whose expiry they
        // are timing, and could mistake a new entry for that old one. We therefore continue under a
        // new id (hazard H2).
        self.waiter.withdraw_ticket_object(id, outbox);
        self.waiter.on_new_id();
        self.request.id = id.next_incarnation(cx.env.rng().bits());
        self.presence = Presence::NeverSent;
    }

    /// Decides whether the fate of this acquisition is clear without another request. `record` is
    /// that of the snapshot, and `name` is the lock's name for an error.
    pub(super) fn resolve<'r>(
        &self,
        name: &str,
        record: Option<&'r Record>,
        in_flight: &InFlight,
        cx: &mut Context<'_>,
    ) -> Resolution<'r> {
        // The write in flight may add or renew this entry, so the snapshot is about to be out of
        // date. Its outcome will bring us back here. We need not watch for a stall either, because
        // the timeout of that write is no longer than our own.
        if in_flight.is_writing_for(self.id()) {
            return Resolution::Undecided;
        }

        // Tickets and entries die with their session. If the caller supplied the session, that is
        // an error for the caller. If we opened it only to queue, we can queue again under another.
        if self.session.is_some_and(|session| !cx.is_session_held(session)) {
            return match self.request.access.session {
                Some(_) => Resolution::Failed(lost(&LossReason::SessionClosed)),
                None => Resolution::Restart,
            };
        }

        // No holder has picked up our ticket object, and our own writes keep failing. The object
        // may be lost, or holders may be skipping it as a stale copy (hazard H46). A new id gets a
        // new object, where the old one could leave us waiting for ever.
        if self.waiter.has_stale_ticket_object() {
            return Resolution::Restart;
        }

        if let Some(own) = self.entry_in(record) {
            // An operator broke the lease before we made a guard for it. No work has run under it,
            // so the caller need not know: we give the entry up and try again.
            if own.record.break_of(self.id()).is_some() {
                return Resolution::Restart;
            }
            // If the entry is not ready, the next decision renews it or checks the store.
            if self.is_ready(own, cx) {
                return Resolution::Granted(own);
            }
        }

        if self.poll_is_stalled(in_flight, cx) {
            let message = format!("the store has not answered a request for {name:?} in time");
            return Resolution::Failed(Error::new(ErrorKind::Unavailable, message));
        }
        Resolution::Undecided
    }

    /// Our entry in `record`, with the time from which its lease is measured. An id that was never
    /// sent has neither. The answer is also `None` while the record lacks our entry, as when we
    /// only have a ticket.
    fn entry_in<'r>(&self, record: Option<&'r Record>) -> Option<OwnEntryInRecord<'r>> {
        let Presence::MaybeInRecord { sent } = self.presence else { return None };
        let record = record?;
        let entry = record.entry(self.id())?;
        Some(OwnEntryInRecord { record, entry, valid_from: sent })
    }

    /// Whether a guard can be made for our entry as it is. If not, we renew the entry first, and
    /// that renewal also puts right whatever else is missing.
    fn is_ready(&self, own: OwnEntryInRecord<'_>, cx: &Context<'_>) -> bool {
        // We may learn of our entry long after it was written. With half of its time gone, the
        // guard would be at risk from the start, or others might have taken over already
        // (hazard H35). An entry without a TTL of its own lasts as long as its session, which
        // `resolve` has checked.
        if let Some(ttl) = own.entry.own_ttl()
            && cx.now.since(own.valid_from) >= until_first_renewal(ttl)
        {
            return false;
        }

        // A ticket carries no payload, so an entry that a release has made from it has set none.
        // The caller would otherwise hold the lock while readers still see the last holder's
        // payload.
        let payload = &self.request.config.payload;
        if payload.is_some() && *payload != own.record.payload {
            return false;
        }

        // The entry is still under the session of its ticket, but the caller expects an ordinary
        // lease with renewals of its own.
        if own.entry.session.is_some() && self.needs_own_lease() {
            return false;
        }

        // We may have trusted a cached check of the store, and this very write may have shown that
        // the bucket has changed since. No guard is made until the store has passed a new one
        // (hazard H52).
        cx.env.store().is_verified
    }

    /// Returns whether we have waited too long behind a request in flight, and otherwise sets the
    /// timer.
    ///
    /// Acquisitions send nothing while a request is in flight, and its timeout was chosen for those
    /// who were there when it began. With a long TTL that can be hours, which must not bind a
    /// caller with less patience.
    fn poll_is_stalled(&self, in_flight: &InFlight, cx: &mut Context<'_>) -> bool {
        // Nothing is in flight, or only the check of the store. That may outlast a caller's
        // patience, or a program with short timeouts would never get its first lock.
        let Some(start) = in_flight.blocking_request() else { return false };

        let deadline = match self.request.wait {
            // The last request of a wait gets its usual time. A quarter more lets its own timeout
            // strike first, whose error says more than ours.
            Wait::Until(deadline) => {
                let allowance = self.request.config.request_allowance() * 5 / 4;
                deadline.max(start.at.boot).plus(allowance)
            }
            // We were there when the request was sent, so its timeout is normally no longer than
            // our own, and ends the wait with a better error. In two cases we sit out a timeout
            // that may be longer: a write for leases gets that of those leases, and a quorum's vote
            // counts as older than every request.
            Wait::Try | Wait::Forever if self.started_op <= start.last_op => return false,
            // We came later, and bear the silence for as long as we would bear an outage.
            Wait::Try | Wait::Forever => {
                self.request.since.boot.max(start.at.boot).plus(tolerated_outage(&self.request))
            }
        };
        cx.poll_deadline(deadline)
    }

    /// Answers the caller with a grant, and returns the lease behind it.
    pub(super) fn grant(
        self,
        own: OwnEntryInRecord<'_>,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) -> HeldLease {
        debug_assert_eq!(own.entry.id, self.id(), "only our own entry makes us a holder");
        let config = Arc::clone(&self.request.config);
        let mut lease = HeldLease::new(self.op, config, own.entry, own.valid_from);

        let (listing, corrected_acquired_at) = self.waiter.finish();
        lease.on_wait_ended(listing, corrected_acquired_at, cx.now);
        // Any other lease, such as that of a fair lock or a quorum's member, always goes back to
        // the store, since passing it on would overtake the queue or issue an unknown token.
        if self.request.can_hand_off() {
            lease.enable_handoff(own.record, own.entry.token, cx);
        }

        let grant = lease.grant(self.request, own.entry.token, own.record.previous().cloned());
        outbox.reply(self.op, Ok(Reply::Granted(grant)));
        lease
    }

    /// Stops contending. Whatever it may have put into the record becomes a cleanup.
    pub(super) fn withdraw(mut self, outbox: &mut Outbox, now: BootTime) -> Withdrawn {
        self.waiter.withdraw_ticket_object(self.request.id, outbox);

        let traces = self.waiter.traces();
        // A hint does not contain our id, but has to go too, or newcomers would leave the free lock
        // to a waiter that no longer exists.
        let has_written = self.may_be_in_record() || traces.sent_waiter_hint;
        let cleanup =
            has_written.then(|| Cleanup::for_acquisition(&self.request, self.session, traces, now));
        Withdrawn { op: self.op, request: self.request, cleanup }
    }
}
