//! Pickles of stores and locks. They contain the call that makes the object again.

use std::sync::Arc;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::options::Keywords;
use crate::origin::SharedStore;
use crate::store::Store;

/// What `__reduce__` returns: a function, and its arguments.
pub(crate) type Recipe<'py> = (Bound<'py, PyAny>, Bound<'py, PyAny>);

/// A recipe that calls `function(*arguments, **options)`.
pub(crate) fn recipe<'py>(
    function: Bound<'py, PyAny>,
    arguments: impl IntoPyObject<'py>,
    options: Option<&Keywords<'py>>,
) -> PyResult<Recipe<'py>> {
    let py = function.py();
    let partial = py.import("functools")?.call_method("partial", (function,), options)?;
    Ok((partial, arguments.into_bound_py_any(py)?))
}

pub(crate) fn method<'py>(
    py: Python<'py>,
    store: &Arc<SharedStore>,
    name: &str,
) -> PyResult<Bound<'py, PyAny>> {
    Store(Arc::clone(store)).into_bound_py_any(py)?.getattr(name)
}
