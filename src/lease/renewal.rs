//! Renewal of leases: in time, with notice of a loss, and with a release at the end. One [`RenewalScheduler`]
//! per store decides when each lease writes; a [`LeaseEntry`] decides what.
//!
//! **Invariant.** Each entry has one writer at a time.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use futures::FutureExt;
use tokio::sync::{Mutex, oneshot};
use tracing::Instrument;

use crate::lease::context::{Context, Registration};
use crate::lease::state::{LeasePhase, LeaseState, LeaseStatus, LossReason};
use crate::lease::writer::LeaseWriter;
use crate::protocol::lock::{OwnEntry, Renewal, renew};
use crate::protocol::once::Finish;
use crate::record::{Kind, Payload, Record, Ticket};
use crate::runtime::backoff::Backoff;
use crate::runtime::clock::{BootTime, ClockReading, timeout};
use crate::storage::{USUAL_REQUEST, Version};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::token::FencingToken;

mod entry;
mod scheduler;

use crate::lease::renewal::entry::{FinalOutcome, FinalWrite};
pub(crate) use crate::lease::renewal::entry::{LeaseEntry, until_renewal};
pub(crate) use crate::lease::renewal::scheduler::{MOST_PANICS, RenewalScheduler};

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

/// What a guard asks of its [writer](LeaseWriter).
pub(crate) enum Command {
    Renew {
        payload: Option<Box<Payload>>,
        done: oneshot::Sender<Result<()>>,
        after: Option<DropWhenDone>,
    },
    /// Reads whether the entry is on record.
    Confirm { done: oneshot::Sender<Result<()>> },
    /// Turns a writer into a reader.
    Downgrade { done: oneshot::Sender<Result<()>> },
    Release {
        done: Option<oneshot::Sender<Result<ReleaseOutcome>>>,
        /// Dropped early if the store is slow.
        after: Option<DropWhenDone>,
    },
    /// Renews the lease and reserves `more` tokens.
    Reserve { more: u64, done: TokenRangeReply },
    /// Gives an entry under a session a lease of its own, which the receiver renews from then on.
    Separate { with: Renewal<'static>, done: oneshot::Sender<SeparateLease> },
    /// Replaces the holder by the result of the work.
    Finish { finish: Box<Finish>, done: oneshot::Sender<Result<()>> },
}

/// An entry as its last write left it, and a reading before that write was sent.
pub(crate) type SeparateLease = (Record, Version, OwnEntry, ClockReading);

/// A value to drop when a command is done.
pub(crate) struct DropWhenDone(#[allow(dead_code, reason = "exists to be dropped")] Box<dyn Send>);

impl DropWhenDone {
    pub(crate) fn new(value: impl Send + 'static) -> Self {
        Self(Box::new(value))
    }
}

/// Tokens that an acknowledged write has reserved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokenRange {
    /// The last reserved token: the record's counter.
    pub(crate) up_to: FencingToken,
    pub(crate) waiters: Waiters,
}

/// Where the waiters in the record's queue run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiters {
    Nowhere,
    OnThisHost,
    Elsewhere,
}

impl TokenRange {
    pub(crate) fn of(record: &Record) -> Self {
        let own = record.holders.first().map(|lease| &lease.owner.host);
        let is_here = |ticket: &Ticket| Some(&ticket.owner.host) == own;
        let waiters = match &record.waiters[..] {
            [] => Waiters::Nowhere,
            waiters if waiters.iter().all(is_here) => Waiters::OnThisHost,
            _ => Waiters::Elsewhere,
        };
        Self { up_to: record.token, waiters }
    }
}

/// Receives the reserved tokens, or `None` if the reservation failed or was never tried.
pub(crate) struct TokenRangeReply(Option<Box<dyn FnOnce(Option<TokenRange>) + Send>>);

impl TokenRangeReply {
    pub(crate) fn new(done: impl FnOnce(Option<TokenRange>) + Send + 'static) -> Self {
        Self(Some(Box::new(done)))
    }

    fn send(&mut self, reserved: Option<TokenRange>) {
        if let Some(done) = self.0.take() {
            done(reserved);
        }
    }
}

impl Drop for TokenRangeReply {
    fn drop(&mut self) {
        self.send(None);
    }
}

/// An acquisition with its own lease, which is renewed while a guard, or a command of it, exists.
pub(crate) struct RenewedLease {
    context: Arc<Context>,
    state: Arc<LeaseState>,
    /// The tokens reserved by the acquisition.
    reserved: TokenRange,
    /// Identifies the lease in the scheduler.
    number: u64,
    /// One write at a time (hazard H12).
    work: Mutex<Work>,
    _registration: Registration,
}

/// What only the present writer uses.
struct Work {
    entry: LeaseEntry,
    renew_at: Option<BootTime>,
    /// Pauses between failed renewals.
    backoff: Backoff,
}

impl RenewedLease {
    /// Renews the lease of `entry` from now on.
    pub(crate) fn begin(context: &Arc<Context>, kind: Kind, entry: LeaseEntry) -> Arc<Self> {
        let state = Arc::clone(&entry.state);
        let reserved = TokenRange::of(&entry.record);
        let backoff = context.store.backoff();
        let renew_at = next_renewal(&entry);
        let lease = Arc::new_cyclic(|lease: &Weak<Self>| Self {
            context: Arc::clone(context),
            // A lease to hand off is registered too, so that a shutdown finds it. Its first holder replaces
            // this registration, under the same id.
            _registration: context.register(kind, Arc::clone(&state), lease.clone()),
            state,
            reserved,
            number: context.scheduler.number(),
            work: Mutex::new(Work { entry, renew_at, backoff }),
        });
        context.scheduler.schedule(&lease, renew_at);
        lease
    }

    /// Stops all writes, leaves the lease on record, and returns its last status.
    ///
    /// # Errors
    /// The lease is lost.
    pub(crate) async fn detach(&self) -> Result<LeaseStatus> {
        // The lock waits for the end of a write under way, which may be a renewal (hazard H12).
        let mut work = self.work.lock().await;
        self.state.apply_clock();
        let status = self.state.status();
        self.state.begin_release().map_err(|reason| lost(&reason))?;
        work.renew_at = None;
        self.context.scheduler.remove(self.number);
        Ok(status)
    }

    /// Waits for the end of a write under way.
    pub(crate) async fn writes_end(&self) {
        drop(self.work.lock().await);
    }

    /// Leaves the lease on record for another process of this machine, as `save` does. Returns whether it
    /// did: not while a write is under way or in doubt, and not if the next holder might soon lose it.
    pub(crate) fn hand_over(
        &self,
        save: impl FnOnce(&LeaseEntry, ClockReading) -> std::io::Result<()>,
    ) -> bool {
        let Ok(mut work) = self.work.try_lock() else { return false };
        self.state.apply_clock();
        let is_safe = self.state.status().phase == LeasePhase::Held;
        let may_leave = is_safe && !work.entry.own.unresolved;
        if !may_leave || save(&work.entry, self.state.renewed_at_reading()).is_err() {
            return false;
        }
        work.renew_at = None;
        self.context.scheduler.remove(self.number);
        self.state.begin_release().is_ok()
    }

    fn span(&self) -> tracing::Span {
        tracing::info_span!("lease", lock = %self.state.name, token = %self.state.token)
    }

    async fn execute(self: Arc<Self>, command: Command) {
        let mut work = self.work.lock().await;
        match work.entry.execute(command).await {
            CommandOutcome::Renewed => {
                work.renew_at = next_renewal(&work.entry);
                self.context.scheduler.schedule(&self, work.renew_at);
            }
            CommandOutcome::Unchanged => {}
            CommandOutcome::Ended { .. } => self.context.scheduler.remove(self.number),
        }
    }

    /// Renews the lease if that is still due. This runs code of the user: a store, a clock, a subscriber, a
    /// recorder. After a panic in it, the scheduler tries again.
    async fn renew(self: Arc<Self>) {
        let renewal = async { Arc::clone(&self).renew_if_due().instrument(self.span()).await };
        unless_it_panics("a renewal", renewal).await;
    }

    async fn renew_if_due(self: Arc<Self>) {
        let mut work = self.work.lock().await;
        let now = self.context.store.clock().now().boot;
        if self.state.is_live()
            && work.renew_at.is_some_and(|at| now >= at || self.state.has_overslept())
        {
            work.renew_at = match work.entry.renew(Renewal::default()).await {
                Ok(()) => {
                    work.backoff.reset();
                    next_renewal(&work.entry)
                }
                Err(_) => Some(self.context.store.clock().now().boot.plus(work.backoff.next())),
            };
        }
        self.context.scheduler.schedule(&self, work.renew_at);
    }
}

impl LeaseWriter for RenewedLease {
    fn submit(self: Arc<Self>, command: Command, here: bool) {
        let context = Arc::clone(&self.context);
        let span = self.span();
        let work = self.execute(command).instrument(span);
        if here { context.spawn_inline(work) } else { context.spawn(work) }
    }

    fn own(&self) -> Option<&RenewedLease> {
        Some(self)
    }

    fn reserved(&self) -> Option<TokenRange> {
        Some(self.reserved)
    }
}

impl fmt::Debug for RenewedLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RenewedLease").field("state", &self.state).finish_non_exhaustive()
    }
}

impl Drop for RenewedLease {
    fn drop(&mut self) {
        self.context.scheduler.remove(self.number);
        // A lease that nothing renews must not seem held.
        self.state.end(LossReason::KeeperStopped);
    }
}

/// When the next renewal is due, as the record says.
fn next_renewal(entry: &LeaseEntry) -> Option<BootTime> {
    entry.renews_in.map(|by| entry.state.renewed_at().plus(by))
}

/// The effect of a command on the lease.
pub(crate) enum CommandOutcome {
    Renewed,
    Unchanged,
    Ended {
        /// Whether the entry is certainly off the record.
        off_record: bool,
    },
}

impl LeaseEntry {
    /// Executes a guard's command. The caller may have stopped waiting for the answer.
    pub(crate) async fn execute(&mut self, command: Command) -> CommandOutcome {
        match command {
            Command::Renew { payload, done, after } => {
                let result = self.renew_now(payload.as_deref()).await;
                let renewed = result.is_ok();
                let _ = done.send(result);
                drop(after);
                if renewed { CommandOutcome::Renewed } else { CommandOutcome::Unchanged }
            }
            Command::Confirm { done } => {
                let _ = done.send(self.confirm().await);
                CommandOutcome::Unchanged
            }
            Command::Downgrade { done } => {
                let _ = done.send(self.downgrade().await);
                CommandOutcome::Unchanged
            }
            Command::Reserve { more, mut done } => {
                let with = Renewal { reserve: more, ..Renewal::default() };
                let result = self.renew(with).await;
                done.send(result.is_ok().then(|| TokenRange::of(&self.record)));
                if result.is_ok() { CommandOutcome::Renewed } else { CommandOutcome::Unchanged }
            }
            Command::Separate { with, done } => {
                let write = |found: &Record, own, nonce, now| renew(found, own, with, nonce, now);
                // A renewal that still waits would look like that of a clone.
                if let Ok(sent) = self.rewrite(write).await
                    && self.state.begin_release().is_ok()
                {
                    let _ = done.send((self.record.clone(), self.version.clone(), self.own, sent));
                }
                CommandOutcome::Unchanged
            }
            Command::Release { done, after } => {
                let result = self.release_for(after).await;
                let off_record =
                    matches!(result, Ok(ReleaseOutcome::Released | ReleaseOutcome::AlreadyLost(_)));
                if let Some(done) = done {
                    let _ = done.send(result);
                }
                CommandOutcome::Ended { off_record }
            }
            Command::Finish { finish, done } => {
                let result = self.finish(&finish).await;
                let off_record = result.is_ok();
                let _ = done.send(result);
                CommandOutcome::Ended { off_record }
            }
        }
    }

    /// Releases the lock. Drops `after` when that is done, or when the store takes longer than usual.
    async fn release_for(&mut self, after: Option<DropWhenDone>) -> Result<ReleaseOutcome> {
        let clock = Arc::clone(self.context.store.clock());
        let patience = self.request_timeout.min(USUAL_REQUEST);
        let mut release = std::pin::pin!(self.release());
        if let Ok(released) = timeout(&*clock, patience, &mut release).await {
            return released;
        }
        drop(after);
        release.await
    }

    /// Releases the lock. The guard has stopped relying on the lease before.
    async fn release(&mut self) -> Result<ReleaseOutcome> {
        let released = match self.end(FinalWrite::Release).await {
            Ok(FinalOutcome::Landed) => Ok(ReleaseOutcome::Released),
            Ok(FinalOutcome::Lost(reason)) => Ok(ReleaseOutcome::AlreadyLost(reason)),
            Ok(FinalOutcome::TooLate) => Ok(ReleaseOutcome::Unconfirmed),
            Ok(FinalOutcome::Unknown(error)) => {
                tracing::warn!(lock = %self.state.name, %error, "the release is not confirmed");
                Ok(ReleaseOutcome::Unconfirmed)
            }
            Err(error) if error.kind() == ErrorKind::Unavailable => Ok(ReleaseOutcome::Unconfirmed),
            Err(error) => Err(error),
        };
        if let Err(error) = &released {
            tracing::warn!(lock = %self.state.name, %error, "the release failed");
        }
        released
    }

    /// Records the result of the work, if this acquisition still is the holder on record.
    async fn finish(&mut self, finish: &Finish) -> Result<()> {
        let finished = match self.end(FinalWrite::Finish(finish)).await {
            Ok(FinalOutcome::Landed) => Ok(()),
            Ok(FinalOutcome::Lost(reason)) => Err(lost(&reason)),
            Ok(FinalOutcome::TooLate) => Err(lost(&LossReason::Expired)),
            Ok(FinalOutcome::Unknown(error)) => {
                let message = "the work was done, but the store did not confirm its result";
                Err(Error::new(ErrorKind::Unconfirmed, message).caused_by(error))
            }
            Err(error) => {
                let message = "the work was done, but its result was not recorded";
                Err(Error::new(error.kind(), message).caused_by(error))
            }
        };
        if let Err(error) = &finished {
            tracing::warn!(lock = %self.state.name, %error, "no result was recorded");
        }
        finished
    }
}

/// Returns the output of `work`, or `None` after a panic, which is logged. A lease must outlive a panic in
/// code of the user.
pub(crate) async fn unless_it_panics<T>(
    what: &'static str,
    work: impl Future<Output = T>,
) -> Option<T> {
    let done = AssertUnwindSafe(work).catch_unwind().await;
    done.inspect_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref().copied()).unwrap_or("without a text");
        tracing::error!(what, panic = text, "a task of the library panicked");
    })
    .ok()
}

pub(crate) fn lost(reason: &LossReason) -> Error {
    Error::new(ErrorKind::Lost, format!("the lease is lost: {reason}"))
}
