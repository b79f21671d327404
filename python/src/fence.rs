//! Objects on a store, with and without a fence.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use leaselock::fencing;
use object_store::{Attribute, Attributes};
use pyo3::exceptions::{PyRuntimeError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tokio::sync::Mutex;

use crate::call::Call;
use crate::forks::ForkLocal;
use crate::origin::SharedStore;
use crate::pickle::{self, Recipe};
use crate::{callbacks, convert, errors, gil};

const HEADERS: [(&str, Attribute); 5] = [
    ("Cache-Control", Attribute::CacheControl),
    ("Content-Disposition", Attribute::ContentDisposition),
    ("Content-Encoding", Attribute::ContentEncoding),
    ("Content-Language", Attribute::ContentLanguage),
    ("Content-Type", Attribute::ContentType),
];

/// # Errors
/// Objects do not have such a header.
pub(crate) fn attributes(
    headers: BTreeMap<String, String>,
    metadata: BTreeMap<String, String>,
) -> PyResult<Attributes> {
    let mut attributes = Attributes::new();
    for (name, value) in headers {
        let header = HEADERS.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(&name));
        let (_, attribute) = header.ok_or_else(|| {
            let known = HEADERS.map(|(name, _)| name).join(", ");
            let message =
                format!("objects have no header {name:?}, but {known}; use metadata for others");
            PyValueError::new_err(message)
        })?;
        attributes.insert(attribute, value.into());
    }
    for (name, value) in metadata {
        attributes.insert(Attribute::Metadata(name.into()), value.into());
    }
    Ok(attributes)
}

/// Writes objects with the token of a guard. The store then refuses late
/// writes of earlier holders.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Fence(pub(crate) ForkLocal<fencing::Fence>);

impl Fence {
    fn fence(&self) -> PyResult<fencing::Fence> {
        self.0.get().cloned().ok_or_else(|| errors::forked("the fence"))
    }
}

/// Why `what` cannot be pickled, and what to do instead.
fn unpicklable(what: &str) -> PyErr {
    PyTypeError::new_err(format!(
        "{what} belongs to its process: let the tasks return their data and write it here, pass guard.token \
         to them, or get a lease and a fence in each process"
    ))
}

#[pymethods]
impl Fence {
    fn __reduce__(_slf: &Bound<'_, Self>) -> PyResult<()> {
        Err(unpicklable("a fence"))
    }

    /// The token that is written.
    #[getter]
    fn token(&self) -> PyResult<u64> {
        Ok(self.fence()?.token().get())
    }

    /// Creates an object. Raises `AlreadyExists` if there is one.
    fn put_new(&self, path: String, data: &Bound<'_, PyAny>) -> PyResult<Call> {
        let (fence, bytes) = (self.fence()?, convert::bytes(data)?);
        Ok(Call::done(async move { fence.put_new(path, bytes).await }))
    }

    /// Writes an object, and replaces what earlier holders have written. Raises
    /// `Fenced` if a later holder has written.
    fn put_fenced(&self, path: String, data: &Bound<'_, PyAny>) -> PyResult<Call> {
        let (fence, bytes) = (self.fence()?, convert::bytes(data)?);
        Ok(Call::done(async move { fence.put_fenced(path, bytes).await }))
    }

    /// Claims an object for this holder, and returns a `Claimed`. The store
    /// then refuses writes of earlier holders.
    fn claim(&self, path: String) -> PyResult<Call> {
        let fence = self.fence()?;
        Ok(Call::new(async move { fence.claim(path).await }, |_, claimed| {
            Ok(Claimed {
                path: claimed.path().to_string(),
                token: claimed.token().get(),
                claimed: ForkLocal::new(Arc::new(Mutex::new(claimed))),
            })
        }))
    }
}

/// An object that was claimed, with its content at that time.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Claimed {
    /// The path of the object.
    #[pyo3(get)]
    path: String,
    /// The token that claimed it.
    #[pyo3(get)]
    token: u64,
    /// Locked during a write.
    claimed: ForkLocal<Arc<Mutex<fencing::Claimed>>>,
}

impl Claimed {
    fn claimed(&self) -> PyResult<&Arc<Mutex<fencing::Claimed>>> {
        self.claimed.get().ok_or_else(|| errors::forked("the claimed object"))
    }
}

#[pymethods]
impl Claimed {
    fn __reduce__(&self) -> PyResult<()> {
        Err(unpicklable(&format!("the claim of {}", self.path)))
    }

    /// The content: bytes, or None before the first write. Raises
    /// `RuntimeError` during a write.
    #[getter]
    fn data<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let claimed = self.claimed()?.try_lock().map_err(|_| {
            PyRuntimeError::new_err(format!("{} is being written: try again", self.path))
        })?;
        Ok(claimed.bytes().map(|bytes| PyBytes::new(py, bytes)))
    }

    /// Replaces the content. Raises `Fenced` if a later holder has claimed the
    /// object.
    fn put(&self, data: &Bound<'_, PyAny>) -> PyResult<Call> {
        let (claimed, bytes) = (Arc::clone(self.claimed()?), convert::bytes(data)?);
        Ok(Call::done(async move { claimed.lock().await.put(bytes).await }))
    }
}

/// Objects on a store. Paths begin where the names of locks begin: below
/// the URL and the prefix of the store. Use the `fence` of a guard to write
/// objects that a lock protects.
#[pyclass(frozen, weakref, module = "leaselock")]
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
            updated(py, output.ok_or_else(|| errors::exception("Lost", "the interpreter ends"))?)
        };
        Call::raw(work, convert).coroutine(py)
    }
}
