//! All that the native part uses of the package's Python files.
//!
//! Those files import the native part, and not the other way round. The exceptions are here, so that
//! whoever renames a Python function has one place to look. `tests/it/architecture.rs` checks that no
//! other file has one. Before you add to them, see whether the Python caller can pass the value in, or
//! wrap the result.

use pyo3::prelude::*;

use crate::interpreter::imports::{get_if_imported, import};

/// The class of exceptions with this name. Many have two bases, which PyO3 cannot declare.
pub(crate) fn exception_class<'py>(py: Python<'py>, name: &str) -> PyResult<Bound<'py, PyAny>> {
    import(py, "leaselock.errors")?.getattr(name)
}

/// Makes a coroutine of a `Call`, as `asyncio.create_task` requires.
pub(crate) fn await_call(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    import(py, "leaselock._asyncio")?.getattr("await_call")
}

/// Runs in the event loop, and gives the result of a `Call` to its future.
pub(crate) fn complete_future(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    import(py, "leaselock._asyncio")?.getattr("complete_future")
}

/// Makes a plain function of the option `dead_if`, which may be a coroutine function.
pub(crate) fn blocking_check(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    import(py, "leaselock._asyncio")?.getattr("blocking_check")
}

/// Calls a `credential_provider` when the library needs new credentials.
pub(crate) fn fetch_credentials(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    import(py, "leaselock._credentials")?.getattr("fetch")
}

/// Refuses a `credential_provider` that the running pickler cannot pickle.
pub(crate) fn check_picklable(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    import(py, "leaselock._credentials")?.getattr("check_picklable")
}

/// Our own function `open`. A pickler accepts only the very object that the module has.
pub(crate) fn open(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    import(py, "leaselock._leaselock")?.getattr("open")
}

/// The context variable with the runs whose work has called the current code. `with lock` needs it,
/// and reaches the native part without any Python code that could pass it in.
pub(crate) fn enclosing_runs(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    get_if_imported(py, "leaselock._once", "ENCLOSING_RUNS")
}
