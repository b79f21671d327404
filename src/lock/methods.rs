//! Macros that define and document methods shared by several primitives.

/// Defines `timeout` for a primitive with a field of that name. The argument starts the statement
/// in the doc example.
macro_rules! timeout_method {
    ($example:literal) => {
        /// Sets how long `acquire` and `with` wait before they fail with
        /// [`Busy`](crate::ErrorKind::Busy).
        ///
        /// Defaults to `None`, which waits forever. Zero doesn't wait. The timeout applies to each
        /// call, as in [`Lock::acquire_timeout`](crate::Lock::acquire_timeout), and doesn't limit
        /// the work.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use leaselock::{Store, quorum::Quorum};
        /// # fn example(store: Store, quorum: Quorum) {
        #[doc = concat!($example, ".timeout(Duration::from_secs(60));")]
        /// # }
        /// ```
        #[must_use = "it returns the changed value"]
        pub fn timeout(mut self, limit: impl Into<Option<std::time::Duration>>) -> Self {
            self.timeout = limit.into();
            self
        }
    };
}

/// Defines `flush` for a primitive backed by a single record.
///
/// The type must have a `target: LockTarget` field. The arguments fill in the doc example: a
/// statement that creates the primitive, a call that waits for it, and the name of its variable.
macro_rules! flush_method {
    ($make:literal, $wait:literal, $this:literal) => {
        /// Waits for this name's background cleanup, in which cancelled waiters leave the queue and
        /// dropped guards are released.
        ///
        /// Call this before the process is frozen, as a serverless function is when it returns. If
        /// a frozen waiter's ticket is still in the queue, it can block others from a free lock
        /// until the ticket expires, after about a TTL.
        ///
        /// Returns immediately if there is nothing to clean up. During a store outage it can take
        /// about a TTL, so wrap it in a timeout.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use tokio::time::timeout;
        /// # async fn example(store: leaselock::Store) {
        #[doc = $make]
        #[doc = concat!("if timeout(Duration::from_secs(5), ", $wait, ").await.is_err() {")]
        #[doc = concat!("    let _ = timeout(Duration::from_secs(1), ", $this, ".flush()).await;")]
        /// }
        /// # }
        /// ```
        ///
        /// # Cancel safety
        /// Dropping the future doesn't stop the cleanup.
        #[doc(hidden)]
        pub async fn flush(&self) {
            // An invalid name can't have been written to, so there is nothing to flush.
            if let Ok(record) = self.target.record() {
                record.flush().await;
            }
        }
    };
}

pub(crate) use flush_method;
pub(crate) use timeout_method;
