//! The library's errors as exceptions of `leaselock.errors`.

use leaselock::{Error, ErrorKind, LossReason};
use pyo3::prelude::*;

/// The exception for an error of the library, with its hint.
pub(crate) fn raise(error: Error) -> PyErr {
    let hint = error.hint().map(|hint| format!(" (hint: {hint})")).unwrap_or_default();
    let kind = format!("{:?}", error.kind());
    let class = match error.kind() {
        ErrorKind::Busy => "Timeout",
        ErrorKind::Internal => "LeaselockError",
        // Every other exception has the name of its kind.
        _ => kind.split(' ').next().unwrap_or_default(),
    };
    exception(class, &format!("{error:#}{hint}"))
}

pub(crate) fn lost(reason: &LossReason) -> PyErr {
    exception("Lost", &format!("the lease is lost: {reason}"))
}

pub(crate) fn timeout(name: &str, state: &str) -> PyErr {
    exception("Timeout", &format!("timed out waiting for {name}: {state}"))
}

pub(crate) fn forked(what: &str) -> PyErr {
    exception("Forked", &format!("{what} belongs to the parent of this forked process"))
}

pub(crate) fn exception(class: &str, message: &str) -> PyErr {
    Python::attach(|py| {
        let made = py
            .import("leaselock.errors")
            .and_then(|errors| errors.getattr(class))
            .and_then(|class| class.call1((message,)));
        made.map_or_else(|error| error, PyErr::from_value)
    })
}
