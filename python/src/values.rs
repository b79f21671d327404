//! Plain values passed between Python and the library.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leaselock::Payload;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use serde::Serialize;

/// The items of a `dict[str, str]`.
pub(crate) type Pairs = Vec<(String, String)>;

/// A duration that `leaselock/_arguments.py` has validated and passed as a float.
#[derive(Clone, Copy)]
pub(crate) struct Seconds(Duration);

impl Seconds {
    /// Converts a time that Python has passed as Unix time.
    pub(crate) fn since_epoch(self) -> SystemTime {
        UNIX_EPOCH + self.0
    }
}

impl From<Seconds> for Duration {
    fn from(Seconds(duration): Seconds) -> Self {
        duration
    }
}

impl<'py> FromPyObject<'_, 'py> for Seconds {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        // Round to microseconds, like `timedelta`, so that the float 0.1 is exactly 100 ms.
        let microseconds = (value.extract::<f64>()? * 1e6).round();
        Ok(Self(Duration::from_micros(microseconds as u64)))
    }
}

/// A lease's payload, which Python passes as JSON text.
#[derive(Clone)]
pub(crate) struct JsonPayload(pub(crate) Payload);

impl<'py> FromPyObject<'_, 'py> for JsonPayload {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let payload = Payload::from_json_str(&value.extract::<String>()?);
        payload.map(Self).map_err(|error| PyValueError::new_err(error.to_string()))
    }
}

/// Serializes a library report, with the same keys that the CLI prints with `--json`.
pub(crate) fn to_json(value: impl Serialize) -> String {
    serde_json::to_string(&value).expect("the library's reports are plain data")
}

/// Quotes a name the way the library's own messages do.
#[pyfunction]
pub(crate) fn quoted(name: &str) -> String {
    printable(&format!("{name:?}"))
}

/// Makes stored text safe to show in a message.
#[pyfunction]
pub(crate) fn printable(text: &str) -> String {
    leaselock::text::printable(text)
}
