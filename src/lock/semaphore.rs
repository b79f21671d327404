//! [`Semaphore`]: a limited number of permits.
//!
//! Each holder is a shared entry in the record, with its number of permits. The record also stores
//! the total number of permits, called the *limit*. `protocol::admission` decides who may hold
//! them.

use std::fmt;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use proto::machine::{Update, limit_mismatch, wrong_kind};
use proto::protocol::admission::Access;
use proto::protocol::lock::resize;
use proto::record::{Kind, Mode};
use proto::types::error::{Error, ErrorKind, Result};

use crate::driver::{LockTarget, check_permits};
use crate::lease::options::LockOptions;
use crate::lease::setters::option_methods;
use crate::lock::Lock;
use crate::lock::methods::timeout_method;

/// A distributed counting semaphore for up to 1,024 holders, each with one or more permits.
///
/// The handle is cheap to clone, and sends no requests until the first acquisition.
///
/// [`permits`](Self::permits) returns a [`Lock`] to acquire. You can also use that lock to
/// [inspect](Lock::inspect) the whole semaphore or to [break](Lock::break_lease) any of its leases.
///
/// The first acquisition stores the total number of permits, called the limit. Acquiring through a
/// handle with a different limit fails, unless the semaphore had that limit before a
/// [`resize`](Self::resize).
///
/// Waiters queue in order of arrival, so small requests don't overtake a request for many permits.
/// As with a [fair lock](crate::Lock::fair), waiting requires list and delete permissions.
///
/// Each guard has its own fencing token. If a process dies, its permits become available again when
/// their leases expire.
///
/// With up to four holders, each renews its own entry in the semaphore's record. With more, each
/// process instead renews its *ticket*, the small object that held its place in the queue, and
/// releases by deleting it.
///
/// To reduce contention for the record, give each process its own semaphore, with its own name and
/// a share of the limit. Nothing then enforces the total, so old and new processes exceed it while
/// they overlap during a deployment.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// let licences = store.semaphore("licences/solver", 4);
/// let one = licences.permits(1).acquire().await?;
/// let three = licences.permits(3).acquire().await?; // all or none
/// let refused = licences.permits(1).try_acquire().await.unwrap_err();
/// assert_eq!(refused.kind(), leaselock::ErrorKind::Busy);
/// three.release().await?;
/// one.release().await?;
///
/// # let solve = async || Ok::<_, leaselock::Error>(());
/// licences.permits(2).with(async |_guard| solve().await).await?; // in one call
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Semaphore {
    target: LockTarget,
    options: LockOptions,
    timeout: Option<Duration>,
}

impl fmt::Debug for Semaphore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Semaphore")
            .field("name", &self.target.name)
            .field("store", &self.target.client.url)
            .field("limit", &self.limit())
            .finish_non_exhaustive()
    }
}

impl Semaphore {
    pub(crate) fn new(target: LockTarget, limit: u32) -> Self {
        // Without the queue, small requests could starve a request for many permits.
        let access = Access { mode: Mode::Shared, limit, queue: true, ..Access::EXCLUSIVE };
        Self {
            target: LockTarget { access, ..target },
            options: LockOptions::default(),
            timeout: None,
        }
    }

    /// Returns the total number of permits that this handle was opened with.
    pub fn limit(&self) -> u32 {
        self.target.access.limit
    }

    option_methods!(r#"let licences = store.semaphore("licences/solver", 4)"#);
    timeout_method!(r#"let licences = store.semaphore("licences/solver", 4)"#);

    /// Returns a lock that acquires this many permits, with this handle's options.
    ///
    /// The permits are acquired all at once under one guard, after any earlier waiters.
    ///
    /// Acquiring the lock fails with [`InvalidOptions`](ErrorKind::InvalidOptions) if `permits` is
    /// zero or exceeds the limit, or if the limit isn't between 1 and 65,536.
    pub fn permits(&self, permits: u32) -> Lock {
        let access = Access { permits, ..self.target.access };
        let target = LockTarget { access, ..self.target.clone() };
        Lock::new(target).options(self.options.clone()).timeout(self.timeout)
    }

    /// Changes the semaphore's stored limit, and returns a handle with the new limit.
    ///
    /// The limit must be between 1 and 65,536. No permits are revoked: if too many are in use, new
    /// acquisitions wait.
    ///
    /// Resize first, and then roll out the new limit to your processes. Handles opened with one of
    /// the last eight limits keep working under the new one, and log a warning. They get
    /// [`LimitMismatch`](ErrorKind::LimitMismatch) only if they request more permits than the new
    /// limit.
    ///
    /// # Errors
    /// - [`LimitMismatch`](ErrorKind::LimitMismatch): another process has changed the limit.
    /// - [`NotHeld`](ErrorKind::NotHeld): the semaphore has no record yet.
    /// - Otherwise the same as [`Lock::acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future doesn't stop a write that has already started.
    pub async fn resize(&self, limit: u32) -> Result<Self> {
        self.boxed_write_limit(limit).await
    }

    fn boxed_write_limit(&self, limit: u32) -> BoxFuture<'_, Result<Self>> {
        self.write_limit(limit).boxed()
    }

    async fn write_limit(&self, limit: u32) -> Result<Self> {
        check_permits(1, limit)?;

        let name = self.target.name.clone();
        let old_limit = self.limit();
        let updated = self.target.rewrite(Update::DEFAULT, move |current, _now| {
            let Some(current) = current else {
                let message = format!("the semaphore {name:?} has no record yet");
                return Err(Error::new(ErrorKind::NotHeld, message));
            };
            if current.kind != Kind::Semaphore {
                return Err(wrong_kind(&name, Kind::Semaphore, current.kind));
            }
            // Our earlier attempt or another process already made this change. Check this before
            // the old limit, so that a retry succeeds.
            if current.limit == limit {
                return Ok(None);
            }
            // Another process set a different limit. Don't silently overwrite it.
            if current.limit != old_limit {
                return Err(limit_mismatch(&name, old_limit, current.limit));
            }
            Ok(Some(resize(current, limit)))
        });
        updated.await?;

        let mut resized = self.clone();
        resized.target.access.limit = limit;
        Ok(resized)
    }
}
