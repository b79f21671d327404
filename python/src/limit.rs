//! How long an acquisition waits, by the conventions of `threading.Lock.acquire`.

use std::time::Duration;

use pyo3::exceptions::{PyOverflowError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyFloat, PyInt};

use crate::convert::Seconds;

/// `threading.TIMEOUT_MAX` in seconds, about 292 years.
const TIMEOUT_MAX: f64 = 9_223_372_036.0;

/// The argument `blocking`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Blocking(pub(crate) bool);

impl<'py> FromPyObject<'_, 'py> for Blocking {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        match value.extract() {
            Ok(is_blocking) => Ok(Self(is_blocking)),
            // With `acquire(5)`, filelock waits for 5 s and `threading` for ever. Either guess would surprise someone.
            Err(error) if error.is_instance_of::<PyTypeError>(value.py()) => {
                Err(PyTypeError::new_err(format!(
                    "blocking must be True or False, not {}: pass a time by name, such as timeout=5",
                    value.repr()?
                )))
            }
            Err(error) => Err(error),
        }
    }
}

/// The argument `timeout`: a time, or -1 for a wait without a limit, which is `None` here.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeout(pub(crate) Option<Seconds>);

impl<'py> FromPyObject<'_, 'py> for Timeout {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        if value.is_instance_of::<PyInt>() || value.is_instance_of::<PyFloat>() {
            if value.eq(-1)? {
                return Ok(Self(None));
            }
            if value.gt(TIMEOUT_MAX)? {
                let message = "the timeout is too large: pass -1 to wait without a limit";
                return Err(PyOverflowError::new_err(message));
            }
        }
        Ok(Self(Some(value.extract()?)))
    }
}

/// The longest wait of one call, or `None` if it has no limit. `of_lock` applies if the call names no timeout.
///
/// # Errors
/// A call that must not wait has a time to wait for.
pub(crate) fn of_call(
    blocking: Blocking,
    timeout: Option<Timeout>,
    of_lock: Option<Seconds>,
) -> PyResult<Option<Duration>> {
    match (blocking, timeout) {
        (Blocking(true), Some(Timeout(limit))) => Ok(limit.map(|time| time.0)),
        (Blocking(true), None) => Ok(of_lock.map(|time| time.0)),
        (Blocking(false), None | Some(Timeout(None))) => Ok(Some(Duration::ZERO)),
        (Blocking(false), Some(_)) => {
            Err(PyValueError::new_err("blocking=False does not wait, so it cannot have a timeout"))
        }
    }
}
