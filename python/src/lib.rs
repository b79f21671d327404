//! The Python package: a thin layer over the library's public interface.
//!
//! **Invariant.** No thread of the library waits for the GIL. Only the threads in [callbacks] do. A program
//! that keeps the GIL for an hour keeps its leases.

mod break_lease;
mod call;
mod callbacks;
mod convert;
mod credentials;
mod errors;
mod fence;
mod forks;
mod gil;
mod greenlets;
mod guard;
mod held;
mod items;
mod kept;
mod latch;
mod lease;
mod limit;
mod lock;
mod log;
mod once;
mod options;
mod origin;
mod pickle;
mod request;
mod session;
mod shards;
mod store;
mod wait;

use std::sync::atomic::{AtomicI64, Ordering};

use pyo3::exceptions::PyImportError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

/// What the first import of the package has made, by name. The native classes exist once in a process, so a later
/// import has to find the Python modules and classes that belong to them: see `leaselock/__init__.py`.
static FIRST_IMPORT: PyOnceLock<Py<PyDict>> = PyOnceLock::new();

/// The native part of `leaselock`.
#[pymodule]
mod _leaselock {
    #[pymodule_export]
    use crate::{
        call::Call,
        convert::escape,
        fence::{Claimed, Fence, Objects},
        forks::forked,
        guard::Guard,
        items::Items,
        latch::{Barrier, Latch},
        lease::Leased,
        lock::{Election, Lock},
        log::log_to_python,
        once::{NativeOnce, Run},
        options::Polling,
        session::Session,
        shards::{Shard, ShardWorker, Shards},
        store::{Quorum, Store, end, open},
    };

    #[pymodule_init]
    fn init(module: &pyo3::Bound<'_, pyo3::types::PyModule>) -> pyo3::PyResult<()> {
        use pyo3::prelude::*;
        crate::ensure_one_interpreter()?;
        let py = module.py();
        let first_import = crate::FIRST_IMPORT.get_or_init(py, || crate::PyDict::new(py).unbind());
        module.add("first_import", first_import)?;
        module.add("__version__", env!("CARGO_PKG_VERSION"))
    }
}

/// # Errors
/// Another interpreter of this process has loaded the module. Both would share its statics.
fn ensure_one_interpreter() -> PyResult<()> {
    static FIRST: AtomicI64 = AtomicI64::new(-1);
    #[allow(unsafe_code, reason = "PyO3 has no safe function for it")]
    // SAFETY: a thread that initialises a module is attached to its interpreter, as both functions require.
    let present = unsafe { ffi::PyInterpreterState_GetID(ffi::PyInterpreterState_Get()) };
    match FIRST.compare_exchange(-1, present, Ordering::SeqCst, Ordering::SeqCst) {
        Err(first) if first != present => Err(PyImportError::new_err(
            "leaselock cannot be used by several interpreters of one process (sub-interpreters)",
        )),
        _ => Ok(()),
    }
}
