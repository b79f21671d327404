//! [`Semaphore`]: a limited number of permits.
//!
//! Each holder is a shared entry in the record with a number of permits, and the record stores
//! their total, the *limit*. The rules for who is admitted are in `protocol::admission`.

use std::fmt;

use futures::future::{BoxFuture, FutureExt};
use proto::machine::{Update, limit_mismatch, wrong_kind};
use proto::protocol::admission::Access;
use proto::protocol::lock::resize;
use proto::record::{Kind, Mode};
use proto::types::error::{Error, ErrorKind, Result};

use crate::driver::LockTarget;
use crate::driver::client::check_permits;
use crate::lease::options::LockOptions;
use crate::lease::setters::option_methods;
use crate::primitives::lock::Lock;

/// A distributed counting semaphore. Up to 1,024 holders have one or more permits each. Cheap to
/// clone. Nothing is sent before the first acquisition.
///
/// [`permits`](Self::permits) gives the [`Lock`] to acquire, which can also [inspect](Lock::inspect)
/// the whole semaphore, or [break](Lock::break_lease) any of its leases.
///
/// The first acquisition records the number of permits. A handle with a different number gets an
/// error, unless the semaphore had that number before a [`resize`](Self::resize). Waiters queue in
/// order of arrival, so small requests do not overtake one for many permits.
///
/// Each guard has its own fencing token. If a process dies, its permits return when their leases
/// expire.
///
/// Up to four holders renew their own entries in the semaphore's record. In a larger crowd, each
/// process instead renews the small object that was its place in the queue, and releases by
/// deleting it. Waiting needs list and delete permissions, as for a [fair lock](crate::Lock::fair).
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
        // Without the queue, small requests would keep one for many permits out for ever.
        let access = Access { mode: Mode::Shared, limit, queue: true, ..Access::EXCLUSIVE };
        Self { target: LockTarget { access, ..target }, options: LockOptions::default() }
    }

    /// The number of permits that this handle was opened with.
    pub fn limit(&self) -> u32 {
        self.target.access.limit
    }

    option_methods!(r#"let licences = store.semaphore("licences/solver", 4)"#);

    /// The lock that stands for this many permits, with the options of this handle. It gets all of
    /// them or none, under one guard, and waits behind those that came before.
    ///
    /// Its acquisition fails with [`InvalidOptions`](ErrorKind::InvalidOptions) for zero permits,
    /// for more than there are, and for a limit that is not 1 to 65,536.
    pub fn permits(&self, permits: u32) -> Lock {
        let access = Access { permits, ..self.target.access };
        Lock::new(LockTarget { access, ..self.target.clone() }).options(self.options.clone())
    }

    /// Changes the number of permits in the record, 1 to 65,536, and returns a handle with the new
    /// number.
    ///
    /// It revokes no permits: if too many are in use, new holders wait. Handles with one of the last
    /// eight numbers keep working under the new limit, and log a warning. So resize first, and then
    /// roll out the new number. Only a request for more permits than the new limit gets
    /// [`LimitMismatch`](ErrorKind::LimitMismatch).
    ///
    /// # Errors
    /// As [`Lock::acquire`]. [`LimitMismatch`](ErrorKind::LimitMismatch) means that
    /// another process has changed the number, and [`NotHeld`](ErrorKind::NotHeld) that there is no
    /// record yet.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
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
            // An earlier attempt of ours, or another process, has made the same change. This comes
            // before the next check so that a retry succeeds.
            if current.limit == limit {
                return Ok(None);
            }
            // Another process has chosen a different limit, which we must not silently undo.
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
