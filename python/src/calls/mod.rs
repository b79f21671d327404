//! How Python waits for the library, and how the library tells Python something without the GIL.
//! Nothing here knows about locks.

pub(crate) mod call;
pub(crate) mod events;
pub(crate) mod log;
pub(crate) mod queue;

use pyo3::prelude::*;

/// See `Queue::open`.
#[pyfunction]
pub(crate) fn open_queues() {
    events::EVENTS.open();
    log::LOG.open();
}

/// Lets the readers of the two queues end when they have taken what is there now.
#[pyfunction]
pub(crate) fn close_queues() {
    events::EVENTS.push(None);
    log::LOG.push(None);
}
