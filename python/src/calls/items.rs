//! Presents a stream of the library as a Python iterator. Each step is one [`Call`], so the same
//! object serves `for` and `async for`, and a step can be interrupted like any other wait.
//!
//! The call only fetches an item, and the reader takes it afterwards. A cancellation reaches the
//! call a little late, so an item that the call itself returned could get lost.

use std::sync::{Arc, MutexGuard, PoisonError};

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
    source: ForkLocal<Arc<Source>>,
}

struct Source {
    /// Several threads or tasks can ask for the next item at once. The mutex makes them take turns.
    replies: Mutex<BoxStream<'static, Reply>>,
    /// The item that has been fetched, but not taken yet.
    fetched: std::sync::Mutex<Option<Reply>>,
}

impl Source {
    /// Waits until an item can be taken. Returns false after the last one.
    async fn fetch(self: Arc<Self>) -> bool {
        let mut replies = self.replies.lock().await;
        if self.fetched().is_none() {
            let Some(reply) = replies.next().await else { return false };
            *self.fetched() = Some(reply);
        }
        true
    }

    fn fetched(&self) -> MutexGuard<'_, Option<Reply>> {
        self.fetched.lock().unwrap_or_else(PoisonError::into_inner)
    }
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
        let source = Source { replies: Mutex::new(replies.boxed()), fetched: Default::default() };
        Self { source: ForkLocal::new(Arc::new(source)) }
    }

    fn source(&self) -> PyResult<Arc<Source>> {
        self.source.get().cloned().ok_or_else(|| errors::forked("the iterator"))
    }

    /// A call that fetches the next item. After the last one, it raises what `stop` returns.
    fn fetch(&self, stop: fn() -> PyErr) -> PyResult<Call> {
        let work = self.source()?.fetch();
        Ok(Call::map_output(work, move |_, has_item| if has_item { Ok(()) } else { Err(stop()) }))
    }
}

#[pymethods]
impl Items {
    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        loop {
            self.fetch(|| PyStopIteration::new_err(()))?.wait(py)?;
            if let Some((item,)) = self._take(py)? {
                return Ok(item);
            }
        }
    }

    fn __aiter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    /// The call with which `__anext__` in `leaselock/_asyncio.py` begins.
    fn _fetch(&self) -> PyResult<Call> {
        self.fetch(|| PyStopAsyncIteration::new_err(()))
    }

    /// The fetched item in a tuple, or `None` if another reader has taken it.
    fn _take(&self, py: Python<'_>) -> PyResult<Option<(Py<PyAny>,)>> {
        let reply = self.source()?.fetched().take();
        reply.map(|reply| Ok((reply(py)?,))).transpose()
    }
}
