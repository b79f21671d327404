//! What users hold: a [`ShardWorker`], and the [`Shard`]s that it yields.
//!
//! Both are only the ends of channels to the worker's task. The task closes its ends when the
//! worker has left or has lost its lease, which completes every wait here.

use std::fmt;
use std::sync::Arc;

use futures::future::{FutureExt, Shared};
use tokio::sync::{mpsc, oneshot, watch};

use crate::driver::sessions::SessionHandle;
use crate::lease::guard::{LeaseOp, LockGuard, ReleaseOutcome, lost};
use crate::lease::state::{LeaseWatch, LossReason};
use crate::primitives::shards::commands::WorkerCommand;
use crate::record::Payload;
use crate::runtime::mutex::Mutex;
use crate::types::error::Result;

/// A worker of a group. Dropping it leaves the group in the background, once all its shards are
/// dropped. Tasks can share it, so that one waits for shards while another makes it leave.
#[must_use = "the worker leaves the group when it is dropped"]
pub struct ShardWorker {
    /// `None` once the worker is leaving.
    shards: Mutex<Option<mpsc::UnboundedReceiver<Undelivered>>>,
    commands: mpsc::UnboundedSender<WorkerCommand>,
    session: Arc<SessionHandle>,
    changed: watch::Receiver<()>,
    /// Whether the user has asked the worker to leave. The task may be too busy to say so at once.
    leaving: watch::Sender<bool>,
    /// How the worker has left its group, whether or not it was asked to.
    departure: Shared<oneshot::Receiver<Result<()>>>,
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
        shards: mpsc::UnboundedReceiver<Undelivered>,
        commands: mpsc::UnboundedSender<WorkerCommand>,
        session: Arc<SessionHandle>,
        changed: watch::Receiver<()>,
        departure: oneshot::Receiver<Result<()>>,
    ) -> Self {
        Self {
            shards: Mutex::new(Some(shards)),
            commands,
            session,
            changed,
            leaving: watch::Sender::new(false),
            departure: departure.shared(),
        }
    }

    /// The next shard for this worker. `None` once the worker is leaving, or has lost its lease.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&self) -> Option<Shard> {
        let mut changed = self.changed.clone();
        let mut leaving = self.leaving.subscribe();
        loop {
            // This comes before we look, or we could miss a shard that arrives in between.
            changed.mark_unchanged();
            if let Some(shard) = self.try_next() {
                return Some(shard);
            }

            let has_ended = tokio::select! {
                biased;
                _ = leaving.wait_for(|is_leaving| *is_leaving) => true,
                change = changed.changed() => change.is_err(),
            };
            if has_ended {
                return None;
            }
        }
    }

    /// A new shard, if one is there without a wait.
    pub fn try_next(&self) -> Option<Shard> {
        loop {
            let waiting = self.shards.lock().as_mut()?.try_recv().ok()?;
            // A shard can be revoked before the user asks for it. No work has begun on it, so we drop
            // it, which passes it on to the worker that should have it.
            if let Some(shard) = waiting.deliver_unless_revoked() {
                return Some(shard);
            }
        }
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

    /// Whether [`leave`](Self::leave) has been called. The worker stays a member until all its shards
    /// are dropped.
    pub fn is_leaving(&self) -> bool {
        *self.leaving.borrow()
    }

    /// Revokes all shards, waits until they are dropped, and leaves the group. If that takes more
    /// than 2 s, a warning names the shards that are still held. Every call returns the same outcome.
    ///
    /// # Errors
    /// - [`Lost`](crate::ErrorKind::Lost): the worker had lost its lease.
    /// - Others: the store did not confirm it. The worker's lease expires.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop it.
    pub async fn leave(&self) -> Result<()> {
        self.begin_leaving();
        let departure = self.departure.clone().await;
        departure.unwrap_or_else(|_| Err(lost(&LossReason::DriverStopped)))
    }

    fn begin_leaving(&self) {
        let was_leaving = self.leaving.send_replace(true);
        if was_leaving {
            return;
        }
        let _ = self.commands.send(WorkerCommand::Leave);

        // The task waits until all guards have ended. That includes those which the user has not
        // taken yet, and dropping the channel ends them.
        let undelivered = self.shards.lock().take();
        drop(undelivered);
    }
}

impl Drop for ShardWorker {
    fn drop(&mut self) {
        self.begin_leaving();
    }
}

/// A shard on its way to the user. If it is dropped there, it is given up as one that nobody has
/// seen. An ordinary release would tell its next holder that the last work on it had ended well.
pub(super) struct Undelivered(Option<Shard>);

impl Undelivered {
    pub(super) fn new(shard: Shard) -> Self {
        Self(Some(shard))
    }

    fn deliver_unless_revoked(mut self) -> Option<Shard> {
        self.0.take_if(|shard| !shard.is_revoked())
    }
}

impl Drop for Undelivered {
    fn drop(&mut self) {
        if let Some(shard) = self.0.take() {
            drop(shard.guard.abandon());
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
