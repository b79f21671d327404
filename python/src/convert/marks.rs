//! Turns the exception that has ended some work into what the lock's history says about it.
//!
//! The history gets only the exception's class. Its message may contain secrets or personal data,
//! and everybody who can read the store can read the history.

use leaselock::LockGuard;
use pyo3::exceptions::{PyBaseException, PyException, PySystemExit};
use pyo3::prelude::*;
use pyo3::types::PyType;

use crate::interpreter::imports::import;

/// How work has gone wrong, with the reason.
#[derive(Clone, Debug)]
pub(crate) enum Mark {
    Failed(String),
    Interrupted(String),
}

impl Mark {
    /// The mark for work that has ended with `exception`. Returns `None` if that is Python's
    /// `None`.
    ///
    /// Errors are ignored here, even a cancellation of the thread. The lock must be released all the
    /// same, and `exception` is already on its way to end the work.
    pub(crate) fn of_exception(exception: &Bound<'_, PyAny>) -> Option<Self> {
        if exception.is_none() {
            return None;
        }
        // Code that calls `__exit__` itself sometimes passes only the class.
        let class = exception.cast::<PyType>().cloned().unwrap_or_else(|_| exception.get_type());
        let name = class.name().map_or_else(|_| "an exception".to_owned(), |name| name.to_string());

        // Python derives the requests to stop, such as `KeyboardInterrupt`, `CancelledError` and
        // `GeneratorExit`, directly from `BaseException`, so that `except Exception` lets them pass.
        if class.is_subclass_of::<PyException>().unwrap_or(true) {
            return Some(Self::Failed(name));
        }
        if !exception.is_instance_of::<PySystemExit>() {
            return Some(Self::Interrupted(name));
        }

        // Code 0 says nothing about the work. Many programs answer SIGTERM with `sys.exit(0)`.
        Some(match exit_code(exception) {
            0 => Self::Interrupted(name),
            code => Self::Failed(format!("{name} with exit code {code}")),
        })
    }

    pub(crate) fn apply_to(&self, guard: &LockGuard) {
        match self {
            Self::Failed(reason) => guard.mark_failed(reason),
            Self::Interrupted(reason) => guard.mark_interrupted(reason),
        }
    }
}

/// The class and the message of `exception`, for the option `keep_output`. `None` if it has no message,
/// since the history names the class already.
pub(crate) fn message_of(exception: &Bound<'_, PyAny>) -> Option<String> {
    let exception = exception.cast::<PyBaseException>().ok()?;
    let (class, message) = (exception.get_type().name().ok()?, exception.str().ok()?);
    let message = message.to_string_lossy();
    (!message.is_empty()).then(|| format!("{class}: {message}"))
}

/// The code with which a `SystemExit` ends the process. Python prints a message, and exits with 1.
fn exit_code(exit: &Bound<'_, PyAny>) -> i64 {
    let code = exit.getattr("code").and_then(|code| code.extract::<Option<i64>>());
    code.map_or(1, |code| code.unwrap_or(0))
}

/// The exception that is ending the interpreter, if the main thread has not caught one.
pub(crate) fn uncaught_exception(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    let sys = import(py, "sys")?;
    // An interactive session, which has a prompt, goes on after an exception.
    if sys.hasattr("ps1")? { Ok(None) } else { sys.getattr_opt("last_value") }
}
