//! Handles repeated imports of this package.
//!
//! Python can re-execute a package's modules, as Temporal's sandbox and `importlib.reload` do, and
//! can run them in several interpreters in one process. This crate's handles and statics exist only
//! once, though. A second import therefore reuses what the first one created, and a second
//! interpreter is rejected.

use std::sync::OnceLock;

use pyo3::exceptions::PyImportError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

/// Returns the dict in which the first import saves its modules and their contents, by name.
///
/// This is the only Python object that the crate keeps, and it's never dropped.
/// `leaselock/__init__.py` and `leaselock/_public_names.py` fill and read it. It lives in a static
/// because a program can delete all of the package's modules from `sys.modules`.
pub(crate) fn first_import(py: Python<'_>) -> &Py<PyDict> {
    static FIRST_IMPORT: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
    FIRST_IMPORT.get_or_init(py, || PyDict::new(py).unbind())
}

/// Ties the module to the first interpreter that loads it.
///
/// # Errors
/// Returns `ImportError` in any other interpreter. A Python object, such as a class or
/// [`first_import`], must not be used outside the interpreter that created it.
pub(crate) fn ensure_one_interpreter() -> PyResult<()> {
    static FIRST_INTERPRETER: OnceLock<i64> = OnceLock::new();

    #[allow(unsafe_code, reason = "PyO3 has no safe function for it")]
    // SAFETY: a thread that initialises a module is attached to its interpreter, as both functions
    // require.
    let current = unsafe { ffi::PyInterpreterState_GetID(ffi::PyInterpreterState_Get()) };

    let first = *FIRST_INTERPRETER.get_or_init(|| current);
    if first != current {
        return Err(PyImportError::new_err(
            "leaselock cannot be used by several interpreters in one process (sub-interpreters)",
        ));
    }
    Ok(())
}
