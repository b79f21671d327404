//! Handles for writing under the fencing token of a guard or run.

use std::sync::Arc;

use bytes::Bytes;
use leaselock::fencing::{self, Claimed, Fence, Objects};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::calls::call::Call;
use crate::failure::{Outcome, Result};
use crate::forks::ForkLocal;
use crate::handles::objects::ObjectsHandle;
use crate::values::Pairs;

#[pyclass(frozen)]
pub(crate) struct FenceHandle {
    fence: ForkLocal<Fence>,
}

/// Where a fence writes, followed by the headers and metadata for the objects it creates.
#[derive(FromPyObject)]
pub(crate) struct Destination<'py>(PyRef<'py, ObjectsHandle>, Pairs, Pairs);

impl Destination<'_> {
    pub(super) fn fence(
        self,
        make: impl FnOnce(&Objects) -> Result<Fence>,
    ) -> Outcome<FenceHandle> {
        let Self(handle, headers, metadata) = self;
        Outcome::of(|| {
            let attributes = fencing::attributes(headers, metadata)?;
            let fence = make(handle.objects.get()?)?.attributes(attributes);
            Ok(FenceHandle { fence: ForkLocal::new("the fence", fence) })
        })
    }
}

#[pymethods]
impl FenceHandle {
    #[getter]
    fn token(&self) -> Outcome<u64> {
        Outcome::of(|| Ok(self.fence.get()?.token().get()))
    }

    fn put_new(&self, path: String, data: &[u8]) -> Call {
        let data = Bytes::copy_from_slice(data);
        Call::none(self.fence.run(async |fence| fence.put_new(path, data).await))
    }

    fn put_fenced(&self, path: String, data: &[u8]) -> Call {
        let data = Bytes::copy_from_slice(data);
        Call::none(self.fence.run(async |fence| fence.put_fenced(path, data).await))
    }

    fn claim(&self, path: String) -> Call {
        Call::new(self.fence.run(async |fence| {
            let claimed = fence.claim(path).await?;
            Ok(ClaimedHandle {
                path: claimed.path().to_string(),
                token: claimed.token().get(),
                claimed: ForkLocal::new("the claimed object", Arc::new(Mutex::new(claimed))),
            })
        }))
    }
}

#[pyclass(frozen)]
pub(crate) struct ClaimedHandle {
    #[pyo3(get)]
    path: String,
    #[pyo3(get)]
    token: u64,
    /// Locked during a write, because each write builds on the version that the previous one
    /// produced.
    claimed: ForkLocal<Arc<Mutex<Claimed>>>,
}

#[pymethods]
impl ClaimedHandle {
    #[getter]
    fn data(&self) -> PyResult<Outcome<Option<Vec<u8>>>> {
        let claimed = match self.claimed.get() {
            Ok(claimed) => claimed,
            Err(failure) => return Ok(Outcome::Failure(failure)),
        };
        // We hold the GIL, so waiting for the write would block every Python thread.
        let claimed = claimed.try_lock().map_err(|_| {
            PyRuntimeError::new_err(format!("{} is being written: try again", self.path))
        })?;
        Ok(Outcome::Value(claimed.bytes().map(|bytes| bytes.to_vec())))
    }

    fn put(&self, data: &[u8]) -> Call {
        let data = Bytes::copy_from_slice(data);
        Call::none(self.claimed.run(async |claimed| claimed.lock().await.put(data).await))
    }
}
