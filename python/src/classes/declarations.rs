//! Declares the classes `Store` and `Quorum`, whose methods are in `store.rs` and `quorum.rs`.
//!
//! Those methods make locks, keys and the rest. Each of these in turn is pickled as a call of
//! such a method, for which it has to make a `Store` or a `Quorum`. With the two structs declared
//! here, it can do so without depending on the file that depends on it.

use std::sync::Arc;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::state::shared_store::SharedStore;

/// A store of locks: a prefix in a bucket, or a directory. It works in
/// threads, in asyncio and in forked children.
#[pyclass(frozen, module = "leaselock", weakref)]
#[derive(Debug)]
pub(crate) struct Store {
    pub(super) shared: Arc<SharedStore>,
}

/// Keeps each lock in several independent stores, so that the lock still
/// works when one store is down. Pass an odd number of stores, usually
/// three. The lock is yours as long as you hold it in a majority of them.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Quorum {
    pub(super) stores: Vec<Arc<SharedStore>>,
}

/// The bound method `name` of a Python `Store`, for a pickle.
pub(super) fn store_method<'py>(
    py: Python<'py>,
    store: &Arc<SharedStore>,
    name: &str,
) -> PyResult<Bound<'py, PyAny>> {
    Store { shared: Arc::clone(store) }.into_bound_py_any(py)?.getattr(name)
}

/// The bound method `name` of a Python `Quorum`, for a pickle.
pub(super) fn quorum_method<'py>(
    py: Python<'py>,
    stores: &[Arc<SharedStore>],
    name: &str,
) -> PyResult<Bound<'py, PyAny>> {
    Quorum { stores: stores.to_vec() }.into_bound_py_any(py)?.getattr(name)
}
