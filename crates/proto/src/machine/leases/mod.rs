//! The leases that this process holds in one record: their renewals, their guards' operations and
//! their releases.
//!
//! There is usually one lease, but a read-write lock or a semaphore can have many, and they share
//! their writes. [`HeldLease`] is a single lease. [`Leases`] handles what concerns all of them,
//! such as distributing the outcome of a write and removing leases that have ended.
//!
//! An entry *under a ticket* has no lease of its own, and lasts as long as that queue ticket. In a
//! *crowd* (more than four holders), entries stay under their tickets, and holders renew and delete
//! only the tickets. See "Vocabulary" in `ARCHITECTURE.md`.
//!
//! Loops that may remove a lease run backwards, so that the remaining indexes stay valid.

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

/// Leases yield to updates and acquisitions only if their TTL is long enough for this many writes.
///
/// This is the number of round trips that a holder needs to be sure of keeping its lease on a busy
/// record ("Exact bounds" in `docs/internals/protocol.md`). Without this limit, holders with a TTL
/// of 10 or 18 s lost their leases more often on a simulated throttling store, where pacing makes
/// each write take a second.
const MIN_WRITES_PER_TTL: u32 = 40;

#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    leases: Vec<HeldLease>,
    /// Tickets that leases have stopped using, buffered until the machine tells `OwnTickets`.
    ticket_ends: Vec<(HolderId, TicketEnd)>,
}

/// A lease write that the store hasn't acknowledged.
pub(super) struct UnacknowledgedWrite<'a> {
    pub(super) write: &'a PendingWrite,
    pub(super) outcome: &'a WriteOutcome,
    /// The error to report. `None` for a conflict that is simply retried.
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

    /// Whether `ticket` keeps one of our entries alive, so that closing it would end the entry.
    pub(super) fn has_lease_under(&self, ticket: HolderId) -> bool {
        self.leases.iter().any(|lease| lease.crowd_ticket() == Some(ticket))
    }

    /// Whether a lease still needs the ticket `id`.
    pub(super) fn uses_ticket(&self, id: HolderId) -> bool {
        self.leases.iter().any(|lease| lease.ticket() == Some(id))
    }

    /// Returns the leases that the next write will release.
    pub(super) fn due_for_release(&self) -> impl Iterator<Item = &HeldLease> {
        self.leases.iter().filter(|lease| lease.is_release_due())
    }

    /// Takes the tickets that leases have stopped using, each with the reason.
    pub(super) fn take_ticket_ends(&mut self) -> Vec<(HolderId, TicketEnd)> {
        std::mem::take(&mut self.ticket_ends)
    }

    /// Returns each lease's request timeout. The machine uses the shortest.
    pub(super) fn request_timeouts(&self) -> impl Iterator<Item = Duration> {
        self.leases.iter().map(|lease| lease.config().request_timeout)
    }

    /// Whether any guard has an operation pending.
    pub(super) fn has_ops(&self) -> bool {
        self.leases.iter().any(HeldLease::has_ops)
    }

    /// Whether the leases can yield the next write to updates and acquisitions, given that a write
    /// takes `write_time`.
    ///
    /// They can't if a guard has an operation pending, which could be a manual renewal, or if a
    /// lease's TTL is too short for such slow writes.
    pub(super) fn can_spare_a_write(&self, write_time: Duration) -> bool {
        let has_time = |lease: &HeldLease| write_time <= lease.config().ttl / MIN_WRITES_PER_TTL;
        !self.has_ops() && self.leases.iter().all(has_time)
    }

    /// Returns whether a lease may need to write the record now. If not, sets the timer.
    ///
    /// Always true for a manually renewed lease, whose guard can retry a failed renewal at any
    /// moment.
    pub(super) fn poll_may_need_write(&self, cx: &mut Context<'_>) -> bool {
        self.leases.iter().any(|lease| {
            lease.config().renew_every.is_none() || self.poll_mutation_of(lease, cx).is_some()
        })
    }

    /// Returns whether an automatic renewal is due. If not, sets the timer.
    pub(super) fn poll_renewal_is_due(&self, cx: &mut Context<'_>) -> bool {
        self.leases.iter().any(|lease| lease.poll_mutation(cx) == Some(Mutation::Renew))
    }

    /// Whether a lease is still here although its guard has ended. A shutdown waits for such
    /// leases, or the lock would stay taken until they expire.
    pub(super) fn is_releasing(&self) -> bool {
        self.leases.iter().any(HeldLease::is_releasing)
    }

    /// Whether there is a lease that is not being released.
    pub(super) fn is_any_in_use(&self) -> bool {
        self.leases.iter().any(|lease| !lease.is_releasing())
    }

    /// Returns the oldest holder in the snapshot that isn't ours. `None` if all holders are ours,
    /// or if the snapshot has no record.
    pub(super) fn remote_holder(&self, snapshot: &Snapshot) -> Option<HolderId> {
        let mut holders = snapshot.record()?.holders.iter().map(|entry| entry.id);
        holders.find(|id| !self.contains(*id))
    }

    /// Whether waiters with this config should wait for one of our leases to be handed off, rather
    /// than contend at the store.
    ///
    /// A lease whose release is failing won't be handed off, and its retries can take a whole TTL.
    /// Waiters should go to the store and see the failure themselves, not be stuck behind it.
    pub(super) fn will_hand_off_to(&self, config: &Arc<LeaseConfig>, retry: &RetryState) -> bool {
        let is_failing = |lease: &HeldLease| lease.is_releasing() && retry.failures() > 0;
        self.leases.iter().any(|lease| lease.hands_off_to(config) && !is_failing(lease))
    }

    /// Adds a lease, which from now on is renewed and checked against each snapshot.
    pub(super) fn insert(&mut self, lease: HeldLease) {
        debug_assert!(
            self.leases.iter().all(|other| other.guard() != lease.guard()),
            "a guard has one lease"
        );
        // `push` alone would allocate space for four. A process may have thousands of machines, and
        // nearly all of them hold a single lease.
        self.leases.reserve_exact(1);
        self.leases.push(lease);
    }

    /// Removes a lease, and answers its guard's pending operations.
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

    /// Leaves the ticket of the lease at `index` to expire. Called when the lease is lost or
    /// broken.
    fn give_up_ticket(&mut self, index: usize) {
        if let Some(ticket) = self.leases[index].take_ticket() {
            self.ticket_ends.push((ticket, TicketEnd::Lost));
        }
    }

    /// Releases leases in a crowd by deleting their ticket instead of writing the record, if
    /// nothing else uses that ticket. `is_wanted` says whether one of our acquisitions uses a
    /// ticket.
    ///
    /// Hundreds of holders may finish at the same moment, and their writes would take far longer
    /// than their work. But if all holders are in this process, we write the record anyway, so that
    /// the next holder doesn't have to discover that we have gone.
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

    /// Like [`remove`](Self::remove), for a lease whose entry may still be in the record.
    ///
    /// Returns a cleanup if the entry is under a ticket, which would keep it alive. Any other entry
    /// just expires.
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

    /// Returns the index of the lease of `guard`, or `None` if the lease is gone or the guard has
    /// ended. A lease stays in the list during its release, but must not be released again,
    /// detached or given more operations.
    fn index_of(&self, guard: OpId) -> Option<usize> {
        self.leases.iter().position(|lease| lease.guard() == guard && !lease.is_releasing())
    }

    /// Queues an operation for `guard`. Returns its id, or `None` if the guard has no lease.
    pub(super) fn submit(&mut self, guard: OpId, op: LeaseOp, outbox: &mut Outbox) -> Option<OpId> {
        let id = outbox.next_op();
        let index = self.index_of(guard)?;
        self.leases[index].submit(id, op);
        Some(id)
    }

    /// Starts the release of `guard`. Returns its id, or `None` if the guard has no lease.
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

    /// Forgets the lease of `guard` without a write, leaving its entry in the record for another
    /// process to resume. Does nothing if the lease is already gone or is being released.
    pub(super) fn detach(&mut self, guard: OpId, outbox: &mut Outbox) {
        if let Some(index) = self.index_of(guard) {
            self.remove(index, Ok(ReleaseOutcome::Unconfirmed), outbox);
        }
    }

    /// Makes the transitions that need no request for the lease at `index`.
    ///
    /// Answers the operations that need no write, and ends the lease if its guard reports a loss or
    /// its release has timed out. Returns a cleanup if the lease has ended and left an entry to
    /// remove.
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
            // The lease is held, overdue but still renewable, or being released.
            None => {}
            // The holder of a broken lease still releases its entry once it stops (hazard H47).
            Some(reason @ LossReason::Broken { .. }) => {
                lease.on_broken(reason, outbox);
                self.give_up_ticket(index);
            }
            // Any other loss is final. The guard has told its work to stop, so renewing the entry
            // would block the lock for no purpose, and handing it off could create two holders.
            Some(reason) => {
                return self.abandon(index, Err(reason.into()), outbox, cx);
            }
        }

        let lease = &mut self.leases[index];
        lease.complete_local_ops(snapshot, in_flight, outbox);
        // The lease ran out before its release was acknowledged. Other processes can take over now
        // anyway, so stop blocking the caller. An entry under a ticket gets a cleanup.
        if lease.poll_release_deadline(in_flight, cx) {
            return self.abandon(index, Ok(ReleaseOutcome::Unconfirmed), outbox, cx);
        }
        None
    }

    /// Adds the renewals, operations and releases that are due to `batch`.
    ///
    /// Returns the read that the leases need, if any. A [`Full`](ReadMode::Full) read must be done
    /// before anything can be written. Any other read can wait until there is nothing to write.
    pub(super) fn add_to_batch(
        &self,
        batch: &mut WriteBatch,
        snapshot: &Snapshot,
        retry: &RetryState,
        cx: &mut Context<'_>,
    ) -> Option<ReadMode> {
        let mut read = None;
        for lease in &self.leases {
            // The guard asked whether its entry is still there, which needs a fresh response.
            if lease.awaits_confirmation() {
                read = Some(ReadMode::IfChanged);
            }
            let Some(mutation) = self.poll_mutation_of(lease, cx) else { continue };

            // There is no record to write over, for example because we dropped a snapshot that
            // couldn't be trusted. A renewal never creates a record, so read first.
            let Some(current) = batch.current(snapshot) else { return Some(ReadMode::Full) };

            match lease.apply(current, mutation, cx) {
                Ok(record) => {
                    batch.push(record.into(), lease.id(), mutation, lease.write_deadline(cx));
                }
                // Our entry is no longer valid in this record, so there is nothing to write. Read
                // instead, so that `on_snapshot` reports the loss with the right reason.
                Err(_) => read = Some(ReadMode::IfChanged),
            }
            // A write for several leases was rejected as invalid. Each now writes alone, so that
            // only the lease at fault gets the error.
            if retry.is_unbatched() {
                break;
            }
        }
        read
    }

    /// Returns the mutation that is due for `lease`. If there is none yet, sets the timer.
    fn poll_mutation_of(&self, lease: &HeldLease, cx: &mut Context<'_>) -> Option<Mutation> {
        lease.poll_mutation(cx).or_else(|| self.poll_break(lease, cx))
    }

    /// Returns the mutation that records a break in the lock's record, so that the entry of a
    /// broken `lease` expires even if the program hangs and keeps the guard. This is only needed
    /// while we keep renewing the entry's ticket.
    fn poll_break(&self, lease: &HeldLease, cx: &Context<'_>) -> Option<Mutation> {
        let ticket = lease.ticket_with_unrecorded_break()?;
        // A ticket that no other task uses is left to expire, which saves this write in a crowd.
        let is_given_up = lease.comes_from_ticket() && !self.uses_ticket(ticket);
        let lives_on = !is_given_up && cx.env.ticket_end(ticket).is_some();
        lives_on.then_some(Mutation::RecordBreak)
    }

    /// Handles an acknowledged write.
    pub(super) fn on_write_applied(&mut self, write: &PendingWrite, outbox: &mut Outbox) {
        for index in (0..self.leases.len()).rev() {
            let lease = &mut self.leases[index];
            let id = lease.id();
            // A lease that wasn't part of this write hasn't been renewed, and must not be extended.
            let Some(mutation) = write.mutation_for(id) else { continue };

            match write.record.entry(id) {
                Some(entry) if mutation != Mutation::Release => {
                    lease.on_write_applied(mutation, entry, write, outbox);
                }
                // This was a release, the only lease write that removes the entry.
                _ => self.remove(index, Ok(ReleaseOutcome::Released), outbox),
            }
        }
    }

    /// Handles a write that conflicted, failed or has an unknown outcome. Its mutations stay due,
    /// so they are retried. Returns cleanups for any releases that we give up on.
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

            // A conflict without an error is retried immediately, without telling the guard.
            let Some(error) = error else { continue };
            lease.on_write_failed(mutation, error, cx.now.boot, outbox);
            // A failed write never ends a lease that is in use. The lease is valid until its
            // deadline, and a later renewal may still succeed.
            if !lease.is_releasing() {
                continue;
            }

            // The guard has ended, but the failed write was a renewal, a guard's operation or a
            // token reservation. The release itself hasn't been tried yet, so skip the backoff. The
            // exception is a throttled operation: it is retried for seconds before the release, and
            // would hammer the store without a backoff.
            if mutation != Mutation::Release {
                if !(is_throttled(error) && lease.has_ops()) {
                    retry.cancel_backoff();
                }
                continue;
            }

            // Report a permanent error, such as a missing permission, to the caller. But if an
            // earlier attempt may still be applied, we can't say that the release failed, so keep
            // retrying to find out. As with transient errors, the retries continue until `advance`
            // finds that the release has timed out.
            let is_permanent = !error.is_transient();
            let is_undecided = lease.release_may_be_applied() && in_flight.has_ambiguous_write();
            if is_permanent && !is_undecided {
                cleanups.extend(self.abandon(index, Err(error.clone()), outbox, cx));
            }
        }
        cleanups
    }

    /// Fails the guards' operations that depended on the read sent at `start`. This never ends a
    /// lease: each is valid until its deadline, whether or not we can read the record.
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

    /// Notifies the guards of a new snapshot, and ends the leases whose entries are gone from it.
    pub(super) fn on_snapshot(&mut self, snapshot: &Snapshot, outbox: &mut Outbox) {
        // Only an optimisation: no guard would receive the events below.
        if self.is_empty() {
            return;
        }

        if let Some(record) = snapshot.record() {
            outbox.emit(Event::WaitersSeen(record.wanted_since));

            // A holder under a ticket doesn't read the lock's record, but it does renew its ticket.
            // So an operator announces a break in the ticket's record (hazard H48).
            if record.kind == Kind::Ticket && !record.breaks.is_empty() {
                outbox.emit(Event::BreaksSeen(record.breaks.clone()));
            }
        }

        for index in (0..self.leases.len()).rev() {
            match self.leases[index].on_snapshot(snapshot) {
                EntryStatus::Valid => {}
                // Notify the guard, but keep the lease until the guard ends. We can then remove the
                // entry, and waiters don't have to wait for it to expire.
                EntryStatus::Broken(reason) => {
                    self.leases[index].on_broken(reason, outbox);
                    self.give_up_ticket(index);
                }
                // The entry was released, taken over or renewed by a clone, or the record is
                // deleted or corrupt. There is no entry that we may remove, so no cleanup is
                // needed.
                EntryStatus::Gone(outcome) => self.remove(index, outcome, outbox),
            }
        }
    }
}
