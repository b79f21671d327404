//! A value whose changes other tasks can wait for.
//!
//! This does the job of `tokio::sync::watch` in a sixth of its memory, which matters because a
//! process may hold thousands of leases, of which few have watchers. The value has a counter of its
//! changes. A watcher remembers the count that it last saw, and waits until the counter differs.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use crate::runtime::mutex::Mutex;

/// A value behind a mutex, with a counter of its changes.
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

    /// Locks the value, to read it or to make a change that watchers need not be woken for.
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock()
    }

    /// Runs `change` on the value, and wakes the watchers if it returns true. Returns its result.
    pub(super) fn modify(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.lock();

        // `change` may log or count, which runs the user's subscriber or recorder. If that panics,
        // the value may already say that a lease is lost. We then wake the watchers anyway, or
        // their work would go on without a lease (hazard H31).
        let outcome = catch_unwind(AssertUnwindSafe(|| change(&mut value)));
        // Only a clear "no change" wakes nobody. Watchers refresh a lease through this function, so
        // they would otherwise wake each other forever.
        let may_have_changed = !matches!(outcome, Ok(false));

        if may_have_changed {
            // We count under the lock, so whoever reads the new value also finds the new count. We
            // wake after unlocking, because a watcher will want the lock next.
            self.changes.fetch_add(1, Ordering::SeqCst);
            drop(value);
            self.changed.notify_waiters();
        }

        match outcome {
            Ok(has_changed) => has_changed,
            Err(panic) => resume_unwind(panic),
        }
    }

    /// The number of changes so far, for [`changed_since`](Self::changed_since).
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Waits until the number of changes differs from `seen`.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no effect.
    pub(super) async fn changed_since(&self, seen: u64) {
        loop {
            // We create the future before we look at the counter, because `notify_waiters` reaches
            // it from its creation on. In the other order, a change between the two would be
            // missed.
            let changed = self.changed.notified();
            // The counter decides, and not the wake-up. That comes after the count, so it may
            // belong to a change that the caller has seen already, and we then wait again.
            if self.changes() != seen {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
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
