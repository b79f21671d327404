//! The guard of an acquired lock.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::oneshot;

use crate::lease::context::Context;
use crate::lease::renewal::{Command, LeaseEntry, ReleaseOutcome, RenewedLease, lost};
use crate::lease::state::{LeasePhase, LeaseState, LeaseWatch, LossReason};
use crate::lease::writer::LeaseWriter;
use crate::protocol::once::Finish;
use crate::record::{Kind, PastHolder, Payload};
use crate::types::error::{Error, ErrorKind, Result, shut_down};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// A lock that is held while [`is_held`](Self::is_held) returns true.
///
/// The library renews the lease in the background. If that fails, the guard reports the loss *before* another
/// process can take over: [`is_held`](Self::is_held) returns false, [`lost`](Self::lost) completes, and
/// [`run`](Self::run) drops its work.
///
/// **A guard cannot** stop a process that was paused between a check and its next write.
/// [`fence`](Self::fence) makes an object store refuse such late writes. Send other receivers the
/// [`token`](Self::token), and let them refuse smaller ones.
///
/// Tasks share a guard in an `Arc`. The last clone releases the lock, and `Arc::into_inner` returns the guard for
/// [`release`](Self::release). Renewals need no task of yours.
///
/// Dropping the guard releases the lock in the background, in and outside a runtime. A process that exits at
/// once may leave the lock to expire. To be sure, call [`release`](Self::release), or
/// [`Store::shutdown`](crate::Store::shutdown) before the exit.
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct LockGuard {
    state: Arc<LeaseState>,
    writer: Arc<dyn LeaseWriter>,
}

impl LockGuard {
    pub(crate) fn new(state: Arc<LeaseState>, writer: Arc<dyn LeaseWriter>) -> Self {
        Self { state, writer }
    }

    /// The guard of `entry`, whose lease is renewed from now on.
    pub(crate) fn renewed(context: &Arc<Context>, kind: Kind, entry: LeaseEntry) -> Self {
        Self::new(Arc::clone(&entry.state), RenewedLease::begin(context, kind, entry))
    }

    pub(crate) fn state(&self) -> &Arc<LeaseState> {
        &self.state
    }

    pub(crate) fn writer(&self) -> &Arc<dyn LeaseWriter> {
        &self.writer
    }

    /// The lock's name.
    pub fn name(&self) -> &str {
        &self.state.name
    }

    /// The fencing token of this acquisition: larger than that of every earlier one.
    pub fn token(&self) -> FencingToken {
        self.state.token
    }

    /// The identity of this acquisition.
    pub fn id(&self) -> HolderId {
        self.state.id
    }

    /// Whether the lock is held now, by the clocks of this process and without a request. After the first
    /// false, it stays false. Does not allocate.
    pub fn is_held(&self) -> bool {
        self.state.is_held()
    }

    /// Like [`is_held`](Self::is_held), for loops that end with an error.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost), with the reason.
    pub fn check(&self) -> Result<()> {
        if self.is_held() { Ok(()) } else { Err(self.loss()) }
    }

    fn loss(&self) -> Error {
        lost(&self.state.loss().unwrap_or(LossReason::KeeperStopped))
    }

    /// The time for which the lock is certainly held without another renewal; zero after its loss.
    pub fn remaining(&self) -> Duration {
        self.state.remaining()
    }

    /// Proves with one conditional read that the lock is on record for this guard. So everything that has
    /// landed before this call landed while the lock was held, whatever the clocks say. Storage engines call
    /// this before they acknowledge a write. Under a session, it reads the session's record as well.
    ///
    /// The proof needs reads that show the last write. All stores that can hold a lock have them, but a cache in
    /// front of one may not.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) if the lock is not on record for this guard. After any other error, it is
    /// unknown.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn confirm(&self) -> Result<()> {
        self.answer(self.start_to_confirm()).await
    }

    pub(crate) fn start_to_confirm(&self) -> oneshot::Receiver<Result<()>> {
        let (done, answer) = oneshot::channel();
        Arc::clone(&self.writer).submit(Command::Confirm { done }, true);
        answer
    }

    /// The hold before this one, and how it [ended](PastHolder::ended). After `expired` or `broken`, the last
    /// holder may have left work behind.
    ///
    /// `None` for the first holder, and for a lock that was handed on within this machine, where the last
    /// holder released it.
    pub fn previous(&self) -> Option<PastHolder> {
        self.state.previous().map(|tenure| PastHolder::of(&tenure))
    }

    /// Since when another process has waited for the lock, by its wall clock. `None` if none is known to wait.
    ///
    /// The last renewal showed it, so this is up to a renewal interval old. Waiters announce themselves when
    /// they queue, or after half of their TTL.
    pub fn wanted_since(&self) -> Option<SystemTime> {
        self.state.wanted_since()
    }

    /// Completes when another process waits for the lock, with the time of [`wanted_since`](Self::wanted_since).
    /// Never completes after the end of the lease. Under a session, this costs a read at each renewal.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn wanted(&self) -> impl Future<Output = SystemTime> + Send + 'static {
        let (mut watch, writer) = (self.watch(), Arc::downgrade(&self.writer));
        async move {
            loop {
                // The renewals of a session do not read the lock's record.
                let is_unread = watch.wanted_since().is_none() && watch.is_under_session();
                if let Some(writer) = writer.upgrade().filter(|_| is_unread) {
                    let (done, answer) = oneshot::channel();
                    writer.submit(Command::Confirm { done }, false);
                    let _ = answer.await;
                }
                if let Some(since) = watch.wanted_since() {
                    return since;
                }
                watch.changed().await;
            }
        }
    }

    /// Completes when the lease is lost, with the reason. Never completes after a release.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + 'static {
        self.state.wait_for(|phase| match phase {
            LeasePhase::Lost(reason) => Some(reason.clone()),
            _ => None,
        })
    }

    /// Completes when the lease is lost or at risk: half of its TTL has passed without an acknowledged
    /// renewal. The library continues to renew, but new work should wait.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn at_risk(&self) -> impl Future<Output = ()> + Send + 'static {
        self.state.wait_for(|phase| match phase {
            LeasePhase::AtRisk | LeasePhase::Lost(_) => Some(()),
            LeasePhase::Held | LeasePhase::Released => None,
        })
    }

    /// Follows the lease: every renewal, the warning, the end.
    pub fn watch(&self) -> LeaseWatch {
        self.state.watch()
    }

    /// Reports progress: see [`Lock::heartbeat_every`](crate::Lock::heartbeat_every).
    pub fn heartbeat(&self) {
        self.state.heartbeat();
    }

    /// Renews the lease now, with one write. Use it without automatic renewal, if the program's threads
    /// freeze between calls.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) when the lease is lost. After any other error, the lease lasts until
    /// its deadline, and another renewal may succeed.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write, which completes in the background.
    pub async fn renew(&self) -> Result<()> {
        self.answer(self.start_to_renew(None)).await
    }

    /// Sets the lock's payload, which others can read. The write also renews the lease.
    ///
    /// # Errors
    /// As [`renew`](Self::renew).
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write, which completes in the background.
    pub async fn set_payload(&self, payload: Payload) -> Result<()> {
        self.answer(self.start_to_renew(Some(Box::new(payload)))).await
    }

    /// Starts a renewal. The writer drops the sender of the answer if it has ended.
    pub(crate) fn start_to_renew(
        &self,
        payload: Option<Box<Payload>>,
    ) -> oneshot::Receiver<Result<()>> {
        let (done, answer) = oneshot::channel();
        Arc::clone(&self.writer).submit(Command::Renew { payload, done, after: None }, true);
        answer
    }

    async fn answer(&self, answer: oneshot::Receiver<Result<()>>) -> Result<()> {
        answer.await.unwrap_or_else(|_| Err(self.loss()))
    }

    /// Runs `work` while the lock is held, and drops it when the lease is lost.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) when the lease was lost before the work was done.
    ///
    /// # Cancel safety
    /// Dropping the future drops the work; the guard stays.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let output = tokio::select! {
            biased;
            reason = self.lost() => return Err(lost(&reason)),
            output = work => output,
        };
        // Work that never yielded may have outlived the lease.
        self.check().map(|()| output)
    }

    /// Runs `work`, drops it when the lease is lost, and releases the lock.
    pub(crate) async fn run_and_release<T>(self, work: impl AsyncFnOnce(&Self) -> T) -> Result<T> {
        let output = self.run(work(&self)).await?;
        match self.release().await? {
            ReleaseOutcome::AlreadyLost(reason) => Err(lost(&reason)),
            ReleaseOutcome::Released | ReleaseOutcome::Unconfirmed => Ok(output),
        }
    }

    /// Releases the lock, with one write. The guard is invalid at once. The outcome is the store's answer,
    /// after retries until the end of the lease. After a [break](crate::Break), this lets the next holder in.
    ///
    /// # Errors
    /// The store refused, for example because credentials were withdrawn. The lease expires.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release; only its outcome is lost.
    pub async fn release(self) -> Result<ReleaseOutcome> {
        match self.begin_release().await {
            Ok(()) => self.write_release().await,
            Err(reason) => Ok(ReleaseOutcome::AlreadyLost(reason)),
        }
    }

    /// Ends the lease for this guard. A broken one is lost, but its entry still needs a release.
    async fn begin_release(&self) -> Result<(), LossReason> {
        let begun = self.state.begin_release();
        if self.state.stop_broken() {
            // After a failure, the entry expires.
            let _ = self.write_release().await;
        }
        begun
    }

    async fn write_release(&self) -> Result<ReleaseOutcome> {
        let (done, answer) = oneshot::channel();
        Arc::clone(&self.writer).submit(Command::Release { done: Some(done), after: None }, true);
        answer.await.unwrap_or(Ok(ReleaseOutcome::Unconfirmed))
    }

    /// Turns a writer's guard into a reader's.
    pub(crate) async fn downgrade(&self) -> Result<()> {
        let (done, answer) = oneshot::channel();
        Arc::clone(&self.writer).submit(Command::Downgrade { done }, true);
        self.answer(answer).await
    }

    /// Ends the lease by recording the result of the work.
    pub(crate) async fn finish(self, finish: Finish) -> Result<()> {
        let live = self.state.is_live();
        self.begin_release().await.map_err(|reason| lost(&reason))?;
        if !live {
            // A shutdown has released the lease.
            return Err(shut_down());
        }
        let (done, answer) = oneshot::channel();
        Arc::clone(&self.writer).submit(Command::Finish { finish: Box::new(finish), done }, true);
        answer.await.unwrap_or_else(|_| {
            let message = "the task that records the result of the work has ended early";
            Err(Error::new(ErrorKind::Unconfirmed, message))
        })
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        if (self.state.is_live() && self.state.begin_release().is_ok()) || self.state.stop_broken()
        {
            Arc::clone(&self.writer).submit(Command::Release { done: None, after: None }, false);
        }
    }
}
