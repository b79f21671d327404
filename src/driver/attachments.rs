//! Maps the ids in a record's machine to the callers, guards and tickets that they refer to.
//!
//! The machine is plain data, so that the model checker can clone and compare it. It refers to
//! callers, guards and tickets (places in a lock's queue) only by id. [`Attachments`] holds the
//! corresponding channels and handles, under the same mutex as the machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use leaselock_io::runtime::clock::BootTime;
use proto::lease::ReleaseOutcome;
use proto::machine::{OpId, RecordMachine};
use proto::types::error::Result;
use proto::types::holder::HolderId;
use tokio::sync::oneshot;

use crate::driver::outcome::AcquireOutcome;
use crate::driver::services::ShutdownToken;
use crate::driver::ticket_leases::TicketHandle;
use crate::driver::update::{Decide, Updated};
use crate::lease::state::LeaseState;

/// The reply channel for a release. `None` if there's no caller, as when the guard was dropped.
pub(super) type ReleaseReply = Option<oneshot::Sender<Result<ReleaseOutcome>>>;

/// A caller waiting for the machine's reply to an operation.
pub(super) enum Caller {
    Acquire(oneshot::Sender<Result<AcquireOutcome>>),
    /// A guard that submitted an operation other than a release.
    LeaseOp(oneshot::Sender<Result<()>>),
    /// Also has the lease, if a listener needs to know how it ended.
    Release(ReleaseReply, Option<Arc<LeaseState>>),
    Update(Decide, oneshot::Sender<Result<Updated>>),
}

/// A caller waiting for the machine to remove entries or tickets that are no longer used. Dropping
/// the `Flush` wakes the caller.
pub(super) struct Flush {
    pub(super) is_over: Box<dyn Fn(&RecordMachine) -> bool + Send>,
    pub(super) done: oneshot::Sender<()>,
}

#[derive(Default)]
pub(super) struct Attachments {
    callers: BTreeMap<OpId, Caller>,
    guards: Vec<BoundGuard>,
    /// Keeps our tickets open while acquisitions or entries depend on them.
    tickets: Vec<Arc<TicketHandle>>,
    flushes: Vec<Flush>,
    /// Held while the machine has writes that a shutdown must wait for.
    shutdown_token: Option<ShutdownToken>,
    /// This record's current deadline in the timer.
    deadline: Option<BootTime>,
}

#[derive(Clone)]
struct BoundGuard {
    /// The id of the acquisition that created the guard.
    op: OpId,
    state: Arc<LeaseState>,
}

impl Attachments {
    pub(super) fn add_caller(&mut self, op: OpId, caller: Caller) {
        self.callers.insert(op, caller);
    }

    /// Removes and returns the caller of `op`, so that it gets only one reply. Returns `None` if
    /// `op` was already answered or cancelled.
    pub(super) fn take_caller(&mut self, op: OpId) -> Option<Caller> {
        self.callers.remove(&op)
    }

    /// Returns the pending acquisitions, oldest first, for a shutdown to cancel. Releases, updates
    /// and guard operations are excluded, because a shutdown lets them finish.
    pub(super) fn acquisitions(&self) -> Vec<OpId> {
        let acquiring =
            self.callers.iter().filter(|(_, caller)| matches!(caller, Caller::Acquire(_)));
        acquiring.map(|(op, _)| *op).collect()
    }

    /// Whether a caller is still waiting for an acquisition, a release or another guard operation.
    pub(super) fn has_waiting_call(&self) -> bool {
        self.callers.values().any(|caller| match caller {
            Caller::Acquire(_) => true,
            Caller::LeaseOp(reply_to) => !reply_to.is_closed(),
            Caller::Release(reply_to, _) => reply_to.as_ref().is_some_and(|it| !it.is_closed()),
            Caller::Update(..) => false,
        })
    }

    /// Returns the closure for update `op`, or `None` if `op` isn't a pending update.
    pub(super) fn update_closure(&mut self, op: OpId) -> Option<&mut Decide> {
        match self.callers.get_mut(&op) {
            Some(Caller::Update(decide, _)) => Some(decide),
            _ => None,
        }
    }

    /// Frees the node that an emptied `BTreeMap` keeps allocated, which adds up when a process
    /// holds thousands of locks.
    pub(super) fn shrink(&mut self) {
        if self.callers.is_empty() {
            self.callers = BTreeMap::new();
        }
    }

    /// Registers the guard of acquisition `op`, so that events such as a renewal or a loss reach
    /// its `state`.
    pub(super) fn add_guard(&mut self, op: OpId, state: Arc<LeaseState>) {
        // Most records have a single guard, and a plain `push` would allocate space for four.
        self.guards.reserve_exact(1);
        self.guards.push(BoundGuard { op, state });
    }

    /// Unregisters a guard that the machine no longer tracks. This doesn't end or release its
    /// lease, and doesn't affect the record's other guards, such as other readers.
    pub(super) fn remove_guard(&mut self, op: OpId) {
        self.guards.retain(|guard| guard.op != op);
    }

    /// Returns the state of the guard created by acquisition `op`, or `None` if that guard doesn't
    /// exist yet or has been removed.
    pub(super) fn guard(&self, op: OpId) -> Option<&Arc<LeaseState>> {
        self.guards.iter().find(|guard| guard.op == op).map(|guard| &guard.state)
    }

    pub(super) fn guards(&self) -> impl Iterator<Item = &Arc<LeaseState>> {
        self.guards.iter().map(|guard| &guard.state)
    }

    /// Keeps `ticket` open until [`take_unused_ticket`](Self::take_unused_ticket) returns it.
    pub(super) fn keep_ticket(&mut self, ticket: Arc<TicketHandle>) {
        self.tickets.push(ticket);
    }

    /// Returns the handle for ticket `id`, or `None` if this record isn't keeping that ticket open.
    pub(super) fn ticket(&self, id: HolderId) -> Option<&Arc<TicketHandle>> {
        self.tickets.iter().find(|ticket| ticket.id == id)
    }

    /// Returns the ticket that guard `op` holds its lease under. Returns `None` if the lease has
    /// its own renewals, or the guard has been removed.
    pub(super) fn ticket_of_guard(&self, op: OpId) -> Option<&Arc<TicketHandle>> {
        let guard = self.guard(op)?;
        self.tickets.iter().find(|ticket| guard.is_under(&ticket.state))
    }

    /// Removes and returns one ticket that is no longer used.
    ///
    /// The caller must keep the handle until the record is unlocked. It may be the last one, in
    /// which case dropping it releases the ticket.
    pub(super) fn take_unused_ticket(
        &mut self,
        is_used: impl Fn(HolderId) -> bool,
    ) -> Option<Arc<TicketHandle>> {
        let index = self.tickets.iter().position(|ticket| !is_used(ticket.id))?;
        Some(self.tickets.swap_remove(index))
    }

    pub(super) fn add_flush(&mut self, flush: Flush) {
        // Prune callers that gave up, or they would accumulate during an outage.
        self.flushes.retain(|earlier| !earlier.done.is_closed());
        self.flushes.push(flush);
    }

    /// Removes and returns the completed flushes. Dropping the result wakes their callers.
    pub(super) fn take_finished_flushes(&mut self, machine: &RecordMachine) -> Vec<Flush> {
        self.flushes.extract_if(.., |flush| (flush.is_over)(machine)).collect()
    }

    /// Makes a shutdown wait for this record. Calls `new_token` only if we don't already hold a
    /// token.
    pub(super) fn hold_shutdown_token(&mut self, new_token: impl FnOnce() -> ShutdownToken) {
        if self.shutdown_token.is_none() {
            self.shutdown_token = Some(new_token());
        }
    }

    /// Takes the shutdown token, if there is one. A shutdown keeps waiting for this record until
    /// the caller drops the token.
    pub(super) fn take_shutdown_token(&mut self) -> Option<ShutdownToken> {
        self.shutdown_token.take()
    }

    pub(super) fn deadline(&self) -> Option<BootTime> {
        self.deadline
    }

    /// Stores the deadline without touching the timer. The caller must also move the timer's entry,
    /// which is looked up by this value.
    pub(super) fn set_deadline(&mut self, deadline: Option<BootTime>) {
        self.deadline = deadline;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_is_no_acquisition_that_a_shutdown_would_cancel() {
        let mut attachments = Attachments::default();
        attachments.add_caller(OpId::default(), Caller::Release(None, None));

        assert!(attachments.acquisitions().is_empty());
    }
}
