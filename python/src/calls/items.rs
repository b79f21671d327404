//! Presents a stream of the library as a Python iterator. Each step is one [`Call`], so the same
//! object serves `for` and `async for`, and a step can be interrupted like any other wait.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use pyo3::exceptions::{PyStopAsyncIteration, PyStopIteration};
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::calls::call::{Call, Reply, reply};
use crate::convert::errors;
use crate::interpreter::forks::ForkLocal;

/// An iterator for `for` and for `async for`.
#[pyclass(frozen, weakref, module = "leaselock")]
pub(crate) struct Items {
    /// Several threads or tasks can ask for the next item at once. The mutex makes them take turns.
    replies: ForkLocal<Arc<Mutex<BoxStream<'static, Reply>>>>,
}

impl Items {
    /// An error in `items` is raised by its step, and does not end the iterator.
    pub(crate) fn new<T: Send + 'static, R: for<'py> IntoPyObject<'py> + 'static>(
        items: BoxStream<'static, leaselock::Result<T>>,
        convert: fn(Python<'_>, T) -> PyResult<R>,
    ) -> Self {
        let replies = items.map(move |item| {
            reply(item, move |py, item| convert(py, item.map_err(errors::from_library)?))
        });
        Self { replies: ForkLocal::new(Arc::new(Mutex::new(replies.boxed()))) }
    }

    /// A call that returns the next item. After the last one, it raises what `stop` returns.
    fn next_item(&self, stop: fn() -> PyErr) -> PyResult<Call> {
        let replies = self.replies.get().cloned().ok_or_else(|| errors::forked("the iterator"))?;
        let work = async move { replies.lock().await.next().await };
        Ok(Call::map_output(work, move |py, reply| match reply {
            Some(reply) => reply(py),
            None => Err(stop()),
        }))
    }
}

#[pymethods]
impl Items {
    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.next_item(|| PyStopIteration::new_err(()))?.wait(py)
    }

    fn __aiter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __anext__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.next_item(|| PyStopAsyncIteration::new_err(()))?.into_coroutine(py)
    }
}
