//! [`LockGuard`]: what a program has in its hands while it holds a lock.
//!
//! A guard joins two things. Its *state* knows from the clocks whether the lease is held, so
//! questions such as [`is_held`](LockGuard::is_held) need no request. Its *backend* executes the
//! commands that do need one, such as a renewal or the release, in a task of the library.
//!
//! A lease is *live* until it is released or lost, and both ends are final. A live lease is
//! normally also *held*. The exception is a lease with late renewals: after its deadline it is
//! *overdue*, which means live but not held, until a renewal succeeds.
//!
//! A guard that has lost its lease sends no release, unless an operator has *broken* the lease. A
//! broken entry stays in the record to keep others out until the work has stopped, so the guard
//! still releases it (hazard H47). After any other loss, an entry that is still in the record is
//! left to expire, or the backend removes it without being asked. It does so under a *ticket*,
//! whose renewals would keep the entry alive forever (hazard H36), and for the remaining members of
//! a quorum.

use std::fmt;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use futures::future::{self, BoxFuture, FutureExt, Shared};
use proto::lease::{LeaseOp, LossReason, ReleaseKind, ReleaseOutcome, lost};
use proto::record::{Explanation, PastHolder, Payload};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;
use tokio::sync::oneshot;

pub(crate) use crate::lease::backend::{GuardCommand, LeaseBackend};
use crate::lease::holding::Holding;
pub(crate) use crate::lease::state::lost_or_ended;
use crate::lease::state::{BeginRelease, LeaseState, LeaseWatch, not_held_error};
use crate::runtime::tasks::Spawn;
#[cfg(feature = "schedule")]
use crate::schedule::Period;

/// An RAII guard for a lock, which is held while [`is_held`](Self::is_held) returns true.
///
/// The library renews the lease in the background. If that fails, the guard reports the loss
/// *before* another process can take over: [`is_held`](Self::is_held) returns false,
/// [`lost`](Self::lost) completes, and [`run`](Self::run) drops its work.
///
/// **A guard cannot** stop a process that was paused between a check and its next write.
/// [`fence`](Self::fence) makes an object store refuse such late writes. Send other services the
/// [`token`](Self::token), and have them reject smaller ones.
///
/// **A deleted or replaced record** lets a second holder in, and the guard learns of it only from
/// its next request to that record. That is usually the next renewal. But a reader or a permit
/// among more than four holders renews its ticket in the lock's queue instead. It stays held until
/// the release, unless you call [`confirm`](Self::confirm).
///
/// Tasks share a guard in an `Arc`. The last clone releases the lock. You need no task of your own
/// for renewals.
///
/// Dropping the guard releases the lock in the background, in and outside a runtime. A process that
/// exits immediately may leave the lock to expire. To be sure, call [`release`](Self::release), or
/// [`Store::shutdown`](crate::Store::shutdown) before the exit.
#[must_use = "the lock is released when the guard is dropped"]
pub struct LockGuard {
    pub(crate) state: Arc<LeaseState>,
    pub(crate) backend: Arc<dyn LeaseBackend>,
    /// The outcome of a release that has left the guard alive, for those who ask again.
    shared_release: OnceLock<SharedRelease>,
    /// Of a scheduled run: its period, and how many before it have had no success.
    #[cfg(feature = "schedule")]
    period: Option<Box<(Period, u32)>>,
}

type SharedRelease = Shared<BoxFuture<'static, Result<ReleaseOutcome>>>;

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard")
            .field("name", &self.name())
            .field("token", &self.token().get())
            .field("held", &self.is_held())
            .finish_non_exhaustive()
    }
}

impl LockGuard {
    pub(crate) fn new(state: Arc<LeaseState>, backend: Arc<dyn LeaseBackend>) -> Self {
        Self {
            state,
            backend,
            shared_release: OnceLock::new(),
            #[cfg(feature = "schedule")]
            period: None,
        }
    }

    #[cfg(feature = "schedule")]
    pub(crate) fn set_period(&mut self, period: Period, missed: u32) {
        self.period = Some(Box::new((period, missed)));
    }

    /// The period for which the work of [`Store::once_per`](crate::Store::once_per) runs. It stays
    /// the same if the work lasts beyond its end. `None` for every other guard.
    ///
    /// This method needs the feature `schedule`.
    #[cfg(feature = "schedule")]
    pub fn period(&self) -> Option<&Period> {
        self.period.as_deref().map(|(period, _)| period)
    }

    /// How many consecutive periods had no success just before [this one](Self::period), whether
    /// their runs failed or nobody called. It is 0 without a schedule.
    ///
    /// This method needs the feature `schedule`.
    #[cfg(feature = "schedule")]
    pub fn missed_periods(&self) -> u32 {
        self.period.as_deref().map_or(0, |(_, missed)| *missed)
    }

    /// The lock's name.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let guard = store.lock("etl/nightly").acquire().await?;
    /// assert_eq!(guard.name(), "etl/nightly");
    /// # Ok(())
    /// # }
    /// ```
    pub fn name(&self) -> &str {
        &self.state.name
    }

    /// The fencing token of this acquisition: larger than that of every earlier one.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// let first = lock.with(async |guard| Ok::<_, leaselock::Error>(guard.token())).await?;
    /// let second = lock.with(async |guard| Ok::<_, leaselock::Error>(guard.token())).await?;
    /// assert!(second > first);
    /// # Ok(())
    /// # }
    /// ```
    pub fn token(&self) -> FencingToken {
        self.state.token
    }

    /// The id of this acquisition. After a hand-off, the record still shows the id of the earlier
    /// holder whose entry this guard inherited.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// assert_eq!(lock.inspect().await?.holders[0].id, guard.id());
    /// # Ok(())
    /// # }
    /// ```
    pub fn id(&self) -> HolderId {
        self.state.id
    }

    /// Whether the lock is held now, by this process's clocks and without a request. After the
    /// first false, it stays false, except with [late
    /// renewals](crate::StoreBuilder::late_renewals). Does not allocate.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// # let (mut files, import) = (vec!["a.csv"], async |_| ());
    /// while guard.is_held() {
    ///     let Some(file) = files.pop() else { break };
    ///     import(file).await;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn is_held(&self) -> bool {
        self.state.is_held()
    }

    /// Returns an error if the lock is not [held](Self::is_held), for use with `?` in loops.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// # let import = async |_| ();
    /// for file in ["a.csv", "b.csv"] {
    ///     guard.check()?;
    ///     import(file).await;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn check(&self) -> Result<()> {
        // The phase chooses the error. It is `ShutDown` if the lease was released, and `Lost` if it
        // was lost or is overdue.
        if self.is_held() { Ok(()) } else { Err(not_held_error(self.state.status().phase)) }
    }

    /// The time for which the lock is certainly held without another renewal. A
    /// maximum hold shortens it too. It is zero if the lock is not held.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// # let step_of_five_seconds = async || ();
    /// if guard.remaining() > Duration::from_secs(10) {
    ///     step_of_five_seconds().await;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn remaining(&self) -> Duration {
        self.state.remaining()
    }

    /// Proves with one conditional read that the lock is in the record for this guard. So every
    /// write that was applied before this call was applied while the lock was held, whatever the
    /// clocks say. Storage engines call this before they acknowledge a write. Under a ticket, it
    /// reads the ticket's record as well.
    ///
    /// The proof needs read-after-write consistency. All stores that can hold a lock have it, but a
    /// cache in front of one may not.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// # let (append_to_log, acknowledge_to_client) = (async || (), async || ());
    /// append_to_log().await;
    /// guard.confirm().await?; // so the entry was written under the lock
    /// acknowledge_to_client().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) if the lock is not in the record for this guard. After any
    /// other error, it is unknown whether the lock is held.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn confirm(&self) -> Result<()> {
        self.execute(LeaseOp::Confirm).await
    }

    /// Reads the lock's record after each renewal that has not touched it, and completes when the
    /// lease has ended.
    ///
    /// A holder that has come through the lock's queue, such as one of many readers, may renew only
    /// its own object in that queue. It needs this method to notice that the lock's record was
    /// deleted or replaced. That loss then shows like any other. For all other leases this sends
    /// nothing, because their renewals write that record.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let long_query = async || ();
    /// let guard = store.rwlock("tables/orders").reader().acquire().await?;
    /// tokio::spawn(guard.confirm_at_each_renewal());
    /// guard.run(long_query()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// Cancel safe. The future does not keep the lock held.
    pub fn confirm_at_each_renewal(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut watch = self.watch();
        let backend = Arc::downgrade(&self.backend);

        let confirm = async move {
            let mut status = watch.status();
            while status.phase.is_live() {
                let confirmed = status.renewals;
                status = watch.changed().await;
                // The watch also wakes us for a warning or a waiter, which need no read.
                if status.renewals != confirmed && watch.is_under_ticket() {
                    read_record(&backend).await;
                }
            }
        };
        confirm.boxed()
    }

    /// The previous hold, and how it [ended](PastHolder::ended). Check whether its work [may be
    /// half done](crate::inspect::EndReason::may_be_half_done) before you build on it. It describes
    /// only one hold, so a reader or the holder of another permit can hide a failure. If you have
    /// to know, take a plain lock inside this one, and ask its guard.
    ///
    /// `None` for the first holder, and for a lock that was handed off within this process, where
    /// the last holder released it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let remove_partial_output = async || ();
    /// let guard = lock.acquire().await?;
    /// if guard.previous().is_some_and(|previous| previous.ended.may_be_half_done()) {
    ///     remove_partial_output().await;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn previous(&self) -> Option<PastHolder> {
        self.state.previous().map(|hold| PastHolder::from_history_entry(&hold))
    }

    /// The number of this attempt at work that runs [once](crate::once::Once), from 1. It is one
    /// more than the attempts that went wrong since the last success or
    /// [`forget`](crate::once::Once::forget). For all other locks it is 1.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let once = store.once("imports/7");
    /// let failed = once.run(async |_guard| Err::<u32, _>(std::io::Error::other("the disk is full"))).await;
    ///
    /// let second = once.run(async |guard| Ok::<_, leaselock::Error>(guard.attempt())).await?;
    /// assert!(matches!(second, leaselock::once::Outcome::Ran(2)));
    /// # Ok(())
    /// # }
    /// ```
    pub fn attempt(&self) -> u32 {
        self.state.failed_attempts.saturating_add(1)
    }

    /// Marks the work as failed. This sends nothing, and the lock stays held. But its release, also by a
    /// drop, then leaves [`Failed`](crate::inspect::EndReason::Failed) and `reason` for the
    /// [history](crate::inspect::LockInfo::history) and the next holder's [`previous`](Self::previous).
    ///
    /// A panic marks the guard automatically, and so does an `Err` of work in [`with`](Self::with).
    /// That stores only the error's type, so mark the guard if others should see more:
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let import = async || Err::<(), _>(std::io::Error::other("the disk is full"));
    /// let lock = store.lock("etl/nightly");
    /// let imported = lock
    ///     .with(async |guard| import().await.inspect_err(|error| guard.mark_failed(error.to_string())))
    ///     .await;
    ///
    /// let previous = lock.acquire().await?.previous().expect("was held before");
    /// assert_eq!(previous.ended, leaselock::inspect::EndReason::Failed);
    /// assert_eq!(previous.reason.as_deref(), Some("the disk is full"));
    /// # assert!(imported.is_err());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The last mark wins. Everyone who can read the store can read the reason, which is truncated to
    /// 1,024 bytes. A lease that is lost says `expired` or `broken` instead, and one that is
    /// [detached](Self::detach) forgets its mark. Work of `once` that returns `Ok` is done regardless.
    pub fn mark_failed(&self, reason: impl Into<String>) {
        self.state.mark(Explanation::failed(reason));
    }

    /// Marks the work as stopped before it finished, like [`mark_failed`](Self::mark_failed). The
    /// history says [`Interrupted`](crate::inspect::EndReason::Interrupted).
    ///
    /// It says that without this call if work given to [`run`](Self::run) has not returned by the
    /// time of the release, or if a [shutdown](crate::Store::shutdown) releases the guard.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// guard.mark_interrupted("SIGTERM");
    /// guard.release().await?;
    /// assert_eq!(lock.acquire().await?.previous().unwrap().ended.as_str(), "interrupted");
    /// # Ok(())
    /// # }
    /// ```
    pub fn mark_interrupted(&self, reason: impl Into<String>) {
        self.state.mark(Explanation::interrupted(reason));
    }

    /// When another process began waiting for the lock, by its wall clock. `None` if none is known
    /// to wait.
    ///
    /// The last renewal showed it, so this is up to a renewal interval old. A waiter becomes
    /// visible when it joins the queue, or after it has waited for half of its TTL. It can stay
    /// visible after it has left, if it could not delete its ticket, or remove itself from the
    /// record.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// # let compact_next_segment = async || false;
    /// // Compact for as long as nobody else needs the lock.
    /// while guard.wanted_since().is_none() && compact_next_segment().await {}
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn wanted_since(&self) -> Option<SystemTime> {
        self.state.wanted_since()
    }

    /// Completes when another process waits for the lock, with the time of
    /// [`wanted_since`](Self::wanted_since). The end of the lease does not complete it. Under a
    /// ticket, this costs a read at each renewal, until it completes.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// # let compact = async || ();
    /// tokio::select! {
    ///     _ = guard.wanted() => println!("making way for a waiter"),
    ///     outcome = guard.run(compact()) => outcome?,
    /// }
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn wanted(&self) -> impl Future<Output = SystemTime> + Send + use<> {
        let mut watch = self.watch();
        let backend = Arc::downgrade(&self.backend);

        let wanted = async move {
            loop {
                // Waiters show up in the lock's record, which the renewals of a ticket never read.
                // So we have the record read after each renewal. A lease with its own renewals sees
                // the record anyway, and once we know of a waiter, a read would be wasted too.
                if watch.wanted_since().is_none() && watch.is_under_ticket() {
                    read_record(&backend).await;
                }

                // If nobody waits yet, we look again at the next change, such as a renewal.
                if let Some(since) = watch.wanted_since() {
                    return since;
                }
                watch.changed().await;
            }
        };
        wanted.boxed()
    }

    /// Completes when the lease is lost, with the reason. Never completes after a release.
    ///
    /// It reads the clocks whenever it is polled. As the first branch of a `biased` `select!`, it
    /// therefore keeps your work from taking another step after the host was suspended.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// # let import = async || ();
    /// tokio::select! {
    ///     biased;
    ///     reason = guard.lost() => eprintln!("stopped, because {reason}"),
    ///     () = import() => println!("done"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + use<> {
        self.watch().lost()
    }

    /// Completes when the lease is lost or at risk: half of its TTL has passed without an
    /// acknowledged renewal. The library continues to renew, but new work should wait.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// let at_risk = guard.at_risk();
    /// tokio::spawn(async move {
    ///     at_risk.await;
    ///     eprintln!("renewals are failing: saving a checkpoint");
    /// });
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn at_risk(&self) -> impl Future<Output = ()> + Send + use<> {
        self.watch().at_risk()
    }

    /// Watches the lease: every renewal, the warning, the end. The watch reports changes from now
    /// on, and does not keep the lock held.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// let watch = guard.watch();
    /// guard.release().await?;
    /// assert_eq!(watch.ended().await, leaselock::LeasePhase::Released);
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self) -> LeaseWatch {
        LeaseWatch::new(&self.state)
    }

    /// Renews the lease now, with one write. Use it without automatic renewal, if the program's
    /// threads freeze between calls.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let import = async |_| ();
    /// let guard = lock.auto_renew(false).acquire().await?;
    /// for file in ["a.csv", "b.csv"] {
    ///     import(file).await; // must take less than the TTL
    ///     guard.renew().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) when the lease is lost. After any other error, the lease
    /// lasts until its deadline, and another renewal may succeed.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write, which completes in the background.
    pub async fn renew(&self) -> Result<()> {
        self.execute(LeaseOp::Renew(None)).await
    }

    /// Sets the lock's payload, which others can read. The write also renews the lease.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// guard.set_payload(leaselock::Payload::from_serialize(&"imported 3 of 7 files")?).await?;
    /// assert!(lock.inspect().await?.payload.is_some());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`renew`](Self::renew).
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write, which completes in the background.
    pub async fn set_payload(&self, payload: Payload) -> Result<()> {
        self.execute(LeaseOp::Renew(Some(Box::new(payload)))).await
    }

    /// Turns the writer of a [`RwLock`](crate::RwLock) into a reader, with one write. No other
    /// writer comes in between. Readers at the front of the queue join it once the first of them
    /// has noticed. A second call changes nothing.
    ///
    /// **Stop writing before you call this, and do not write again, whatever the result.** Readers
    /// may be admitted as soon as the request is sent, even if the call then fails.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let table = store.rwlock("tables/orders");
    /// let guard = table.writer().acquire().await?;
    /// guard.downgrade().await?;
    /// assert!(table.reader().try_acquire().await.is_ok());
    /// assert!(table.writer().try_acquire().await.is_err());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): this guard was never a writer's.
    /// - [`Lost`](ErrorKind::Lost): the lease is lost.
    /// - Any other kind: the store did not confirm the change, so the lock is still held, in either
    ///   mode.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write, and does not release the lock.
    pub async fn downgrade(&self) -> Result<()> {
        // A shared entry in any other record would make that record invalid.
        if !self.backend.is_writer() {
            let message = format!(
                "only a writer can become a reader, and this guard of {:?} is not one",
                self.name()
            );
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        self.execute(LeaseOp::Downgrade).await
    }

    /// Submits an operation at once, even if the returned future is never polled. The future
    /// succeeds only if the lease has not been lost by the time of the reply.
    pub(crate) fn execute(&self, op: LeaseOp) -> BoxFuture<'static, Result<()>> {
        let state = Arc::clone(&self.state);
        let (reply_to, reply) = oneshot::channel();
        Arc::clone(&self.backend).submit(GuardCommand::Op(op, reply_to), Spawn::Inline);

        Box::pin(async move {
            let reply = reply.await;

            // The deadline may have passed while we waited. The caller would take a success as
            // proof that it holds the lock, so a loss overrides whatever the backend says (hazard
            // H11). An overdue or released lease is not lost, so its reply stands: it is true of
            // the moment at which the store answered.
            state.refresh();
            if let Some(reason) = state.loss() {
                return Err(lost(&reason));
            }

            match reply {
                // Another task has released the guard meanwhile. The backend's error would speak of
                // an expiry or a takeover.
                Ok(Err(error)) if error.loss_reason().is_some() && !state.is_live() => {
                    Err(lost_or_ended(None))
                }
                Ok(result) => result,
                // The backend has dropped the command, because it no longer has the lease. It was
                // not lost, so a shutdown has normally released it.
                Err(_) => Err(lost_or_ended(None)),
            }
        })
    }

    /// Runs `work` while the lock is held, and drops it as soon as it is not. The clocks are read
    /// before each poll of the work, so it takes no further step after the host was suspended.
    ///
    /// Like a timeout, it does not look at the output. [`with`](Self::with) also records an `Err`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// # let import = async || 42;
    /// let rows = guard.run(import()).await?; // `Err` if the lease was lost meanwhile
    /// assert_eq!(rows, 42);
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Lost`](crate::ErrorKind::Lost): the lease was lost or overdue before the work was done.
    /// - [`ShutDown`](crate::ErrorKind::ShutDown): a shutdown released the lock before that.
    ///
    /// # Cancel safety
    /// Dropping the future drops the work. The guard stays, and its release says that the work was
    /// [interrupted](Self::mark_interrupted). [Tasks that the work spawned keep
    /// running](crate#work-that-outlives-its-call).
    pub fn run<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = Result<T>> {
        // Each async function that took the work by value would keep a copy of it, so that two locks
        // around some kilobytes could overflow the stack.
        let work = Box::pin(work);
        async move { self.watch().run(observe(std::slice::from_ref(self), work)).await }
    }

    /// Runs `work` while the lock is held, and then releases the lock, as [`Lock::with`](crate::Lock::with)
    /// does. Use it after an acquisition with a timeout, or a non-blocking one:
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> std::io::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn import() -> std::io::Result<u32> { Ok(42) }
    /// let guard = store.lock("etl/nightly").try_acquire().await?;
    /// let rows = guard.with(async |_guard| import().await).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The error of `work`, or else as [`run`](Self::run) and [`release`](Self::release).
    ///
    /// # Cancel safety
    /// Dropping the future drops the work, and releases the lock in the background.
    /// [Tasks that the work spawned keep running](crate#work-that-outlives-its-call).
    pub fn with<T, E: From<Error>>(
        self,
        work: impl AsyncFnOnce(&Self) -> Result<T, E>,
    ) -> impl Future<Output = Result<T, E>> {
        // The box keeps the caller's future small, whatever the closure has captured.
        Box::pin(async move {
            // If the lease ends first, dropping the guard does whatever release is still needed.
            let output = self.run(work(&self)).await?;
            if output.is_err() {
                self.mark_failed_with::<E>();
            }
            after_release(output, self.release().await)
        })
    }

    /// Notes that the work has returned an error of the type `E`, unless it has said itself what went
    /// wrong. The store gets only the type, because the text of an error may have secrets.
    #[doc(hidden)]
    pub fn mark_failed_with<E>(&self) {
        self.state.mark_by_default(Explanation::failed(std::any::type_name::<E>()));
    }

    /// Releases the lock, with one write. The guard is invalidated immediately. The outcome is the
    /// store's response, after retries until the lease expires. After a [break](crate::Break), this
    /// lets the next holder in.
    ///
    /// If the store refuses the release, for example because credentials were revoked, the outcome
    /// is [`Unconfirmed`](ReleaseOutcome::Unconfirmed), and a warning in the log has the reason.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// let guard = lock.acquire().await?;
    /// assert_eq!(guard.release().await?, leaselock::ReleaseOutcome::Released);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost): the lease was lost before the release, so the work may
    /// have overlapped with another holder's. The release may be the first to find that out.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release; only its outcome is lost.
    pub async fn release(self) -> Result<ReleaseOutcome> {
        self.begin_or_join_release().await
    }

    fn begin_or_join_release(&self) -> BoxFuture<'static, Result<ReleaseOutcome>> {
        match self.shared_release.get() {
            Some(outcome) => outcome.clone().boxed(),
            None => self.release_as(ReleaseKind::Release).boxed(),
        }
    }

    /// As [`release_unused`](Self::release_unused), for a guard that the library has never given to
    /// its caller, as when a quorum or `lock_all` got only some of its locks.
    pub(crate) fn abandon(self) -> impl Future<Output = Result<ReleaseOutcome>> + Send + use<> {
        self.release_as(ReleaseKind::Abandon)
    }

    /// Ends the guard and its renewals without a write, so that the caller can replace its entry by
    /// the result of work that runs once. Returns the reason if the lease had been lost.
    pub(crate) fn leave_entry(self) -> Option<LossReason> {
        self.state.begin_release();
        // Otherwise the drop of a broken guard would release the entry.
        self.state.acknowledge_break();
        self.state.loss()
    }

    /// Ends the lease for this guard and submits its release at once, even if the returned future
    /// is never polled. The future only reports the outcome.
    pub(crate) fn release_as(
        &self,
        kind: ReleaseKind,
    ) -> impl Future<Output = Result<ReleaseOutcome>> + Send + use<> {
        let kind = match kind {
            ReleaseKind::Release => ReleaseKind::after(self.state.explanation()),
            other => other,
        };

        // The guard must be invalid before the write is sent, because the next holder may acquire
        // the lock before the store's response reaches us.
        let loss = match self.state.begin_release() {
            // A shutdown may have released the lease already. The
            // backend writes no second release. It normally drops our command, and the outcome is
            // then `Unconfirmed`.
            BeginRelease::Started | BeginRelease::AlreadyReleased => None,
            BeginRelease::Lost(reason) => Some(reason),
        };

        // A lost lease is not released, because its entry is gone, will expire, or is removed by
        // the backend. But after a break, waiters wait for this release. `acknowledge_break` is
        // true only for a broken lease, and only once.
        let needs_release = match loss {
            None => true,
            Some(_) => self.state.acknowledge_break(),
        };
        let (reply_to, reply) = oneshot::channel();
        if needs_release {
            let command = GuardCommand::Release(kind, Some(reply_to));
            Arc::clone(&self.backend).submit(command, Spawn::Inline);
        } else {
            self.backend.handle_loss();
        }

        async move {
            // There is no reply if we submitted nothing, or if the backend dropped the command.
            let reply = reply.await.ok();
            match (loss, reply) {
                (None, Some(outcome)) => outcome,
                // The backend dropped the command, so we cannot tell whether the lock is free.
                (None, None) => Ok(ReleaseOutcome::Unconfirmed),
                // A loss is reported even if the release of a broken entry has succeeded. The caller
                // must not conclude that it held the lock until now.
                (Some(reason), _) => Err(lost(&reason)),
            }
        }
    }
}

/// For the command and the packages for other languages.
#[doc(hidden)]
impl LockGuard {
    /// The limit that the store had for the semaphore when it granted these permits.
    pub fn limit(&self) -> u32 {
        self.state.occupancy.as_ref().map_or(1, |occupancy| occupancy.limit)
    }

    /// [Releases](Self::release) the lock through a guard that tasks share. The guard is
    /// invalidated for all of them immediately. Only the first call writes, and every later release
    /// gives the same outcome.
    ///
    /// **It does not wait for the work of the other tasks,** and [`lost`](Self::lost) does not tell
    /// them of a release. They must work inside [`run`](Self::run), or await
    /// [`LeaseWatch::ended`]. Prefer `release` if you own the guard, because the compiler then
    /// refuses any further use.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// let guard = std::sync::Arc::new(lock.acquire().await?);
    /// let in_another_task = guard.clone();
    ///
    /// guard.release_shared().await?;
    /// assert!(!in_another_task.is_held());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`release`](Self::release). Also [`InvalidOptions`](ErrorKind::InvalidOptions) for the guard
    /// of work that runs once, which stays held.
    ///
    /// # Cancel safety
    /// The release begins with this call, and dropping the future does not stop it.
    pub fn release_shared(&self) -> impl Future<Output = Result<ReleaseOutcome>> + Send + use<> {
        self.release_once(ReleaseKind::Release)
    }

    /// Releases a lock under which no work has begun, for example because its caller has gone. Like
    /// [`release_shared`](Self::release_shared), it works on a shared guard.
    ///
    /// The next holder's [`previous`](Self::previous) then skips this hold. An ordinary release would
    /// hide from it that the last real holder has crashed.
    ///
    /// It is an ordinary release if the guard was marked, resumed or given work to
    /// [`run`](Self::run), and for one of more than four readers or holders of permits.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// let failed = lock.acquire().await?;
    /// failed.mark_failed("the disk is full");
    /// failed.release().await?;
    /// lock.acquire().await?.release_unused().await?;
    ///
    /// let previous = lock.acquire().await?.previous().unwrap();
    /// assert_eq!(previous.reason.as_deref(), Some("the disk is full"));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`release_shared`](Self::release_shared).
    ///
    /// # Cancel safety
    /// The release begins with this call, and dropping the future does not stop it.
    pub fn release_unused(&self) -> impl Future<Output = Result<ReleaseOutcome>> + Send + use<> {
        let kind = if self.state.is_unused() { ReleaseKind::Abandon } else { ReleaseKind::Release };
        self.release_once(kind)
    }

    /// Begins a release unless one has begun, and returns its outcome.
    fn release_once(&self, kind: ReleaseKind) -> SharedRelease {
        // The work of `once` only borrows its guard. If it could free the key before its success is
        // recorded, the next caller would repeat it.
        if self.backend.is_run_of_once() {
            let message = "the lease of work that runs once ends with that work, or with its `Run`";
            return future::err(Error::new(ErrorKind::InvalidOptions, message)).boxed().shared();
        }
        self.shared_release.get_or_init(|| self.release_as(kind).boxed().shared()).clone()
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        // We release unless `release`, `detach` or a shutdown has ended the lease, or it was lost.
        // The first check only saves reading the clocks in those cases.
        let was_live = self.state.is_live();
        let has_started_release = was_live && self.state.begin_release() == BeginRelease::Started;

        // Dropping a broken guard says that its work has stopped. Without a release, waiters would
        // have to wait until its entry expires (hazard H47). `acknowledge_break` is false after any
        // other end, and if the broken entry has been released already.
        if has_started_release || self.state.acknowledge_break() {
            self.state.mark_if_panicking();
            let command = GuardCommand::Release(ReleaseKind::after(self.state.explanation()), None);
            Arc::clone(&self.backend).submit(command, Spawn::Background);
        } else if was_live {
            self.backend.handle_loss();
        }
    }
}

/// What `with` returns for the `output` of its work, once the lock has been `released`.
pub(crate) fn after_release<T, E: From<Error>>(
    output: Result<T, E>,
    released: Result<ReleaseOutcome>,
) -> Result<T, E> {
    // The caller needs the work's own error more than that of the release.
    let value = output?;
    // The release may be the first request to find that the lease was taken away, and then fails.
    // An unconfirmed one only delays the next holder: the work was done under the lock.
    released?;
    Ok(value)
}

/// Has the lock's record read, which tells the lease of waiters and of a loss. A store that does not
/// answer proves nothing, so the caller simply tries again after the next renewal.
///
/// The reference is weak because the caller may outlive the guard, and the backend cleans up after
/// a lost guard when it is dropped.
async fn read_record(backend: &Weak<dyn LeaseBackend>) {
    let Some(backend) = backend.upgrade() else { return };
    let (reply_to, reply) = oneshot::channel();
    backend.submit(GuardCommand::Op(LeaseOp::Confirm, reply_to), Spawn::Background);
    let _ = reply.await;
}

/// Runs `work`, and lets the releases of `guards` know if it panics or never returns. The
/// acquisitions within it learn that they are made under these guards.
pub(crate) async fn observe<T>(guards: &[LockGuard], work: impl Future<Output = T>) -> T {
    // A guard may outlive a panic of its work, for example if tasks share it.
    struct MarkIfPanicking<'a>(&'a [LockGuard]);
    impl Drop for MarkIfPanicking<'_> {
        fn drop(&mut self) {
            for guard in self.0 {
                guard.state.mark_if_panicking();
            }
        }
    }

    let unwinding = MarkIfPanicking(guards);
    for guard in guards {
        guard.state.on_work_begun();
    }
    let holding = Holding::of_states(guards.iter().map(|guard| &guard.state));
    let output = holding.scope(pin!(work)).await;
    for guard in guards {
        guard.state.on_work_returned();
    }
    // Work that a destructor runs to its end has not failed, even during another panic.
    std::mem::forget(unwinding);
    output
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::state::testing::{ManualClock, at, id};
    use crate::runtime::mutex::Mutex;

    /// A backend that keeps its commands for the test to look at.
    #[derive(Default)]
    struct Inbox {
        commands: Mutex<Vec<GuardCommand>>,
    }

    impl fmt::Debug for Inbox {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("Inbox")
        }
    }

    impl LeaseBackend for Inbox {
        fn submit(self: Arc<Self>, command: GuardCommand, _: Spawn) {
            self.commands.lock().push(command);
        }
    }

    impl Inbox {
        fn releases(&self) -> usize {
            let commands = self.commands.lock();
            commands.iter().filter(|command| matches!(command, GuardCommand::Release(..))).count()
        }
    }

    /// A guard that was acquired at 100 s, and whose deadline is at 127 s.
    fn acquire() -> (LockGuard, Arc<ManualClock>, Arc<Inbox>) {
        let clock = ManualClock::new(at(100));
        let inbox = Arc::new(Inbox::default());
        let state = Arc::new(clock.lease(id(1), at(100)));
        (LockGuard::new(state, inbox.clone()), clock, inbox)
    }

    #[test]
    fn guard_is_invalid_before_the_release_is_acknowledged_and_releases_once() {
        let (guard, _, inbox) = acquire();

        let _outcome = guard.release_as(ReleaseKind::Release);
        assert!(!guard.is_held());

        drop(guard);
        assert_eq!(inbox.releases(), 1);
    }

    #[test]
    fn shared_release_writes_once_and_gives_everybody_its_outcome() {
        let (guard, _, inbox) = acquire();
        drop(guard.release_shared());
        assert!(!guard.is_held());
        let mut second = guard.release_shared().boxed();
        assert!((&mut second).now_or_never().is_none());

        let Some(GuardCommand::Release(_, Some(reply_to))) = inbox.commands.lock().pop() else {
            panic!("the release was not submitted");
        };
        reply_to.send(Ok(ReleaseOutcome::Released)).unwrap();

        assert_eq!(second.now_or_never().unwrap().unwrap(), ReleaseOutcome::Released);
        assert_eq!(guard.release().now_or_never().unwrap().unwrap(), ReleaseOutcome::Released);
        assert_eq!(inbox.releases(), 0, "no further release was submitted");
    }

    #[test]
    fn expired_guard_sends_no_release() {
        let (guard, clock, inbox) = acquire();
        clock.set(at(127));

        let error = guard.release().now_or_never().unwrap().unwrap_err();

        assert_eq!(error.loss_reason(), Some(&LossReason::Expired));
        assert_eq!(inbox.releases(), 0);
    }

    #[test]
    fn broken_guard_releases_when_it_is_dropped() {
        let (guard, _, inbox) = acquire();
        guard.state.end(LossReason::Broken { by: None, reason: None });
        assert_eq!(inbox.releases(), 0);

        drop(guard);

        assert_eq!(inbox.releases(), 1);
    }

    #[test]
    fn success_after_the_deadline_is_reported_as_a_loss() {
        let (guard, clock, inbox) = acquire();
        let confirmed = guard.execute(LeaseOp::Confirm);
        let Some(GuardCommand::Op(_, reply_to)) = inbox.commands.lock().pop() else {
            panic!("the operation was not submitted");
        };

        clock.set(at(127));
        reply_to.send(Ok(())).unwrap();

        assert_eq!(confirmed.now_or_never().unwrap().unwrap_err().kind(), ErrorKind::Lost);
    }

    #[test]
    fn work_that_never_yields_and_outlives_the_lease_fails() {
        let (guard, clock, _) = acquire();

        let result = guard.run(async { clock.set(at(127)) }).now_or_never().unwrap();

        assert_eq!(result.unwrap_err().loss_reason(), Some(&LossReason::Expired));
    }

    #[test]
    fn work_does_not_begin_under_an_overdue_lease() {
        let clock = ManualClock::new(at(130));
        let state = Arc::new(clock.lease(id(1), at(100)).with_late_renewals());
        let guard = LockGuard::new(state, Arc::new(Inbox::default()));

        let result: Result<()> = guard.run(async { unreachable!() }).now_or_never().unwrap();

        assert_eq!(result.unwrap_err().kind(), ErrorKind::Lost);
    }
}
