//! Streams of the library as iterators.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use pyo3::exceptions::{PyStopAsyncIteration, PyStopIteration};
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::call::{Call, Reply, reply};
use crate::errors;
use crate::forks::ForkLocal;

/// An iterator for `for` and for `async for`.
#[pyclass(frozen, weakref, module = "leaselock")]
pub(crate) struct Items(ForkLocal<Arc<Mutex<BoxStream<'static, Reply>>>>);

impl Items {
    pub(crate) fn new<T: Send + 'static, R: for<'py> IntoPyObject<'py> + 'static>(
        items: BoxStream<'static, leaselock::Result<T>>,
        convert: fn(Python<'_>, T) -> PyResult<R>,
    ) -> Self {
        let replies = items.map(move |item| {
            reply(item, move |py, item| convert(py, item.map_err(errors::raise)?))
        });
        Self(ForkLocal::new(Arc::new(Mutex::new(replies.boxed()))))
    }

    /// Waits for the next item, or raises `end`.
    fn next(&self, end: fn() -> PyErr) -> PyResult<Call> {
        let items = self.0.get().cloned().ok_or_else(|| errors::forked("the iterator"))?;
        let work = async move { items.lock().await.next().await };
        Ok(Call::raw(work, move |py, item| item.ok_or_else(end)?(py)))
    }
}

#[pymethods]
impl Items {
    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.next(|| PyStopIteration::new_err(()))?.wait(py)
    }

    fn __aiter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __anext__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.next(|| PyStopAsyncIteration::new_err(()))?.coroutine(py)
    }
}
