//! A call of the library that can be waited for by a thread, or awaited in asyncio.
//!
//! Every method that waits exists twice in Python, for example as `release` and `release_async`. We
//! write it once. The native method checks its arguments and returns a [`Call`], and
//! `leaselock/_methods.py` replaces it with two methods that run that call in either way.
//!
//! A call has two halves. The first is a future of the library, which needs no GIL. Its output is a
//! [`Reply`], the second half, which needs the GIL and makes the Python result. If the caller is
//! cancelled between the two, the reply is dropped, and a guard in it releases its lock.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{self, BoxFuture, FutureExt};
use leaselock::Holding;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::PyCFunction;
use tokio::sync::oneshot;

use crate::calls::wait::{self, Waited};
use crate::convert::errors;
use crate::interpreter::caller::Caller;
use crate::interpreter::imports::import;
use crate::interpreter::{callbacks, gil, threads};

/// The output of a future, together with the function that converts it for Python.
pub(super) type Reply = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

pub(super) fn reply<T: Send + 'static, R: for<'py> IntoPyObject<'py>>(
    output: T,
    convert: impl FnOnce(Python<'_>, T) -> PyResult<R> + Send + 'static,
) -> Reply {
    Box::new(move |py| convert(py, output)?.into_py_any(py))
}

/// A call that has not begun. It runs once, by `wait` or by `start`.
#[pyclass(frozen, module = "leaselock")]
#[must_use = "a call does nothing until a thread or a coroutine waits for it"]
pub(crate) struct Call {
    /// `None` while somebody runs the call, and afterwards.
    work: Mutex<Option<BoxFuture<'static, Reply>>>,
    /// Who has made the call, and what that caller holds. `None` once the call has begun.
    holder: Mutex<Option<(Caller, Holding)>>,
    /// Set by `start`. It closes when the work has been dropped, or its result has been passed to
    /// the event loop.
    ended: Mutex<Option<oneshot::Receiver<()>>>,
}

impl Call {
    /// A call that raises the error of `work`, or returns what `convert` makes of its value.
    pub(crate) fn new<T: Send + 'static, R: for<'py> IntoPyObject<'py>>(
        work: impl Future<Output = leaselock::Result<T>> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<R> + Send + 'static,
    ) -> Self {
        Self::map_output(work, |py, result| convert(py, result.map_err(errors::from_library)?))
    }

    /// A call that passes the whole output of `work` to `convert`, even if that is an error.
    pub(crate) fn map_output<T: Send + 'static, R: for<'py> IntoPyObject<'py>>(
        work: impl Future<Output = T> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<R> + Send + 'static,
    ) -> Self {
        let work = work.map(|output| reply(output, convert)).boxed();
        Self { work: Mutex::new(Some(work)), holder: Mutex::default(), ended: Mutex::default() }
    }

    /// Tells the library which locks `caller` holds while this call waits.
    pub(crate) fn made_by(self, caller: Caller, holding: Holding) -> Self {
        Self { holder: Mutex::new(Some((caller, holding))), ..self }
    }

    /// A call that raises the error of `work`, or returns `None`.
    pub(crate) fn returning_none<T: Send + 'static>(
        work: impl Future<Output = leaselock::Result<T>> + Send + 'static,
    ) -> Self {
        Self::new(work, |py, _| Ok(py.None()))
    }

    /// A call that only raises `error`.
    pub(crate) fn raising(error: PyErr) -> Self {
        Self::map_output(future::ready(()), |_, ()| Err::<(), _>(error))
    }

    /// A Python coroutine that begins the call when it is awaited.
    pub(crate) fn into_coroutine(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Ok(callbacks::await_call(py)?.call1((self,))?.unbind())
    }

    /// Runs the call on this thread for at most `timeout`, and returns whether it has finished.
    /// Either way, the caller must go on with [`wait`](Self::wait) or [`cancel`](Self::cancel).
    ///
    /// # Errors
    /// The exception that interrupts the wait. It cancels the call.
    pub(crate) fn run_for(&self, py: Python<'_>, timeout: Duration) -> PyResult<bool> {
        match wait::wait_at_most(py, self.take_work(None)?, timeout)? {
            Waited::Finished(reply) => {
                *self.lock() = Some(future::ready(reply).boxed());
                Ok(true)
            }
            Waited::TimedOut(work) => {
                *self.lock() = Some(work);
                Ok(false)
            }
        }
    }

    /// Drops the future now, although Python may keep this object alive, for example in a
    /// traceback.
    pub(crate) fn cancel(&self) {
        let work = self.lock().take();
        drop(work);
    }

    /// Begins the call. `task` is the one that awaits it, unless its caller blocks.
    fn take_work(&self, task: Option<Caller>) -> PyResult<BoxFuture<'static, Reply>> {
        let work = self.lock().take();
        let work = work.ok_or_else(|| PyRuntimeError::new_err("this call has already begun"))?;

        let holder = self.holder.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some((caller, holding)) = holder else { return Ok(work) };
        // In `create_task(lock.acquire_async())`, the caller may go on and release its locks.
        if task.is_some_and(|task| !caller.encloses(task)) {
            return Ok(work);
        }
        Ok(holding.scope(work).boxed())
    }

    fn lock(&self) -> MutexGuard<'_, Option<BoxFuture<'static, Reply>>> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[pymethods]
impl Call {
    /// Waits on the calling thread. Ctrl-C interrupts it.
    pub(crate) fn wait(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let reply = wait::wait(py, self.take_work(None)?)?;
        reply(py)
    }

    /// Begins the call and returns an `asyncio.Future`. Cancelling that drops
    /// the call.
    fn start(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let event_loop = import(py, "asyncio")?.call_method0("get_running_loop")?;
        let python_future = event_loop.call_method0("create_future")?;

        // asyncio runs this callback also when the future is cancelled. Without it, a cancelled
        // acquisition would go on waiting, and take the lock for nobody.
        let (work, abort_handle) = future::abortable(self.take_work(Some(Caller::current(py)?))?);
        let abort = PyCFunction::new_closure(py, None, None, move |_, _| abort_handle.abort())?;
        python_future.call_method1("add_done_callback", (abort,))?;

        let event_loop = event_loop.unbind();
        let target = python_future.clone().unbind();
        let (is_running, ended) = oneshot::channel();
        *self.ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(ended);
        threads::spawn_on_result_thread(async move {
            if let Ok(reply) = work.await {
                gil::attach(|py| {
                    // This fails if the loop has been closed, and then nobody is left to be told.
                    // The result is dropped, which releases a guard in it.
                    let _ = deliver(event_loop.bind(py), target, reply(py));
                });
            }
            drop(is_running);
        });
        Ok(python_future.unbind())
    }

    /// A call that waits until the work of `start` has ended. The cancellation
    /// of a future reaches the work only a little later, on another thread.
    fn ended(&self) -> Self {
        let ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner).take();
        Self::returning_none(async move {
            if let Some(ended) = ended {
                let _ = ended.await;
            }
            Ok(())
        })
    }
}

/// Asks `event_loop` to complete `python_future`. We cannot do that from here, because the futures
/// of asyncio may only be touched by the thread of their loop.
fn deliver(
    event_loop: &Bound<'_, PyAny>,
    python_future: Py<PyAny>,
    result: PyResult<Py<PyAny>>,
) -> PyResult<()> {
    let py = event_loop.py();
    let has_failed = result.is_err();
    let value = result.unwrap_or_else(|error| error.into_value(py).into_any());

    let complete = callbacks::complete_future(py)?;
    event_loop
        .call_method1("call_soon_threadsafe", (complete, python_future, has_failed, value))?;
    Ok(())
}
