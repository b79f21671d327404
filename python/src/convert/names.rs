//! The library's rules for names and keys, for `leaselock/_names.py`.

use pyo3::prelude::*;

use crate::convert::errors;

/// How Python, NumPy and pandas print a missing value, beside `None`, which the library knows.
const MISSING_VALUES: &[&str] = &["nan", "NaT", "<NA>"];

/// Escapes these bytes into a part of a name. `leaselock.escape` also takes text.
#[pyfunction]
pub(crate) fn escape(text: &[u8]) -> PyResult<String> {
    leaselock::escape(text).map_err(errors::from_library)
}

/// Raises `InvalidName` if the key seems to be made from a missing value.
#[pyfunction]
pub(crate) fn refuse_missing_value(key: &str) -> PyResult<()> {
    leaselock::once::check_key(key, MISSING_VALUES).map_err(errors::from_library)
}
