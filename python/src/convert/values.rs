//! Converts times, JSON values and bytes.
//!
//! A conversion can run the program's code, such as a `__float__` method, and any Python code can
//! raise `KeyboardInterrupt` or the exception with which another thread cancels this one. So we
//! reword only a `TypeError`, and pass every other exception on unchanged.

use std::time::Duration;

use bytes::Bytes;
use leaselock::Payload;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat};
use serde::Serialize;

use crate::interpreter::imports::{get_if_imported, import};

/// About 31,000 years. It is a round number that fits into a `u64`.
const MAX_MICROSECONDS: f64 = 1e18;

/// An argument that is a duration: a number of seconds, or a `datetime.timedelta`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seconds(Duration);

impl From<Seconds> for Duration {
    fn from(Seconds(duration): Seconds) -> Self {
        duration
    }
}

impl<'py> FromPyObject<'_, 'py> for Seconds {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        // A bool is a number to Python, so `timeout=True` would silently mean one second.
        if value.is_instance_of::<PyBool>() {
            return Err(PyTypeError::new_err(
                "expected seconds, not a bool: use blocking=False or try_acquire() to avoid \
                 waiting",
            ));
        }

        let seconds = match value.getattr_opt("total_seconds")? {
            Some(total_seconds) => total_seconds.call0()?.extract(),
            None => value.extract(),
        };
        let seconds: f64 = seconds.map_err(|error| {
            reword_type_error(error, "a number of seconds or a timedelta", &value)
        })?;

        // We round to microseconds, as `timedelta` does, so that the float 0.1 is exactly 100 ms.
        let microseconds = (seconds * 1e6).round();
        // The cast below would silently turn a negative number or NaN into zero.
        if !(0.0..MAX_MICROSECONDS).contains(&microseconds) {
            let message = format!("a time of {seconds} s is negative, infinite or not a number");
            return Err(PyValueError::new_err(message));
        }
        Ok(Self(Duration::from_micros(microseconds as u64)))
    }
}

/// An argument that JSON can represent, to be published as the payload of a lease.
#[derive(Clone, Debug)]
pub(crate) struct Json(Payload);

impl From<Json> for Payload {
    fn from(Json(payload): Json) -> Self {
        payload
    }
}

impl<'py> FromPyObject<'_, 'py> for Json {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let payload = Payload::from_json_str(&to_json(&value)?);
        payload.map(Self).map_err(|error| PyValueError::new_err(error.to_string()))
    }
}

/// Calls `json.dumps`.
///
/// # Errors
/// JSON cannot represent the value.
pub(crate) fn to_json(value: &Bound<'_, PyAny>) -> PyResult<String> {
    // By default, Python writes `NaN` and `Infinity`, which are not JSON.
    let keywords = PyDict::new(value.py());
    keywords.set_item("allow_nan", false)?;
    // The text is stored as it is, and escapes would make it up to three times as long.
    keywords.set_item("ensure_ascii", false)?;
    keywords.set_item("default", wrap_pyfunction!(plain_scalar, value.py())?)?;

    let dumps = import(value.py(), "json")?.getattr("dumps")?;
    dumps.call((value,), Some(&keywords))?.extract()
}

/// Turns a bool or a number of NumPy, such as the sum of a column, into that of Python.
/// `json.dumps` calls this for each value that it does not know.
#[pyfunction]
fn plain_scalar<'py>(value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    if let Some(scalar_class) = get_if_imported(value.py(), "numpy", "generic")?
        && value.is_instance(&scalar_class)?
    {
        // By its class, a `timedelta64` is an integer too, but it would lose its unit.
        match value.getattr("dtype")?.getattr("kind")?.extract()? {
            'b' | 'i' | 'u' => return value.call_method0("item"),
            // `item` would leave a `longdouble` as it is.
            'f' => return Ok(PyFloat::new(value.py(), value.extract()?).into_any()),
            _ => {}
        }
    }
    let class = value.get_type().name()?;
    Err(PyTypeError::new_err(format!("Object of type {class} is not JSON serializable")))
}

/// Calls `json.loads`.
pub(crate) fn from_json(py: Python<'_>, json: &str) -> PyResult<Py<PyAny>> {
    Ok(import(py, "json")?.call_method1("loads", (json,))?.unbind())
}

/// Turns a value of the library into dicts and lists. It goes by way of JSON, so the keys are those
/// that the command prints with `--json`.
pub(crate) fn to_python(py: Python<'_>, value: impl Serialize) -> PyResult<Py<PyAny>> {
    let json =
        serde_json::to_string(&value).map_err(|error| PyValueError::new_err(error.to_string()))?;
    from_json(py, &json)
}

/// Copies the content of `bytes`, or of any other buffer such as a `bytearray`.
pub(crate) fn to_bytes(value: &Bound<'_, PyAny>) -> PyResult<Bytes> {
    if let Ok(bytes) = value.cast::<PyBytes>() {
        return Ok(Bytes::copy_from_slice(bytes.as_bytes()));
    }

    // `memoryview` accepts only buffers. `bytes(value)` would also turn the number 5 into five
    // zeros, and accept a list.
    let memoryview = import(value.py(), "builtins")?.getattr("memoryview")?;
    let copy = memoryview
        .call1((value,))
        .and_then(|view| view.call_method0("tobytes"))
        .map_err(|error| reword_type_error(error, "bytes", value))?;
    Ok(Bytes::copy_from_slice(copy.cast::<PyBytes>()?.as_bytes()))
}

/// Replaces a `TypeError` with one that says what was `expected` instead of `value`.
fn reword_type_error(error: PyErr, expected: &str, value: &Bound<'_, PyAny>) -> PyErr {
    // Any other exception may be a cancellation, which Python does not raise a second time.
    if !error.is_instance_of::<PyTypeError>(value.py()) {
        return error;
    }

    let found = match value.get_type().name() {
        Ok(name) => name.to_string(),
        Err(_) => "another type".to_owned(),
    };
    PyTypeError::new_err(format!("expected {expected}, not {found}"))
}
