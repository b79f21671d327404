//! What the guard of a shard asks of its worker.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use crate::lease::guard::{GuardCommand, LeaseBackend, LeaseOp};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

pub(super) enum WorkerCommand {
    /// The guard with this id has ended, or asks whether it still has this shard.
    OfGuard(u32, HolderId, GuardCommand),
    /// The worker leaves, and answers when that is on record.
    Leave { done: Option<oneshot::Sender<Result<()>>> },
}

/// Writes for the guard of one shard: its worker does.
#[derive(Debug)]
pub(super) struct ShardWriter {
    pub(super) shard: u32,
    pub(super) guard: HolderId,
    pub(super) commands: mpsc::UnboundedSender<WorkerCommand>,
}

impl LeaseBackend for ShardWriter {
    fn submit(self: Arc<Self>, command: GuardCommand, _here: bool) {
        match command {
            GuardCommand::Release(..) | GuardCommand::Op(LeaseOp::Confirm, _) => {
                let _ = self.commands.send(WorkerCommand::OfGuard(self.shard, self.guard, command));
            }
            GuardCommand::Op(_, done) => {
                let message = "a shard is renewed with its worker, and has no payload of its own";
                let _ = done.send(Err(Error::new(ErrorKind::InvalidOptions, message)));
            }
        }
    }
}
