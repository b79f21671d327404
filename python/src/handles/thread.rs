//! Identifies a thread, for `leaselock/_caller.py`.
//!
//! Python's own means would not do. It gives the id of a thread that has ended to the next one, which
//! would then inherit its holds. And gevent replaces both the ids and `threading.local`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use pyo3::prelude::*;

#[pyclass(frozen)]
#[derive(Default)]
pub(crate) struct ThreadHandle {
    /// No other thread of this process ever has it.
    #[pyo3(get)]
    number: u64,
    thread: Weak<u64>,
}

#[pymethods]
impl ThreadHandle {
    /// The calling thread.
    #[new]
    fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        thread_local!(static NUMBER: Arc<u64> = Arc::new(NEXT.fetch_add(1, Ordering::Relaxed)));

        // This fails only while the thread ends.
        let handle = NUMBER.try_with(|own| Self { number: **own, thread: Arc::downgrade(own) });
        handle.unwrap_or_default()
    }

    #[getter]
    fn has_ended(&self) -> bool {
        self.thread.strong_count() == 0
    }
}
