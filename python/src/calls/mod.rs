//! How Python waits for the library, and how the library notifies Python without taking the GIL.
//! Nothing in this module knows about locks.

pub(crate) mod call;
pub(crate) mod events;
pub(crate) mod log;
pub(crate) mod queue;

use pyo3::prelude::*;

/// Creates this process's event and log channels. See `Queue::open`.
#[pyfunction]
pub(crate) fn open_queues() {
    events::EVENTS.open();
    log::LOG.open();
}

/// Tells both queues' reader threads to exit once they've drained what's already queued.
#[pyfunction]
pub(crate) fn close_queues() {
    events::EVENTS.push(None);
    log::LOG.push(None);
}
