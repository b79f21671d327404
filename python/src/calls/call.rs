//! [`Call`] wraps a library future so that Python can wait for it, either blocking or
//! asynchronously.
//!
//! A thread calls `wait` in a loop, while an asyncio task calls `watch`. Both then take the
//! `outcome`. An interrupted caller must call `cancel`, even if it already has the outcome. It
//! can't rely on `Drop` to release anything, because the traceback keeps its Python variables
//! alive.
//!
//! ```text
//! Running ──► Finished ──► Cancelled: the outcome is undone, so a guard releases its lock
//!    └───────────────────► Cancelled: the future is dropped
//! ```
//!
//! **Invariant.** No future needs the GIL, so it's safe to wait for a call's mutex while holding
//! the GIL.

use std::mem;
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, TryFutureExt, pending};
use leaselock::Holding;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use serde::Serialize;

use crate::calls::events::{EVENTS, Event, Listener};
use crate::calls::queue::lock;
use crate::failure::Result;
use crate::forks::ForkLocal;
use crate::values::{Seconds, to_json};

/// A library operation that Python can wait for or cancel.
///
/// Dropping a call drops its future, but doesn't undo its outcome.
///
/// A call does nothing until it's waited for. The exception is a release, which can't be called
/// off: it also starts if its call is cancelled or dropped.
#[pyclass(frozen)]
#[must_use = "a call does nothing until Python waits for it"]
pub(crate) struct Call {
    /// Fork-local because a waiting greenlet, unlike a thread, survives in a forked child. There it
    /// must neither continue nor drop the parent's call.
    task: ForkLocal<Arc<Task>>,
}

impl Call {
    /// Creates a call whose outcome is a handle, a bool, bytes or `None`.
    pub(crate) fn new<T: for<'py> IntoPyObject<'py> + Send + 'static>(
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Self {
        Self::with_output(work.map_ok(Output::new))
    }

    /// Creates a call whose outcome is a JSON report. Python parses every string outcome as JSON.
    pub(crate) fn json<T: Serialize + 'static>(
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Self {
        Self::new(work.map_ok(to_json))
    }

    /// Creates a call that discards the value of `work`, so that its outcome is `None`.
    pub(crate) fn none<T: 'static>(work: impl Future<Output = Result<T>> + Send + 'static) -> Self {
        Self::new(work.map_ok(|_| None::<bool>))
    }

    /// Creates a call whose outcome may have to be undone.
    pub(crate) fn with_output(work: impl Future<Output = Result<Output>> + Send + 'static) -> Self {
        let work = work.unwrap_or_else(Output::new);
        let state = Mutex::new(State::Running { work: work.boxed(), listener: None });
        // Start out woken, because nothing can wake a future before its first poll.
        let waker = CallWaker { is_woken: Mutex::new(true), ..CallWaker::default() };
        let task = Task { state, waker: Arc::new(waker) };
        Self { task: ForkLocal::new("this call", Arc::new(task)) }
    }

    /// Tells the library which locks the caller holds while it waits. The call must not have
    /// started yet.
    pub(crate) fn hold_during(&self, holding: Holding) {
        let Ok(task) = self.task.get() else { return };
        if let State::Running { work, .. } = &mut *lock(&task.state) {
            *work = holding.scope(mem::replace(work, pending().boxed())).boxed();
        }
    }
}

#[pymethods]
impl Call {
    /// Polls the future, sleeping at most once and for at most `limit`. Returns whether the call is
    /// over.
    fn wait(&self, py: Python<'_>, limit: Seconds) -> bool {
        let Ok(task) = self.task.get() else { return true };
        py.detach(|| task.wait(limit.into()))
    }

    /// Like `wait`, but keeps the GIL, so no other Python thread can run or fork in the meantime.
    fn wait_with_gil(&self, limit: Seconds) -> bool {
        let Ok(task) = self.task.get() else { return true };
        task.wait(limit.into())
    }

    /// Has `next_event` poll the future from now on, and ends `listener` when the call is over.
    fn watch(&self, listener: u64) {
        // If the call is already over, the listener is dropped on return, which notifies Python.
        let new_listener = Listener(listener);
        let Ok(task) = self.task.get() else { return };
        if let State::Running { listener, .. } = &mut *lock(&task.state) {
            *listener = Some(new_listener);
        }
        task.waker.watched.get_or_init(|| Arc::downgrade(task));
        task.waker.request_poll();
    }

    /// Takes the value or `Failure` of a finished call. The outcome can only be taken once.
    fn outcome(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let task = match self.task.get() {
            Ok(task) => task,
            Err(forked) => return forked.into_py_any(py),
        };
        let value = match &mut *lock(&task.state) {
            State::Finished(output) => output.value.take(),
            State::Running { .. } | State::Cancelled => None,
        };
        value.ok_or_else(|| PyRuntimeError::new_err("this call has no outcome"))?(py)
    }

    /// Synchronously drops the future or undoes the outcome. Safe to call more than once.
    fn cancel(&self) {
        let Ok(task) = self.task.get() else { return };
        let before = mem::replace(&mut *lock(&task.state), State::Cancelled);
        if let State::Finished(output) = before {
            (output.undo)();
        }
    }
}

type MakeValue = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// A future's result, and the action that undoes it.
pub(crate) struct Output {
    /// `None` once Python has taken it.
    value: Option<MakeValue>,
    undo: Box<dyn FnOnce() + Send>,
}

impl Output {
    pub(crate) fn new<T: for<'py> IntoPyObject<'py> + Send + 'static>(value: T) -> Self {
        Self { value: Some(Box::new(move |py| value.into_py_any(py))), undo: Box::new(|| ()) }
    }

    /// Sets `undo` to run if the call is cancelled, in which case the program never gets the value.
    pub(crate) fn undone_by(self, undo: impl FnOnce() + Send + 'static) -> Self {
        Self { undo: Box::new(undo), ..self }
    }
}

struct Task {
    state: Mutex<State>,
    waker: Arc<CallWaker>,
}

/// Leaving `Running` drops the listener, which tells Python that the call is over.
enum State {
    Running { work: BoxFuture<'static, Output>, listener: Option<Listener> },
    Finished(Output),
    Cancelled,
}

impl Task {
    fn wait(&self, limit: Duration) -> bool {
        if !self.poll() {
            self.waker.sleep(limit);
        }
        self.poll()
    }

    /// Polls the future if it has been woken, and returns whether the call is over.
    fn poll(&self) -> bool {
        let mut state = lock(&self.state);
        // If the future panics, the state stays `Cancelled`, so an asyncio task doesn't wait for
        // the call forever.
        *state = match mem::replace(&mut *state, State::Cancelled) {
            State::Running { mut work, listener }
                if mem::take(&mut *lock(&self.waker.is_woken)) =>
            {
                let waker = Waker::from(Arc::clone(&self.waker));
                match work.poll_unpin(&mut Context::from_waker(&waker)) {
                    Poll::Ready(output) => State::Finished(output),
                    Poll::Pending => State::Running { work, listener },
                }
            }
            unchanged => unchanged,
        };
        !matches!(*state, State::Running { .. })
    }
}

/// A call's waker. It doesn't need the GIL, so the library's threads can use it.
#[derive(Default)]
struct CallWaker {
    is_woken: Mutex<bool>,
    changed: Condvar,
    /// Set by `watch`. Weak because the library retains wakers, which must not keep a dropped call
    /// running.
    watched: OnceLock<Weak<Task>>,
}

impl CallWaker {
    fn sleep(&self, limit: Duration) {
        let slept =
            self.changed.wait_timeout_while(lock(&self.is_woken), limit, |is_woken| !*is_woken);
        drop(slept.unwrap_or_else(PoisonError::into_inner));
    }

    /// Asks `next_event` to poll the call, if it is watched.
    fn request_poll(&self) {
        let Some(task) = self.watched.get().cloned() else { return };
        EVENTS.push(Some(Event::Poll(Box::new(move || {
            if let Some(task) = task.upgrade() {
                task.poll();
            }
        }))));
    }
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        let was_set = mem::replace(&mut *lock(&self.is_woken), true);
        if !was_set {
            self.changed.notify_one();
            self.request_poll();
        }
    }
}
