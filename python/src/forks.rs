//! Keeps a forked child away from the values of its parent.
//!
//! Python programs fork routinely: `multiprocessing`, gunicorn and Celery all do. The child gets a
//! copy of every store and guard, but only the thread that called `fork`. It must not use those
//! copies, because nothing would renew a lease or answer a request, and two processes would believe
//! that they hold one lock (hazard H22). It must not even drop them: their destructors take mutexes
//! that a thread of the parent may have held at the fork, and nobody would ever unlock those.
//!
//! So every handle wraps its value in a [`ForkLocal`], which looks empty in a child and leaks its
//! content there.

use std::mem;
use std::sync::atomic::{AtomicU32, Ordering};

use pyo3::prelude::*;

use crate::failure::{Failure, Result};

/// The number of forks between the process that imported the package and this one.
static FORK_DEPTH: AtomicU32 = AtomicU32::new(0);

/// The hook for `os.register_at_fork(after_in_child=...)`.
#[pyfunction]
pub(crate) fn after_fork_in_child() {
    FORK_DEPTH.fetch_add(1, Ordering::Relaxed);
}

/// A number that tells this process from all its forked descendants.
///
/// The pid alone is not enough, because a descendant can get the pid of a dead ancestor. Nor is the
/// depth, because Python can drop objects in a child before it calls [`after_fork_in_child`], for
/// example in a hook that was registered earlier.
#[pyfunction]
pub(crate) fn process_number() -> u64 {
    u64::from(FORK_DEPTH.load(Ordering::Relaxed)) << u32::BITS | u64::from(std::process::id())
}

/// A value that only the process that made it can reach or drop.
pub(crate) struct ForkLocal<T> {
    /// What the error in a child calls the value, such as "the fence".
    what: &'static str,
    process: u64,
    /// Only `drop` takes it.
    value: Option<T>,
}

impl<T> ForkLocal<T> {
    pub(crate) fn new(what: &'static str, value: T) -> Self {
        Self { what, process: process_number(), value: Some(value) }
    }

    /// Fails in a forked child.
    pub(crate) fn get(&self) -> Result<&T> {
        match &self.value {
            Some(value) if self.process == process_number() => Ok(value),
            _ => Err(Failure::forked(self.what)),
        }
    }

    /// The future of `work` with a copy of the value. It fails if this is a forked child.
    pub(crate) fn run<R, W>(&self, work: W) -> impl Future<Output = Result<R>> + use<T, R, W>
    where
        T: Clone,
        W: AsyncFnOnce(T) -> leaselock::Result<R>,
    {
        let value = self.get().cloned();
        async move { Ok(work(value?).await?) }
    }
}

impl<T> Drop for ForkLocal<T> {
    fn drop(&mut self) {
        // In a child, the value's destructor could wait forever for a mutex of the parent.
        if self.process != process_number() {
            mem::forget(self.value.take());
        }
    }
}
