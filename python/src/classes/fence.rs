//! The classes `Fence` and `Claimed`, which write objects under the fencing token of a guard.
//!
//! Both belong to the process that holds the lease. A copy in another process would write with the
//! same token, so the store could not tell the two writers apart. They therefore refuse to be
//! pickled, and raise `Forked` in a forked child.

use std::collections::BTreeMap;
use std::sync::Arc;

use leaselock::fencing;
use leaselock::object_store::Attributes;
use pyo3::exceptions::{PyRuntimeError, PyTypeError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tokio::sync::Mutex;

use crate::calls::call::Call;
use crate::classes::objects::Objects;
use crate::convert::{errors, values};
use crate::interpreter::forks::ForkLocal;
use crate::state::shared_store::SharedStore;

/// What the arguments of `Guard.fence` and `Run.fence` ask for.
pub(super) struct Destination {
    pub(super) objects: fencing::Objects,
    pub(super) attributes: Attributes,
}

impl Destination {
    /// Without `objects`, the fence writes to `own_store`.
    ///
    /// # Errors
    /// A header or the metadata is invalid, or the store cannot be opened again after a fork.
    pub(super) fn parse(
        py: Python<'_>,
        own_store: &SharedStore,
        objects: Option<&Objects>,
        headers: Option<BTreeMap<String, String>>,
        metadata: Option<BTreeMap<String, String>>,
    ) -> PyResult<Self> {
        let attributes =
            object_attributes(headers.unwrap_or_default(), metadata.unwrap_or_default())?;
        let store: &SharedStore = match objects {
            Some(objects) => objects.store(),
            None => own_store,
        };
        Ok(Self { objects: store.get_or_reopen(py)?.objects(), attributes })
    }
}

/// Converts the arguments `headers` and `metadata` of `Guard.fence`.
///
/// # Errors
/// Objects have no such header, or HTTP cannot carry a name or a value.
fn object_attributes(
    headers: BTreeMap<String, String>,
    metadata: BTreeMap<String, String>,
) -> PyResult<Attributes> {
    fencing::attributes(headers, metadata).map_err(errors::from_library)
}

/// Says why `what` cannot be pickled, and what to do instead.
fn pickling_error(what: &str) -> PyErr {
    PyTypeError::new_err(format!(
        "{what} belongs to its process: let the tasks return their data and write it here, pass \
         guard.token to them, or get a lease and a fence in each process"
    ))
}

/// Writes objects to a store in a way that is safe against former holders
/// of the lock. `Guard.fence` makes it.
///
/// A process can freeze, lose its lock without noticing, and write when it
/// wakes up. A fence therefore marks each object with the guard's fencing
/// token, a number that grows with each new holder. It refuses to replace
/// an object that is marked with a larger token. An object is protected
/// only if every holder writes it through a fence.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Fence {
    fence: ForkLocal<fencing::Fence>,
}

impl Fence {
    pub(super) fn new(fence: fencing::Fence) -> Self {
        Self { fence: ForkLocal::new(fence) }
    }

    /// # Errors
    /// `Forked` in a forked child.
    fn fence(&self) -> PyResult<fencing::Fence> {
        self.fence.get().cloned().ok_or_else(|| errors::forked("the fence"))
    }
}

#[pymethods]
impl Fence {
    /// The fencing token with which this fence marks the objects that it
    /// writes.
    #[getter]
    fn token(&self) -> PyResult<u64> {
        Ok(self.fence()?.token().get())
    }

    /// Creates an object. Raises `AlreadyExists` if there is one.
    fn put_new(&self, path: String, data: &Bound<'_, PyAny>) -> PyResult<Call> {
        let fence = self.fence()?;
        let bytes = values::to_bytes(data)?;
        Ok(Call::returning_none(async move { fence.put_new(path, bytes).await }))
    }

    /// Writes an object, and replaces whatever you or an earlier holder of the
    /// lock have written there. Raises `Fenced` and writes nothing if a later
    /// holder has already written it. If the new content depends on the old,
    /// use `claim` instead.
    fn put_fenced(&self, path: String, data: &Bound<'_, PyAny>) -> PyResult<Call> {
        let fence = self.fence()?;
        let bytes = values::to_bytes(data)?;
        Ok(Call::returning_none(async move { fence.put_fenced(path, bytes).await }))
    }

    /// Reads an object and marks it with this guard's token, so that earlier
    /// holders can no longer write it. Returns a `Claimed` with its content.
    /// Use `claim` when the new content depends on the old. A former holder
    /// that is still running cannot change the object between your read and
    /// your write.
    fn claim(&self, path: String) -> PyResult<Call> {
        let fence = self.fence()?;
        let work = async move { fence.claim(path).await };
        Ok(Call::new(work, |_, claimed| Ok(Claimed::new(claimed))))
    }

    fn __reduce__(_slf: &Bound<'_, Self>) -> PyResult<()> {
        Err(pickling_error("a fence"))
    }
}

/// An object in the store that your guard has claimed with `Fence.claim`.
/// Read its content from `data`, and change it with `put`. Earlier holders
/// of the lock can no longer write it through their fences.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Claimed {
    /// The path of the object.
    #[pyo3(get)]
    path: String,
    /// The fencing token of the guard that claimed the object.
    #[pyo3(get)]
    token: u64,
    /// Locked during a write, because each write builds on the version from the one before.
    claimed: ForkLocal<Arc<Mutex<fencing::Claimed>>>,
}

impl Claimed {
    fn new(claimed: fencing::Claimed) -> Self {
        Self {
            path: claimed.path().to_string(),
            token: claimed.token().get(),
            claimed: ForkLocal::new(Arc::new(Mutex::new(claimed))),
        }
    }

    /// # Errors
    /// `Forked` in a forked child.
    fn claimed(&self) -> PyResult<&Arc<Mutex<fencing::Claimed>>> {
        self.claimed.get().ok_or_else(|| errors::forked("the claimed object"))
    }
}

#[pymethods]
impl Claimed {
    /// The object's content as bytes, or None if it has never been written.
    /// Raises `RuntimeError` while a `put` is in progress.
    #[getter]
    fn data<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyBytes>>> {
        // We have the GIL, so waiting for the write would stop every thread of the program.
        let claimed = self.claimed()?.try_lock().map_err(|_| {
            PyRuntimeError::new_err(format!("{} is being written: try again", self.path))
        })?;
        Ok(claimed.bytes().map(|bytes| PyBytes::new(py, bytes)))
    }

    /// Replaces the object's content. Raises `Fenced` and writes nothing if a
    /// later holder of the lock has claimed the object since.
    fn put(&self, data: &Bound<'_, PyAny>) -> PyResult<Call> {
        let claimed = Arc::clone(self.claimed()?);
        let bytes = values::to_bytes(data)?;
        Ok(Call::returning_none(async move { claimed.lock().await.put(bytes).await }))
    }

    fn __reduce__(&self) -> PyResult<()> {
        Err(pickling_error(&format!("the claim of {}", self.path)))
    }
}
