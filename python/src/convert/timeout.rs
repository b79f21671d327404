//! The arguments `blocking` and `timeout` of an acquisition.
//!
//! They follow `threading.Lock.acquire`. The library has only one `Option<Duration>` for both, in
//! which zero means "do not wait" and `None` means "wait forever".

use std::time::Duration;

use pyo3::exceptions::{PyOverflowError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyFloat, PyInt};

use crate::convert::values::Seconds;

/// `threading.TIMEOUT_MAX` in seconds, about 292 years.
const TIMEOUT_MAX: f64 = 9_223_372_036.0;

/// The argument `blocking`: whether to wait for a busy lock.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Blocking {
    Yes,
    No,
}

impl<'py> FromPyObject<'_, 'py> for Blocking {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        match value.extract::<bool>() {
            Ok(true) => Ok(Self::Yes),
            Ok(false) => Ok(Self::No),
            // With `acquire(5)`, filelock waits for 5 s and `threading` waits forever. Either guess
            // would surprise someone, so we accept only a bool.
            Err(error) if error.is_instance_of::<PyTypeError>(value.py()) => {
                Err(PyTypeError::new_err(format!(
                    "blocking must be True or False, not {}: pass a time by name, such as \
                     timeout=5",
                    value.repr()?
                )))
            }
            // This may be the exception that cancels the thread, which must arrive unchanged.
            Err(error) => Err(error),
        }
    }
}

/// The argument `timeout`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Timeout {
    /// The program has passed -1.
    Never,
    After(Duration),
}

impl Timeout {
    /// The timeout as the library takes it.
    pub(super) fn duration(self) -> Option<Duration> {
        match self {
            Self::Never => None,
            Self::After(duration) => Some(duration),
        }
    }
}

impl<'py> FromPyObject<'_, 'py> for Timeout {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        // These two rules are those of `threading`. They apply only to numbers, because comparing a
        // `timedelta` with a float raises.
        if value.is_instance_of::<PyInt>() || value.is_instance_of::<PyFloat>() {
            if value.eq(-1)? {
                return Ok(Self::Never);
            }
            if value.gt(TIMEOUT_MAX)? {
                let message = "the timeout is too large: pass -1 to wait without a limit";
                return Err(PyOverflowError::new_err(message));
            }
        }
        Ok(Self::After(value.extract::<Seconds>()?.into()))
    }
}

/// Combines the arguments of one acquisition into the library's timeout. `lock_timeout` is the
/// option of the lock, which applies if the acquisition blocks and names no timeout itself.
///
/// # Errors
/// The arguments contradict each other.
pub(crate) fn effective_timeout(
    blocking: Blocking,
    timeout: Option<Timeout>,
    lock_timeout: Option<Duration>,
) -> PyResult<Option<Duration>> {
    match (blocking, timeout) {
        (Blocking::Yes, Some(timeout)) => Ok(timeout.duration()),
        (Blocking::Yes, None) => Ok(lock_timeout),
        // -1 is the default of `threading`, so code that passes its arguments on says
        // `acquire(False, -1)`.
        (Blocking::No, None | Some(Timeout::Never)) => Ok(Some(Duration::ZERO)),
        (Blocking::No, Some(Timeout::After(_))) => {
            Err(PyValueError::new_err("blocking=False does not wait, so it cannot have a timeout"))
        }
    }
}
