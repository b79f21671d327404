//! One acquisition that contends at the store, from its first read until it is granted or ends.
//!
//! What matters most for safety is whether the record may contain its id. From its first write on
//! it may, even if that write seems to have failed. That has three consequences:
//!
//! - The entry can appear at any time. Its lease is then measured from before the write, since
//!   contenders may have been counting from there.
//! - If the acquisition ends without a guard, a [`Cleanup`] has to remove the id.
//! - Once the id is not in the record and can no longer arrive there, it is never written again.
//!
//! ```text
//!  NeverSent ── we write an entry ───────────► MaybeInRecord ── entry is ready ──► granted
//!      ▲                                              │
//!      └── new id: the old one is not in the record ──┘
//!          and cannot arrive, or has to be given up
//! ```
//!
//! An acquisition with a ticket can also get an entry from another process. The id of that entry
//! follows from the ticket's, and the acquisition adopts it when it finds the entry.

use std::sync::Arc;
use std::time::Duration;

use crate::machine::acquire::outage::{FailureStreak, tolerated_outage};
use crate::machine::cleanup::{Cleanup, SideEffects};
use crate::machine::context::Context;
use crate::machine::in_flight::{InFlight, RequestStart};
use crate::machine::io::{AcquireRequest, Event, Grant, Reply, Role, Wait};
use crate::machine::leases::HeldLease;
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::machine::queueing::{OwnTickets, Queue, Waiter};
use crate::machine::retry::MAX_CONFLICTS;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::queue::{is_below_start, is_crowded, was_turn_broken};
use crate::protocol::expiry::until_first_renewal;
use crate::protocol::late_creation;
use crate::record::{HolderEntry, Kind, Mode, Record};
use crate::types::error::{Error, ErrorKind};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading};

#[derive(Clone, Debug)]
pub(in crate::machine) struct PendingAcquire {
    op: OpId,
    request: AcquireRequest,
    /// The point among the operations at which it began to contend. Older responses do not answer
    /// it. It is a fresh id each time, also after a wait for a hand-off or a restart. Only a
    /// quorum's vote has `OpId::FIRST`, so that the snapshot of its pre-vote may answer it.
    started_op: OpId,
    /// The ticket under which it has last tried to write its entry: its own, or another task's.
    under_ticket: Option<HolderId>,
    /// Whether it had sent its entry with a lease of its own before that.
    has_sent_own_lease: bool,
    presence: Presence,
    /// When the request for the latest snapshot was sent. The record may have changed ever since.
    snapshot_requested: ClockReading,
    /// The time to its first renewal. It is drawn once, so that every attempt announces the same.
    renews_in: Option<Duration>,
    failures: Option<FailureStreak>,
    /// How many writes of this process have conflicted since it began.
    lost_races: u32,
    /// Whether it has lost a race after which it must not write again, because its wait is over.
    is_beaten: bool,
    /// The releases that this process had begun by this time have been written. `None` while one from
    /// before the call may still be waiting.
    releases_written_until: Option<BootTime>,
    waiter: Waiter,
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
    /// Its wait is over, and it has lost its last race.
    Beaten,
    Failed(Error),
}

/// The entry of an acquisition, in a record that the store has returned or acknowledged.
#[derive(Clone, Copy)]
pub(in crate::machine) struct OwnEntryInRecord<'r> {
    record: &'r Record,
    entry: &'r HolderEntry,
    valid_from: ClockReading,
    /// Whether the entry is under a ticket, and is to leave it with its first renewal.
    leaves_ticket: bool,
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
            under_ticket: None,
            has_sent_own_lease: false,
            presence: Presence::NeverSent,
            snapshot_requested: request.since,
            renews_in: request.config.until_renewal(cx.env.rng()),
            failures: None,
            lost_races: 0,
            is_beaten: false,
            releases_written_until: None,
            waiter: Waiter::default(),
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

    /// Whether the ticket `id` has to stay for the sake of this acquisition.
    pub(super) fn uses_ticket(&self, id: HolderId) -> bool {
        self.under_ticket == Some(id) || self.ticket_id() == Some(id)
    }

    /// The id of its own ticket.
    pub(super) fn ticket_id(&self) -> Option<HolderId> {
        self.waiter.ticket().map(|ticket| ticket.id)
    }

    /// Whether later acquisitions of this process have to wait behind it.
    pub(super) fn keeps_its_place(&self) -> bool {
        self.request.access.queue || self.waiter.has_joined()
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

    /// Whether our current id has gone out in a write, even one that seems to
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

    /// Whether its `entry` in `record` is to stay under a ticket for the whole hold.
    pub(super) fn keeps_ticket(record: &Record, entry: &HolderEntry) -> bool {
        entry.ticket.is_some() && entry.mode == Mode::Shared && is_crowded(record)
    }

    /// Notes that its entry is about to be written under the ticket `id`, which has to stay open.
    pub(super) fn on_put_under_ticket(&mut self, id: HolderId) {
        if self.under_ticket.is_none() && self.may_be_in_record() {
            self.has_sent_own_lease = true;
        }
        self.under_ticket = Some(id);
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

    pub(super) fn lost_races(&self) -> u32 {
        self.lost_races
    }

    /// Whether it has to report the lock as busy even if it has room.
    pub(super) fn is_beaten(&self) -> bool {
        self.is_beaten
    }

    /// Counts a write over `snapshot` that has lost against `winner`. It may be that of another task,
    /// which has kept this one from writing.
    ///
    /// A caller whose wait is over gets one attempt, and a distant one could repeat that for ever. If
    /// another process has had the lock during the call, "busy" is true for an exclusive caller. A
    /// shared one may have had room all along, so it tolerates several conflicts.
    pub(super) fn on_lost_race(&mut self, snapshot: &Snapshot, winner: &Record, now: BootTime) {
        self.lost_races += 1;

        let counter = snapshot.record().map(|record| record.token);
        let past = winner.history.iter().map(|hold| hold.token);
        let mut tokens = winner.holders.iter().map(|entry| entry.token).chain(past);
        let was_taken = snapshot.was_requested_after(self.started_op)
            && tokens.any(|token| Some(token) > counter);

        let was_busy = was_taken && self.request.access.mode == Mode::Exclusive;
        if self.request.wait.is_over(now) && (was_busy || self.lost_races >= MAX_CONFLICTS) {
            self.is_beaten = true;
        }
    }

    pub(super) fn releases_written_until(&self) -> Option<BootTime> {
        self.releases_written_until
    }

    /// Takes an applied write of leases. It has all releases that were due when it was sent, at `start`.
    pub(super) fn on_leases_written(&mut self, start: RequestStart) {
        if self.op <= start.last_op {
            self.releases_written_until = Some(start.at.boot);
        }
    }

    /// The store has passed a check that began at `began`, which does not count as waiting.
    pub(super) fn on_store_checked(&mut self, began: BootTime, now: BootTime) {
        self.request.exclude_from_wait(began, now);
    }

    /// Its ticket could not be created. It may take another.
    pub(super) fn on_ticket_failed(&mut self) {
        self.waiter.set_ticket(None);
    }

    /// The requests that have failed since it last heard from the store.
    pub(super) fn failures(&self) -> Option<FailureStreak> {
        self.failures
    }

    /// Takes over the `failures` from before a restart.
    pub(super) fn continue_streak(&mut self, failures: Option<FailureStreak>) {
        self.failures = failures;
    }

    /// Counts a failed request, and returns the streak so far.
    pub(super) fn on_request_failed(&mut self, error: &Error, now: BootTime) -> FailureStreak {
        let streak = self.failures.get_or_insert(FailureStreak::starting_at(now));
        streak.on_failure(error);
        *streak
    }

    /// Ends the streak of failures, so that separate outages during a long wait do not add up to an
    /// error. A conflict counts as an answer too, since it shows that the store works.
    pub(super) fn on_store_responded(&mut self) {
        self.failures = None;
    }

    /// Finds out from a new snapshot what has become of our writes and our ticket. `record` is
    /// `None` if it is absent or corrupt, and comes from a request that was sent at `requested`.
    pub(super) fn on_snapshot(
        &mut self,
        record: Option<&Record>,
        requested: ClockReading,
        in_flight: &InFlight,
        cx: &Context<'_>,
    ) {
        self.snapshot_requested = requested;

        // An id that was never sent cannot be in the record, and the search is not free in a crowd.
        if self.may_be_in_record() && record.is_some_and(|record| record.entry(self.id()).is_some())
        {
            return;
        }

        // Our ticket was admitted. That has changed the record's version, so no write of our old id
        // can still be applied, and we may forget it.
        if let (Some(record), Some(ticket)) = (record, self.ticket_id())
            && let Some(entry) = record.entry_from_ticket(ticket)
        {
            self.request.id = entry.id;
            self.on_id_sent(cx.now);
            return;
        }

        // An id that was never sent need not be replaced. One that may still arrive has to stay, or
        // we would not recognise the entry as ours.
        if !self.may_be_in_record() || in_flight.has_ambiguous_write() {
            return;
        }

        // Our id is not in the record, but it may have been added and removed between two of our
        // reads. Other processes may remember it, from the history or as an entry whose expiry they
        // are timing, and could mistake a new entry for that old one. We therefore continue under a
        // new id (hazard H2).
        self.under_ticket = None;
        self.has_sent_own_lease = false;
        self.request.id = self.id().next_incarnation(cx.env.rng().bits());
        self.presence = Presence::NeverSent;
    }

    /// Decides whether the fate of this acquisition is clear without another request. `record` is
    /// that of the snapshot, and `name` is the lock's name for an error.
    pub(in crate::machine) fn resolve<'r>(
        &self,
        name: &str,
        record: Option<&'r Record>,
        in_flight: &InFlight,
        tickets: &OwnTickets,
        queue: &Queue,
        cx: &mut Context<'_>,
    ) -> Resolution<'r> {
        // The write in flight may add or renew this entry, so the snapshot is about to be out of
        // date. Its outcome will bring us back here. We need not watch for a stall either, because
        // the timeout of that write is no longer than our own.
        if in_flight.is_writing_for(self.id()) {
            return Resolution::Undecided;
        }

        // Others may have ended a ticket that we could not renew in time, and removed its entry. We
        // take a new one, which gets the same place. A lock that is not fair also gives up its
        // ticket if the queue keeps failing, since it can do without.
        let is_lost = |ticket| !tickets.is_opening(ticket) && !tickets.is_usable(ticket, cx);
        let does_without = !self.request.access.queue && !queue.is_usable(cx.now.boot);
        if self.ticket_id().is_some_and(|ticket| is_lost(ticket) || does_without) {
            return Resolution::Restart;
        }

        // Listings no longer show our ticket, so nobody would ever admit it.
        if let (Some(record), Some(ticket)) = (record, self.waiter.ticket())
            && is_below_start(ticket, record)
            && record.entry(self.id()).is_none()
        {
            return Resolution::Restart;
        }

        // Whoever removes an entry at once also ends its ticket, so we must not use that again.
        if record.zip(self.ticket_id()).is_some_and(|(record, id)| was_turn_broken(record, id)) {
            return Resolution::Restart;
        }

        if let Some(record) = record
            && self.may_be_in_record()
            && let Some(entry) = record.entry(self.id())
        {
            // An operator broke the lease before we made a guard for it. No work has run under it,
            // so the caller need not know: we give the entry up and try again. The same goes for an
            // entry under the ticket of another task, if that is lost.
            if record.break_of(entry.id).is_some() || entry.ticket_id().is_some_and(is_lost) {
                return Resolution::Restart;
            }
            // The entry came with a creation that was applied late, so earlier holders may have had
            // larger tokens (hazard H65). But the token of a join is old on purpose: a majority of
            // the quorum has issued it.
            let is_join = matches!(self.request.role, Role::Join(_));
            if !is_join && late_creation::is_outdated(record, entry) {
                return Resolution::Restart;
            }
            // A renewal of the ticket can make an entry ready while our own renewal of that entry
            // is still ambiguous. The lease would take that write for a clone's (hazard H27).
            let may_have_changed = entry.ticket.is_some() && in_flight.has_ambiguous_write();
            // A guard trusts its lease for the entry's whole TTL, which a waiting ticket lacks.
            let is_too_short = entry.ticket_id().is_some_and(|id| tickets.unextended(id).is_some());
            // If the entry is not ready, the next decision renews it, extends its ticket or checks
            // the store.
            if !may_have_changed
                && !is_too_short
                && let Some(own) = self.own_entry(record, entry, tickets, cx)
                && self.is_ready(own, cx)
            {
                return Resolution::Granted(own);
            }
        }

        // It could say so at its next decision, but that may come only after other tasks have won races
        // of their own. A result or an error is still for that decision to report, and so is the time of
        // the next expiry, which a quorum needs.
        let has_nothing_to_report = |record: &Record| {
            self.is_as_expected(record)
                && !(self.request.is_run() && record.done.is_some())
                && record.entry(self.id()).is_none()
        };
        if self.is_beaten
            && self.request.role == Role::Single
            && record.is_some_and(has_nothing_to_report)
        {
            return Resolution::Beaten;
        }

        if self.poll_is_stalled(in_flight, cx) {
            let message = format!("the store did not respond to a request for {name:?} in time");
            return Resolution::Failed(Error::new(ErrorKind::Unavailable, message));
        }
        Resolution::Undecided
    }

    /// Whether `record` is of the kind that the caller has asked for, and accepts its limit.
    fn is_as_expected(&self, record: &Record) -> bool {
        let access = &self.request.access;
        self.request.may_hold(record.kind) && record.accepts_limit(access.limit, access.permits)
    }

    /// Our `entry` in `record`, with the time from which its lease is measured. `None` while it is
    /// under a ticket whose creation has not been acknowledged.
    fn own_entry<'r>(
        &self,
        record: &'r Record,
        entry: &'r HolderEntry,
        tickets: &OwnTickets,
        cx: &Context<'_>,
    ) -> Option<OwnEntryInRecord<'r>> {
        let valid_from = match (entry.ticket_id(), self.presence) {
            // We do not know when the entry was written, and need not. Contenders can only remove
            // it after they have ended the ticket, and for that they time the ticket's last
            // renewal. But a broken entry expires a TTL after its break, and the snapshot only
            // rules out a break before its request. So no later renewal counts (hazard H48).
            (Some(ticket), _) if tickets.is_usable(ticket, cx) => {
                let renewed = cx.env.ticket_valid_from(ticket)?;
                let is_older = cx.now.since(renewed) > cx.now.since(self.snapshot_requested);
                if is_older { renewed } else { self.snapshot_requested }
            }
            (None, Presence::MaybeInRecord { sent }) => sent,
            (Some(_), _) | (None, Presence::NeverSent) => return None,
        };
        let leaves_ticket = entry.ticket.is_some() && !Self::keeps_ticket(record, entry);
        Some(OwnEntryInRecord { record, entry, valid_from, leaves_ticket })
    }

    /// Whether a guard can be made for our entry as it is. If not, we renew the entry first, and
    /// that renewal also puts right whatever else is missing.
    fn is_ready(&self, own: OwnEntryInRecord<'_>, cx: &Context<'_>) -> bool {
        let config = &self.request.config;

        // We took our ticket before the record existed, and its creator had another primitive in
        // mind. Or the semaphore has shrunk below our permits since. The next decision reports that.
        if !self.is_as_expected(own.record) {
            return false;
        }

        // We may learn of our entry long after its lease began. With half of its time gone, the
        // guard would be at risk from the start, or others might have taken over already. An entry
        // that stays under a ticket lasts as long as that, which `resolve` has checked.
        let has_own_deadline = own.leaves_ticket || own.entry.own_ttl().is_some();
        if has_own_deadline && cx.now.since(own.valid_from) >= until_first_renewal(own.entry.ttl) {
            return false;
        }

        // A ticket carries no payload, so an entry that was made from it has set none. The caller
        // would otherwise hold the lock while readers still see the last holder's payload.
        if config.payload.is_some() && config.payload != own.record.payload {
            return false;
        }

        // An entry that was made from a ticket has only what fits into the ticket's name. And a
        // lease that nobody renews automatically would stay under the ticket, which we do renew.
        let is_as_requested = own.entry.ttl == config.ttl
            && own.entry.owner.known == config.owner
            && config.renew_every.is_some();
        // The holders of a crowd make do with that.
        if own.leaves_ticket && !is_as_requested {
            return false;
        }

        // This very write may have shown that the bucket has changed since its check. No guard is
        // made until the store has passed a new one (hazard H52).
        cx.env.store().is_verified
    }

    /// Returns whether we have waited too long behind a request in flight, and otherwise sets the
    /// timer.
    ///
    /// Acquisitions send nothing while a request is in flight, and its timeout was chosen for those
    /// who were there when it began. With a long TTL that can be hours, which must not bind a
    /// caller with less patience.
    fn poll_is_stalled(&self, in_flight: &InFlight, cx: &mut Context<'_>) -> bool {
        // The last attempt of a wait may need a ticket. Its own timeout follows from the TTL, and can
        // be far longer than this caller meant to wait.
        if let Wait::Until(deadline) = self.request.wait
            && self.waiter.awaits_queue()
            && !in_flight.is_checking_store()
        {
            let allowance = self.request.config.request_allowance() * 2;
            if cx.poll_deadline(deadline.max(self.snapshot_requested.boot).plus(allowance)) {
                return true;
            }
        }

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
            // We came later, and tolerate the silence for as long as we would tolerate an outage.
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

        if own.leaves_ticket {
            lease.leave_ticket_at_first_renewal(self.renews_in);
        }
        if own.entry.ticket.is_some() {
            lease.begin_hold(cx.now);
        }
        // Any other lease, such as that of a fair lock or a quorum's member, always goes back to
        // the store, since passing it on would overtake the queue or issue an unknown token.
        if self.request.can_hand_off() {
            lease.enable_handoff(own.record, own.entry.token, cx);
        }

        let grant = if own.entry.is_run {
            let previous = own.record.previous_run().cloned();
            let grant = lease.grant(self.request, own.entry.token, previous);
            Grant { failed_attempts: own.record.attempts, ..grant }
        } else {
            lease.grant(self.request, own.entry.token, own.record.previous().cloned())
        };
        outbox.reply(self.op, Ok(Reply::Granted(grant)));

        // Others can admit a ticket, and an operator can break that entry, before we even know that
        // the ticket exists. The first renewal would clear the break unseen (hazard H48).
        if own.record.kind == Kind::Ticket && !own.record.breaks.is_empty() {
            outbox.emit(Event::BreaksSeen(own.record.breaks.clone()));
        }
        lease
    }

    /// Stops contending. Whatever it may have put into the record becomes a cleanup. Its ticket is
    /// closed, because nothing uses it any more.
    pub(super) fn withdraw(self, queue: &Queue, now: BootTime) -> Withdrawn {
        let ticket = self.ticket_id();
        let others = queue.listing().into_iter().flat_map(|listing| listing.waiting());
        let next_waiter =
            others.map(|listed| &listed.ticket).find(|other| Some(other.id) != ticket);
        let side_effects = SideEffects {
            ticket,
            has_sent_own_lease: self.has_sent_own_lease,
            wanted_since: self.waiter.wanted_since(),
            next_waiter: next_waiter.map(|it| it.since),
        };

        // An entry under our own ticket ends with that. But another task's ticket may live on.
        let under = self.under_ticket;
        let has_written = self.may_be_in_record() || side_effects.wanted_since.is_some();
        let cleanup =
            has_written.then(|| Cleanup::for_acquisition(&self.request, under, side_effects, now));
        Withdrawn { op: self.op, request: self.request, cleanup }
    }
}
