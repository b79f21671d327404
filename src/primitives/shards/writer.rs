//! What the guard of a shard asks of its worker.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use crate::lease::context::Registration;
use crate::lease::guard::{Command, LeaseWriter, Order, ReleaseOutcome};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

pub(super) enum WorkerCommand {
    /// The guard of this shard has ended.
    Finish {
        shard: u32,
        guard: HolderId,
        done: Option<oneshot::Sender<Result<ReleaseOutcome>>>,
    },
    /// Reads whether this worker still has the shard.
    Confirm {
        shard: u32,
        guard: HolderId,
        done: oneshot::Sender<Result<()>>,
    },
    Leave {
        done: Option<oneshot::Sender<Result<()>>>,
    },
}

/// Writes for the guard of one shard: its worker does.
#[derive(Debug)]
pub(super) struct ShardWriter {
    pub(super) shard: u32,
    pub(super) guard: HolderId,
    pub(super) commands: mpsc::UnboundedSender<WorkerCommand>,
    pub(super) _registration: Registration,
}

impl LeaseWriter for ShardWriter {
    fn submit(self: Arc<Self>, command: Command, _here: bool) {
        let (shard, guard) = (self.shard, self.guard);
        match command {
            Command::Exit(_, done) => {
                let _ = self.commands.send(WorkerCommand::Finish { shard, guard, done });
            }
            Command::Order(Order::Confirm, done) => {
                let _ = self.commands.send(WorkerCommand::Confirm { shard, guard, done });
            }
            Command::Order(_, done) => {
                let message = "a shard is renewed with its worker, and has no payload of its own";
                let _ = done.send(Err(Error::new(ErrorKind::InvalidOptions, message)));
            }
        }
    }
}
