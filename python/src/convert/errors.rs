//! Makes the exceptions of `leaselock.errors`.
//!
//! Their classes are written in Python, and we look them up by name. These functions therefore run
//! Python code, and only threads that may wait for the GIL can call them. If that code raises, for
//! example because the thread is cancelled, they return that exception instead.

use leaselock::{Error, ErrorKind, LossReason};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::convert::values;
use crate::interpreter::callbacks;

/// The exception for an error of the library. Its message includes the causes and the hint.
pub(crate) fn from_library(error: Error) -> PyErr {
    let exception = named(&class_name(error.kind()), &format!("{error:#}"));

    if let Some(holder) = error.holder() {
        return with_attribute(exception, "holder", |py| values::to_python(py, holder));
    }
    if let (ErrorKind::GaveUp, Some(info)) = (error.kind(), error.lock_info()) {
        let exception = with_attribute(exception, "attempts", |py| info.attempts.into_py_any(py));
        let last_failure = info.last_failure();
        return with_attribute(exception, "last_failure", |py| values::to_python(py, last_failure));
    }
    match error.loss_reason() {
        Some(reason) => with_reason(exception, reason),
        None => exception,
    }
}

/// `Lost`, with its attribute `reason`.
pub(crate) fn lost(reason: &LossReason) -> PyErr {
    with_reason(named("Lost", &format!("the lease is lost: {reason}")), reason)
}

/// `Forked`, for a child that uses a value of its parent. `what` is a phrase such as "the fence".
pub(crate) fn forked(what: &str) -> PyErr {
    named("Forked", &format!("{what} belongs to the parent of this forked process"))
}

/// An exception of the class with this name.
pub(crate) fn named(class: &str, message: &str) -> PyErr {
    Python::attach(|py| {
        let instance =
            callbacks::exception_class(py, class).and_then(|class| class.call1((message,)));
        match instance {
            Ok(instance) => PyErr::from_value(instance),
            Err(error) => error,
        }
    })
}

/// The class for a kind of error. `tests/it/architecture.rs` checks that each one exists.
fn class_name(kind: ErrorKind) -> String {
    match kind {
        // Python programmers know this name from filelock.
        ErrorKind::Busy => "Timeout".to_owned(),
        ErrorKind::Internal => "LeaselockError".to_owned(),
        // Every other class has the kind's name, as `LimitMismatch` has for `limit_mismatch`.
        _ => kind.as_str().split('_').map(capitalized).collect(),
    }
}

fn capitalized(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
}

fn with_reason(exception: PyErr, reason: &LossReason) -> PyErr {
    with_attribute(exception, "reason", |py| reason.as_str().into_py_any(py))
}

/// Sets an attribute of the exception. Python pickles it along, so it reaches other processes.
fn with_attribute(
    exception: PyErr,
    name: &str,
    value: impl FnOnce(Python<'_>) -> PyResult<Py<PyAny>>,
) -> PyErr {
    Python::attach(|py| {
        match value(py).and_then(|value| exception.value(py).setattr(name, value)) {
            Ok(()) => exception,
            Err(error) => error,
        }
    })
}
