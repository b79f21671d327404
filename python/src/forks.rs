//! Values that a forked child must not use.

use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pyo3::prelude::*;

use crate::gil;

/// The number of forks between the first process and this one.
static FORKS: AtomicU64 = AtomicU64::new(0);

/// Python calls this in the child, before other code runs there.
#[pyfunction]
pub(crate) fn forked() {
    FORKS.fetch_add(1, Ordering::Relaxed);
    gil::forked();
}

/// A value that belongs to the process that made it. A forked child neither uses nor drops its copy, because
/// the threads that the value needs do not exist there.
#[derive(Debug)]
pub(crate) struct ForkLocal<T> {
    forks: u64,
    /// Python can drop objects in a child before it calls [`forked`].
    process: u32,
    value: Option<T>,
}

impl<T> ForkLocal<T> {
    pub(crate) fn new(value: impl Into<Option<T>>) -> Self {
        Self {
            forks: FORKS.load(Ordering::Relaxed),
            process: std::process::id(),
            value: value.into(),
        }
    }

    /// The value, in the process that made it.
    pub(crate) fn get(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.is_ours())
    }

    /// The same, to change it.
    pub(crate) fn get_mut(&mut self) -> Option<&mut T> {
        if self.is_ours() { self.value.as_mut() } else { None }
    }

    /// Takes the value out, in the process that made it.
    pub(crate) fn take(&mut self) -> Option<T> {
        if self.is_ours() { self.value.take() } else { None }
    }

    fn is_ours(&self) -> bool {
        self.forks == FORKS.load(Ordering::Relaxed) && self.process == std::process::id()
    }
}

impl<T> Drop for ForkLocal<T> {
    fn drop(&mut self) {
        if !self.is_ours() {
            mem::forget(self.value.take());
        }
    }
}

/// A [`ForkLocal`] that can be replaced. Only threads with the GIL lock it, and only briefly. So no thread
/// waits for it, and no other thread holds it during a fork.
#[derive(Debug)]
pub(crate) struct ForkLocalSlot<T>(Mutex<ForkLocal<T>>);

impl<T> ForkLocalSlot<T> {
    pub(crate) fn new(value: impl Into<Option<T>>) -> Self {
        Self(Mutex::new(ForkLocal::new(value)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ForkLocal<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
