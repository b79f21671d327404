//! Copes with repeated imports of this package.
//!
//! Python can run a package's modules again, as Temporal's sandbox and `importlib.reload` do, and
//! it can run them in several interpreters of one process. The handles and the statics of this
//! crate exist only once, though. So a second import gets what the first one has made, and a second
//! interpreter is refused.

use std::sync::OnceLock;

use pyo3::exceptions::PyImportError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

/// The dict in which the first import leaves its modules and their contents, by name. It is the
/// only Python object that this crate keeps, and it is never dropped.
///
/// `leaselock/__init__.py` and `leaselock/_public_names.py` fill and read it. It lives in a static
/// because a program can delete every module of the package from `sys.modules`.
pub(crate) fn first_import(py: Python<'_>) -> &Py<PyDict> {
    static FIRST_IMPORT: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
    FIRST_IMPORT.get_or_init(py, || PyDict::new(py).unbind())
}

/// Ties the module to the first interpreter that loads it.
///
/// # Errors
/// `ImportError` in any other interpreter. A Python object, such as a class or [`first_import`], must
/// not be used outside the interpreter that made it.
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
