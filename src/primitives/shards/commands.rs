//! The messages from users' handles to the task of their worker.
//!
//! A shard has no entry of its own, only a line in the group's assignment. So its guard cannot
//! write anything itself, and forwards its commands to the worker's task.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use crate::lease::guard::{GuardCommand, LeaseBackend, LeaseOp, ReleaseKind, ReleaseOutcome};
use crate::record::Explanation;
use crate::runtime::tasks::Spawn;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

/// Identifies one guard of a shard. The number alone would not do, because a shard can return to
/// the same worker while an older guard of it still exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GuardId {
    pub(super) shard: u32,
    pub(super) id: HolderId,
}

/// Where to report the outcome of a release. `None` if the guard was just dropped.
pub(super) type ReleaseReply = Option<oneshot::Sender<Result<ReleaseOutcome>>>;

pub(super) enum WorkerCommand {
    /// The guard has ended, so its shard can be given up.
    Release {
        guard: GuardId,
        kind: ReleaseKind,
        reply: ReleaseReply,
    },
    Confirm(ConfirmRequest),
    /// The worker should leave the group.
    Leave,
}

/// A guard asks for proof that it still has its shard.
pub(super) struct ConfirmRequest {
    pub(super) guard: GuardId,
    pub(super) reply: oneshot::Sender<Result<()>>,
}

/// Executes the commands of one shard's guard, by forwarding them to the worker's task.
#[derive(Debug)]
pub(super) struct ShardBackend {
    guard: GuardId,
    commands: mpsc::UnboundedSender<WorkerCommand>,
}

impl ShardBackend {
    pub(super) fn new(guard: GuardId, commands: mpsc::UnboundedSender<WorkerCommand>) -> Self {
        Self { guard, commands }
    }
}

impl LeaseBackend for ShardBackend {
    fn submit(self: Arc<Self>, command: GuardCommand, _: Spawn) {
        let guard = self.guard;
        let forwarded = match command {
            GuardCommand::Release(kind, reply) => WorkerCommand::Release { guard, kind, reply },
            GuardCommand::Op(LeaseOp::Confirm, reply) => {
                WorkerCommand::Confirm(ConfirmRequest { guard, reply })
            }
            GuardCommand::Op(_, reply) => {
                let message = "a shard is renewed with its worker, and has no payload of its own";
                let _ = reply.send(Err(Error::new(ErrorKind::InvalidOptions, message)));
                return;
            }
        };

        // If the task has ended, this drops the reply channel, which is how the guard finds out.
        let _ = self.commands.send(forwarded);
    }

    fn handle_loss(&self) {
        let kind = ReleaseKind::after(Some(Explanation::interrupted("the lease was lost")));
        let _ = self.commands.send(WorkerCommand::Release { guard: self.guard, kind, reply: None });
    }
}
