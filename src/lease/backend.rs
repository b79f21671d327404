//! The interface between a guard and whatever sends its requests.
//!
//! A guard never talks to the store. It submits a [`GuardCommand`] to its [`LeaseBackend`], which
//! does the work in a task of the library and replies through a channel. That is why dropping a
//! guard's future never abandons a write half-way (hazard H16), and why every kind of lock can use
//! the same guard.

use std::fmt;
use std::sync::Arc;

use proto::lease::{LeaseOp, ReleaseKind, ReleaseOutcome};
use proto::types::error::Result;
use tokio::sync::oneshot;

use crate::runtime::tasks::Spawn;

/// Executes the commands of a guard. There is one for a lease in a single record, and one for a
/// quorum.
pub(crate) trait LeaseBackend: fmt::Debug + Send + Sync {
    /// Starts a command, and returns without waiting for it.
    ///
    /// This must work outside any runtime, because a guard can be dropped anywhere (hazard H15). A
    /// backend that no longer has the lease drops the command, which closes its reply channel.
    /// `spawn` only affects speed, and a backend may ignore it.
    fn submit(self: Arc<Self>, command: GuardCommand, spawn: Spawn);

    /// Tells the backend that a guard has ended without a release, because its lease was lost.
    ///
    /// That matters for an overdue lease, which is lost only by that end. A late renewal may still
    /// continue its ticket, which would then keep its entry forever (hazard H36). And
    /// a quorum keeps its remaining members until the work has stopped.
    fn handle_loss(&self) {}

    /// Whether the lease belongs to this guard alone, so that another process can resume it. That
    /// is not so if a ticket renews it, or if it may be handed off. The default is for quorums,
    /// which have no single entry of their own to resume.
    fn can_detach(&self) -> bool {
        false
    }

    /// Whether the lease was acquired for the writer of a read-write lock, which alone can be
    /// downgraded.
    fn is_writer(&self) -> bool {
        false
    }

    /// Whether work of `once` runs under the lease, which must then last until its outcome is known.
    fn is_run_of_once(&self) -> bool {
        false
    }
}

/// What a guard asks of its backend, with the channel for the reply.
pub(crate) enum GuardCommand {
    /// An operation during the hold.
    Op(LeaseOp, oneshot::Sender<Result<()>>),
    /// Ends the hold. It has no channel if nobody waits, as when the guard is dropped.
    Release(ReleaseKind, Option<oneshot::Sender<Result<ReleaseOutcome>>>),
}
