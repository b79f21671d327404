//! Finds Python modules, and copes with repeated imports of this package.
//!
//! Python can run a package's modules again, as Temporal's sandbox and `importlib.reload` do, and
//! it can run them in several interpreters of one process. The native classes and the statics of
//! this crate exist only once, though. So a second import gets what the first one has made, and a
//! second interpreter is refused.

use std::sync::OnceLock;

use pyo3::exceptions::PyImportError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

use crate::interpreter::thread_exit;

/// The dict in which the first import leaves its Python modules and classes, by name.
///
/// `leaselock/__init__.py` and `leaselock/_reload.py` fill and read it. It lives in a static
/// because a program can delete every module of the package from `sys.modules`.
pub(crate) fn first_import(py: Python<'_>) -> &Py<PyDict> {
    static FIRST_IMPORT: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
    FIRST_IMPORT.get_or_init(py, || PyDict::new(py).unbind())
}

/// Ties the module to the first interpreter that loads it.
///
/// # Errors
/// `ImportError` in any other interpreter. Our statics hold Python objects, and an object must not
/// be used outside the interpreter that made it.
pub(crate) fn ensure_one_interpreter() -> PyResult<()> {
    static FIRST_INTERPRETER: OnceLock<i64> = OnceLock::new();

    #[allow(unsafe_code, reason = "PyO3 has no safe function for it")]
    // SAFETY: a thread that initialises a module is attached to its interpreter, as both functions
    // require.
    let current = unsafe { ffi::PyInterpreterState_GetID(ffi::PyInterpreterState_Get()) };

    let first = *FIRST_INTERPRETER.get_or_init(|| current);
    if first != current {
        return Err(PyImportError::new_err(
            "leaselock cannot be used by several interpreters of one process (sub-interpreters)",
        ));
    }
    Ok(())
}

/// Imports `module`. The caller is about to run Python code, so this also keeps the current thread
/// from crashing an interpreter that exits meanwhile: see [`thread_exit`].
pub(crate) fn import<'py>(py: Python<'py>, module: &str) -> PyResult<Bound<'py, PyModule>> {
    thread_exit::protect_current_thread();
    py.import(module)
}

/// Returns `module.name` if the program has already imported `module`.
///
/// A program that has not imported gevent or NumPy does not use it, and importing it just to ask
/// would take longer than an acquisition.
pub(crate) fn get_if_imported<'py>(
    py: Python<'py>,
    module: &str,
    name: &str,
) -> PyResult<Option<Bound<'py, PyAny>>> {
    // This is not always a dict: Temporal's sandbox puts a mapping of its own there.
    static MODULES: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

    thread_exit::protect_current_thread();
    let module = MODULES.import(py, "sys", "modules")?.call_method1("get", (module,))?;
    if module.is_none() { Ok(None) } else { module.getattr_opt(name) }
}

/// Calls `module.name()` if the program has already imported `module`. Python's `None` also becomes
/// `None`.
pub(super) fn call_if_imported<'py>(
    py: Python<'py>,
    module: &str,
    name: &str,
) -> PyResult<Option<Bound<'py, PyAny>>> {
    let Some(function) = get_if_imported(py, module, name)? else { return Ok(None) };
    let result = function.call0()?;
    Ok(if result.is_none() { None } else { Some(result) })
}
