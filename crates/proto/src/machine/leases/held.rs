//! One entry that this process holds in the record, and its current guard.
//!
//! A [`HeldLease`] tracks when its entry is due for renewal, which operations its guard has
//! requested, and the progress of its release. It doesn't decide whether the lease is still held.
//! The guard checks that deadline itself, and the machine only ever extends it, with
//! [`Event::Renewed`].
//!
//! A lease can outlive its guard. A *hand-off* passes it to the next waiter in this process without
//! a request, and the [`HandoffBatch`] counts the fencing tokens left for later guards.
//!
//! An entry that is *under a ticket* has no lease of its own, and lasts as long as that ticket. In
//! a *crowd* (more than four holders), entries stay that way. See "Vocabulary" in
//! `ARCHITECTURE.md`.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use crate::lease::{LeaseConfig, LeaseOp, LossReason, ReleaseKind, ReleaseOutcome, lost};
use crate::machine::batch::Mutation;
use crate::machine::cleanup::Cleanup;
use crate::machine::context::Context;
use crate::machine::in_flight::{InFlight, PendingWrite, RequestStart};
use crate::machine::io::{AcquireRequest, Event, Grant, Reply};
use crate::machine::leases::release::Release;
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::handoff::HandoffBatch;
use crate::protocol::expiry::holder_validity;
use crate::protocol::lock::{self, EntryLost, OwnEntry, Renewal};
use crate::record::{
    EndReason, Explanation, HolderEntry, PendingBreak, Record, SharedHistoryEntry,
};
use crate::storage::{WriteOutcome, is_throttled};
use crate::types::backoff::THROTTLING_RETRY_TIMEOUT;
use crate::types::error::{Error, Result};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading};
use crate::types::token::FencingToken;

/// How many times a guard's operation is attempted before its caller gets the error.
///
/// The limit is low because a caller is waiting, and can retry by itself. While the store is
/// throttling, the operation is retried for [`THROTTLING_RETRY_TIMEOUT`] regardless.
///
/// Automatic renewals and releases have no such limit. They're retried for as long as the lease
/// lasts, although a release also stops at a permanent error.
const MAX_OP_ATTEMPTS: u32 = 3;

#[derive(Clone, Debug)]
pub(in crate::machine) struct HeldLease {
    guard: OpId,
    config: Arc<LeaseConfig>,
    /// Our id and renewal count, which identify the entry in a record.
    entry: OwnEntry,
    /// In a crowd, the ticket that keeps the entry alive instead of renewals.
    crowd_ticket: Option<HolderId>,
    /// The ticket that contenders check to see whether the entry is alive, until we give it up.
    ///
    /// Outside a crowd, our guard acts as if the entry had its own lease, starting at the ticket's
    /// last renewal. The entry's first renewal really gives it one, and the ticket is then deleted.
    /// A short hold therefore needs no extra write, and a long hold becomes an ordinary lease.
    ticket: Option<HolderId>,

    /// When the entry's last acknowledged write was sent. The lease is measured from here.
    valid_from: ClockReading,
    /// The delay from `valid_from` to the next automatic renewal, or `None` if there won't be one.
    renews_in: Option<Duration>,
    /// When the hold began, which is later than `valid_from` after a wait in the queue.
    hold_start: ClockReading,
    /// Whether the entry was made from a ticket, and so may be dated by another process's clock.
    comes_from_ticket: bool,

    /// Set while the lease can be handed off.
    batch: Option<Box<HandoffBatch>>,

    /// The guard's unanswered operations, in order.
    ops: Vec<PendingOp>,
    /// Set once the guard has ended.
    release: Option<Box<Release>>,
    /// Set once an operator has broken the lease. The guard is notified and renewals stop. The
    /// entry stays until the guard ends, so that no waiter starts while the work is still running
    /// (hazard H47).
    broken: Option<Box<PendingBreak>>,
    /// Whether we've seen the break in this record, and not just in the ticket's record.
    is_break_in_record: bool,
}

#[derive(Clone, Debug)]
struct PendingOp {
    id: OpId,
    op: LeaseOp,
    failures: u32,
    /// When the store first throttled this operation's write.
    throttled_since: Option<BootTime>,
}

/// What a new snapshot means for a lease.
pub(super) enum EntryStatus {
    Valid,
    /// An operator broke the lease, but the entry is still there for us to release.
    Broken(LossReason),
    /// The entry is gone, whether through our own release or not.
    Gone(Result<ReleaseOutcome>),
}

impl HeldLease {
    /// Creates the lease for `entry`, whose write was sent after `valid_from`.
    pub(in crate::machine) fn new(
        guard: OpId,
        config: Arc<LeaseConfig>,
        entry: &HolderEntry,
        valid_from: ClockReading,
    ) -> Self {
        Self {
            guard,
            config,
            entry: OwnEntry {
                id: entry.id,
                renewals: entry.renewals,
                has_ambiguous_renewal: false,
            },
            crowd_ticket: entry.ticket_id(),
            ticket: entry.ticket_id(),
            valid_from,
            renews_in: entry.renews_in(),
            hold_start: valid_from,
            comes_from_ticket: entry.ticket.is_some(),
            batch: None,
            ops: Vec::new(),
            release: None,
            broken: None,
            is_break_in_record: false,
        }
    }

    /// Treats an entry under a ticket as having its own lease, to be renewed `renews_in` after
    /// `valid_from`. `valid_from` must be the time of the ticket's last renewal.
    pub(in crate::machine) fn leave_ticket_at_first_renewal(
        &mut self,
        renews_in: Option<Duration>,
    ) {
        debug_assert!(self.ticket.is_some(), "only a ticket is left in this way");
        self.crowd_ticket = None;
        self.renews_in = renews_in;
    }

    /// Starts the hold at `now`, for an entry whose lease is measured from an earlier time. Time
    /// spent in the queue must not count towards the maximum hold.
    pub(in crate::machine) fn begin_hold(&mut self, now: ClockReading) {
        self.hold_start = now;
    }

    /// Returns what the driver needs to create the guard for `request`.
    pub(in crate::machine) fn grant(
        &self,
        request: AcquireRequest,
        token: FencingToken,
        previous: Option<SharedHistoryEntry>,
    ) -> Grant {
        Grant {
            request,
            entry: self.entry.id,
            token,
            valid_from: self.valid_from,
            renewals: self.entry.renewals,
            ticket: self.crowd_ticket,
            held_since: Some(self.hold_start),
            previous,
            failed_attempts: 0,
        }
    }

    pub(in crate::machine) fn guard(&self) -> OpId {
        self.guard
    }

    /// Returns the entry's id.
    pub(in crate::machine) fn id(&self) -> HolderId {
        self.entry.id
    }

    pub(in crate::machine) fn config(&self) -> &Arc<LeaseConfig> {
        &self.config
    }

    pub(in crate::machine) fn crowd_ticket(&self) -> Option<HolderId> {
        self.crowd_ticket
    }

    /// Returns the ticket that this lease still needs, if any.
    pub(in crate::machine) fn ticket(&self) -> Option<HolderId> {
        self.ticket
    }

    /// Stops using the ticket, and returns it.
    pub(super) fn take_ticket(&mut self) -> Option<HolderId> {
        self.ticket.take()
    }

    /// Whether the entry is still under a ticket, but gets its own lease at its next renewal.
    pub(in crate::machine) fn is_leaving_ticket(&self) -> bool {
        self.ticket.is_some() && self.crowd_ticket.is_none()
    }

    /// Whether the next write for this lease removes its entry.
    pub(super) fn is_release_due(&self) -> bool {
        let is_decided =
            self.release.as_ref().and_then(|it| it.mutation()) == Some(Mutation::Release);
        is_decided && !self.has_unwritten_ops()
    }

    /// Whether the release is due, and deleting the ticket is all that it requires.
    pub(super) fn can_release_by_deletion(&self) -> bool {
        let has_no_explanation = self.release.as_ref().is_some_and(|release| {
            matches!(release.kind(), ReleaseKind::Release | ReleaseKind::Abandon)
        });
        let stays_under_ticket = self.ticket.is_some() && self.crowd_ticket.is_some();
        stays_under_ticket && has_no_explanation && self.is_release_due()
    }

    /// Whether the guard has ended.
    pub(super) fn is_releasing(&self) -> bool {
        self.release.is_some()
    }

    pub(super) fn has_ops(&self) -> bool {
        !self.ops.is_empty()
    }

    /// Returns our ticket if it told us of a break that this record doesn't show yet. The operator
    /// may have failed between the two writes, and the entry would then last as long as the ticket.
    pub(super) fn ticket_with_unrecorded_break(&self) -> Option<HolderId> {
        if self.broken.is_some() && !self.is_break_in_record { self.crowd_ticket } else { None }
    }

    /// Whether the entry was under a ticket when the hold began.
    pub(super) fn comes_from_ticket(&self) -> bool {
        self.comes_from_ticket
    }

    // Operations of the guard

    /// Queues an operation for the guard. The caller gets a reply under `id` when the operation
    /// completes or fails, at the latest when the lease ends.
    pub(super) fn submit(&mut self, id: OpId, op: LeaseOp) {
        debug_assert!(!self.is_releasing(), "a guard that has ended asks for nothing");
        self.ops.push(PendingOp { id, op, failures: 0, throttled_since: None });
    }

    /// Called when the guard ends, which stops automatic renewals. Nothing is written yet, because
    /// the machine first chooses between a hand-off and a release at the store.
    pub(super) fn begin_release(&mut self, op: OpId, kind: ReleaseKind) {
        debug_assert!(!self.is_releasing(), "a guard ends only once");
        self.release = Some(Box::new(Release::new(op, kind)));
    }

    /// Whether the guard is waiting for proof that its entry is still in the record.
    pub(super) fn awaits_confirmation(&self) -> bool {
        self.ops.iter().any(|pending| pending.op == LeaseOp::Confirm)
    }

    /// Replies to the operations that need no write of their own, once they're complete.
    pub(super) fn complete_local_ops(
        &mut self,
        snapshot: &Snapshot,
        in_flight: &InFlight,
        outbox: &mut Outbox,
    ) {
        let is_being_written = in_flight.is_writing_for(self.entry.id);
        let must_leave_ticket = self.is_leaving_ticket();
        let is_complete = |pending: &mut PendingOp| match pending.op {
            // The caller is about to pass the lease to another process. If one of our renewals were
            // applied after that, the other process would mistake it for a clone's.
            LeaseOp::StopRenewals => !is_being_written && !must_leave_ticket,
            // Any snapshot here contains our entry, or the lease would already have ended. But only
            // a snapshot requested after the operation proves that the entry was still there when
            // the caller asked.
            LeaseOp::Confirm => snapshot.was_requested_after(pending.id),
            // These complete when their write is acknowledged.
            LeaseOp::Renew(_) | LeaseOp::Extend(_) | LeaseOp::Downgrade => false,
        };

        for completed in self.ops.extract_if(.., is_complete) {
            if completed.op == LeaseOp::StopRenewals {
                self.renews_in = None;
            }
            outbox.reply(completed.id, Ok(Reply::Executed));
        }
    }

    // Writes

    /// Returns this lease's mutation for the next write. If none is due, sets the timer for the
    /// next renewal.
    pub(super) fn poll_mutation(&self, cx: &mut Context<'_>) -> Option<Mutation> {
        // Operations submitted before the guard ended still go first, so that a payload set just
        // before the release isn't lost.
        let needs_write = |pending: &&PendingOp| {
            matches!(pending.op, LeaseOp::Renew(_) | LeaseOp::Extend(_) | LeaseOp::Downgrade)
        };
        if let Some(pending) = self.ops.iter().find(needs_write) {
            return Some(Mutation::LeaseOp(pending.id));
        }

        // Stop automatic renewals once the guard has ended, or they would keep an unused lock held.
        // The mutation is `None` until we've chosen between a hand-off and a release.
        if let Some(release) = &self.release {
            return release.mutation();
        }

        // A detached lease can't rely on our ticket, so renew first to move the entry off it.
        if self.is_leaving_ticket() && self.ops.iter().any(|it| it.op == LeaseOp::StopRenewals) {
            return Some(Mutation::Renew);
        }

        // `since` uses whichever clock shows more elapsed time. After the host has slept, only the
        // wall clock may show that a renewal is overdue (hazard H7). `renews_in` is `None` if the
        // entry stays under a ticket, is renewed manually, or is broken.
        let time_left = self.renews_in?.saturating_sub(cx.now.since(self.valid_from));
        cx.poll_deadline(cx.after(time_left)).then_some(Mutation::Renew)
    }

    /// Returns `current` with `mutation` applied.
    ///
    /// # Errors
    /// Fails if our entry is no longer valid in `current`.
    pub(super) fn apply(
        &self,
        current: &Record,
        mutation: Mutation,
        cx: &Context<'_>,
    ) -> Result<Record, EntryLost> {
        if let (Mutation::Release, Some(release)) = (mutation, &self.release) {
            return self.released(current, release.kind(), cx.now);
        }

        if let (Mutation::RecordBreak, Some(pending_break)) = (mutation, &self.broken) {
            let breaks = std::slice::from_ref(&**pending_break);
            return Ok(lock::break_lease(current, breaks, |_| false, cx.now.wall));
        }

        // Any other mutation is a downgrade, or a renewal that may carry further changes.
        let mut renewal = Renewal::default();
        let mut config = &self.config;
        let requested = self.ops.iter().find(|pending| mutation == Mutation::LeaseOp(pending.id));
        match requested.map(|pending| &pending.op) {
            Some(LeaseOp::Downgrade) => return lock::downgrade(current, self.entry),
            Some(LeaseOp::Renew(payload)) => renewal.payload = payload.as_deref(),
            Some(LeaseOp::Extend(longer)) => {
                renewal.extends_to = Some(longer.ttl);
                config = longer;
            }
            // `None` is an automatic renewal or a token reservation. The other two never write.
            Some(LeaseOp::Confirm | LeaseOp::StopRenewals) | None => {}
        }
        if let Mutation::ReserveTokens(tokens) = mutation {
            renewal.reserve = tokens;
        }

        // An entry that stays under its ticket needs no further renewal, so it announces none.
        if self.crowd_ticket.is_none() {
            renewal.leaves_ticket = true;
            renewal.next_in = config.until_renewal(cx.env.rng());
        }
        lock::renew(current, self.entry, renewal, cx.now.wall)
    }

    /// Returns `current` with our release applied.
    fn released(
        &self,
        current: &Record,
        kind: &ReleaseKind,
        now: ClockReading,
    ) -> Result<Record, EntryLost> {
        let mut record = Cow::Borrowed(current);

        // We may have learned of a break from our ticket's record before the operator wrote it to
        // this one. The history should still say "broken".
        if let Some(pending_break) = &self.broken {
            record.to_mut().add_break(pending_break);
        }

        // Waiters schedule their polls from the lengths of past holds, so our hold's start and end
        // must come from the same clock.
        if self.comes_from_ticket
            && let Some(entry) = self.entry_in(record.to_mut())
        {
            entry.acquired_at = self.hold_start.wall;
        }

        match kind {
            // No work used this guard, for example because its caller was gone when it was granted.
            // The next holder skips abandoned holds when checking how the previous hold ended. So
            // the hold must not be marked abandoned if earlier guards worked under this entry.
            ReleaseKind::Abandon if !self.was_handed_off() => {
                Ok(lock::remove(&record, self.entry.id, EndReason::Abandoned, now.wall))
            }
            ReleaseKind::Release | ReleaseKind::Abandon => {
                lock::release(&record, self.entry, None, now.wall)
            }
            ReleaseKind::Explained(explanation) => {
                lock::release(&record, self.entry, Some(explanation), now.wall)
            }
        }
    }

    /// Returns our entry in `record`, or `None` if it's gone and there is nothing to amend.
    fn entry_in<'r>(&self, record: &'r mut Record) -> Option<&'r mut HolderEntry> {
        record.holders.iter_mut().find(|entry| entry.id == self.entry.id)
    }

    /// Returns the deadline for this lease's writes, which is when the lease ends for its holder.
    ///
    /// After this time the driver stops retrying, and a release is given up. Other processes may
    /// then take the lock anyway, so further attempts would only keep the caller waiting.
    pub(super) fn write_deadline(&self, cx: &Context<'_>) -> BootTime {
        // A release keeps its first deadline. The times below can advance with the clock or with
        // each ticket renewal, so the caller could otherwise wait forever.
        if let Some(deadline) = self.release.as_ref().and_then(|release| release.deadline()) {
            return deadline;
        }

        let lease_end = match self.crowd_ticket {
            // If the ticket has ended, the deadline is in the past.
            Some(ticket) => cx.env.ticket_end(ticket).unwrap_or_default(),
            None => self.valid_from.boot.plus(holder_validity(self.config.ttl)),
        };

        // A broken lease isn't renewed, so it may expire while its holder winds down. Still allow
        // time for one request, because waiters are waiting for this release.
        if self.broken.is_some() {
            return lease_end.max(cx.after(self.config.request_timeout));
        }
        lease_end
    }

    /// Returns whether a release has reached its deadline, and otherwise sets the timer.
    pub(super) fn poll_release_deadline(
        &mut self,
        in_flight: &InFlight,
        cx: &mut Context<'_>,
    ) -> bool {
        // A guard that is still in use checks its own deadline. A write in flight has its own
        // timeout and may well succeed, so giving up now could misreport the release.
        if !self.is_releasing() || in_flight.is_writing_for(self.entry.id) {
            return false;
        }

        let deadline = self.write_deadline(cx);
        if let Some(release) = &mut self.release {
            release.set_deadline(deadline);
        }
        cx.poll_deadline(deadline)
    }

    /// Whether the store may have applied our release, as it can have after an unknown outcome or a
    /// conflict. If so, we must not tell the caller that the release definitely failed.
    pub(super) fn release_may_be_applied(&self) -> bool {
        self.release.as_ref().is_some_and(|release| release.may_be_applied())
    }

    /// Called when a write is acknowledged and our `entry` is still in the record.
    pub(super) fn on_write_applied(
        &mut self,
        mutation: Mutation,
        entry: &HolderEntry,
        write: &PendingWrite,
        outbox: &mut Outbox,
    ) {
        // Recording a break also changes the renewal count, but doesn't extend the lease (hazard
        // H48).
        if mutation == Mutation::RecordBreak {
            return;
        }

        // Contenders restart their wait only when the renewal count changes. A downgrade doesn't
        // change the count, so it must not extend our lease either.
        if entry.renewals != self.entry.renewals {
            // Measure from when the write was sent, not from the response. The store may have
            // applied the write at any moment in between, and contenders may have been timing it
            // since.
            self.valid_from = write.start.at;
            self.renews_in = entry.renews_in();
            self.crowd_ticket = entry.ticket_id();
            // Only ever clear `ticket` here: we may have given it up while this write was in
            // flight.
            if entry.ticket.is_none() {
                self.ticket = None;
            }
            outbox.emit(Event::Renewed(self.guard, self.valid_from));
        }
        self.entry = self.entry.after_write(Some(entry));

        match mutation {
            Mutation::LeaseOp(id) => {
                for completed in self.ops.extract_if(.., |pending| pending.id == id) {
                    if let LeaseOp::Extend(longer) = completed.op {
                        self.config = longer;
                    }
                }
                outbox.reply(id, Ok(Reply::Executed));
            }
            Mutation::ReserveTokens(_) => self.on_tokens_reserved(&write.record),
            // An automatic renewal, which has no caller to reply to. Releases never get here.
            _ => {}
        }
    }

    /// Tracks what an unacknowledged write may have done to our entry. This never extends the
    /// lease, because only an acknowledgement may do that.
    pub(super) fn on_write_unacknowledged(
        &mut self,
        mutation: Mutation,
        write: &PendingWrite,
        outcome: &WriteOutcome,
    ) {
        match outcome {
            WriteOutcome::Conflict(read) => {
                self.adopt_own_write(&write.record, read.record.as_deref());
            }
            // The record's renewal count may now be one ahead of ours. Allow for that, or we would
            // mistake our own write for a clone's and give up the lease.
            WriteOutcome::Unknown(_) => self.entry.has_ambiguous_renewal = true,
            // A failed write was never applied, so nothing changed. The caller passes applied
            // writes to `on_write_applied` instead.
            WriteOutcome::Failed(_) | WriteOutcome::Applied(_) => return,
        }

        // Even after a conflict, our release may have been applied and then overwritten. A missing
        // entry is then not enough evidence to report a takeover.
        if let (Mutation::Release, Some(release)) = (mutation, &mut self.release) {
            release.on_maybe_applied();
        }
    }

    /// Recognises one of our writes that was applied, but reported as a conflict.
    ///
    /// This happens if the response is lost and a waiter rewrites the record before we read it
    /// back. The nonce is then no longer ours, but our entry is exactly as we wrote it. Without
    /// this check, we would mistake our own renewal for a clone's and give up the lease (hazard
    /// H27).
    fn adopt_own_write(&mut self, written: &Record, found: Option<&Record>) {
        // If either record lacks our entry, there's nothing to adopt. `on_snapshot` reports why.
        let Some(written) = written.entry(self.entry.id) else { return };
        let Some(found) = found.and_then(|record| record.entry(self.entry.id)) else { return };
        if written.is_same_write(found) {
            self.entry = self.entry.after_write(Some(found));
        }
    }

    /// Notifies the guard of a failed write, and fails the operation if a retry is pointless.
    pub(super) fn on_write_failed(
        &mut self,
        mutation: Mutation,
        error: &Error,
        now: BootTime,
        outbox: &mut Outbox,
    ) {
        outbox.emit(Event::RenewalFailed(self.guard, error.clone()));

        if let Mutation::LeaseOp(id) = mutation
            && let Some(index) = self.ops.iter().position(|pending| pending.id == id)
        {
            let pending = &mut self.ops[index];
            pending.failures += 1;
            let mut has_attempts_left = pending.failures < MAX_OP_ATTEMPTS;
            if is_throttled(error) {
                let since = *pending.throttled_since.get_or_insert(now);
                has_attempts_left |= now.since(since) < THROTTLING_RETRY_TIMEOUT;
            }
            if !has_attempts_left || !error.is_transient() {
                self.ops.remove(index);
                outbox.reply(id, Err(error.clone()));
            }
        }

        // If the guard has ended, release at the store. A hand-off would give the next guard a
        // lease that we may be unable to renew.
        if let Some(release) = &mut self.release {
            release.write_to_store();
        }
    }

    // Reads

    /// Fails the operations that needed this read: confirmations, and also writes if we have no
    /// snapshot to base them on. Operations submitted after the read was sent get a read of their
    /// own.
    pub(super) fn on_read_failed(
        &mut self,
        start: RequestStart,
        error: &Error,
        snapshot: &Snapshot,
        outbox: &mut Outbox,
    ) {
        let needed_it = |pending: &mut PendingOp| {
            pending.id <= start.last_op && (snapshot.is_unknown() || pending.op == LeaseOp::Confirm)
        };
        for failed in self.ops.extract_if(.., needed_it) {
            outbox.reply(failed.id, Err(error.clone()));
        }
    }

    /// Looks for our entry in a new snapshot, and adopts the entry's renewal count.
    pub(super) fn on_snapshot(&mut self, snapshot: &Snapshot) -> EntryStatus {
        let gone = |reason| EntryStatus::Gone(Err(lost(&reason)));
        // We can't renew an entry that we can't read. And anyone can recreate a deleted record, so
        // the lease no longer protects anything (hazard H9).
        let Some(record) = snapshot.record() else {
            return match snapshot.corruption() {
                Some(_) => gone(LossReason::RecordUnreadable),
                None => gone(LossReason::RecordDeleted),
            };
        };

        match lock::confirm(record, self.entry) {
            Ok(index) => {
                // The count may be one ahead of ours if our last renewal timed out but was applied.
                // `confirm` rejects any other difference, which would mean that a second process is
                // renewing under our id, as in a cloned virtual machine (hazard H22).
                //
                // Don't call `after_write` if the count is unchanged, because it also forgets an
                // ambiguous renewal. That renewal may still arrive, and would then look like a
                // clone's.
                let entry = &record.holders[index];
                if entry.renewals != self.entry.renewals {
                    self.entry = self.entry.after_write(Some(entry));
                }
                EntryStatus::Valid
            }
            // A release whose response was lost must not be reported as a lost lease.
            Err(why) if self.is_own_release(record, &why) => {
                EntryStatus::Gone(Ok(ReleaseOutcome::Released))
            }
            // Keep the lease until its guard ends, and then remove the entry. If we forgot the
            // lease now, waiters would have to wait for it to expire.
            Err(why @ EntryLost::Broken { .. }) if record.entry(self.entry.id).is_some() => {
                self.is_break_in_record = true;
                EntryStatus::Broken(why.into())
            }
            // The entry was taken over, removed by a break or another process, or renewed by a
            // clone.
            Err(why) => gone(why.into()),
        }
    }

    /// Whether the entry is missing because our release was applied without us learning of it.
    /// `why` describes our own id, so it never refers to another holder's release.
    fn is_own_release(&self, record: &Record, why: &EntryLost) -> bool {
        let Some(release) = &self.release else { return false };
        match why {
            // The history is short. On a busy lock, our release may have dropped out of it before
            // we read, which looks like a takeover.
            EntryLost::TakenOver(_) => {
                release.may_be_applied() && record.may_have_forgotten(self.entry.id)
            }
            // Only a recorded release counts. A break or a clone is a loss even during a release.
            _ => *why == EntryLost::Released,
        }
    }

    // The end of the lease

    /// Stops using a lease that an operator has broken. May be called repeatedly for the same
    /// break.
    pub(super) fn on_broken(&mut self, loss: LossReason, outbox: &mut Outbox) {
        for pending in self.ops.drain(..) {
            outbox.reply(pending.id, Err(lost(&loss)));
        }

        // Notify the guard only once. Stop renewing, because renewals of a broken entry are
        // refused, and disable hand-offs. The `let` pattern always matches, and only extracts the
        // fields.
        if self.broken.is_none()
            && let LossReason::Broken { by, reason } = loss.clone()
        {
            self.broken = Some(Box::new(PendingBreak { id: self.entry.id, by, reason }));
            self.renews_in = None;
            self.batch = None;
            self.release_at_store();
            outbox.emit(Event::Lost(self.guard, loss));
        }
    }

    /// Returns the cleanup that's needed if we forget this lease while its entry may be in the
    /// record.
    ///
    /// An entry with its own TTL just expires, and needs none. An entry under a ticket would hold
    /// the lock for as long as the ticket is renewed (hazards H26, H36).
    pub(super) fn cleanup(&self, cx: &Context<'_>) -> Option<Cleanup> {
        let ticket = self.crowd_ticket?;

        // The cleanup replaces the release, so it must record the same explanation.
        let explanation = match self.release.as_ref().map(|release| release.kind()) {
            Some(ReleaseKind::Explained(explanation)) => Some(explanation.clone()),
            Some(_) => None,
            None => Some(Box::new(Explanation::lease_lost())),
        };
        let config = Arc::clone(&self.config);
        Some(Cleanup::for_lease(self.entry.id, config, ticket, cx.now.boot, explanation))
    }

    /// Ends the lease with `outcome`, and replies to everything its guard is still waiting for.
    pub(super) fn finish(self, mut outcome: Result<ReleaseOutcome>, outbox: &mut Outbox) {
        // Report a broken lease as broken, whatever the outcome of its release.
        if let Some(pending_break) = self.broken {
            let PendingBreak { by, reason, .. } = *pending_break;
            outcome = Err(lost(&LossReason::Broken { by, reason }));
        }

        // Fail the pending operations, which can no longer run, or their callers would wait
        // forever. If there's no more specific reason, report that the lease expired.
        let mut reason = LossReason::Expired;
        if let Some(loss) = outcome.as_ref().err().and_then(Error::loss_reason) {
            reason = loss.clone();
            outbox.emit(Event::Lost(self.guard, loss.clone()));
        }
        for pending in self.ops {
            outbox.reply(pending.id, Err(lost(&reason)));
        }
        if let Some(release) = self.release {
            release.finish(outcome, outbox);
        }
        outbox.emit(Event::Ended(self.guard));
    }

    // Hand-off

    /// Enables hand-offs. They use the tokens that our entry's write reserved: those between the
    /// entry's own `token` and the counter in `record`.
    pub(in crate::machine) fn enable_handoff(
        &mut self,
        record: &Record,
        token: FencingToken,
        cx: &Context<'_>,
    ) {
        let is_contested = record.wanted_since.is_some();
        let write_time = cx.env.store().write_time;
        let batch = HandoffBatch::new(token, record.token, is_contested, cx.now.boot, write_time);
        self.batch = Some(Box::new(batch));
    }

    /// Whether an earlier guard held this entry before the current one. Always `false` after a
    /// break, which drops the hand-off batch.
    fn was_handed_off(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.was_handed_off())
    }

    /// Whether waiters with `config` can expect to get this lease when its guard ends.
    ///
    /// There is no hand-off batch if hand-offs were never enabled, or the lease is broken. The
    /// configs must match, or the new guard would get a TTL and an owner that its caller didn't ask
    /// for.
    pub(super) fn hands_off_to(&self, config: &Arc<LeaseConfig>) -> bool {
        self.batch.is_some() && is_same_config(&self.config, config)
    }

    /// Whether the guard has ended, and we haven't yet chosen between hand-off and release.
    pub(in crate::machine) fn is_vacated(&self) -> bool {
        self.release.as_ref().is_some_and(|release| release.is_vacated())
    }

    /// Returns the hand-off batch so far, if the lease is fit for another hand-off.
    pub(in crate::machine) fn batch_for_handoff(&self, cx: &Context<'_>) -> Option<HandoffBatch> {
        let batch = **self.batch.as_ref()?;

        // Don't create more guards if the store may have started ignoring conditions (hazard H52).
        if !cx.env.store().is_verified {
            return None;
        }

        let needs_no_write = match self.release.as_ref()?.kind() {
            ReleaseKind::Release => true,
            // A hand-off writes nothing, so neither the history nor the next guard would learn that
            // the work failed.
            ReleaseKind::Explained(_) => false,
            // Only an entry's first guard is told how the previous hold ended, for example in a
            // crash. If that guard was never used, the next waiter must find out from the store.
            ReleaseKind::Abandon => batch.was_handed_off(),
        };

        // After an ambiguous write, we don't know what our entry looks like. The next holder
        // couldn't recognise the entry, or rely on tokens that the write was meant to reserve.
        let is_entry_known = !self.entry.has_ambiguous_renewal;

        (needs_no_write && is_entry_known && self.is_healthy(cx)).then_some(batch)
    }

    /// Whether the lease is held and not at risk. A hand-off doesn't extend the lease, so a new
    /// guard could otherwise start work on a lease that is about to end, or already has.
    fn is_healthy(&self, cx: &Context<'_>) -> bool {
        cx.now.since(self.valid_from) < self.config.at_risk_after
    }

    /// Whether the guard, which has ended, still has a write pending.
    ///
    /// The next guard must not start before that write, or the old guard's payload could overwrite
    /// the new guard's. A confirmation only reads, so it doesn't delay the hand-off.
    pub(in crate::machine) fn has_unwritten_ops(&self) -> bool {
        self.ops.iter().any(|pending| pending.op != LeaseOp::Confirm)
    }

    /// Takes the release's operation id. The caller must then reply to it, because `finish` no
    /// longer will. Returns `None` if the id was already taken, or if the guard hasn't ended.
    pub(in crate::machine) fn take_release_op(&mut self) -> Option<OpId> {
        self.release.as_mut()?.take_op()
    }

    /// Rules out a hand-off, so that the next write removes the entry.
    ///
    /// Does nothing while the guard is still in use. A break also calls this, and a broken entry
    /// must stay until the work has stopped.
    pub(in crate::machine) fn release_at_store(&mut self) {
        if let Some(release) = &mut self.release {
            release.write_to_store();
        }
    }

    /// Schedules a renewal before the hand-off, to reserve `tokens` more fencing tokens. Only
    /// called for a vacated lease, so `release` is always set.
    pub(in crate::machine) fn reserve_tokens(&mut self, tokens: u64) {
        if let Some(release) = &mut self.release {
            release.reserve_tokens(tokens);
        }
    }

    /// Called when a token reservation is acknowledged. The tokens must not be issued any earlier:
    /// if the write failed, the next holder in another process would issue them again (hazard H28).
    fn on_tokens_reserved(&mut self, record: &Record) {
        let is_contested = record.wanted_since.is_some();
        // `batch` is `None` if a break arrived while the write was in flight.
        if let Some(batch) = &mut self.batch {
            batch.on_tokens_reserved(record.token, is_contested);
        }
        if let Some(release) = &mut self.release {
            release.on_tokens_reserved();
        }
    }

    /// Gives the lease to a new guard, with the last token in `batch`. The lease's deadline doesn't
    /// change, because nothing was written that contenders could see.
    pub(in crate::machine) fn hand_off(
        &mut self,
        guard: OpId,
        request: AcquireRequest,
        batch: HandoffBatch,
        outbox: &mut Outbox,
    ) {
        debug_assert!(self.is_vacated(), "a release may be on its way");
        debug_assert!(batch.was_handed_off(), "each guard has a token of its own");
        self.guard = guard;
        self.batch = Some(Box::new(batch));
        self.release = None;

        let grant = Grant { held_since: None, ..self.grant(request, batch.last_token(), None) };
        outbox.reply(guard, Ok(Reply::Granted(grant)));
    }
}

/// Whether two configs are equal, so that a lease with one suits a caller with the other. Tasks
/// usually share one allocation, which avoids comparing every field on each hand-off.
pub(in crate::machine) fn is_same_config(one: &Arc<LeaseConfig>, other: &Arc<LeaseConfig>) -> bool {
    Arc::ptr_eq(one, other) || one == other
}
