//! The interface between a guard and the code that sends its requests.
//!
//! A guard never talks to the store directly. It submits a [`GuardCommand`] to its
//! [`LeaseBackend`], which does the work in a library task and replies over a channel. As a result,
//! dropping one of a guard's futures never abandons a write half-way (hazard H16), and every kind
//! of lock can use the same guard type.

use std::fmt;
use std::sync::Arc;

use leaselock_io::runtime::tasks::Spawn;
use proto::lease::{LeaseOp, ReleaseKind, ReleaseOutcome};
use proto::types::error::Result;
use tokio::sync::oneshot;

/// Executes a guard's commands. There's one implementation for a lease on a single record, and one
/// for a quorum.
pub(crate) trait LeaseBackend: fmt::Debug + Send + Sync {
    /// Starts a command without waiting for it to finish.
    ///
    /// This must work outside a runtime, because a guard can be dropped anywhere (hazard H15). If
    /// the backend no longer has the lease, it drops the command, which closes the reply channel.
    /// `spawn` is only a performance hint, and may be ignored.
    fn submit(self: Arc<Self>, command: GuardCommand, spawn: Spawn);

    /// Called when a guard has ended without a release, because its lease was lost.
    ///
    /// The backend needs to know this in two cases:
    ///
    /// - An overdue lease becomes lost only when its guard ends. If it's held under a ticket (its
    ///   place in the lock's queue), a late renewal may still continue the ticket, which would then
    ///   keep the lease's entry alive forever (hazard H36).
    /// - A quorum keeps its remaining members until the work has stopped.
    fn handle_loss(&self) {}

    /// Whether the lease belongs to this guard alone, so that another process can resume it.
    ///
    /// Returns `false` if the lease is renewed through a ticket or may be handed off. The default
    /// is for quorums, which have no single entry to resume.
    fn can_detach(&self) -> bool {
        false
    }

    /// Whether the lease was acquired as the writer of a read-write lock. Only such a lease can be
    /// downgraded.
    fn is_writer(&self) -> bool {
        false
    }

    /// Whether this is the lease of a `once` run, which must be held until the work's outcome is
    /// known.
    fn is_run_of_once(&self) -> bool {
        false
    }
}

/// A request from a guard to its backend, along with the reply channel.
pub(crate) enum GuardCommand {
    /// An operation on the current lease, such as a renewal.
    Op(LeaseOp, oneshot::Sender<Result<()>>),
    /// Ends the hold. The channel is `None` if no reply is needed, as when the guard is dropped.
    Release(ReleaseKind, Option<oneshot::Sender<Result<ReleaseOutcome>>>),
}
