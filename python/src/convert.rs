//! Conversions between Python's values and the library's.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use leaselock::Payload;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDict};
use serde::Serialize;

/// A time: seconds as a number, or a `datetime.timedelta`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seconds(pub(crate) Duration);

impl<'py> FromPyObject<'_, 'py> for Seconds {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        if value.is_instance_of::<PyBool>() {
            // Python would take True for one second.
            let message = "expected seconds, not a bool: use blocking=False or try_acquire() to avoid waiting";
            return Err(PyTypeError::new_err(message));
        }
        let seconds = match value.getattr_opt("total_seconds")? {
            Some(total_seconds) => total_seconds.call0()?.extract(),
            None => value.extract(),
        };
        let seconds: f64 = seconds
            .map_err(|error| expected("a number of seconds or a timedelta", &value, error))?;

        // Microseconds, as in timedelta: 0.1 is exactly 100 ms.
        let micros = (seconds * 1e6).round();
        if !(0.0..1e18).contains(&micros) {
            let message = format!("a time of {seconds} s is negative, infinite or not a number");
            return Err(PyValueError::new_err(message));
        }
        Ok(Self(Duration::from_micros(micros as u64)))
    }
}

/// A value that JSON can represent.
#[derive(Clone, Debug)]
pub(crate) struct Json(pub(crate) Payload);

impl<'py> FromPyObject<'_, 'py> for Json {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let payload = Payload::from_json_str(&to_json(&value)?);
        payload.map(Self).map_err(|error| PyValueError::new_err(error.to_string()))
    }
}

/// # Errors
/// JSON cannot represent the value. It has no NaN and no infinity.
pub(crate) fn to_json(value: &Bound<'_, PyAny>) -> PyResult<String> {
    let options = PyDict::new(value.py());
    options.set_item("allow_nan", false)?;
    let dumps = value.py().import("json")?.getattr("dumps")?;
    dumps.call((value,), Some(&options))?.extract()
}

pub(crate) fn from_json(py: Python<'_>, json: &str) -> PyResult<Py<PyAny>> {
    Ok(py.import("json")?.call_method1("loads", (json,))?.unbind())
}

/// Any value of the library, by way of JSON.
pub(crate) fn value(py: Python<'_>, value: impl Serialize) -> PyResult<Py<PyAny>> {
    let json = serde_json::to_string(&value);
    from_json(py, &json.map_err(|error| PyValueError::new_err(error.to_string()))?)
}

/// Seconds since 1970.
pub(crate) fn timestamp(at: SystemTime) -> f64 {
    at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// Escapes these bytes into a part of a name. `leaselock.escape` also takes text.
#[pyfunction]
pub(crate) fn escape(text: &[u8]) -> String {
    leaselock::escape(text)
}

/// The content of `bytes`, or of another buffer.
pub(crate) fn bytes(value: &Bound<'_, PyAny>) -> PyResult<Bytes> {
    if let Ok(bytes) = value.cast::<PyBytes>() {
        return Ok(Bytes::copy_from_slice(bytes.as_bytes()));
    }
    // `bytes(value)` would also accept numbers and lists.
    let buffers = value.py().import("builtins")?.getattr("memoryview")?;
    let copy = buffers.call1((value,)).and_then(|buffer| buffer.call_method0("tobytes"));
    let copy = copy.map_err(|error| expected("bytes", value, error))?;
    Ok(Bytes::copy_from_slice(copy.cast::<PyBytes>()?.as_bytes()))
}

/// Words the `TypeError` of a conversion. Any other exception stays as it is, because it may cancel the thread.
fn expected(what: &str, value: &Bound<'_, PyAny>, error: PyErr) -> PyErr {
    if !error.is_instance_of::<PyTypeError>(value.py()) {
        return error;
    }
    let kind = value.get_type().name();
    let kind = kind.map_or_else(|_| "another type".to_owned(), |name| name.to_string());
    PyTypeError::new_err(format!("expected {what}, not {kind}"))
}
