//! Stops a forked child from using or dropping its parent's values.
//!
//! Python programs fork routinely: `multiprocessing`, gunicorn and Celery all do. The child gets a
//! copy of every store and guard, but only the thread that called `fork` survives.
//!
//! The child must not use those copies. Nothing would renew its leases or answer its requests, and
//! two processes would believe they held the same lock (hazard H22). It must not even drop them,
//! because their destructors lock mutexes. If one of the parent's threads held such a mutex during
//! the fork, it stays locked forever in the child.
//!
//! Every handle therefore wraps its value in a [`ForkLocal`], which appears empty in a child and
//! leaks its contents there.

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

/// Returns a number that distinguishes this process from all its forked descendants.
///
/// It combines the pid and the fork depth, because neither is enough alone. A descendant can reuse
/// a dead ancestor's pid. And Python can drop objects in a child before [`after_fork_in_child`] has
/// updated the depth, for example in a hook that was registered earlier.
#[pyfunction]
pub(crate) fn process_number() -> u64 {
    u64::from(FORK_DEPTH.load(Ordering::Relaxed)) << u32::BITS | u64::from(std::process::id())
}

/// A value that only the process that created it can access or drop.
pub(crate) struct ForkLocal<T> {
    /// How to describe the value in a child's error message, such as "the fence".
    what: &'static str,
    process: u64,
    /// Always `Some` until `drop`.
    value: Option<T>,
}

impl<T> ForkLocal<T> {
    pub(crate) fn new(what: &'static str, value: T) -> Self {
        Self { what, process: process_number(), value: Some(value) }
    }

    /// Returns the value, or fails in a forked child.
    pub(crate) fn get(&self) -> Result<&T> {
        match &self.value {
            Some(value) if self.process == process_number() => Ok(value),
            _ => Err(Failure::forked(self.what)),
        }
    }

    /// Returns a future that runs `work` on a clone of the value, or fails in a forked child.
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
        // In a child, the destructor could block forever on a mutex that was locked in the parent.
        if self.process != process_number() {
            mem::forget(self.value.take());
        }
    }
}
