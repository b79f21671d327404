//! [`Lock`]: a plain lock, one side of a read-write lock, or permits of a semaphore.
//!
//! This file is the public face of a lock. It collects options, and passes each acquisition to the
//! driver. The longer operations are in [`detached`], [`observe`], [`break_lease`] and [`expire`].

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
use crate::primitives::methods::flush_method;
use crate::primitives::{detached, observe};

/// A named distributed lock on a store. Cheap to clone. Nothing is sent before the first
/// acquisition.
///
/// [`Store::lock`](crate::Store::lock) gives a *plain* lock, which has one holder at a time. The
/// readers and the writer of a [`RwLock`](crate::RwLock), and the permits of a
/// [`Semaphore`](crate::Semaphore), are this type too. [`LockOptions`] says which options they have.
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
        Self { target, options: LockOptions::default() }
    }

    option_methods!(r#"let lock = store.lock("etl/nightly")"#);
    further_setters!(r#"let lock = store.lock("etl/nightly")"#);

    /// Acquires the lock. Waits while somebody else holds it, and polls with conditional reads: see
    /// [`PollPolicy`](crate::PollPolicy).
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
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions) or [`InvalidName`](ErrorKind::InvalidName):
    ///   nothing was sent.
    /// - [`UnfitStore`](ErrorKind::UnfitStore), [`PermissionDenied`](ErrorKind::PermissionDenied).
    /// - [`Unavailable`](ErrorKind::Unavailable): the store has not responded for 30 s.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord), or [`WrongKind`](ErrorKind::WrongKind)
    ///   if the name belongs to another primitive.
    /// - [`LimitMismatch`](ErrorKind::LimitMismatch): the semaphore in the record has a different
    ///   number of permits.
    /// - [`Deadlock`](ErrorKind::Deadlock): the call is awaited within a [`with`](Self::with) or a
    ///   `run` that holds this name, even if both only read. For a semaphore, the permits of both
    ///   must exceed the limit. A call with a timeout waits until that expires, and then fails with
    ///   `Busy`. These waits are not detected: one made while holding a bare guard, one in a
    ///   spawned task, and one for permits that fit but never come, because their holders wait too
    ///   or an earlier waiter needs yours.
    ///
    /// # Cancel safety
    /// Cancel safe. If the future is dropped during a write, the write is completed in the
    /// background and the lock released. A future that was polled once, and is then neither polled
    /// nor dropped, may receive the lock from another task of this process, and keeps it.
    ///
    /// A dropped wait also leaves the lock's queue in the background. If the process is frozen
    /// first, as a serverless function is when it returns, the wait can keep others from a free lock
    /// for about a TTL. In such a function, use [`acquire_timeout`](Self::acquire_timeout) instead.
    pub async fn acquire(&self) -> Result<LockGuard> {
        self.target.guard(&self.options, Wait::Forever).await
    }

    /// Acquires the lock if it is free, without waiting.
    ///
    /// A busy lock is an error, as with tokio's `try_lock`, so `?` never lets your code go on
    /// without the lock. The lock also counts as busy if another process takes it during this call.
    ///
    /// When several processes are busy with one read-write lock or semaphore, a reader or permit can
    /// be refused despite free capacity, because the call gives up after losing eight races.
    ///
    /// It takes over from a crashed holder if it can prove that the lease has expired. Usually the
    /// store's clock shows that. Otherwise it takes two calls on one store handle, which find the
    /// lease unchanged a little more than its TTL apart.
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
    /// [`Busy`](ErrorKind::Busy) if somebody else holds the lock; the error names the
    /// [holder](crate::Error::holder). Otherwise as [`acquire`](Self::acquire), except that
    /// `Unavailable` is returned after four consecutive failed requests.
    ///
    /// # Cancel safety
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(&self) -> Result<LockGuard> {
        self.target.guard(&self.options, Wait::Try).await
    }

    /// Acquires the lock, waiting for at most `limit`. A limit of zero does not wait; `None` waits
    /// forever. A waiter that gives up leaves the lock's queue before this returns, which adds a
    /// request, but at most 2 s.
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
    /// [`Busy`](ErrorKind::Busy) if somebody else still holds the lock at the limit; the error
    /// names the [holder](crate::Error::holder). Otherwise as [`acquire`](Self::acquire), but a
    /// store that does not respond is retried until the limit.
    ///
    /// # Cancel safety
    /// As [`acquire`](Self::acquire).
    pub async fn acquire_timeout(&self, limit: impl Into<Option<Duration>>) -> Result<LockGuard> {
        let now = self.target.client.store.clock.now().boot;
        self.target.guard(&self.options, Wait::from_timeout(limit.into(), now)).await
    }

    /// Acquires the lock, runs `work`, and releases the lock. A loss of the lease immediately drops
    /// the work.
    ///
    /// The history says `failed` if the work panics, and `interrupted` if it is dropped. An `Err`
    /// counts as failed too. The store gets only its type, because its message may contain secrets.
    ///
    /// Errors of the work and of the lock both come back as `E`, so `Ok` means that the work was done.
    /// `E` can be [`Error`], [`std::io::Error`], `anyhow::Error`, or any type that implements `From<Error>`.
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
    /// As [`acquire`](Self::acquire), and then as [`LockGuard::with`].
    ///
    /// # Cancel safety
    /// Dropping the future drops the work, and releases the lock in the background.
    /// [Tasks that the work spawned keep running](crate#work-that-outlives-its-call).
    pub fn with<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> impl Future<Output = Result<T, E>> {
        // The box keeps the caller's future small, whatever the closure has captured.
        Box::pin(async move { self.acquire().await?.with(work).await })
    }

    /// Continues a [detached](LockGuard::detach) lease, with one read and one write that renews it.
    /// It works after the deadline too, unless another holder has taken over.
    ///
    /// The lease keeps its TTL. All other options are those of this lock. So the record then shows
    /// this process, with this lock's [`owner`](Self::owner) and [`note`](Self::note), or without
    /// them if they are not set. Otherwise the former process's exit could be mistaken for the end
    /// of the lease.
    ///
    /// Resume a lease in one process only: a second one also gets a guard. The first reports its
    /// [loss](crate::LossReason::Cloned) at its next renewal, and until then both hold the lock.
    /// Also, do not resume an id that you have only read from the record: its own process may still remove
    /// that lease.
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
    /// As [`acquire`](Self::acquire); also
    /// - [`Lost`](ErrorKind::Lost): the lease is no longer in the record.
    /// - [`Unavailable`](ErrorKind::Unavailable): the store did not confirm the renewal. The lease
    ///   stays in the record, so you can try again.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): this lock has a different TTL or is not a
    ///   plain lock, or the lease is under a ticket.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a renewal that has begun, and does not release the lock.
    pub async fn resume(&self, holder: HolderId) -> Result<LockGuard> {
        self.boxed_resume(holder).await
    }

    /// Releases a [detached](LockGuard::detach) lease immediately, with one read and one write. A
    /// lease that has expired or was released before is not an error.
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
    /// As [`acquire`](Self::acquire), and the lock is free when the lease expires.
    /// [`Lost`](ErrorKind::Lost) means that another holder took over, or that the lease was
    /// released by force.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    pub async fn release_detached(&self, holder: HolderId) -> Result<()> {
        self.boxed_release(holder, None).await
    }

    /// As [`release_detached`](Self::release_detached), after work that has failed: see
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
    /// As [`release_detached`](Self::release_detached).
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    #[doc(hidden)]
    pub async fn release_detached_as_failed(
        &self,
        holder: HolderId,
        reason: impl Into<String>,
    ) -> Result<()> {
        self.boxed_release(holder, Some(Explanation::failed(reason))).await
    }

    /// As [`release_detached`](Self::release_detached), after work that was stopped: see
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
    /// As [`release_detached`](Self::release_detached).
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    #[doc(hidden)]
    pub async fn release_detached_as_interrupted(
        &self,
        holder: HolderId,
        reason: impl Into<String>,
    ) -> Result<()> {
        self.boxed_release(holder, Some(Explanation::interrupted(reason))).await
    }

    /// Ends the holder's lease. The next holder acquires the lock once this one has stopped: see
    /// [`Break`].
    ///
    /// It works on every lock, read-write lock and semaphore with this name. The token counter
    /// stays, and the history shows the operator, the time and the reason.
    ///
    /// Break a busy lock from another process, such as the CLI. If other tasks of this process keep
    /// acquiring it, their writes can make the break fail with `Unavailable`.
    ///
    /// A new record in place of a corrupt one continues from the largest known token: the one that
    /// is parseable there, the one that this process knows, or the store's time.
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
    /// - [`NotHeld`](ErrorKind::NotHeld): there is no holder, nor a waiter for a forced break.
    /// - [`Unavailable`](ErrorKind::Unavailable): the store kept failing for several seconds. If
    ///   holders may have been stopped already, the message says so.
    /// - [`TokenMismatch`](ErrorKind::TokenMismatch): another holder has the lock. Or it may have
    ///   it by a hand-off, and the break is for [`now`](Break::now).
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord): the record is corrupt, and the break
    ///   does not replace it. Or its token is above
    ///   [`FencingToken::LAST`](crate::FencingToken::LAST), and has no successor.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a break that has begun.
    pub async fn break_lease(&self, order: Break) -> Result<BreakOutcome> {
        break_lease::run(&self.target, order, &self.options).await
    }

    /// Ends the lease of a process that is known to be dead, so that waiters need not wait for its
    /// TTL. This is for supervisors that watch the holder from the outside.
    ///
    /// `holders` is what [`LeaseWatch::holders`](crate::LeaseWatch::holders) returned in that
    /// process. Its entry in the lock, key, read-write lock or semaphore of this name goes to the
    /// history as `expired`. If the entry was under a ticket, that is deleted too. One
    /// call removes one entry, with those that share its ticket,
    /// and it is no error if there is none.
    ///
    /// For a process that was still waiting, pass what [`Store::tickets`](crate::Store::tickets)
    /// returned in it. Its ticket is then removed from the queue.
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
    /// Nothing checks that the holder is dead, and the lock is free at once. **You vouch that the
    /// process and all work that it has started have stopped.** Otherwise two holders work at the
    /// same time. If in doubt, use [`break_lease`](Self::break_lease), which waits for the holder.
    /// The work of a key runs again if its process had only begun to record a success.
    ///
    /// # Errors
    /// The name is invalid, or the store refuses the write or still does not answer after twelve
    /// attempts. The lease then expires by itself.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the writes.
    #[doc(hidden)]
    pub async fn expire(&self, holders: &[HolderId]) -> Result<()> {
        self.boxed_expire(holders).await
    }

    /// The name.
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

    /// Reads the record once: holders, past holders and payload. If the record shows that
    /// somebody waits, this also lists the queue.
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
    /// The name is invalid, or the store has failed for 30 s. A corrupt record is not an error, but
    /// the state [`Unreadable`](crate::inspect::LockState::Unreadable).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self) -> Result<LockInfo> {
        self.target.client.inspect(self.target.kind, self.name()).await
    }

    /// As [`inspect`](Self::inspect), without retries. It suits a caller that polls.
    ///
    /// # Errors
    /// As `inspect`, but at the first failure.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn try_inspect(&self) -> Result<LockInfo> {
        self.target.client.try_inspect(self.target.kind, self.name()).await
    }

    /// Streams the record as it is now, and then whenever its holders or their payload change. A
    /// renewal does not count as a change.
    ///
    /// It polls with conditional reads, up to 100 ms apart after a change and later up to 3 s, and
    /// can miss a shorter hold. It does not poll while two items are buffered. Dropping the stream
    /// ends it. With [`TaskRuntime::Current`](crate::TaskRuntime::Current), call it within that
    /// runtime.
    ///
    /// **A crashed holder** stays visible until it has a successor, or until the state is
    /// [`Expired`](crate::inspect::LockState::Expired) by the store's clock. On your own
    /// [`ObjectStore`](crate::Store::from_object_store), only a successor replaces it. Unlike
    /// [`inspect`](Self::inspect), this never lists the queue. So it shows no waiters, and a holder
    /// that is [under a ticket](crate::inspect::HolderInfo::ticket) stays until a write removes it.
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
    /// The stream yields errors as items, each reported once: the holders are unknown then. That
    /// includes an [unreadable record](ErrorKind::UnreadableRecord). A store that does not respond is
    /// reported after 30 s. The stream continues, and ends only after an invalid name or a store
    /// shutdown.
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
