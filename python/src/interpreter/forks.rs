//! Keeps a forked child away from the values of its parent.
//!
//! Python programs fork routinely: `multiprocessing`, gunicorn and Celery all do. The child gets a
//! copy of every store and guard, but only the thread that called `fork`. It must not use those
//! copies, because nothing would renew a lease or answer a request, and two processes would believe
//! that they hold one lock (hazard H22). It must not even drop them: their destructors take mutexes
//! that a thread of the parent may have held at the fork, and nobody would ever unlock those.
//!
//! So every value of the library that a Python object keeps is wrapped in a [`ForkLocal`], which
//! looks empty in a child and leaks its content there.

use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pyo3::prelude::*;

use crate::interpreter::gil;

/// The number of forks between the process that imported the package and this one.
static FORK_DEPTH: AtomicU64 = AtomicU64::new(0);

/// The hook for `os.register_at_fork(after_in_child=...)`.
#[pyfunction]
pub(crate) fn after_fork_in_child() {
    FORK_DEPTH.fetch_add(1, Ordering::Relaxed);
    gil::reset_after_fork();
}

/// Tells a process from all its forked descendants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessIdentity {
    /// The pid alone is not enough, because a descendant can get the pid of a dead ancestor.
    fork_depth: u64,
    /// The depth alone is not enough, because Python can drop objects in a child before it calls
    /// [`after_fork_in_child`], for example in a hook that was registered earlier.
    pid: u32,
}

impl ProcessIdentity {
    pub(crate) fn current() -> Self {
        Self { fork_depth: FORK_DEPTH.load(Ordering::Relaxed), pid: std::process::id() }
    }

    pub(crate) fn is_current(self) -> bool {
        self == Self::current()
    }
}

/// A value that only the process that made it can reach or drop.
#[derive(Debug)]
pub(crate) struct ForkLocal<T> {
    created_in: ProcessIdentity,
    value: Option<T>,
}

impl<T> ForkLocal<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { created_in: ProcessIdentity::current(), value: Some(value) }
    }

    fn empty() -> Self {
        Self { created_in: ProcessIdentity::current(), value: None }
    }

    /// Returns `None` in a forked child, and after [`take`](Self::take).
    pub(crate) fn get(&self) -> Option<&T> {
        if self.created_in.is_current() { self.value.as_ref() } else { None }
    }

    /// Returns `None` in a forked child, and after [`take`](Self::take).
    pub(crate) fn get_mut(&mut self) -> Option<&mut T> {
        if self.created_in.is_current() { self.value.as_mut() } else { None }
    }

    /// Moves the value out. A forked child gets `None`.
    pub(crate) fn take(&mut self) -> Option<T> {
        if self.created_in.is_current() { self.value.take() } else { None }
    }
}

impl<T> Drop for ForkLocal<T> {
    fn drop(&mut self) {
        // In a child, the value's destructor could wait forever for a mutex of the parent.
        if !self.created_in.is_current() {
            mem::forget(self.value.take());
        }
    }
}

/// A [`ForkLocal`] that can be filled and emptied through a shared reference.
///
/// **Invariant.** Only threads that have the GIL use a slot, and no Python code runs while its
/// mutex is locked. So the mutex is never contended, and it is free when Python forks, which also
/// needs the GIL. Python code could pass the GIL to another thread. That thread might then wait for
/// the mutex while it keeps the GIL, and neither could go on.
#[derive(Debug)]
pub(crate) struct ForkLocalSlot<T> {
    content: Mutex<ForkLocal<T>>,
}

impl<T> ForkLocalSlot<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { content: Mutex::new(ForkLocal::new(value)) }
    }

    pub(crate) fn empty() -> Self {
        Self { content: Mutex::new(ForkLocal::empty()) }
    }

    /// Whether the slot has no value for this process.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().get().is_none()
    }

    /// Applies `read` to the value, if this process has one. `read` must not run Python code.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&T) -> R) -> Option<R> {
        self.lock().get().map(read)
    }

    pub(crate) fn cloned(&self) -> Option<T>
    where
        T: Clone,
    {
        self.read(T::clone)
    }

    pub(crate) fn take(&self) -> Option<T> {
        self.lock().take()
    }

    /// Fills an empty slot with a value of this process. A value of the parent is leaked.
    pub(crate) fn fill(&self, value: T) {
        let mut content = self.lock();
        debug_assert!(content.get().is_none(), "the slot already has a value");
        *content = ForkLocal::new(value);
    }

    fn lock(&self) -> MutexGuard<'_, ForkLocal<T>> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
