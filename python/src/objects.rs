//! Objects on a store, without a fence.

use std::sync::Arc;

use bytes::Bytes;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::call::Call;
use crate::origin::SharedStore;
use crate::pickle::{self, Recipe};
use crate::{callbacks, convert, errors, gil};

/// Objects on a store. Paths begin where the names of locks begin: below
/// the URL and the prefix of the store. Use the `fence` of a guard to write
/// objects that a lock protects.
#[pyclass(frozen, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Objects(pub(crate) Arc<SharedStore>);

/// The outcome of an update, and the exception of the function that changes the object.
type Updated = (leaselock::Result<Option<Bytes>>, Option<PyErr>);

impl Objects {
    /// Updates an object. The future calls `change` on the thread that polls it.
    fn change(
        &self,
        py: Python<'_>,
        path: String,
        change: Py<PyAny>,
    ) -> PyResult<impl Future<Output = Updated> + use<>> {
        let objects = self.0.live(py)?.objects();
        Ok(async move {
            let mut raised = None;
            let change = |old: Option<&Bytes>| {
                let changed = gil::attach(|py| {
                    let new = change.call1(py, (old.map(|old| PyBytes::new(py, old)),))?;
                    let new = Some(new.bind(py)).filter(|new| !new.is_none());
                    new.map(convert::bytes).transpose()
                });
                // Nothing is written when the interpreter exits.
                changed?.unwrap_or_else(|error| {
                    raised = Some(error);
                    None
                })
            };
            let updated = objects.update(path, change).await;
            (updated, raised)
        })
    }
}

fn updated(py: Python<'_>, (updated, raised): Updated) -> PyResult<Option<Py<PyBytes>>> {
    match raised {
        Some(error) => Err(error),
        None => Ok(updated.map_err(errors::raise)?.map(|now| PyBytes::new(py, &now).unbind())),
    }
}

#[pymethods]
impl Objects {
    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        pickle::recipe(pickle::method(py, &self.0, "objects")?, (), None)
    }

    /// Reads an object. Returns bytes, or None if there is none.
    fn read(&self, py: Python<'_>, path: String) -> PyResult<Call> {
        let objects = self.0.live(py)?.objects();
        Ok(Call::new(async move { objects.read(path).await }, |py, object| {
            Ok(object.map(|object| PyBytes::new(py, object.bytes()).unbind()))
        }))
    }

    /// Creates an object, without a lock. Raises `AlreadyExists` if there is
    /// one.
    fn put_new(&self, path: String, data: &Bound<'_, PyAny>) -> PyResult<Call> {
        let (objects, bytes) = (self.0.live(data.py())?.objects(), convert::bytes(data)?);
        Ok(Call::done(async move { objects.put_new(path, bytes).await }))
    }

    /// Changes an object without a lock. Calls `change` with its content, bytes
    /// or None, and writes the bytes that it returns. If another process has
    /// written in between, it calls `change` again. None writes nothing.
    /// Returns what was written. Raises `Conflict` if other writers are always
    /// faster.
    ///
    /// Do not mix this with writes under a fence.
    fn update(&self, py: Python<'_>, path: String, change: Py<PyAny>) -> PyResult<Py<PyAny>> {
        Call::raw(self.change(py, path, change)?, updated).wait(py)
    }

    /// `update` as a coroutine. It calls `change`, an ordinary function, on
    /// another thread.
    fn update_async(&self, py: Python<'_>, path: String, change: Py<PyAny>) -> PyResult<Py<PyAny>> {
        let work = callbacks::on_own_thread(self.change(py, path, change)?);
        let convert = |py: Python<'_>, output: Option<Updated>| {
            updated(py, output.ok_or_else(|| errors::ended("the interpreter"))?)
        };
        Call::raw(work, convert).coroutine(py)
    }
}
