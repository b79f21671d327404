//! The library's errors as exceptions of `leaselock.errors`.

use leaselock::{Error, ErrorKind, LossReason};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::convert;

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
    let raised = exception(class, &format!("{error:#}{hint}"));

    if let Some(holder) = error.holder() {
        return with_attribute(raised, "holder", |py| convert::value(py, holder));
    }
    match error.loss_reason() {
        Some(reason) => with_reason(raised, reason),
        None => raised,
    }
}

pub(crate) fn lost(reason: &LossReason) -> PyErr {
    with_reason(exception("Lost", &format!("the lease is lost: {reason}")), reason)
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

fn with_reason(raised: PyErr, reason: &LossReason) -> PyErr {
    with_attribute(raised, "reason", |py| reason.as_str().into_py_any(py))
}

/// Sets an attribute of the exception. Python pickles it with the exception.
fn with_attribute(
    raised: PyErr,
    name: &str,
    value: impl FnOnce(Python<'_>) -> PyResult<Py<PyAny>>,
) -> PyErr {
    Python::attach(|py| match value(py).and_then(|value| raised.value(py).setattr(name, value)) {
        Ok(()) => raised,
        Err(error) => error,
    })
}
