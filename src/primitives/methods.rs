//! Methods that the primitives with one record share, each written and documented once.
//!
//! The macros expect a field `target: LockTarget`. For the examples they take a statement that makes
//! the primitive, a call that waits for it, and the name of its variable.

/// Defines `flush` for a primitive with one record.
macro_rules! flush_method {
    ($make:literal, $wait:literal, $this:literal) => {
        /// Waits for the cleanup that goes on in the background for this name: a wait whose future
        /// was dropped leaves the queue, and a dropped guard is released.
        ///
        /// Call it before the process is frozen, as a serverless function is when it returns. A
        /// frozen waiter whose ticket is still in the queue can keep others from a free lock until
        /// that ticket expires, after about a TTL.
        ///
        /// It returns at once if there is nothing to clean up. During an outage of the store it can
        /// take about a TTL, so give it a timeout.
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
        /// Dropping the future does not stop the cleanup.
        pub async fn flush(&self) {
            // Nothing can have been written under an invalid name.
            if let Ok(record) = self.target.record() {
                record.flush().await;
            }
        }
    };
}

/// Defines `name`, `inspect` and `flush` for a primitive with one record, and the `clock` that
/// `waiting_methods!` needs.
macro_rules! record_methods {
    ($make:literal, $wait:literal, $this:literal) => {
        /// The name.
        ///
        /// ```
        /// # fn example(store: leaselock::Store) {
        #[doc = $make]
        #[doc = concat!(r#"println!("waiting for {}", "#, $this, ".name());")]
        /// # }
        /// ```
        pub fn name(&self) -> &str {
            &self.target.name
        }

        /// Reads the record once: holders, past holders and payload. If the record gives a sign of
        /// waiters, this also lists the queue.
        ///
        /// ```
        /// # async fn example(store: leaselock::Store) -> leaselock::Result<()> {
        #[doc = $make]
        #[doc = concat!("for holder in ", $this, ".inspect().await?.holders {")]
        ///     println!("{} has token {}", holder.owner.label, holder.token);
        /// }
        /// # Ok(())
        /// # }
        /// ```
        ///
        /// # Errors
        /// The name is invalid, or the store does not answer. A corrupt record is not an error, but
        /// the state [`Unreadable`](crate::inspect::LockState::Unreadable).
        ///
        /// # Cancel safety
        /// Cancel safe.
        pub async fn inspect(&self) -> $crate::Result<$crate::inspect::LockInfo> {
            self.target.client.inspect(self.target.kind, self.name()).await
        }

        $crate::primitives::methods::flush_method!($make, $wait, $this);

        fn clock(&self) -> &std::sync::Arc<dyn $crate::runtime::clock::Clock> {
            &self.target.client.store.clock
        }
    };
}

pub(super) use {flush_method, record_methods};
