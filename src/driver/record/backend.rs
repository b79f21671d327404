//! The way from a guard back to its record's machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leaselock_io::runtime::tasks::Spawn;
use proto::lease::LeaseOp;
use proto::machine::OpId;
use proto::record::{Kind, Mode};

use crate::driver::attachments::Caller;
use crate::driver::record::RecordHandle;
use crate::lease::guard::{GuardCommand, LeaseBackend};

/// Forwards one guard's commands to its record's machine.
#[derive(Debug)]
pub(super) struct RecordBackend {
    pub(super) record: RecordHandle,
    pub(super) guard: OpId,
    pub(super) kind: Kind,
    /// The mode in which the lock was acquired.
    pub(super) mode: Mode,
    /// Whether another process could resume this lease. That requires a plain lock whose entry
    /// belongs to this guard alone: it isn't under our ticket, and can't be handed off.
    pub(super) can_detach: bool,
    /// Whether this guard's release has been submitted to the machine.
    pub(super) has_released: AtomicBool,
}

impl LeaseBackend for RecordBackend {
    fn submit(self: Arc<Self>, command: GuardCommand, spawn: Spawn) {
        self.record.drive(spawn, |locked| {
            let (op, caller) = match command {
                // Unlike other operations, a confirmation has to cover the guard's ticket too.
                GuardCommand::Op(LeaseOp::Confirm, reply_to) => {
                    let op = locked.machine.submit(self.guard, LeaseOp::Confirm);
                    let reply_to = locked.chain_ticket_confirmation(self.guard, reply_to);
                    (op, Caller::LeaseOp(reply_to))
                }
                GuardCommand::Op(lease_op, reply_to) => {
                    (locked.machine.submit(self.guard, lease_op), Caller::LeaseOp(reply_to))
                }
                GuardCommand::Release(kind, reply_to) => {
                    self.has_released.store(true, Ordering::Relaxed);
                    let lease = locked.attachments.guard(self.guard);
                    let lease = lease.filter(|lease| lease.is_reported()).cloned();
                    (locked.machine.release(self.guard, kind), Caller::Release(reply_to, lease))
                }
            };

            // `None` means that the machine no longer has the lease, because it was lost or
            // released. Dropping `caller` closes its channel, which tells the guard.
            if let Some(op) = op {
                locked.attachments.add_caller(op, caller);
            }
        });
    }

    fn handle_loss(&self) {
        // The machine checks its guards for losses on every poll.
        self.record.wake();
    }

    fn can_detach(&self) -> bool {
        self.can_detach
    }

    fn is_writer(&self) -> bool {
        self.kind == Kind::RwLock && self.mode == Mode::Exclusive
    }

    fn is_run_of_once(&self) -> bool {
        self.kind == Kind::Once
    }
}

impl Drop for RecordBackend {
    /// Makes the machine forget a guard that submitted no release, because it was detached or was
    /// lost other than by a break. Otherwise the machine would keep renewing a detached lease.
    fn drop(&mut self) {
        // The machine forgets a released lease by itself, so `detach` would be a no-op. Returning
        // early just avoids driving the record twice for every release.
        if *self.has_released.get_mut() {
            return;
        }
        // Report any loss first. The machine may need to remove the entry, which a ticket would
        // keep alive, whereas `detach` leaves the entry in the record (hazard H36).
        self.handle_loss();
        self.record.drive(Spawn::Background, |locked| locked.machine.detach(self.guard));
    }
}
