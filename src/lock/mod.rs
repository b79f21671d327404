//! [`Lock`]: a plain lock, one side of a read-write lock, or permits of a semaphore.
//!
//! A `Lock` is a cheap handle that holds a name and options. It passes each acquisition to the
//! driver, which handles the requests, retries and renewals. Breaking and expiring a lease are in
//! [`break_lease`] and [`expire`].
//!
//! - [`rwlock`] and [`semaphore`] make a `Lock` that requests another kind of access.
//! - [`lock_all`] acquires several locks together.
//! - [`detached`] passes a lease to another process.
//! - [`observe`] tracks who holds a lock.

pub(crate) mod detached;
pub(crate) mod lock_all;
pub(crate) mod methods;
mod observe;
pub(crate) mod outage;
pub(crate) mod readable;
pub(crate) mod rwlock;
pub(crate) mod semaphore;

use std::fmt;
use std::time::Duration;

use futures::Stream;
use futures::future::{BoxFuture, FutureExt};
use proto::machine::Wait;
use proto::record::Explanation;
#[cfg(doc)]
use proto::types::error::ErrorKind;
use proto::types::error::{Error, Result};
use proto::types::holder::HolderId;

use crate::admin::break_lease::{self, Break, BreakOutcome};
use crate::admin::expire;
use crate::driver::LockTarget;
use crate::inspect::LockInfo;
use crate::lease::guard::LockGuard;
use crate::lease::options::LockOptions;
use crate::lease::setters::{further_setters, option_methods};
use crate::lock::methods::{flush_method, timeout_method};

/// A named distributed lock on a store.
///
/// [`Store::lock`](crate::Store::lock) returns a *plain* lock, which has one holder at a time. This
/// type also represents the read and write sides of a [`RwLock`](crate::RwLock), and the permits of
/// a [`Semaphore`](crate::Semaphore). See [`LockOptions`] for the options that each supports.
///
/// A `Lock` is cheap to clone, and sends no requests until the first acquisition.
///
/// ```
/// # use std::time::Duration;
/// # async fn nightly(store: leaselock::Store) -> leaselock::Result<()> {
/// let lock = store.lock("etl/nightly").ttl(Duration::from_secs(30)).owner("nightly-etl");
/// let guard = lock.acquire().await?;
/// // … work, and pass guard.token() along …
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Lock {
    target: LockTarget,
    options: LockOptions,
    timeout: Option<Duration>,
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("name", &self.target.name)
            .field("store", &self.target.client.url)
            .finish_non_exhaustive()
    }
}

impl Lock {
    pub(crate) fn new(target: LockTarget) -> Self {
        Self { target, options: LockOptions::default(), timeout: None }
    }

    option_methods!(r#"let lock = store.lock("etl/nightly")"#);
    timeout_method!(r#"let lock = store.lock("etl/nightly")"#);
    further_setters!(r#"let lock = store.lock("etl/nightly")"#);

    /// Acquires the lock, waiting until it's available or the [`timeout`](Self::timeout) expires.
    ///
    /// While waiting, this polls with conditional reads. See [`PollPolicy`](crate::PollPolicy).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let guard = store.lock("etl/nightly").acquire().await?;
    /// println!("working with token {}", guard.token());
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Busy`](ErrorKind::Busy): the timeout expired.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions) or [`InvalidName`](ErrorKind::InvalidName):
    ///   the options or the name are invalid. No request was sent.
    /// - [`UnfitStore`](ErrorKind::UnfitStore): the store is unsuitable for locking.
    /// - [`PermissionDenied`](ErrorKind::PermissionDenied): access was denied.
    /// - [`Unavailable`](ErrorKind::Unavailable): the store hasn't responded for 30 s.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord): the lock's record can't be interpreted.
    /// - [`WrongKind`](ErrorKind::WrongKind): the name belongs to another kind of primitive.
    /// - [`LimitMismatch`](ErrorKind::LimitMismatch): the semaphore in the record has a different
    ///   number of permits.
    /// - [`Deadlock`](ErrorKind::Deadlock): the call is awaited inside a [`with`](Self::with) or a
    ///   `run` that already holds this name, even if both are readers. For a semaphore, this
    ///   applies only if the held and requested permits together exceed the limit. A call with a
    ///   timeout instead waits until the timeout expires, then fails with `Busy`.
    ///
    /// Deadlocks are not detected in these cases:
    /// - The caller holds a bare guard, outside `with` or `run`.
    /// - The call is made in a spawned task.
    /// - The requested permits fit within the limit but never become available, because their
    ///   holders are also waiting, an earlier waiter needs the permits that you hold, or the limit
    ///   has since been lowered.
    ///
    /// # Cancel safety
    /// Cancel safe. If the future is dropped during a write, the write completes in the background
    /// and the lock is released. However, a future that has been polled and is then neither polled
    /// again nor dropped may be handed the lock by another task in this process, and will keep it.
    ///
    /// A cancelled waiter also leaves the lock's queue in the background. If the process is frozen
    /// first, as a serverless function is when it returns, that waiter can block others from a free
    /// lock for about a TTL. In such functions, use [`acquire_timeout`](Self::acquire_timeout)
    /// instead.
    pub async fn acquire(&self) -> Result<LockGuard> {
        let wait = match self.timeout {
            None => Wait::Forever,
            limit => Wait::from_timeout(limit, self.target.client.store.clock.now().boot),
        };
        self.target.guard_for_caller(&self.options, wait).await
    }

    /// Acquires the lock if it is free, without waiting.
    ///
    /// As with tokio's `try_lock`, a busy lock is an error, so `?` never lets your code continue
    /// without the lock. The lock also counts as busy if another process takes it during this call.
    ///
    /// The call takes over from a crashed holder if it can prove that the lease has expired. The
    /// store's clock is usually enough for that. Otherwise it takes two calls through the same
    /// store handle, a little more than the lease's TTL apart, that find the lease unchanged.
    ///
    /// ```
    /// use leaselock::ErrorKind;
    ///
    /// # async fn nightly(lock: leaselock::Lock) -> leaselock::Result<()> {
    /// match lock.try_acquire().await {
    ///     Ok(guard) => println!("working with token {}", guard.token()),
    ///     Err(error) if error.kind() == ErrorKind::Busy => println!("skipped, because {error}"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Busy`](ErrorKind::Busy) if someone else holds the lock. The error names the
    /// [holder](crate::Error::holder). Other errors are the same as for [`acquire`](Self::acquire),
    /// except that `Unavailable` is returned after four consecutive failed requests, or after 5 s
    /// of losing write races for a lock that had capacity.
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    pub async fn try_acquire(&self) -> Result<LockGuard> {
        self.target.guard_for_caller(&self.options, Wait::Try).await
    }

    /// Acquires the lock, waiting for at most `limit`.
    ///
    /// A `limit` of zero doesn't wait, and `None` waits forever. If the call gives up, it leaves
    /// the lock's queue before returning. That takes one more request, and adds at most 2 s.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// let held = lock.acquire().await?;
    /// let refused = lock.acquire_timeout(Duration::from_millis(20)).await.unwrap_err();
    /// assert_eq!(refused.kind(), leaselock::ErrorKind::Busy);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Busy`](ErrorKind::Busy) if someone else still holds the lock when the timeout
    /// expires. The error names the [holder](crate::Error::holder). Other errors are the same as
    /// for [`acquire`](Self::acquire), except that an unresponsive store is retried until the
    /// timeout, as are lost write races. The call then fails with `Unavailable`.
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    pub async fn acquire_timeout(&self, limit: impl Into<Option<Duration>>) -> Result<LockGuard> {
        let now = self.target.client.store.clock.now().boot;
        self.target.guard_for_caller(&self.options, Wait::from_timeout(limit.into(), now)).await
    }

    /// Acquires the lock, runs `work`, and releases the lock.
    ///
    /// If the lease is lost, the work is dropped immediately. To limit the wait for the lock, set a
    /// [`timeout`](Self::timeout).
    ///
    /// The lock's history shows `failed` if the work panics or returns `Err`, and `interrupted` if
    /// it's dropped. For an `Err`, only the type is stored, because the message may contain
    /// secrets.
    ///
    /// Errors from both the work and the lock are returned as `E`, so `Ok` means that the work was
    /// done. `E` can be [`Error`], [`std::io::Error`], `anyhow::Error`, or any type that implements
    /// `From<Error>`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let import = async |_| Ok::<_, leaselock::Error>(42);
    /// let rows = lock.with(async |guard| import(guard.token()).await).await?;
    /// assert_eq!(rows, 42);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Any error from [`acquire`](Self::acquire) or, once the lock is held, from
    /// [`LockGuard::with`].
    ///
    /// # Panics
    /// If `work` panics, this awaits the release, and then resumes the panic.
    ///
    /// # Cancel safety
    /// Dropping the future drops the work and releases the lock in the background.
    /// [Tasks spawned by the work keep running](crate#work-that-outlives-its-call).
    pub fn with<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> impl Future<Output = Result<T, E>> {
        // Boxing keeps the caller's future small, however much the closure captures.
        Box::pin(async move { self.acquire().await?.with(work).await })
    }

    /// Resumes a [detached](LockGuard::detach) lease and returns a guard for it.
    ///
    /// This renews the lease, with one read and one write. It works even after the deadline, unless
    /// another holder has taken over.
    ///
    /// The lease keeps its TTL, but all other options come from this `Lock`. The record then names
    /// this process, with this lock's [`owner`](Self::owner) and [`note`](Self::note), which are
    /// cleared if unset. If it still named the previous process, that process's exit could be
    /// mistaken for the end of the lease.
    ///
    /// Resume a lease in only one process. A second process would also get a guard, and both would
    /// hold the lock until the first reports the [loss](crate::LossReason::Cloned) at its next
    /// renewal. Don't resume an id that you merely read from the record, because the process that
    /// owns that lease may still remove it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("deploy/production").auto_renew(false);
    /// # let holder = lock.acquire().await?.detach().await?.holder;
    /// // `holder` is the id of a `DetachedLease`, which an earlier process has passed on.
    /// let guard = store.lock("deploy/production").resume(holder).await?;
    /// assert!(guard.is_held());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Any error from [`acquire`](Self::acquire), or:
    /// - [`Lost`](ErrorKind::Lost): the lease is no longer in the record.
    /// - [`Unavailable`](ErrorKind::Unavailable): the store didn't confirm the renewal. The lease
    ///   stays in the record, so you can retry.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): this lock's TTL differs from the lease's,
    ///   this isn't a plain lock, or the lease is under a ticket.
    ///
    /// # Cancel safety
    /// Dropping the future doesn't stop a renewal that has started, and doesn't release the lock.
    pub async fn resume(&self, holder: HolderId) -> Result<LockGuard> {
        self.boxed_resume(holder).await
    }

    /// Releases a [detached](LockGuard::detach) lease immediately, with one read and one write.
    ///
    /// It isn't an error if the lease has expired or was already released.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("deploy/production").auto_renew(false);
    /// # let holder = lock.acquire().await?.detach().await?.holder;
    /// lock.release_detached(holder).await?;
    /// assert!(lock.try_acquire().await.is_ok());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Lost`](ErrorKind::Lost) if another holder took over, or the lease was released by
    /// force. Other errors are the same as for [`acquire`](Self::acquire), and in those cases the
    /// lock becomes free when the lease expires.
    ///
    /// # Cancel safety
    /// Dropping the future doesn't stop the release.
    pub async fn release_detached(&self, holder: HolderId) -> Result<()> {
        self.boxed_release(holder, None).await
    }

    /// Like [`release_detached`](Self::release_detached), but records the work as failed. See
    /// [`LockGuard::mark_failed`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("deploy/production").auto_renew(false);
    /// # let holder = lock.acquire().await?.detach().await?.holder;
    /// lock.release_detached_as_failed(holder, "the tests of the new version failed").await?;
    /// assert_eq!(lock.acquire().await?.previous().unwrap().ended.as_str(), "failed");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Same as [`release_detached`](Self::release_detached).
    ///
    /// # Cancel safety
    /// Dropping the future doesn't stop the release.
    #[doc(hidden)]
    pub async fn release_detached_as_failed(
        &self,
        holder: HolderId,
        reason: impl Into<String>,
    ) -> Result<()> {
        self.boxed_release(holder, Some(Explanation::failed(reason))).await
    }

    /// Like [`release_detached`](Self::release_detached), but records the work as interrupted. See
    /// [`LockGuard::mark_interrupted`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("deploy/production").auto_renew(false);
    /// # let holder = lock.acquire().await?.detach().await?.holder;
    /// lock.release_detached_as_interrupted(holder, "the pipeline was cancelled").await?;
    /// assert_eq!(lock.acquire().await?.previous().unwrap().ended.as_str(), "interrupted");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Same as [`release_detached`](Self::release_detached).
    ///
    /// # Cancel safety
    /// Dropping the future doesn't stop the release.
    #[doc(hidden)]
    pub async fn release_detached_as_interrupted(
        &self,
        holder: HolderId,
        reason: impl Into<String>,
    ) -> Result<()> {
        self.boxed_release(holder, Some(Explanation::interrupted(reason))).await
    }

    /// Ends the current holder's lease.
    ///
    /// The next holder acquires the lock once the current one has stopped. See [`Break`] for
    /// details.
    ///
    /// This works on any lock, read-write lock or semaphore with this name. The token counter is
    /// preserved, and the history records the operator, the time and the reason.
    ///
    /// To break a busy lock, use another process, such as the CLI. If other tasks in this process
    /// keep acquiring the lock, their writes can make the break fail with `Unavailable`.
    ///
    /// If the break replaces a corrupt record, tokens continue from the largest of three values:
    /// the token that can be parsed from the corrupt record, the token known to this process, and
    /// the store's time.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let _hung = lock.acquire().await?;
    /// use leaselock::Break;
    ///
    /// // With the token, the break cannot hit a holder that has come since we looked.
    /// if let Some(holder) = lock.inspect().await?.holders.first() {
    ///     lock.break_lease(Break::expecting(holder.token).reason("hangs since noon")).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`NotHeld`](ErrorKind::NotHeld): there is no holder and, for a forced break, no waiter.
    /// - [`Unavailable`](ErrorKind::Unavailable): the store kept failing for several seconds. The
    ///   message says if holders may already have been stopped.
    /// - [`TokenMismatch`](ErrorKind::TokenMismatch): a different holder has the lock. A break with
    ///   [`now`](Break::now) also fails this way if the lock may have been handed off to a
    ///   different holder.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord): the record is corrupt and this break
    ///   doesn't replace it, or the record's token is above
    ///   [`FencingToken::LAST`](crate::FencingToken::LAST) and so has no successor.
    ///
    /// # Cancel safety
    /// Dropping the future doesn't stop a break that has started.
    pub async fn break_lease(&self, order: Break) -> Result<BreakOutcome> {
        break_lease::run(&self.target, order, &self.options).await
    }

    /// Ends the lease of a process that is known to be dead, so that waiters don't have to wait out
    /// its TTL.
    ///
    /// This is for supervisors that watch the holder from outside. `holders` must be the ids that
    /// [`LeaseWatch::holders`](crate::LeaseWatch::holders) returned in the dead process. Its entry
    /// in the lock, key, read-write lock or semaphore with this name moves to the history as
    /// `expired`. If the entry was under a ticket, the ticket is deleted too.
    ///
    /// Each call removes one entry, plus any that share its ticket. It isn't an error if no entry
    /// matches.
    ///
    /// If the process was still waiting, pass the ids that it got from
    /// [`Store::tickets`](crate::Store::tickets) to remove its ticket from the queue.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// // The holder has told its supervisor these ids.
    /// let holders = guard.watch().holders();
    ///
    /// // The supervisor has seen that process die, and has stopped all of its work.
    /// lock.expire(&holders).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Warning
    /// Nothing checks that the holder is dead, and the lock is freed immediately. **You must be
    /// sure that the process and all the work it started have stopped.** Otherwise two holders will
    /// work at the same time. If in doubt, use [`break_lease`](Self::break_lease), which waits for
    /// the holder.
    ///
    /// If the process had only begun to record a key's success, that key's work runs again.
    ///
    /// # Errors
    /// Fails if the name is invalid, or if the store rejects the write or still isn't responding
    /// after twelve attempts. The lease then expires on its own.
    ///
    /// # Cancel safety
    /// Dropping the future doesn't stop the writes.
    #[doc(hidden)]
    pub async fn expire(&self, holders: &[HolderId]) -> Result<()> {
        self.boxed_expire(holders).await
    }

    /// Returns the lock's name.
    ///
    /// ```
    /// # fn example(store: leaselock::Store) {
    /// let lock = store.lock("etl/nightly");
    /// println!("waiting for {}", lock.name());
    /// # }
    /// ```
    pub fn name(&self) -> &str {
        &self.target.name
    }

    /// Returns the lock's holders, past holders and payload.
    ///
    /// This reads the record once, and also lists the queue if the record shows that someone is
    /// waiting.
    ///
    /// ```
    /// # async fn example(store: leaselock::Store) -> leaselock::Result<()> {
    /// let lock = store.lock("etl/nightly");
    /// for holder in lock.inspect().await?.holders {
    ///     println!("{} has token {}", holder.owner.label, holder.token);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the name is invalid, or the store has been failing for 30 s. A corrupt record isn't
    /// an error, and is reported as the [`Unreadable`](crate::inspect::LockState::Unreadable)
    /// state.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self) -> Result<LockInfo> {
        self.target.client.inspect(self.target.kind, self.name()).await
    }

    /// Like [`inspect`](Self::inspect), but without retries. Intended for callers that poll.
    ///
    /// # Errors
    /// Same as `inspect`, except that the first failure is returned.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn try_inspect(&self) -> Result<LockInfo> {
        self.target.client.try_inspect(self.target.kind, self.name()).await
    }

    /// Returns a stream that yields the lock's current state, and then the new state whenever the
    /// holders or their payload change.
    ///
    /// Renewals don't count as changes. The stream polls with conditional reads, at intervals of up
    /// to 100 ms after a change, growing to at most 3 s. It can miss a hold that is shorter than
    /// the interval. Polling pauses while two items are buffered, and stops when you drop the
    /// stream. With [`TaskRuntime::Current`](crate::TaskRuntime::Current), call this from within
    /// that runtime.
    ///
    /// **A crashed holder** stays visible until another holder takes over, or until the store's
    /// clock shows the lease to be [`Expired`](crate::inspect::LockState::Expired). If you supplied
    /// your own [`ObjectStore`](crate::Store::from_object_store), it stays visible until the
    /// takeover.
    ///
    /// Unlike [`inspect`](Self::inspect), the stream never lists the queue. It therefore shows no
    /// waiters, and a holder [under a ticket](crate::inspect::HolderInfo::ticket) stays visible
    /// until a write removes it.
    ///
    /// ```
    /// use futures::TryStreamExt;
    ///
    /// # async fn example(store: leaselock::Store) -> leaselock::Result<()> {
    /// let mut changes = store.lock("etl/nightly").observe();
    /// while let Some(info) = changes.try_next().await? {
    ///     println!("the lock is {}", info.state);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Errors, including an [unreadable record](ErrorKind::UnreadableRecord), are yielded as items
    /// and mean that the holders are unknown. Each error is reported once, and an unresponsive
    /// store is reported after 30 s. The stream continues after an error, unless the name is
    /// invalid or the store has been shut down.
    pub fn observe(&self) -> impl Stream<Item = Result<LockInfo>> + Send + Unpin + use<> {
        // A larger buffer would deliver outdated holders.
        self.target.client.stream(1, |sender| observe::send_changes(self.target.clone(), sender))
    }

    flush_method!(r#"let lock = store.lock("etl/nightly");"#, "lock.acquire()", "lock");

    fn boxed_resume(&self, holder: HolderId) -> BoxFuture<'_, Result<LockGuard>> {
        detached::resume(&self.target, &self.options, holder).boxed()
    }

    fn boxed_release(
        &self,
        holder: HolderId,
        explanation: Option<Explanation>,
    ) -> BoxFuture<'_, Result<()>> {
        detached::release(&self.target, holder, explanation).boxed()
    }

    fn boxed_expire<'a>(&'a self, holders: &'a [HolderId]) -> BoxFuture<'a, Result<()>> {
        expire::expire(&self.target, holders).boxed()
    }
}
