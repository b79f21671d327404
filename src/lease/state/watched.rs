//! A value that tasks can watch for changes.
//!
//! This is like `tokio::sync::watch`, but uses a sixth of the memory. That matters because a
//! process may hold thousands of leases, few of which have watchers.
//!
//! Each change increments a counter. A watcher remembers the count that it last saw, and waits
//! until the counter differs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicU64, Ordering};

use leaselock_io::runtime::mutex::Mutex;
use tokio::sync::Notify;

use crate::lease::unwind;

/// A value behind a mutex, with a change counter.
#[derive(Debug)]
pub(super) struct Watched<T> {
    value: Mutex<T>,
    changes: AtomicU64,
    changed: Notify,
}

impl<T> Watched<T> {
    pub(super) fn new(value: T) -> Self {
        Self { value: Mutex::new(value), changes: AtomicU64::new(0), changed: Notify::new() }
    }

    /// Locks the value. Changes made through the returned guard don't wake watchers.
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock()
    }

    /// Calls `change` on the value, and wakes the watchers if it returns true. Returns the result
    /// of `change`.
    pub(super) fn modify(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.lock();

        // `change` may log or update metrics, which runs the user's subscriber or recorder. That
        // code could panic after the lease has been marked as lost. We must still wake the
        // watchers, or their work would continue without a lease (hazard H31).
        let outcome = catch_unwind(AssertUnwindSafe(|| change(&mut value)));
        // Don't wake anybody if `change` returned false. Watchers refresh the lease through this
        // function, so they would wake each other forever.
        let may_have_changed = !matches!(outcome, Ok(false));

        if may_have_changed {
            // Increment under the lock, so that anyone who sees the new value also sees the new
            // count. Notify after unlocking, because a woken watcher takes the lock next.
            self.changes.fetch_add(1, Ordering::SeqCst);
            drop(value);
            self.changed.notify_waiters();
        }

        unwind::resume(outcome)
    }

    /// Returns the number of changes so far, to pass to [`changed_since`](Self::changed_since).
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Waits until the number of changes differs from `seen`.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    pub(super) async fn changed_since(&self, seen: u64) {
        loop {
            // Create the future before reading the counter. It receives `notify_waiters` from the
            // moment of its creation, so a change between the two steps isn't missed.
            let changed = self.changed.notified();
            // Go by the counter, not the notification. A notification is sent after the increment,
            // so it may be for a change that the caller has already seen.
            if self.changes() != seen {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::resume_unwind;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn only_reported_changes_end_a_wait() {
        let watched = Watched::new(0);
        let seen = watched.changes();

        *watched.lock() = 1;
        watched.modify(|_| false);
        assert_eq!(watched.changed_since(seen).now_or_never(), None);

        watched.modify(|_| true);
        assert_eq!(watched.changed_since(seen).now_or_never(), Some(()));
    }

    #[tokio::test]
    async fn change_followed_by_a_panic_is_reported() {
        let watched = Watched::new(0);
        let seen = watched.changes();
        let change = || {
            watched.modify(|value| {
                *value = 1;
                resume_unwind(Box::new("code of the user"))
            })
        };
        assert!(catch_unwind(AssertUnwindSafe(change)).is_err());
        watched.changed_since(seen).await;
        assert_eq!(*watched.lock(), 1);
    }
}
