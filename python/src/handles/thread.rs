//! Thread identity for `leaselock/_caller.py`.
//!
//! Python's own mechanisms aren't reliable enough. It reuses the id of a finished thread, so a new
//! thread would inherit the old one's holds. And gevent replaces both thread ids and
//! `threading.local`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use pyo3::prelude::*;

#[pyclass(frozen)]
#[derive(Default)]
pub(crate) struct ThreadHandle {
    /// Unique to this thread, and never reused within the process.
    #[pyo3(get)]
    number: u64,
    thread: Weak<u64>,
}

#[pymethods]
impl ThreadHandle {
    /// Returns a handle for the calling thread.
    #[new]
    fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        thread_local!(static NUMBER: Arc<u64> = Arc::new(NEXT.fetch_add(1, Ordering::Relaxed)));

        // `try_with` only fails while the thread is exiting.
        let handle = NUMBER.try_with(|own| Self { number: **own, thread: Arc::downgrade(own) });
        handle.unwrap_or_default()
    }

    #[getter]
    fn has_ended(&self) -> bool {
        self.thread.strong_count() == 0
    }
}
