//! A value with notice of its changes. Like `tokio::sync::watch`, in a sixth of its memory: there may be
//! thousands of leases, and few of them have watchers.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use crate::runtime::mutex::Mutex;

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

    /// A change through the result notifies no watcher.
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock()
    }

    /// Changes the value. If `change` returns true, or panics after a possible change, watchers are notified.
    /// Returns what `change` returns.
    pub(super) fn modify(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.lock();
        let changed = catch_unwind(AssertUnwindSafe(|| change(&mut value)));
        if *changed.as_ref().unwrap_or(&true) {
            self.changes.fetch_add(1, Ordering::SeqCst);
            drop(value);
            self.changed.notify_waiters();
        }
        changed.unwrap_or_else(|panic| resume_unwind(panic))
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
            // `notify_waiters` reaches it from its creation on, so no change after the check is missed.
            let changed = self.changed.notified();
            if self.changes() != seen {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
