//! Where a Python guard keeps the library's guard.
//!
//! Several threads may use a guard at once, and a forked child must not touch it at all. A release
//! leaves the guard in its [`GuardSlot`], because the library remembers the outcome for a second
//! call.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use crate::convert::marks::Mark;
use crate::interpreter::forks::{ForkLocalSlot, ProcessIdentity};
use crate::state::any_guard::AnyGuard;

/// Why the guard cannot be moved out of its slot.
pub(crate) enum TakeError {
    Empty,
    /// Another thread or task is using the guard, which stays in the slot.
    InUse,
}

/// Tells a guard how its work has gone wrong, without keeping the guard alive. After the release,
/// and in a forked child, it does nothing.
#[derive(Debug)]
pub(crate) struct Marker {
    guard: Weak<AnyGuard>,
    created_in: ProcessIdentity,
    is_marked: AtomicBool,
}

impl Marker {
    pub(crate) fn mark(&self, mark: &Mark) {
        if self.created_in.is_current()
            && let Some(guard) = self.guard.upgrade()
        {
            self.is_marked.store(true, Ordering::Relaxed);
            for guard in guard.guards() {
                mark.apply_to(guard);
            }
        }
    }

    /// Keeps an earlier mark, because the program's own reason says more than ours.
    pub(crate) fn mark_by_default(&self, mark: &Mark) {
        if !self.is_marked.load(Ordering::Relaxed) {
            self.mark(mark);
        }
    }
}

#[derive(Debug)]
pub(crate) struct GuardSlot {
    /// Empty once the program has detached or abandoned the guard, and in a forked child.
    guard: ForkLocalSlot<Arc<AnyGuard>>,
    marker: Arc<Marker>,
}

impl GuardSlot {
    pub(crate) fn new(guard: AnyGuard) -> Self {
        let guard = Arc::new(guard);
        let marker = Arc::new(Marker {
            guard: Arc::downgrade(&guard),
            created_in: ProcessIdentity::current(),
            is_marked: AtomicBool::new(false),
        });
        Self { guard: ForkLocalSlot::new(guard), marker }
    }

    pub(crate) fn marker(&self) -> &Arc<Marker> {
        &self.marker
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.guard.is_empty()
    }

    /// Applies `read` to the guard, if there is one. `read` must not run Python code.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&AnyGuard) -> T) -> Option<T> {
        self.guard.read(|guard| read(guard))
    }

    /// A reference to the guard. While it exists, [`try_take`](Self::try_take) fails, and dropping
    /// the slot releases nothing.
    pub(crate) fn share(&self) -> Option<Arc<AnyGuard>> {
        self.guard.cloned()
    }

    /// Moves the guard out without waiting, for a method of the library that consumes it.
    pub(crate) fn try_take(&self) -> Result<AnyGuard, TakeError> {
        let shared = self.guard.take().ok_or(TakeError::Empty)?;
        match Arc::try_unwrap(shared) {
            Ok(guard) => Ok(guard),
            Err(shared) => {
                // We have kept the GIL, so no other thread has seen the slot empty.
                self.guard.fill(shared);
                Err(TakeError::InUse)
            }
        }
    }

    /// Drops the guard, so that the library releases the lock in the background.
    pub(crate) fn abandon(&self) {
        drop(self.guard.take());
    }
}
