//! The class `Objects`, which reads and writes the program's own objects without a lock.
//!
//! `update` differs from other calls, because its future calls the program's function. That
//! function can block, or wait for a lock itself. On the thread that serves all coroutines, it
//! would hold up every one of them, so `update_async` polls the future on a thread of its own.

use std::sync::Arc;

use bytes::Bytes;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::calls::call::Call;
use crate::classes::declarations::store_method;
use crate::convert::pickle::{self, Recipe};
use crate::convert::{errors, values};
use crate::interpreter::{gil, threads};
use crate::state::shared_store::SharedStore;

/// Reads and writes your own objects (files) in a store. `Store.objects`
/// makes it. Paths are relative to the store's URL and prefix, like the
/// names of locks. To write objects that a lock protects, use `Guard.fence`
/// instead.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Objects {
    store: Arc<SharedStore>,
}

impl Objects {
    pub(super) fn new(store: Arc<SharedStore>) -> Self {
        Self { store }
    }

    pub(super) fn store(&self) -> &Arc<SharedStore> {
        &self.store
    }

    /// The future of a read-modify-write. It calls `change` on the thread that polls it.
    fn update_future(
        &self,
        py: Python<'_>,
        path: String,
        change: Py<PyAny>,
    ) -> PyResult<impl Future<Output = UpdateOutcome> + use<>> {
        let objects = self.store.get_or_reopen(py)?.objects();
        Ok(async move {
            // The library's callback cannot fail. So we tell it to write nothing, which ends the
            // update, and keep the exception for later.
            let mut exception = None;
            let mut callback = |old: Option<&Bytes>| {
                match gil::attach(|py| call_change(py, &change, old)) {
                    Some(Ok(new)) => new,
                    Some(Err(error)) => {
                        exception = Some(error);
                        None
                    }
                    // The interpreter is exiting, so the function cannot be asked.
                    None => None,
                }
            };

            let written = objects.update(path, |old| Ok(callback(old))).await;
            match exception {
                Some(exception) => UpdateOutcome::Raised(exception),
                None => UpdateOutcome::Finished(written),
            }
        })
    }
}

/// Calls the program's function with the `old` content. Returns `None` if nothing is to be written.
fn call_change(py: Python<'_>, change: &Py<PyAny>, old: Option<&Bytes>) -> PyResult<Option<Bytes>> {
    let old = old.map(|old| PyBytes::new(py, old));
    let new = change.bind(py).call1((old,))?;
    if new.is_none() { Ok(None) } else { values::to_bytes(&new).map(Some) }
}

enum UpdateOutcome {
    /// The library's result: what was written, if anything.
    Finished(leaselock::Result<Option<Bytes>>),
    /// The program's function has raised this exception.
    Raised(PyErr),
}

impl UpdateOutcome {
    fn into_python(self, py: Python<'_>) -> PyResult<Option<Py<PyBytes>>> {
        match self {
            Self::Finished(Ok(written)) => Ok(written.map(|new| PyBytes::new(py, &new).unbind())),
            Self::Finished(Err(error)) => Err(errors::from_library(error)),
            Self::Raised(exception) => Err(exception),
        }
    }
}

#[pymethods]
impl Objects {
    /// Reads an object. Returns bytes, or None if there is none.
    fn read(&self, py: Python<'_>, path: String) -> PyResult<Call> {
        let objects = self.store.get_or_reopen(py)?.objects();
        Ok(Call::new(async move { objects.read(path).await }, |py, object| {
            Ok(object.map(|object| PyBytes::new(py, object.bytes()).unbind()))
        }))
    }

    /// Creates an object, without a lock. Raises `AlreadyExists` if there is
    /// one.
    fn put_new(&self, path: String, data: &Bound<'_, PyAny>) -> PyResult<Call> {
        let objects = self.store.get_or_reopen(data.py())?.objects();
        let bytes = values::to_bytes(data)?;
        Ok(Call::returning_none(async move { objects.put_new(path, bytes).await }))
    }

    /// Changes an object safely without a lock. It calls `change` with the
    /// content (bytes, or None if there is no object), and writes the bytes
    /// that `change` returns. If another process has written in between, it
    /// starts again, so `change` may be called several times. If `change`
    /// returns None, nothing is written.
    ///
    /// Returns what was written. Raises `Conflict` if other processes keep
    /// changing the object before this call can write it. After `Unconfirmed`
    /// the change may have been applied, so do not repeat it blindly: a counter
    /// could count twice. Do not use this method on objects that are also
    /// written through a `Fence`.
    fn update(&self, py: Python<'_>, path: String, change: Py<PyAny>) -> PyResult<Py<PyAny>> {
        let work = self.update_future(py, path, change)?;
        Call::map_output(work, |py, outcome| outcome.into_python(py)).wait(py)
    }

    /// `update` as a coroutine. It calls `change`, an ordinary function, on
    /// another thread.
    fn update_async(&self, py: Python<'_>, path: String, change: Py<PyAny>) -> PyResult<Py<PyAny>> {
        let work = threads::on_own_thread(self.update_future(py, path, change)?);
        let call = Call::map_output(work, |py, outcome| match outcome {
            Some(outcome) => outcome.into_python(py),
            // The thread could not start, or has ended without an outcome.
            None => Err(errors::named("Lost", "the interpreter ends")),
        });
        call.into_coroutine(py)
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        pickle::recipe(store_method(py, &self.store, "objects")?, (), None)
    }
}
