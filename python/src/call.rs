//! One call of the library, for a thread that waits and for asyncio.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::future::{self, BoxFuture, FutureExt};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::PyCFunction;

use crate::{callbacks, errors, gil, wait};

/// The output of a call. A thread with the GIL converts it for Python.
pub(crate) type Reply = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

pub(crate) fn reply<T: Send + 'static, R: for<'py> IntoPyObject<'py>>(
    output: T,
    convert: impl FnOnce(Python<'_>, T) -> PyResult<R> + Send + 'static,
) -> Reply {
    Box::new(move |py| convert(py, output)?.into_py_any(py))
}

/// A call that has not begun. Native methods that wait return it.
/// `leaselock/_methods.py` replaces each of them with a blocking method and
/// a coroutine.
#[pyclass(frozen, module = "leaselock")]
#[must_use = "a call does nothing until a thread or a coroutine waits for it"]
pub(crate) struct Call(Mutex<Option<BoxFuture<'static, Reply>>>);

impl Call {
    /// Runs `work`, raises its error, or converts its output.
    pub(crate) fn new<T: Send + 'static, R: for<'py> IntoPyObject<'py>>(
        work: impl Future<Output = leaselock::Result<T>> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<R> + Send + 'static,
    ) -> Self {
        Self::raw(work, |py, result| convert(py, result.map_err(errors::raise)?))
    }

    /// Runs `work` and converts whatever it returns.
    pub(crate) fn raw<T: Send + 'static, R: for<'py> IntoPyObject<'py>>(
        work: impl Future<Output = T> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<R> + Send + 'static,
    ) -> Self {
        Self(Mutex::new(Some(work.map(|output| reply(output, convert)).boxed())))
    }

    /// Runs `work`, raises its error, or returns None.
    pub(crate) fn done<T: Send + 'static>(
        work: impl Future<Output = leaselock::Result<T>> + Send + 'static,
    ) -> Self {
        Self::new(work, |py, _| Ok(py.None()))
    }

    /// A coroutine that begins the call when it is awaited.
    pub(crate) fn coroutine(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Ok(py.import("leaselock._asyncio")?.call_method1("awaited", (self,))?.unbind())
    }

    fn begin(&self) -> PyResult<BoxFuture<'static, Reply>> {
        let work = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        work.ok_or_else(|| PyRuntimeError::new_err("this call has already begun"))
    }

    /// Waits on the calling thread, at most `limit`. Returns whether the call has ended. [`wait`](Self::wait)
    /// continues it.
    pub(crate) fn wait_at_most(&self, py: Python<'_>, limit: Duration) -> PyResult<bool> {
        let (has_ended, rest) = match wait::wait_at_most(py, self.begin()?, limit)? {
            Ok(reply) => (true, future::ready(reply).boxed()),
            Err(work) => (false, work),
        };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(rest);
        Ok(has_ended)
    }

    pub(crate) fn cancel(&self) {
        drop(self.begin());
    }
}

#[pymethods]
impl Call {
    /// Waits on the calling thread. Ctrl-C interrupts it.
    pub(crate) fn wait(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        wait::wait(py, self.begin()?)?(py)
    }

    /// Begins the call and returns an `asyncio.Future`. Cancelling that drops
    /// the call.
    fn start(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let event_loop = py.import("asyncio")?.call_method0("get_running_loop")?;
        let future = event_loop.call_method0("create_future")?;
        let (work, cancel) = future::abortable(self.begin()?);
        let done = PyCFunction::new_closure(py, None, None, move |_, _| cancel.abort())?;
        future.call_method1("add_done_callback", (done,))?;
        let (result, event_loop) = (future.clone().unbind(), event_loop.unbind());
        callbacks::spawn(async move {
            let Ok(reply) = work.await else { return };
            gil::attach(|py| {
                let (failed, value) = match reply(py) {
                    Ok(value) => (false, value),
                    Err(error) => (true, error.into_value(py).into_any()),
                };
                // A closed loop refuses it. The value is dropped then, which releases what it holds.
                drop(py.import("leaselock._asyncio").and_then(|own| {
                    let event = (own.getattr("deliver")?, result, failed, value);
                    event_loop.bind(py).call_method1("call_soon_threadsafe", event)
                }));
            });
        });
        Ok(future.unbind())
    }
}
