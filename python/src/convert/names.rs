//! The library's rules for names and keys, for `leaselock/_names.py`.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::convert::errors;

/// How Python, NumPy and pandas print a missing value, beside `None`, which the library knows.
const MISSING_VALUES: &[&str] = &["nan", "NaT", "<NA>"];

/// Escapes these bytes into a part of a name. `leaselock.escape` also takes text.
#[pyfunction]
pub(crate) fn escape(text: &[u8]) -> PyResult<String> {
    leaselock::escape(text).map_err(errors::from_library)
}

/// Extracts a name or a key, with advice for the two things that people pass by mistake.
pub(crate) fn extract(name: &Bound<'_, PyAny>) -> PyResult<String> {
    if name.is_instance_of::<PyString>() {
        return name.extract();
    }
    if name.is_callable() {
        return Err(PyTypeError::new_err(
            "this needs a key or a name, but got a function: as a decorator, write \
             @store.once(\"pay/{order}\") or @store.lock(\"etl/nightly\")",
        ));
    }
    if name.hasattr("__fspath__")? {
        let message =
            "a name is text, and not the path of a file: pass leaselock.escape(str(path))";
        return Err(PyTypeError::new_err(message));
    }
    name.extract()
}

/// Raises `InvalidName` if the key seems to be made from a missing value.
#[pyfunction]
pub(crate) fn refuse_missing_value(key: &str) -> PyResult<()> {
    leaselock::once::check_key(key, MISSING_VALUES).map_err(errors::from_library)
}
