//! The guard of an acquired lock.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime};

use tokio::sync::oneshot;

use crate::lease::state::{LeasePhase, LeaseState, LeaseWatch, LossReason};
use crate::protocol::once::Completion;
use crate::record::{Explanation, PastHolder, Payload};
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
/// **A deleted or replaced record** lets a second holder in, and the guard learns of it only from its next request
/// to that record. For a plain lock, that is the next renewal. Fair locks, readers, writers, permits and every holder
/// that came from a queue renew a [session](LeaseWatch::is_under_session) instead. They stay held until the release,
/// unless you call [`confirm`](Self::confirm) or await [`wanted`](Self::wanted).
///
/// Tasks share a guard in an `Arc`. The last clone releases the lock, and `Arc::into_inner` returns the guard for
/// [`release`](Self::release). Renewals need no task of yours.
///
/// Dropping the guard releases the lock in the background, in and outside a runtime. A process that exits at
/// once may leave the lock to expire. To be sure, call [`release`](Self::release), or
/// [`Store::shutdown`](crate::Store::shutdown) before the exit.
#[must_use = "the lock is released when the guard is dropped"]
pub struct LockGuard {
    pub(crate) state: Arc<LeaseState>,
    pub(crate) backend: Arc<dyn LeaseBackend>,
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard")
            .field("name", &self.name())
            .field("token", &self.token().get())
            .field("held", &self.is_held())
            .finish_non_exhaustive()
    }
}

/// How a release ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReleaseOutcome {
    /// The lock is free, or will be at the end of its minimum hold.
    Released,
    /// The lease had been lost before.
    AlreadyLost(LossReason),
    /// The store did not confirm the release in time. The lock becomes free when the lease expires.
    Unconfirmed,
}

/// What a guard asks for while it holds the lock.
#[derive(Clone, Debug, PartialEq)]
#[doc(hidden)]
pub enum LeaseOp {
    /// A renewal, with a new payload or without.
    Renew(Option<Box<Payload>>),
    /// The proof that the entry is on record.
    Confirm,
    /// The change from a writer to a reader.
    Downgrade,
    /// The end of automatic renewals. The answer comes when no write is under way.
    StopRenewals,
}

/// The last order of a guard.
#[derive(Clone, Debug, Default, PartialEq)]
#[doc(hidden)]
pub enum ReleaseKind {
    #[default]
    Release,
    /// A release that tells the history why it happened.
    Explained(Box<Explanation>),
    /// A release of a guard that no work has used.
    Abandon,
    /// The result of the work replaces the holder.
    Finish(Box<Completion>),
}

impl ReleaseKind {
    pub(crate) fn explained(explanation: Explanation) -> Self {
        Self::Explained(Box::new(explanation))
    }

    pub(crate) fn records_result(&self) -> bool {
        matches!(self, Self::Finish(_))
    }
}

/// An order of a guard, with the receiver of its result.
pub(crate) enum GuardCommand {
    Op(LeaseOp, oneshot::Sender<Result<()>>),
    Release(ReleaseKind, Option<oneshot::Sender<Result<ReleaseOutcome>>>),
}

/// What writes for a guard: the machine of its record, a quorum, or a worker with shards.
pub(crate) trait LeaseBackend: fmt::Debug + Send + Sync {
    /// Executes a command. With `here`, the work runs on this thread up to its first wait. The caller needs no
    /// runtime (hazard H15). A writer that has ended drops the command.
    fn submit(self: Arc<Self>, command: GuardCommand, here: bool);

    /// Learns that the guard was lost, which the guard itself reports only when it is dropped.
    fn handle_loss(&self) {}

    /// Whether only this guard uses the lease, so that another process can resume it.
    fn can_detach(&self) -> bool {
        false
    }
}

impl LockGuard {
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
    /// false, it stays false, except with [`allow_pause`](Self::allow_pause). Does not allocate.
    pub fn is_held(&self) -> bool {
        self.state.is_held()
    }

    /// Like [`is_held`](Self::is_held), for loops that end with an error.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn check(&self) -> Result<()> {
        if self.is_held() { Ok(()) } else { Err(not_held_error(self.state.status().phase)) }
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
        self.execute(LeaseOp::Confirm).await
    }

    /// The hold before this one, and how it [ended](PastHolder::ended). After `expired` or `broken`, the last
    /// holder may have left work behind.
    ///
    /// `None` for the first holder, and for a lock that was handed on within this machine, where the last
    /// holder released it.
    pub fn previous(&self) -> Option<PastHolder> {
        self.state.previous().map(|tenure| PastHolder::from_history_entry(&tenure))
    }

    /// Since when another process has waited for the lock, by its wall clock. `None` if none is known to wait.
    ///
    /// The last renewal showed it, so this is up to a renewal interval old. Waiters announce themselves when
    /// they queue, or after half of their TTL.
    pub fn wanted_since(&self) -> Option<SystemTime> {
        self.state.wanted_since()
    }

    /// Completes when another process waits for the lock, with the time of [`wanted_since`](Self::wanted_since).
    /// Never completes after the end of the lease. Under a session, this costs a read at each renewal, until
    /// it completes.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn wanted(&self) -> impl Future<Output = SystemTime> + Send + 'static {
        let (mut watch, writer) = (self.watch(), Arc::downgrade(&self.backend));
        async move {
            loop {
                // The renewals of a session do not read the lock's record.
                let is_unread = watch.wanted_since().is_none() && watch.is_under_session();
                if let Some(writer) = writer.upgrade().filter(|_| is_unread) {
                    let (done, answer) = oneshot::channel();
                    writer.submit(GuardCommand::Op(LeaseOp::Confirm, done), false);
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
        self.watch().lost()
    }

    /// Completes when the lease is lost or at risk: half of its TTL has passed without an acknowledged
    /// renewal. The library continues to renew, but new work should wait.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn at_risk(&self) -> impl Future<Output = ()> + Send + 'static {
        self.watch().at_risk()
    }

    /// Follows the lease: every renewal, the warning, the end.
    pub fn watch(&self) -> LeaseWatch {
        self.state.watch()
    }

    /// Lets the lease continue with its token after a sleep or an outage, if no other holder came in between.
    ///
    /// **[`lost`](Self::lost) then no longer completes at the deadline**, nor does that of its session or sibling shards.
    /// Use [`run`](Self::run), which suspends its work, or await [`recover`](Self::recover) before each step.
    ///
    /// After the deadline, [`is_held`](Self::is_held) is false, and the library asks the store for up to `limit`.
    /// That time begins when the process runs again. A minute lets a network come back. The longest limit counts.
    ///
    /// Other guards under the same session are still lost at the deadline, unless they allow a pause too. Their locks
    /// are freed as soon as the session is held again, even if you keep those guards.
    pub fn allow_pause(&self, limit: Duration) {
        self.state.allow_late_renewals(limit);
    }

    /// Returns at once while the lock is held. After a [pause](Self::allow_pause), waits for the store's answer.
    /// Without automatic renewals, call [`renew`](Self::renew) instead.
    ///
    /// # Errors
    /// As [`run`](Self::run). `Lost` also means that another holder came in between, or the store did not
    /// answer in time.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn recover(&self) -> Result<()> {
        let mut watch = self.watch();
        while !self.is_held() {
            if !self.state.is_live() {
                return self.check();
            }
            watch.changed().await;
        }
        Ok(())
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
        self.execute(LeaseOp::Renew(None)).await
    }

    /// Sets the lock's payload, which others can read. The write also renews the lease.
    ///
    /// # Errors
    /// As [`renew`](Self::renew).
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write, which completes in the background.
    pub async fn set_payload(&self, payload: Payload) -> Result<()> {
        self.execute(LeaseOp::Renew(Some(Box::new(payload)))).await
    }

    /// Begins an order at once. It succeeds only if the lease has outlasted it.
    pub(crate) fn execute(
        &self,
        order: LeaseOp,
    ) -> impl Future<Output = Result<()>> + Send + use<> {
        let (state, (done, answer)) = (Arc::clone(&self.state), oneshot::channel());
        Arc::clone(&self.backend).submit(GuardCommand::Op(order, done), true);
        async move {
            let answer = answer.await;
            state.refresh();
            match (state.loss(), answer) {
                (None, Ok(answer)) => answer,
                (loss, _) => Err(lost_or_ended(loss)),
            }
        }
    }

    /// Runs `work` while the lock is held, and drops it when the lease ends.
    ///
    /// # Errors
    /// - [`Lost`](ErrorKind::Lost): the lease was lost before the work was done.
    /// - [`ShutDown`](ErrorKind::ShutDown): a shutdown or the end of its session released the lock before that.
    ///
    /// # Cancel safety
    /// Dropping the future drops the work; the guard stays.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let mut work = pin!(work);
        loop {
            // The work makes no progress during a pause.
            let until_pause =
                poll_fn(|context| match self.state.is_overdue() || self.state.loss().is_some() {
                    true => Poll::Ready(None),
                    false => work.as_mut().poll(context).map(Some),
                });
            let output = tokio::select! {
                biased;
                error = self.watch().ended() => return Err(error),
                output = until_pause => output,
            };
            // Work that never yielded may have outlived the lease.
            self.recover().await?;
            if let Some(output) = output {
                return Ok(output);
            }
        }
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
        self.release_as(ReleaseKind::Release).await
    }

    /// As [`release`](Self::release), and notes in the lock's [history](crate::LockInfo::history) why the hold
    /// ended, for example that the job was stopped because it took too long. A reason of more than 1,024 bytes is
    /// cut.
    ///
    /// # Errors
    /// As [`release`](Self::release).
    ///
    /// # Cancel safety
    /// As [`release`](Self::release).
    pub async fn release_with_reason(self, reason: impl Into<String>) -> Result<ReleaseOutcome> {
        self.release_as(ReleaseKind::explained(Explanation::released(reason.into()))).await
    }

    /// Releases a lock that no work has used. The next holder learns how the hold before this one ended.
    pub(crate) fn abandon(self) -> impl Future<Output = Result<ReleaseOutcome>> + Send + use<> {
        self.release_as(ReleaseKind::Abandon)
    }

    /// Ends the lease by recording the result of the work.
    pub(crate) async fn finish(self, finish: Completion) -> Result<()> {
        if !self.state.is_live() && self.state.loss().is_none() {
            return Err(shut_down());
        }
        match self.release_as(ReleaseKind::Finish(Box::new(finish))).await? {
            ReleaseOutcome::Released => Ok(()),
            ReleaseOutcome::AlreadyLost(reason) => Err(lost(&reason)),
            ReleaseOutcome::Unconfirmed => {
                let message = "the task that records the result of the work has ended early";
                Err(Error::new(ErrorKind::Unconfirmed, message))
            }
        }
    }

    /// Ends the lease for this guard, and begins its last write at once. A broken entry needs one too.
    pub(crate) fn release_as(
        &self,
        exit: ReleaseKind,
    ) -> impl Future<Output = Result<ReleaseOutcome>> + Send + use<> {
        let (begun, (done, answer)) = (self.state.begin_release(), oneshot::channel());
        let records_result = exit.records_result();
        if begun.is_ok() || self.state.acknowledge_break() {
            Arc::clone(&self.backend).submit(GuardCommand::Release(exit, Some(done)), true);
        }
        async move {
            match (begun, answer.await) {
                (Ok(_), answer) => answer.unwrap_or(Ok(ReleaseOutcome::Unconfirmed)),
                // A broken run may have recorded its result all the same (hazard H55).
                (Err(_), Ok(outcome)) if records_result => outcome,
                (Err(reason), _) => Ok(ReleaseOutcome::AlreadyLost(reason)),
            }
        }
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        let is_first = self.state.is_live() && self.state.begin_release() == Ok(true);
        if is_first || self.state.acknowledge_break() {
            Arc::clone(&self.backend)
                .submit(GuardCommand::Release(ReleaseKind::Release, None), false);
        }
    }
}

/// The error for work whose lease is not held. Only a shutdown or a session releases a guard that is in use.
pub(crate) fn not_held_error(phase: LeasePhase) -> Error {
    match phase {
        LeasePhase::Lost(reason) => lost(&reason),
        LeasePhase::Released => Error::new(
            ErrorKind::ShutDown,
            "the lock was released by a shutdown, or with its session",
        ),
        LeasePhase::Held | LeasePhase::AtRisk => lost(&LossReason::Expired),
    }
}

/// The error of a request under a lease that is not held.
pub(crate) fn lost_or_ended(loss: Option<LossReason>) -> Error {
    let ended = "the lease is not held: it was released, or its deadline has passed";
    loss.map_or_else(|| Error::new(ErrorKind::Lost, ended), |reason| lost(&reason))
}

pub(crate) fn lost(reason: &LossReason) -> Error {
    Error::new(ErrorKind::Lost, format!("the lease is lost: {reason}")).with_detail(reason.clone())
}

impl Error {
    /// Why the lease was lost, if this error is [`Lost`](ErrorKind::Lost). A lease that was released has no such
    /// reason.
    pub fn loss_reason(&self) -> Option<&LossReason> {
        self.detail()
    }
}
