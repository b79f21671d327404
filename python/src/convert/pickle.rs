//! Builds the return value of `__reduce__`, with which Python pickles and copies an object.
//!
//! We never pickle state. A pickle holds the call that made the object, such as
//! `store.lock("x", ttl=30)`, and the process that loads it makes that call again.

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::interpreter::imports::import;

/// What `__reduce__` returns: a function, and the tuple of its arguments.
pub(crate) type Recipe<'py> = (Bound<'py, PyAny>, Bound<'py, PyAny>);

/// A recipe that calls `function(*arguments, **keywords)`.
pub(crate) fn recipe<'py>(
    function: Bound<'py, PyAny>,
    arguments: impl IntoPyObject<'py>,
    keywords: Option<&Bound<'py, PyDict>>,
) -> PyResult<Recipe<'py>> {
    let py = function.py();
    // `__reduce__` has no place for keyword arguments, so we bind them to the function.
    let partial = import(py, "functools")?.call_method("partial", (function,), keywords)?;
    Ok((partial, arguments.into_bound_py_any(py)?))
}
