//! Methods that several primitives share, each written and documented once.
//!
//! They are macros and not a trait, so that users find them among the methods of each type, and
//! need no import. The macros expect a field `options: LockOptions`. `dead_if` and
//! `record_methods!` also expect a field `target: LockTarget`.

/// Defines builder methods that set one field of `self.options` each.
///
/// For example, `auto_renew(on: bool) { manual_renewal: !on }` defines the method `auto_renew`,
/// which assigns `!on` to `self.options.manual_renewal`.
macro_rules! setters {
    ($($(#[$doc:meta])+ $name:ident($argument:ident: $kind:ty) { $field:ident: $value:expr })+) => {$(
        $(#[$doc])+
        #[must_use = "it returns the changed value"]
        pub fn $name(mut self, $argument: $kind) -> Self {
            self.options.$field = $value;
            self
        }
    )+};
}

/// Defines the builder methods with the given names, as in `common_setters!(ttl owner note)`.
macro_rules! common_setters {
    (ttl) => { $crate::primitives::methods::setters! {
        /// How long the lease lasts without renewal: 1 s to 24 h, rounded to milliseconds. Default:
        /// 30 s.
        ///
        /// A crashed holder blocks others for about this long. A shorter TTL costs more requests,
        /// and survives only shorter outages.
        ttl(ttl: std::time::Duration) { ttl: Some(ttl) }
    } };
    (renew_every) => { $crate::primitives::methods::setters! {
        /// How often the library renews the lease. Default: a third of the TTL. An interval that
        /// does not fit the TTL is refused at the acquisition.
        renew_every(interval: std::time::Duration) { renew_every: Some(interval) }
    } };
    (owner) => { $crate::primitives::methods::setters! {
        /// A label for the record, at most 128 bytes. It shows others who holds the lease or waits
        /// for it.
        owner(label: impl Into<String>) { owner: Some(label.into()) }
    } };
    (note) => { $crate::primitives::methods::setters! {
        /// Free text for the record, at most 1,024 bytes.
        note(text: impl Into<String>) { note: Some(text.into()) }
    } };
    (identity) => { $crate::primitives::methods::setters! {
        /// Lets the next process with this name have the lock at once, without waiting for the
        /// lease: for programs that restart, such as a replica of a Kubernetes `StatefulSet` with
        /// the name of its pod. At most 128 bytes.
        ///
        /// **Safe only if one process at a time has the name.** Otherwise a second one acquires it
        /// beside the first, which notices that at its next renewal, up to a third of the TTL
        /// later. A late write of the earlier process is also more likely: use
        /// [`LockGuard::fence`](crate::LockGuard::fence).
        ///
        /// Such a lock cannot be under a session.
        identity(name: impl Into<String>) { identity: Some(name.into()) }
    } };
    (max_hold) => { $crate::primitives::methods::setters! {
        /// The longest hold. The lease is lost then, even if it could be renewed: a hung job does
        /// not block others forever.
        max_hold(limit: std::time::Duration) { max_hold: Some(limit) }
    } };
    (polling) => { $crate::primitives::methods::setters! {
        /// How often a waiter polls.
        polling(polling: $crate::lease::options::PollPolicy) { polling: polling }
    } };
    (store_clock) => { $crate::primitives::methods::setters! {
        /// Whether the store's clock may prove that a lease has expired. On by default. If it is
        /// off, a waiter first has to observe the lease for as long as it lasts.
        store_clock(on: bool) { no_store_clock: !on }
    } };
    (dead_if) => {
        /// Asks `is_dead` about each holder of a busy lock, also in this process. `true` ends that
        /// lease at once. **A wrong `true` makes two holders**: answer `false` after an error, and
        /// for an unknown holder.
        ///
        /// A wait asks after 0.25 s, and then at pauses that double up to 30 s. A call that does
        /// not wait asks once. The future must not block. It is dropped after 30 s, or at the end
        /// of the wait.
        ///
        /// Name the job in [`owner`](Self::owner). Identify the holder by its owner, not by its
        /// token or id, because a later task of the same process and owner may have the lease by
        /// now.
        #[must_use = "it returns the changed value"]
        pub fn dead_if<F: Future<Output = bool> + Send + 'static>(
            mut self,
            is_dead: impl Fn($crate::inspect::HolderInfo) -> F + Send + Sync + 'static,
        ) -> Self {
            let is_dead = std::sync::Arc::new(move |holder| futures::FutureExt::boxed(is_dead(holder)));
            self.target.dead_if = Some($crate::driver::dead_if::DeadIf(is_dead));
            self
        }
    };
    ($first:ident $($other:ident)+) => {
        $crate::primitives::methods::common_setters!($first);
        $crate::primitives::methods::common_setters!($($other)+);
    };
}

/// Defines `flush` for a primitive with one record.
macro_rules! flush_method {
    () => {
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
    () => {
        /// The name.
        pub fn name(&self) -> &str {
            &self.target.name
        }

        /// Reads the record once: holders, past holders and payload. If the record gives a sign of
        /// waiters, this also lists the queue.
        ///
        /// # Errors
        /// The name is invalid, or the store does not answer. A corrupt record is not an error, but
        /// the state [`Unreadable`](crate::inspect::LockState::Unreadable).
        ///
        /// # Cancel safety
        /// Cancel safe.
        pub async fn inspect(&self) -> $crate::types::error::Result<$crate::inspect::LockInfo> {
            self.target.client.inspect(self.target.kind, self.name()).await
        }

        $crate::primitives::methods::flush_method!();

        fn clock(&self) -> &std::sync::Arc<dyn $crate::runtime::clock::Clock> {
            &self.target.client.store.clock
        }
    };
}

pub(crate) use {common_setters, setters};
pub(super) use {flush_method, record_methods};
