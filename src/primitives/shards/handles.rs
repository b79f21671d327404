//! What users hold: a [`ShardWorker`], and the [`Shard`]s that it yields.
//!
//! Both are only the ends of channels to the worker's task. The task closes its ends when the
//! worker has left or has lost its lease, which completes every wait here.

use std::fmt;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};

use crate::driver::sessions::SessionHandle;
use crate::lease::guard::{LeaseOp, LockGuard, ReleaseOutcome};
use crate::lease::state::LeaseWatch;
use crate::primitives::shards::commands::WorkerCommand;
use crate::record::Payload;
use crate::types::error::Result;

/// A worker of a group. Dropping it leaves the group in the background, once all its shards are
/// dropped.
#[must_use = "the worker leaves the group when it is dropped"]
pub struct ShardWorker {
    shards: mpsc::UnboundedReceiver<Shard>,
    commands: mpsc::UnboundedSender<WorkerCommand>,
    session: Arc<SessionHandle>,
    changed: watch::Receiver<()>,
}

impl fmt::Debug for ShardWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardWorker")
            .field("session", &self.session.id)
            .field("member", &self.is_member())
            .finish_non_exhaustive()
    }
}

impl ShardWorker {
    pub(super) fn new(
        shards: mpsc::UnboundedReceiver<Shard>,
        commands: mpsc::UnboundedSender<WorkerCommand>,
        session: Arc<SessionHandle>,
        changed: watch::Receiver<()>,
    ) -> Self {
        Self { shards, commands, session, changed }
    }

    /// The next shard for this worker. `None` after the worker has left, or has lost its lease.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Shard> {
        self.shards.recv().await
    }

    /// A new shard, if one is there without a wait.
    pub fn try_next(&mut self) -> Option<Shard> {
        self.shards.try_recv().ok()
    }

    /// Completes when a shard is new or revoked after this call, or when the worker has left.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut changed = self.changed.clone();
        // The clone inherits every change since the worker joined, and would complete at once.
        changed.mark_unchanged();
        async move {
            // An error means that the worker has ended, which counts as a change.
            let _ = changed.changed().await;
        }
    }

    /// Follows the lease of the worker, under which it has all its shards.
    pub fn watch(&self) -> LeaseWatch {
        LeaseWatch::new(&self.session.state)
    }

    /// Whether the worker is a member now, by the clocks of this process.
    pub fn is_member(&self) -> bool {
        self.session.state.is_held()
    }

    /// Tells the others something about this worker, such as its address or load: up to 16 KiB.
    /// They find it in [`members`](crate::shards::Shards::members).
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) if the worker has lost its lease, or the store does not
    /// answer.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write.
    pub fn set_payload(&self, payload: Payload) -> impl Future<Output = Result<()>> + use<> {
        self.session.guard.execute(LeaseOp::Renew(Some(Box::new(payload))))
    }

    /// Revokes all shards, waits until their guards are dropped, and leaves the group.
    ///
    /// # Errors
    /// The store did not confirm it. The worker's lease expires.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop it.
    pub async fn leave(mut self) -> Result<()> {
        let (reply, left) = oneshot::channel();
        let _ = self.commands.send(WorkerCommand::Leave { reply: Some(reply) });

        // The task waits until all guards have ended. That includes those which the user has not
        // taken yet, so we have to end them here.
        while let Some(shard) = self.shards.recv().await {
            shard.abandon();
        }

        // There is no reply if the task had ended before, and then there is nothing left to do.
        left.await.unwrap_or(Ok(()))
    }
}

impl Drop for ShardWorker {
    fn drop(&mut self) {
        let _ = self.commands.send(WorkerCommand::Leave { reply: None });
        self.shards.close();
        while let Ok(shard) = self.shards.try_recv() {
            shard.abandon();
        }
    }
}

/// A shard that this worker has. Dropping or releasing it gives the shard up:
/// then it may go to any worker, also to this one again.
///
/// [`previous`](LockGuard::previous) tells whether the last work on this shard may be half done. It
/// is usually `None` otherwise, and also once that hold has left the group's history of 16 lines.
#[must_use = "the shard is given up when the guard is dropped"]
pub struct Shard {
    guard: LockGuard,
    number: u32,
    revoked: watch::Receiver<bool>,
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("number", &self.number)
            .field("guard", &self.guard)
            .finish_non_exhaustive()
    }
}

impl Shard {
    pub(super) fn new(guard: LockGuard, number: u32, revoked: watch::Receiver<bool>) -> Self {
        Self { guard, number, revoked }
    }

    /// Gives up a shard that the user has never seen. An ordinary release would tell its next
    /// holder that the last work on it had ended well.
    pub(super) fn abandon(self) {
        drop(self.guard.abandon());
    }

    /// The number of the shard, from 0.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// The shard's guard. It has the fencing token, and says whether the shard is still held.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// Whether another worker should get the shard. Finish what you have begun, and drop the guard.
    pub fn is_revoked(&self) -> bool {
        *self.revoked.borrow()
    }

    /// Completes when another worker should get the shard, or when the lease is lost.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn revoked(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut revoked = self.revoked.clone();
        async move {
            // An error means that the worker has ended.
            let _ = revoked.wait_for(|revoked| *revoked).await;
        }
    }

    /// Gives the shard up, and waits until that is in the record.
    ///
    /// # Errors
    /// As [`LockGuard::release`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop it.
    pub async fn release(self) -> Result<ReleaseOutcome> {
        self.guard.release().await
    }
}
