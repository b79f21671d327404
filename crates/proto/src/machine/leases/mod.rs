//! The leases that this process holds in one record: their renewals, the operations of their
//! guards, and their releases.
//!
//! There is usually one, but readers of a read-write lock and holders of a semaphore's permits can
//! be many. They share their writes. [`HeldLease`] is one lease, and [`Leases`] does what concerns
//! all of them, such as passing on the outcome of a write and forgetting those that have ended.
//!
//! Loops that may remove a lease run backwards, so that the indexes still to come stay valid.

mod held;
mod release;

use std::sync::Arc;
use std::time::Duration;

use crate::lease::{LeaseConfig, LeaseOp, LossReason, ReleaseKind, ReleaseOutcome};
use crate::machine::batch::{Mutation, WriteBatch};
use crate::machine::cleanup::Cleanup;
use crate::machine::context::Context;
use crate::machine::in_flight::{InFlight, PendingWrite, ReadMode, RequestStart};
use crate::machine::io::Event;
use crate::machine::leases::held::EntryStatus;
pub(super) use crate::machine::leases::held::{HeldLease, is_same_config};
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::machine::queueing::{OwnTickets, TicketEnd};
use crate::machine::retry::RetryState;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::queue::is_crowded;
use crate::record::Kind;
use crate::storage::{WriteOutcome, is_throttled};
use crate::types::error::{Error, Result};
use crate::types::holder::HolderId;

/// Leases let others go first only if their TTL lasts for this many writes. It is the number of round trips
/// that a holder needs to be sure of its lease on a busy record (`docs/reference/bounds.md`). On a simulated
/// store that throttles, where we pace our writes so that each takes a second, holders with a TTL of 10 or 18 s
/// otherwise lost their leases more often.
const MIN_WRITES_PER_TTL: u32 = 40;

#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    leases: Vec<HeldLease>,
    /// The tickets that leases have stopped using, until the machine passes that on.
    ticket_ends: Vec<(HolderId, TicketEnd)>,
}

/// A write for leases that the store has not acknowledged.
pub(super) struct UnacknowledgedWrite<'a> {
    pub(super) write: &'a PendingWrite,
    pub(super) outcome: &'a WriteOutcome,
    /// The error to report. `None` after a conflict that is simply tried again.
    pub(super) error: Option<&'a Error>,
}

impl Leases {
    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    pub(super) fn get_mut(&mut self, index: usize) -> &mut HeldLease {
        &mut self.leases[index]
    }

    /// Whether we hold the entry `id`.
    pub(super) fn contains(&self, id: HolderId) -> bool {
        self.leases.iter().any(|lease| lease.id() == id)
    }

    /// Whether one of our entries is kept alive by `ticket`. Closing that ticket would end it.
    pub(super) fn has_lease_under(&self, ticket: HolderId) -> bool {
        self.leases.iter().any(|lease| lease.crowd_ticket() == Some(ticket))
    }

    /// Whether the ticket `id` has to stay for the sake of a lease.
    pub(super) fn uses_ticket(&self, id: HolderId) -> bool {
        self.leases.iter().any(|lease| lease.ticket() == Some(id))
    }

    /// The leases that the next write releases.
    pub(super) fn due_for_release(&self) -> impl Iterator<Item = &HeldLease> {
        self.leases.iter().filter(|lease| lease.is_release_due())
    }

    /// Takes the news of how leases have stopped using their tickets.
    pub(super) fn take_ticket_ends(&mut self) -> Vec<(HolderId, TicketEnd)> {
        std::mem::take(&mut self.ticket_ends)
    }

    /// The timeout that each lease's options allow a request. The machine takes the shortest.
    pub(super) fn request_timeouts(&self) -> impl Iterator<Item = Duration> {
        self.leases.iter().map(|lease| lease.config().request_timeout)
    }

    /// Whether a guard waits for one of its operations.
    pub(super) fn has_ops(&self) -> bool {
        self.leases.iter().any(HeldLease::has_ops)
    }

    /// Whether the next write may be left to updates and acquisitions, if writes take `write_time`. It may
    /// not if a guard waits for an operation, which could be a manual renewal, or if a lease is too short
    /// for such slow writes.
    pub(super) fn can_spare_a_write(&self, write_time: Duration) -> bool {
        let has_time = |lease: &HeldLease| write_time <= lease.config().ttl / MIN_WRITES_PER_TTL;
        !self.has_ops() && self.leases.iter().all(has_time)
    }

    /// Returns whether a lease may need a write of the record now, and otherwise sets the timer. One that
    /// is renewed by hand always may, because its guard can repeat a failed renewal at any moment.
    pub(super) fn poll_may_need_write(&self, cx: &mut Context<'_>) -> bool {
        self.leases.iter().any(|lease| {
            lease.config().renew_every.is_none() || self.poll_mutation_of(lease, cx).is_some()
        })
    }

    /// Returns whether an automatic renewal is due, and otherwise sets the timer.
    pub(super) fn poll_renewal_is_due(&self, cx: &mut Context<'_>) -> bool {
        self.leases.iter().any(|lease| lease.poll_mutation(cx) == Some(Mutation::Renew))
    }

    /// Whether a guard has ended and its lease is still here. A shutdown waits for that, or the
    /// lock would stay taken until it expires.
    pub(super) fn is_releasing(&self) -> bool {
        self.leases.iter().any(HeldLease::is_releasing)
    }

    /// Whether there is a lease that is not being released.
    pub(super) fn is_any_in_use(&self) -> bool {
        self.leases.iter().any(|lease| !lease.is_releasing())
    }

    /// The oldest holder in the snapshot that is not one of ours. `None` if all holders are ours,
    /// or if the snapshot has no record.
    pub(super) fn remote_holder(&self, snapshot: &Snapshot) -> Option<HolderId> {
        let mut holders = snapshot.record()?.holders.iter().map(|entry| entry.id);
        holders.find(|id| !self.contains(*id))
    }

    /// Whether waiters with this config should wait for one of our leases, rather than go to the
    /// store. A release whose writes are failing will hand nothing off, and its retries can take a
    /// whole TTL. Waiters should not be stuck behind it, and learn of the failure themselves.
    pub(super) fn will_hand_off_to(&self, config: &Arc<LeaseConfig>, retry: &RetryState) -> bool {
        let is_failing = |lease: &HeldLease| lease.is_releasing() && retry.failures() > 0;
        self.leases.iter().any(|lease| lease.hands_off_to(config) && !is_failing(lease))
    }

    /// Adds a lease, which is from now on renewed and checked against each snapshot.
    pub(super) fn insert(&mut self, lease: HeldLease) {
        debug_assert!(
            self.leases.iter().all(|other| other.guard() != lease.guard()),
            "a guard has one lease"
        );
        // A vector would grow to room for four. A process may have thousands of machines, and
        // nearly all of them hold one lease.
        self.leases.reserve_exact(1);
        self.leases.push(lease);
    }

    /// Forgets a lease, and answers all that its guard waits for.
    pub(super) fn remove(
        &mut self,
        index: usize,
        outcome: Result<ReleaseOutcome>,
        outbox: &mut Outbox,
    ) {
        let mut lease = self.leases.remove(index);
        if matches!(outcome, Ok(ReleaseOutcome::Released))
            && let Some(ticket) = lease.ticket()
            && let Some(op) = lease.take_release_op()
        {
            self.ticket_ends.push((ticket, TicketEnd::Released(op)));
        }
        lease.finish(outcome, outbox);
    }

    /// Leaves the ticket of the lease at `index` to expire, because the lease is lost or broken.
    fn give_up_ticket(&mut self, index: usize) {
        if let Some(ticket) = self.leases[index].take_ticket() {
            self.ticket_ends.push((ticket, TicketEnd::Lost));
        }
    }

    /// Releases those leases without a write that are the last users of their tickets in a crowd.
    ///
    /// Hundreds of holders may be done at the same moment, and their writes would take far longer
    /// than their work. If only this process holds the lock, we write all the same, which spares
    /// the next holder finding out that we have gone. `is_wanted` says whether an acquisition of
    /// ours uses a ticket.
    pub(super) fn release_by_deletion(
        &mut self,
        snapshot: &Snapshot,
        in_flight: &InFlight,
        tickets: &OwnTickets,
        is_wanted: impl Fn(HolderId) -> bool,
        outbox: &mut Outbox,
    ) {
        let is_ready = |lease: &HeldLease| {
            lease.can_release_by_deletion() && !in_flight.is_writing_for(lease.id())
        };
        let mut candidates: Vec<_> = self
            .leases
            .iter()
            .filter(|lease| is_ready(lease))
            .filter_map(HeldLease::ticket)
            .collect();
        if candidates.is_empty() {
            return;
        }
        let is_quiet = snapshot
            .record()
            .is_some_and(|record| !is_crowded(record) || self.remote_holder(snapshot).is_none());
        if is_quiet {
            return;
        }

        candidates.dedup();
        for ticket in candidates {
            let is_under_it = |lease: &HeldLease| lease.ticket() == Some(ticket);
            let are_all_ready = self.leases.iter().filter(|lease| is_under_it(lease)).all(is_ready);
            if !are_all_ready || is_wanted(ticket) || !tickets.may_delete(ticket) {
                continue;
            }
            for mut lease in self.leases.extract_if(.., |lease| is_under_it(lease)) {
                if let Some(op) = lease.take_release_op() {
                    self.ticket_ends.push((ticket, TicketEnd::ReleasedByDeletion(op)));
                }
                lease.finish(Ok(ReleaseOutcome::Released), outbox);
            }
        }
    }

    /// As [`remove`](Self::remove), for a lease whose entry may still be in the record. Returns a
    /// cleanup if the entry is under a ticket, which would keep it alive. Any other just expires.
    fn abandon(
        &mut self,
        index: usize,
        outcome: Result<ReleaseOutcome>,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) -> Option<Cleanup> {
        let cleanup = self.leases[index].cleanup(cx);
        self.give_up_ticket(index);
        self.remove(index, outcome, outbox);
        cleanup
    }

    /// The index of the lease of `guard`. `None` if the lease is gone, or the guard has ended. A
    /// lease stays in the list during its release, but must not be released twice, detached, or
    /// given more operations.
    fn index_of(&self, guard: OpId) -> Option<usize> {
        self.leases.iter().position(|lease| lease.guard() == guard && !lease.is_releasing())
    }

    /// Queues an operation of `guard`, and returns its id. `None` if the guard has no lease.
    pub(super) fn submit(&mut self, guard: OpId, op: LeaseOp, outbox: &mut Outbox) -> Option<OpId> {
        let id = outbox.next_op();
        let index = self.index_of(guard)?;
        self.leases[index].submit(id, op);
        Some(id)
    }

    /// Begins the release of `guard`, and returns its id. `None` if the guard has no lease.
    pub(super) fn begin_release(
        &mut self,
        guard: OpId,
        kind: ReleaseKind,
        outbox: &mut Outbox,
    ) -> Option<OpId> {
        let id = outbox.next_op();
        let index = self.index_of(guard)?;
        self.leases[index].begin_release(id, kind);
        Some(id)
    }

    /// Forgets the lease of `guard` without a write, so that its entry stays in the record. Another
    /// process can then resume it. Nothing happens if the lease is gone already, or if its release
    /// has begun, which then goes on.
    pub(super) fn detach(&mut self, guard: OpId, outbox: &mut Outbox) {
        if let Some(index) = self.index_of(guard) {
            self.remove(index, Ok(ReleaseOutcome::Unconfirmed), outbox);
        }
    }

    /// Does all that needs no request for the lease at `index`: ends it if its guard has lost it or
    /// its release has run out of time, and answers operations. Returns a cleanup if the lease has
    /// ended and its entry stays behind.
    pub(super) fn advance(
        &mut self,
        index: usize,
        snapshot: &Snapshot,
        in_flight: &InFlight,
        outbox: &mut Outbox,
        cx: &mut Context<'_>,
    ) -> Option<Cleanup> {
        let lease = &mut self.leases[index];
        match cx.env.loss(lease.guard()) {
            // The lease is held, is overdue but may still be renewed, or is being released.
            None => {}
            // A broken holder still releases its entry when it has stopped (hazard H47).
            Some(reason @ LossReason::Broken { .. }) => {
                lease.on_broken(reason, outbox);
                self.give_up_ticket(index);
            }
            // Any other loss is final. The guard has told its work to stop, so renewing the entry
            // would keep the lock for nobody, and handing it off could make two holders.
            Some(reason) => {
                return self.abandon(index, Err(reason.into()), outbox, cx);
            }
        }

        let lease = &mut self.leases[index];
        lease.complete_local_ops(snapshot, in_flight, outbox);
        // The lease has run out before its release was acknowledged. Others can take the lock over
        // anyway, so we stop keeping the caller. An entry under a ticket gets a cleanup.
        if lease.poll_release_deadline(in_flight, cx) {
            return self.abandon(index, Ok(ReleaseOutcome::Unconfirmed), outbox, cx);
        }
        None
    }

    /// Adds the renewals, operations and releases that are due to `batch`.
    ///
    /// Returns the read that the leases need, if any. A [`Full`](ReadMode::Full) read means that
    /// nothing can be written before it. Any other can wait until there is nothing to write.
    pub(super) fn add_to_batch(
        &self,
        batch: &mut WriteBatch,
        snapshot: &Snapshot,
        retry: &RetryState,
        cx: &mut Context<'_>,
    ) -> Option<ReadMode> {
        let mut read = None;
        for lease in &self.leases {
            // The guard has asked whether its entry is still there, which takes a new response.
            if lease.awaits_confirmation() {
                read = Some(ReadMode::IfChanged);
            }
            let Some(mutation) = self.poll_mutation_of(lease, cx) else { continue };

            // We have dropped the snapshot, to save memory or because it could not be trusted. A
            // renewal never creates a record, so we have to read first.
            let Some(current) = batch.current(snapshot) else { return Some(ReadMode::Full) };

            match lease.apply(current, mutation, cx) {
                Ok(record) => {
                    batch.push(record.into(), lease.id(), mutation, lease.write_deadline(cx));
                }
                // Our entry is no longer valid in this record, so there is nothing to write. We
                // read instead, and `on_snapshot` then reports the loss with the right reason.
                Err(_) => read = Some(ReadMode::IfChanged),
            }
            // A write for several leases was refused as invalid. Each now writes alone, so that
            // only the one whose change is at fault gets the error.
            if retry.is_unbatched() {
                break;
            }
        }
        read
    }

    /// What the next write has to do for `lease`. If that is nothing yet, this sets the timer.
    fn poll_mutation_of(&self, lease: &HeldLease, cx: &mut Context<'_>) -> Option<Mutation> {
        lease.poll_mutation(cx).or_else(|| self.poll_break(lease, cx))
    }

    /// The write by which a broken `lease` sees to it that its entry expires, even if its program
    /// hangs and keeps the guard. It is only needed while we go on renewing the entry's ticket.
    fn poll_break(&self, lease: &HeldLease, cx: &Context<'_>) -> Option<Mutation> {
        let ticket = lease.ticket_with_unrecorded_break()?;
        // A ticket that no other task uses is left to expire, which spares a crowd these writes.
        let is_given_up = lease.comes_from_ticket() && !self.uses_ticket(ticket);
        let lives_on = !is_given_up && cx.env.ticket_end(ticket).is_some();
        lives_on.then_some(Mutation::RecordBreak)
    }

    /// Takes an acknowledged write.
    pub(super) fn on_write_applied(&mut self, write: &PendingWrite, outbox: &mut Outbox) {
        for index in (0..self.leases.len()).rev() {
            let lease = &mut self.leases[index];
            let id = lease.id();
            // A lease that took no part in this write has not been renewed by it, and must not be
            // extended.
            let Some(mutation) = write.mutation_for(id) else { continue };

            match write.record.entry(id) {
                Some(entry) if mutation != Mutation::Release => {
                    lease.on_write_applied(mutation, entry, write, outbox);
                }
                // A release, which is the only write of a lease that removes its entry.
                _ => self.remove(index, Ok(ReleaseOutcome::Released), outbox),
            }
        }
    }

    /// Takes a write that has met a conflict, has failed, or has an unknown outcome. What it was to
    /// do stays due, and so is tried again. Returns cleanups for the releases that we give up.
    pub(super) fn on_write_unacknowledged(
        &mut self,
        UnacknowledgedWrite { write, outcome, error }: UnacknowledgedWrite<'_>,
        in_flight: &InFlight,
        retry: &mut RetryState,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) -> Vec<Cleanup> {
        let mut cleanups = Vec::new();
        for index in (0..self.leases.len()).rev() {
            let lease = &mut self.leases[index];
            let Some(mutation) = write.mutation_for(lease.id()) else { continue };
            lease.on_write_unacknowledged(mutation, write, outcome);

            // A conflict without an error is retried at once, and the guard need not hear of it.
            let Some(error) = error else { continue };
            lease.on_write_failed(mutation, error, cx.now.boot, outbox);
            // A lease that is in use is never given up for a failed write. It is valid until its
            // deadline, and a later renewal may still succeed.
            if !lease.is_releasing() {
                continue;
            }

            // The guard has ended, but what failed was a renewal, one of its operations or a
            // reservation of tokens. The release itself has not been tried yet, so it need not
            // serve the backoff of that write. But a throttled operation is repeated for seconds
            // before the release, and would hammer the store without its pauses.
            if mutation != Mutation::Release {
                if !(is_throttled(error) && lease.has_ops()) {
                    retry.cancel_backoff();
                }
                continue;
            }

            // Retrying will not cure an error such as a missing permission, so the caller gets it.
            // But while an earlier attempt may still be applied, we cannot say that the release has
            // failed, and keep trying to find out. Those retries, like the ones after a transient
            // error, go on until `advance` finds that the release has run out of time.
            let is_permanent = !error.is_transient();
            let is_undecided = lease.release_may_be_applied() && in_flight.has_ambiguous_write();
            if is_permanent && !is_undecided {
                cleanups.extend(self.abandon(index, Err(error.clone()), outbox, cx));
            }
        }
        cleanups
    }

    /// Fails the guards' operations that depended on the read which was sent at `start`. No lease
    /// ends here: each is valid until its deadline, whether or not we can read the record.
    pub(super) fn on_read_failed(
        &mut self,
        start: RequestStart,
        error: &Error,
        snapshot: &Snapshot,
        outbox: &mut Outbox,
    ) {
        for lease in &mut self.leases {
            lease.on_read_failed(start, error, snapshot, outbox);
        }
    }

    /// Tells the guards what a new snapshot says, and ends the leases whose entries it lacks.
    pub(super) fn on_snapshot(&mut self, snapshot: &Snapshot, outbox: &mut Outbox) {
        // This only saves the events below, which no guard would receive.
        if self.is_empty() {
            return;
        }

        if let Some(record) = snapshot.record() {
            outbox.emit(Event::WaitersSeen(record.wanted_since));

            // A holder under a ticket does not read the lock's record. So an operator
            // announces its break in the record of the ticket, which is renewed (hazard H48).
            if record.kind == Kind::Ticket && !record.breaks.is_empty() {
                outbox.emit(Event::BreaksSeen(record.breaks.clone()));
            }
        }

        for index in (0..self.leases.len()).rev() {
            match self.leases[index].on_snapshot(snapshot) {
                EntryStatus::Valid => {}
                // The guard is told, but the lease stays until it ends, so that we can remove the
                // entry and waiters need not wait for its expiry.
                EntryStatus::Broken(reason) => {
                    self.leases[index].on_broken(reason, outbox);
                    self.give_up_ticket(index);
                }
                // It was released or taken over, is renewed by a clone, or the record is deleted or
                // corrupt. There is no entry that we may remove, and so no cleanup.
                EntryStatus::Gone(outcome) => self.remove(index, outcome, outbox),
            }
        }
    }
}
