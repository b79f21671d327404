//! One acquisition that contends at the store, from its first read until it's granted or ends.
//!
//! Safety depends mostly on tracking whether the record may contain the acquisition's id. That's
//! possible from the first write on, even if the write appears to have failed. This has three
//! consequences:
//!
//! - The entry can appear at any time. Its lease is then measured from before the write was sent,
//!   because contenders may have been timing the entry since then.
//! - If the acquisition ends without a guard, a [`Cleanup`] must remove the id.
//! - Once the id is absent from the record and can no longer arrive, it's never written again.
//!
//! ```text
//!  NeverSent ── we write an entry ───────────► MaybeInRecord ── entry is ready ──► granted
//!      ▲                                              │
//!      └── new id: the old one is not in the record ──┘
//!          and cannot arrive, or has to be given up
//! ```
//!
//! If the acquisition has a ticket (a place in the queue), another process can also write its
//! entry. That entry's id is derived from the ticket's id, and the acquisition adopts it on finding
//! the entry.

use std::sync::Arc;
use std::time::Duration;

use crate::machine::acquire::outage::{FailureStreak, tolerated_outage};
use crate::machine::cleanup::{Cleanup, SideEffects};
use crate::machine::context::Context;
use crate::machine::errors::max_hold_used_up;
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
use crate::record::{EndReason, HolderEntry, Kind, Mode, Record};
use crate::types::error::{Error, ErrorKind};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading};

/// How many request allowances a last attempt may spend waiting for a ticket. The ticket's own
/// timeout is derived from the TTL, and can be far longer than the caller meant to wait.
const TICKET_WAIT_ALLOWANCES: u32 = 2;

/// A shared call that doesn't wait counts as starved once it's this old. That leaves time for the
/// other processes to notice its priority ticket before the call gives up.
const STARVED_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(in crate::machine) struct PendingAcquire {
    op: OpId,
    request: AcquireRequest,
    /// When the acquisition began contending, in operation order. Responses to older requests can't
    /// answer it.
    ///
    /// A new id is taken each time, including after a hand-off wait or a restart. For the
    /// exception, which uses `OpId::FIRST`, see [`AcquireRequest::has_just_read`].
    started_op: OpId,
    /// The ticket that we last tried to write our entry under. It may be another task's.
    under_ticket: Option<HolderId>,
    /// Whether we sent our entry with a lease of its own before using `under_ticket`.
    has_sent_own_lease: bool,
    presence: Presence,
    /// When the latest snapshot was requested. The record may have changed at any time since.
    snapshot_requested: ClockReading,
    /// The delay before the first renewal. Chosen once, so that every attempt announces the same.
    renews_in: Option<Duration>,
    failures: Option<FailureStreak>,
    /// How many of this process's writes have conflicted since the acquisition began.
    conflicts: u32,
    /// Whether the acquisition has lost a race that it must not repeat once its wait is over.
    has_lost_last_race: bool,
    /// Whether the call has seen that it couldn't have the lock: there was no capacity, or a waiter
    /// ahead couldn't be served.
    has_seen_busy: bool,
    /// Every release that this process had begun by this time has been written. `None` while a
    /// release from before the call may still be unwritten.
    releases_written_until: Option<BootTime>,
    waiter: Waiter,
}

/// Whether the record may contain our id.
#[derive(Clone, Copy, Debug)]
enum Presence {
    NeverSent,
    /// `sent` precedes every write that could have produced our entry in its current form.
    MaybeInRecord {
        sent: ClockReading,
    },
}

/// What the current snapshot means for an acquisition.
pub(in crate::machine) enum Resolution<'r> {
    /// The acquisition needs another request, or more time.
    Undecided,
    Granted(OwnEntryInRecord<'r>),
    /// The acquisition must give up its id and restart under a new one.
    Restart,
    /// The wait is over, and the acquisition lost its last race.
    ReportBusy,
    Failed(Error),
}

/// An acquisition's entry, in a record that the store has returned or acknowledged.
#[derive(Clone, Copy)]
pub(in crate::machine) struct OwnEntryInRecord<'r> {
    record: &'r Record,
    entry: &'r HolderEntry,
    valid_from: ClockReading,
    /// Whether the entry is under a ticket now, but gets its own lease at its first renewal.
    leaves_ticket: bool,
}

/// An acquisition that has stopped contending without a guard.
pub(in crate::machine) struct Withdrawn {
    pub(in crate::machine) op: OpId,
    pub(in crate::machine) request: AcquireRequest,
    /// Set if the acquisition may have left something in the record.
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
            conflicts: 0,
            has_lost_last_race: false,
            has_seen_busy: false,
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

    /// Returns the id that our entry has, or would have, in the record.
    pub(super) fn id(&self) -> HolderId {
        self.request.id
    }

    pub(super) fn request(&self) -> &AcquireRequest {
        &self.request
    }

    /// Whether this acquisition still needs ticket `id`.
    pub(super) fn uses_ticket(&self, id: HolderId) -> bool {
        self.under_ticket == Some(id) || self.ticket_id() == Some(id)
    }

    /// Returns the id of this acquisition's own ticket.
    pub(super) fn ticket_id(&self) -> Option<HolderId> {
        self.waiter.ticket().map(|ticket| ticket.id)
    }

    /// Whether this process's later acquisitions must wait behind this one.
    pub(super) fn keeps_its_place(&self) -> bool {
        self.request.access.queue || self.waiter.has_joined()
    }

    pub(super) fn renews_in(&self) -> Option<Duration> {
        self.renews_in
    }

    pub(super) fn waiter(&self) -> &Waiter {
        &self.waiter
    }

    /// Returns the waiter state, along with the request that its methods need.
    pub(super) fn waiter_mut(&mut self) -> (&mut Waiter, &AcquireRequest) {
        (&mut self.waiter, &self.request)
    }

    /// Whether our current id has been sent in a write, even one that appears to have failed. If
    /// so, ending without a guard requires a cleanup.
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

    /// Whether `entry` in `record` should stay under its ticket for the whole hold.
    pub(super) fn keeps_ticket(record: &Record, entry: &HolderEntry) -> bool {
        entry.ticket.is_some() && entry.mode == Mode::Shared && is_crowded(record)
    }

    /// Called before our entry is written under ticket `id`, which must then stay open.
    pub(super) fn on_put_under_ticket(&mut self, id: HolderId) {
        if self.under_ticket.is_none() && self.may_be_in_record() {
            self.has_sent_own_lease = true;
        }
        self.under_ticket = Some(id);
    }

    /// Called before sending a request that contains our id.
    ///
    /// Keeps the time of any earlier request. We may never learn which request was applied, and if
    /// we measured the lease from a later one, we could trust it for longer than contenders wait.
    pub(super) fn on_id_sent(&mut self, now: ClockReading) {
        if !self.may_be_in_record() {
            self.presence = Presence::MaybeInRecord { sent: now };
        }
    }

    /// Called when the store acknowledges the write that added or renewed our entry. We now know
    /// which write was applied, so the lease can be measured from when it was `sent`.
    pub(super) fn on_entry_written(&mut self, sent: ClockReading) {
        self.presence = Presence::MaybeInRecord { sent };
    }

    pub(super) fn conflicts(&self) -> u32 {
        self.conflicts
    }

    pub(super) fn has_seen_busy(&self) -> bool {
        self.has_seen_busy
    }

    /// Called when the acquisition finds that it has to wait. Like any waiter, it then gets a last
    /// attempt at its deadline.
    pub(super) fn on_busy_seen(&mut self) {
        self.has_seen_busy = true;
        self.has_lost_last_race = false;
    }

    /// Whether the acquisition must end with [`Reply::Busy`], even if there is capacity.
    pub(super) fn must_report_busy(&self, now: BootTime) -> bool {
        self.has_lost_last_race && self.request.wait.is_over(now)
    }

    /// Whether this reader or request for permits doesn't wait, but has been trying for so long
    /// that it may take a priority ticket. It can't rely on being admitted: a ticket admits one
    /// acquisition, and a busy process has many.
    pub(super) fn is_starved(&self, now: BootTime) -> bool {
        let request = &self.request;
        request.wait == Wait::Try
            && request.access.mode == Mode::Shared
            && now.since(request.since.boot) >= STARVED_AFTER
    }

    /// Returns the reply for an acquisition that [must not write again](Self::must_report_busy).
    pub(in crate::machine) fn reply_after_conflicts(
        &self,
        snapshot: &Snapshot,
        now: BootTime,
    ) -> Reply {
        let is_contended = !self.has_seen_busy;
        Reply::Busy { snapshot: snapshot.clone().into(), until: now, is_contended }
    }

    /// Counts a conflict: a write based on `snapshot` lost to `winner`. The write may be another
    /// task's, which kept this acquisition from writing.
    ///
    /// A caller with a timeout retries only until its deadline. But a write on a snapshot from
    /// before the call was just a guess, and doesn't use up the caller's first attempt.
    ///
    /// A distant caller that doesn't wait could lose and retry forever. If it's exclusive, it
    /// therefore gives up once another process has held the lock during the call, which makes
    /// "busy" a true answer. A shared caller may have had capacity all along, so it tolerates
    /// several conflicts, and its reply then says that it only lost races.
    pub(super) fn on_any_write_conflict(&mut self, snapshot: &Snapshot, winner: &Record) {
        self.conflicts += 1;

        let counter = snapshot.record().map(|record| record.token);
        // Setting a new job's cursor leaves an entry with a new token, although nobody has held it.
        let holds = winner.history.iter().filter(|hold| hold.ended != EndReason::Forgotten);
        let past = holds.map(|hold| hold.token);
        let mut tokens = winner.holders.iter().map(|entry| entry.token).chain(past);
        let was_attempt = snapshot.was_requested_after(self.started_op);
        let was_taken = was_attempt && tokens.any(|token| Some(token) > counter);

        let was_busy = was_taken && self.request.access.mode == Mode::Exclusive;
        self.has_seen_busy |= was_busy;
        self.has_lost_last_race |= match self.request.wait {
            Wait::Try => was_busy || self.conflicts >= MAX_CONFLICTS,
            Wait::Until(_) => was_attempt,
            Wait::Forever => false,
        };
    }

    pub(super) fn releases_written_until(&self) -> Option<BootTime> {
        self.releases_written_until
    }

    /// Called when a write for leases is applied. The write included every release that was due
    /// when it was sent, at `start`.
    pub(super) fn on_leases_written(&mut self, start: RequestStart) {
        if self.op <= start.last_op {
            self.releases_written_until = Some(start.at.boot);
        }
    }

    /// Called when the store passes a check that started at `began`. The check's duration doesn't
    /// count as waiting.
    pub(super) fn on_store_checked(&mut self, began: BootTime, now: BootTime) {
        self.request.exclude_from_wait(began, now);
    }

    /// Called when our ticket could not be created. We may open another.
    pub(super) fn on_ticket_failed(&mut self) {
        self.waiter.set_ticket(None);
    }

    /// Returns the requests that have failed since the store last responded.
    pub(super) fn failures(&self) -> Option<FailureStreak> {
        self.failures
    }

    /// Restores the `failures` from before a restart.
    pub(super) fn continue_streak(&mut self, failures: Option<FailureStreak>) {
        self.failures = failures;
    }

    /// Counts a failed request, and returns the streak so far.
    pub(super) fn on_request_failed(&mut self, error: &Error, now: BootTime) -> FailureStreak {
        let streak = self.failures.get_or_insert(FailureStreak::starting_at(now));
        streak.on_failure(error);
        *streak
    }

    /// Resets the failure streak, so that separate outages during a long wait don't add up to an
    /// error. A conflict also counts as a response, because it shows that the store is working.
    pub(super) fn on_store_responded(&mut self) {
        self.failures = None;
    }

    /// Checks a new snapshot for the outcome of our writes and our ticket.
    ///
    /// `record` is `None` if the record is absent or corrupt. `requested` is when the snapshot's
    /// request was sent.
    pub(super) fn on_snapshot(
        &mut self,
        record: Option<&Record>,
        requested: ClockReading,
        in_flight: &InFlight,
        cx: &Context<'_>,
    ) {
        self.snapshot_requested = requested;

        // Search only if our id was sent. It can't be there otherwise, and a crowd is slow to
        // search.
        if self.may_be_in_record() && record.is_some_and(|record| record.entry(self.id()).is_some())
        {
            return;
        }

        // Our ticket was admitted, which changed the record's version. No write of our old id can
        // be applied any more, so it's safe to forget that id.
        if let (Some(record), Some(ticket)) = (record, self.ticket_id())
            && let Some(entry) = record.entry_from_ticket(ticket)
        {
            self.request.id = entry.id;
            self.on_id_sent(cx.now);
            return;
        }

        // Keep an id that was never sent. Also keep one that may still arrive, or we wouldn't
        // recognise the entry as ours.
        if !self.may_be_in_record() || in_flight.has_ambiguous_write() {
            return;
        }

        // Our id isn't in the record, but it may have been added and removed between two of our
        // reads. Other processes may remember the id, from the history or because they're timing
        // its expiry, and could mistake a new entry for the old one. So continue under a new id
        // (hazard H2).
        self.under_ticket = None;
        self.has_sent_own_lease = false;
        self.request.id = self.id().next_incarnation(cx.env.rng().bits());
        self.presence = Presence::NeverSent;
    }

    /// Checks whether this acquisition's outcome is known without another request. `record` is the
    /// snapshot's record, and `name` is the lock's name, for errors.
    pub(in crate::machine) fn resolve<'r>(
        &self,
        name: &str,
        record: Option<&'r Record>,
        in_flight: &InFlight,
        tickets: &OwnTickets,
        queue: &Queue,
        cx: &mut Context<'_>,
    ) -> Resolution<'r> {
        // The write in flight may add or renew our entry, so the snapshot is about to be outdated.
        // We'll be called again when the write completes. No stall check is needed, because the
        // write's timeout is no longer than ours.
        if in_flight.is_writing_for(self.id()) {
            return Resolution::Undecided;
        }

        // If we didn't renew our ticket in time, another process may have ended it and removed its
        // entry. Restart with a new ticket, which gets the same place. A lock that isn't fair can
        // work without the queue, so it also gives up its ticket if the queue keeps failing.
        let is_lost = |ticket| !tickets.is_opening(ticket) && !tickets.is_usable(ticket, cx);
        let does_without = !self.request.access.queue && !queue.is_usable(cx.now.boot);
        if self.ticket_id().is_some_and(|ticket| is_lost(ticket) || does_without) {
            return Resolution::Restart;
        }

        // Listings now start after our ticket, so it would never be admitted.
        if let (Some(record), Some(ticket)) = (record, self.waiter.ticket())
            && is_below_start(ticket, record)
            && record.entry(self.id()).is_none()
        {
            return Resolution::Restart;
        }

        // A break that removes an entry immediately also ends its ticket, so we must not reuse
        // ours.
        if record.zip(self.ticket_id()).is_some_and(|(record, id)| was_turn_broken(record, id)) {
            return Resolution::Restart;
        }

        if let Some(record) = record
            && self.may_be_in_record()
            && let Some(entry) = record.entry(self.id())
        {
            // An operator broke the lease before we made a guard. No work has run under it, so we
            // give up the entry and retry without telling the caller. We do the same if the entry
            // is under another task's ticket and that ticket is lost.
            if record.break_of(entry.id).is_some() || entry.ticket_id().is_some_and(is_lost) {
                return Resolution::Restart;
            }
            // If the entry came from a creation that was applied late, earlier holders may have had
            // larger tokens (hazard H65). A join is exempt: its token is old on purpose, because a
            // majority of the quorum already issued it.
            let is_join = matches!(self.request.role, Role::Join(_));
            if !is_join && late_creation::is_outdated(record, entry) {
                return Resolution::Restart;
            }
            // A ticket renewal can make the entry ready while our renewal of the entry itself is
            // still ambiguous. The lease would then mistake that write for a clone's (hazard H27).
            let may_have_changed = entry.ticket.is_some() && in_flight.has_ambiguous_write();
            // A guard trusts its lease for the entry's full TTL, but an unextended ticket is
            // shorter.
            let is_too_short = entry.ticket_id().is_some_and(|id| tickets.unextended(id).is_some());
            // If the entry isn't ready, the next decision renews it, extends its ticket or runs the
            // store check.
            if !may_have_changed
                && !is_too_short
                && let Some(own) = self.own_entry(record, entry, tickets, cx)
                && self.is_ready(own, cx)
            {
                return self.grant_unless_used_up(name, own, cx.now);
            }
        }

        // An acquisition that must report `Busy` does so here, because `Decider::decide` may not
        // run until other tasks have won their own races. `decide` still reports a stored result or
        // an error, and also answers a quorum, which needs the time of the next expiry.
        let has_nothing_to_report = |record: &Record| {
            self.is_as_expected(record)
                && !(self.request.is_run() && record.done.is_some())
                && record.entry(self.id()).is_none()
        };
        if self.has_lost_last_race
            && self.poll_wait_is_over(cx)
            && self.request.role == Role::Single
            && record.is_some_and(has_nothing_to_report)
        {
            return Resolution::ReportBusy;
        }

        if self.poll_is_stalled(in_flight, cx) {
            let message = format!("the store did not respond to a request for {name:?} in time");
            return Resolution::Failed(Error::new(ErrorKind::Unavailable, message));
        }
        Resolution::Undecided
    }

    /// Fails if acquiring `own` took all of `max_hold`, as another attempt probably would too. A
    /// guard would start out lost, and leave its entry to expire, whereas a cleanup removes it.
    fn grant_unless_used_up<'r>(
        &self,
        name: &str,
        own: OwnEntryInRecord<'r>,
        now: ClockReading,
    ) -> Resolution<'r> {
        // Under a ticket, the hold begins only with the grant.
        let is_used_up = |max_hold: &Duration| {
            own.entry.ticket.is_none() && now.since(own.valid_from) >= *max_hold
        };
        match self.request.config.max_hold.filter(is_used_up) {
            Some(max_hold) => Resolution::Failed(max_hold_used_up(name, max_hold)),
            None => Resolution::Granted(own),
        }
    }

    /// Whether `record` has the kind that the caller asked for, and accepts the caller's limit.
    fn is_as_expected(&self, record: &Record) -> bool {
        let access = &self.request.access;
        self.request.may_hold(record.kind) && record.accepts_limit(access.limit, access.permits)
    }

    /// Returns our `entry` in `record`, with the time that its lease is measured from. Returns
    /// `None` while the entry is under a ticket whose creation hasn't been acknowledged.
    fn own_entry<'r>(
        &self,
        record: &'r Record,
        entry: &'r HolderEntry,
        tickets: &OwnTickets,
        cx: &Context<'_>,
    ) -> Option<OwnEntryInRecord<'r>> {
        let valid_from = match (entry.ticket_id(), self.presence) {
            // We don't know when the entry was written, and don't need to. Contenders must end the
            // ticket before removing the entry, and they time the ticket from its last renewal.
            //
            // A broken entry, however, expires one TTL after the break, and the snapshot only rules
            // out breaks from before it was requested. So ignore any later renewal (hazard H48).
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

    /// Whether our entry is ready for a guard as it stands. If not, we renew the entry first, which
    /// also fills in anything that's missing.
    fn is_ready(&self, own: OwnEntryInRecord<'_>, cx: &Context<'_>) -> bool {
        let config = &self.request.config;

        // Either we took our ticket before the record existed and it was created as a different
        // primitive, or the semaphore has since shrunk below our permits. The next decision reports
        // the error.
        if !self.is_as_expected(own.record) {
            return false;
        }

        // We may find our entry long after its lease began. With half the TTL gone, the guard would
        // start out at risk, or another process might already have taken over. An entry that stays
        // under a ticket lasts as long as the ticket, which `resolve` has checked.
        let has_own_deadline = own.leaves_ticket || own.entry.own_ttl().is_some();
        if has_own_deadline && cx.now.since(own.valid_from) >= until_first_renewal(own.entry.ttl) {
            return false;
        }

        // Tickets carry no payload, so an entry made from one hasn't set ours. The caller must not
        // hold the lock while readers still see the previous holder's payload.
        if config.payload.is_some() && config.payload != own.record.payload {
            return false;
        }

        // An entry made from a ticket contains only what fits in the ticket's name. Also, a lease
        // without automatic renewals would stay under its ticket, which we do renew automatically.
        let is_as_requested = own.entry.ttl == config.ttl
            && own.entry.owner.known == config.owner
            && config.renew_every.is_some();
        // Holders in a crowd stay under their tickets, and accept both limitations.
        if own.leaves_ticket && !is_as_requested {
            return false;
        }

        // Even the write of our entry may have shown that the bucket has changed since the store
        // check. Don't make a guard until the store passes a new check (hazard H52).
        cx.env.store().is_verified
    }

    /// Returns whether we've waited too long behind a request in flight, and otherwise sets the
    /// timer.
    ///
    /// Acquisitions send nothing while a request is in flight, and that request's timeout was
    /// chosen for the callers present when it was sent. With a long TTL the timeout can be hours,
    /// which must not hold up a caller with a shorter one.
    fn poll_is_stalled(&self, in_flight: &InFlight, cx: &mut Context<'_>) -> bool {
        // A last attempt may be waiting for a ticket.
        if let Wait::Until(deadline) = self.request.wait
            && self.waiter.awaits_queue()
            && !in_flight.is_checking_store()
        {
            let allowance = self.request.config.request_allowance() * TICKET_WAIT_ALLOWANCES;
            if cx.poll_deadline(deadline.max(self.snapshot_requested.boot).plus(allowance)) {
                return true;
            }
        }

        // Return if nothing is in flight, or only the store check. The check is allowed to outlast
        // a caller's timeout, or a program with short timeouts would never get its first lock.
        let Some(start) = in_flight.blocking_request() else { return false };

        let deadline = match self.request.wait {
            // The last request of a wait gets its usual time. Add a quarter so that the request's
            // own timeout fires first, because that error is more informative than ours.
            Wait::Until(deadline) => {
                let allowance = self.request.config.request_allowance() * 5 / 4;
                deadline.max(start.at.boot).plus(allowance)
            }
            // This acquisition is older than the request, so the request's timeout is normally no
            // longer than ours, and ends the wait with a better error. We may wait out a longer
            // timeout in two cases:
            //
            // - The request is a write for leases, which uses those leases' timeout.
            // - `started_op` is `OpId::FIRST`, which counts as older than every request. See
            //   `AcquireRequest::has_just_read`.
            Wait::Try | Wait::Forever if self.started_op <= start.last_op => return false,
            // This acquisition is newer than the request. Wait as long as we would for an outage.
            Wait::Try | Wait::Forever => {
                self.request.since.boot.max(start.at.boot).plus(tolerated_outage(&self.request))
            }
        };
        cx.poll_deadline(deadline)
    }

    /// Replies to the caller with a grant, and returns the new lease.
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
        // Other leases, such as a fair lock's or a quorum member's, are always released at the
        // store. Handing them off would overtake the queue, or issue a token that the quorum
        // doesn't know.
        if self.request.can_hand_off() {
            lease.enable_handoff(own.record, own.entry.token, cx);
        }

        let grant = if own.entry.is_run {
            let previous = own.record.previous_run().cloned();
            let grant = lease.grant(self.request, own.entry.token, previous);
            Grant { failed_attempts: own.record.attempts, ..grant }
        } else {
            lease.grant(self.request, own.entry.token, own.record.previous_of(own.entry).cloned())
        };
        outbox.reply(self.op, Ok(Reply::Granted(grant)));

        // Another process can admit a ticket, and an operator can break the resulting entry, before
        // we even know that the ticket exists. Report those breaks now, or the ticket's first
        // renewal would clear them unseen (hazard H48).
        if own.record.kind == Kind::Ticket && !own.record.breaks.is_empty() {
            outbox.emit(Event::BreaksSeen(own.record.breaks.clone()));
        }
        lease
    }

    /// Stops contending, and returns a cleanup for anything we may have written to the record. The
    /// machine then closes our ticket, because nothing uses it any more.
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

        // An entry under our own ticket ends with that ticket, but another task's ticket may live
        // on.
        let under = self.under_ticket;
        let has_written = self.may_be_in_record() || side_effects.wanted_since.is_some();
        let cleanup =
            has_written.then(|| Cleanup::for_acquisition(&self.request, under, side_effects, now));
        Withdrawn { op: self.op, request: self.request, cleanup }
    }
}
