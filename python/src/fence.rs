//! Objects that are written with a fencing token.

use std::collections::BTreeMap;
use std::sync::Arc;

use leaselock::fencing;
use object_store::{Attribute, Attributes};
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tokio::sync::Mutex;

use crate::call::Call;
use crate::forks::ForkLocal;
use crate::{convert, errors};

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
#[pyclass(frozen, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Fence(ForkLocal<Arc<fencing::Fence>>);

impl Fence {
    pub(crate) fn new(fence: fencing::Fence) -> Self {
        Self(ForkLocal::new(Arc::new(fence)))
    }

    fn fence(&self) -> PyResult<Arc<fencing::Fence>> {
        self.0.get().cloned().ok_or_else(|| errors::forked("the fence"))
    }
}

#[pymethods]
impl Fence {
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
#[pyclass(frozen, module = "leaselock")]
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
