//! Blocks the calling thread or greenlet until a future is ready, in a way that Python can
//! interrupt.
//!
//! An ordinary `block_on` would fail Python programs in three ways:
//!
//! - It would keep the GIL, and so stop all other threads, including the holder of the lock. We
//!   release the GIL while we poll and sleep.
//! - Python runs signal handlers only between bytecodes. That is also where it raises an exception
//!   that another thread has set with `PyThreadState_SetAsyncExc`, which is how Temporal cancels
//!   work. We wake up regularly to let it do both.
//! - Under gevent and eventlet, the holder may be another greenlet of the same thread. There we
//!   sleep through their scheduler, and look at the future in between.
//!
//! An interruption drops the future, or its output. That leaves no lock behind, because the library
//! cleans up after a dropped acquisition, and releases a dropped guard, in the background.

use std::mem;
use std::pin::pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

use crate::convert::errors;
use crate::interpreter::forks::ForkLocal;
use crate::interpreter::greenlets::Greenlet;

/// How often a waiting thread lets Python handle signals and the exceptions of other threads.
const INTERRUPT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The bounds of one sleep of a waiting greenlet.
const MIN_GREENLET_SLEEP: Duration = Duration::from_millis(1);
const MAX_GREENLET_SLEEP: Duration = Duration::from_millis(20);

/// How a wait with a timeout has ended.
pub(super) enum Waited<'a, T> {
    Finished(T),
    /// The caller gets the future back, and can go on waiting for it.
    TimedOut(BoxFuture<'a, T>),
}

/// Waits for `work` on the calling thread or greenlet.
///
/// # Errors
/// The exception that interrupts the wait, such as `KeyboardInterrupt` or `gevent.Timeout`.
/// `Forked` if the waiting greenlet finds itself in a forked child.
pub(crate) fn wait<T: Send>(py: Python<'_>, work: impl Future<Output = T> + Send) -> PyResult<T> {
    match wait_at_most(py, work.boxed(), Duration::MAX)? {
        Waited::Finished(output) => Ok(output),
        Waited::TimedOut(_) => unreachable!("no wait takes 500 billion years"),
    }
}

/// Waits as [`wait`] does, but only for about `timeout`.
pub(super) fn wait_at_most<'a, T: Send>(
    py: Python<'_>,
    mut work: BoxFuture<'a, T>,
    timeout: Duration,
) -> PyResult<Waited<'a, T>> {
    if let Some(greenlet) = Greenlet::current(py)? {
        return wait_in_greenlet(&greenlet, work, timeout);
    }
    Ok(match block_thread(py, &mut work, timeout)? {
        Some(output) => Waited::Finished(output),
        None => Waited::TimedOut(work),
    })
}

/// Polls `work` between sleeps, during which the other greenlets of the thread run.
///
/// The future has to be on the heap. Other threads can have pointers into it, for example from the
/// list of waiters of a tokio mutex, and greenlets take turns on the same stack memory.
fn wait_in_greenlet<'a, T>(
    greenlet: &Greenlet<'_>,
    work: BoxFuture<'a, T>,
    timeout: Duration,
) -> PyResult<Waited<'a, T>> {
    let signal = Arc::new(WakeSignal::default());
    let waker = Waker::from(Arc::clone(&signal));

    // Another greenlet can fork while we sleep. Unlike a thread, this greenlet lives on in the
    // child, where it must neither continue nor drop the parent's call.
    let mut work = ForkLocal::new(work);
    let forked = || errors::forked("this call");

    let mut waited = Duration::ZERO;
    while waited < timeout {
        let work = work.get_mut().ok_or_else(forked)?;

        // We keep the GIL while we poll. The work may call Python and switch greenlets there, which
        // `Python::detach` does not support.
        let should_poll = waited.is_zero() || signal.consume(Duration::ZERO);
        if should_poll
            && let Poll::Ready(output) = work.poll_unpin(&mut Context::from_waker(&waker))
        {
            return Ok(Waited::Finished(output));
        }

        // The waker cannot end this sleep. So we begin with short ones, which keep a quick call
        // quick, and lengthen them so that a long wait costs little processor time.
        let delay = (waited / 10).clamp(MIN_GREENLET_SLEEP, MAX_GREENLET_SLEEP);
        greenlet.sleep(delay)?;
        waited += delay;
    }
    work.take().map(Waited::TimedOut).ok_or_else(forked)
}

/// Blocks the whole thread, with all its greenlets, until `work` is ready.
///
/// Returns `None` after about `timeout`. Only sleeps that last a full [`INTERRUPT_CHECK_INTERVAL`]
/// are counted, so the wait can take longer if the future is often woken.
///
/// # Errors
/// The exception of a signal handler, or the one with which another thread cancels this one.
pub(crate) fn block_thread<T: Send>(
    py: Python<'_>,
    work: impl Future<Output = T> + Send,
    timeout: Duration,
) -> PyResult<Option<T>> {
    let signal = Arc::new(WakeSignal::default());
    let waker = Waker::from(Arc::clone(&signal));
    let mut work = pin!(work);

    let mut should_poll = true;
    let mut waited = Duration::ZERO;
    loop {
        let output = py.detach(|| {
            if should_poll
                && let Poll::Ready(output) = work.poll_unpin(&mut Context::from_waker(&waker))
            {
                return Some(output);
            }
            should_poll = signal.consume(INTERRUPT_CHECK_INTERVAL);
            None
        });

        // A pending exception wins even over a finished call. Python would otherwise raise it just
        // after our return, and the program would never see a guard that its lock already keeps.
        // Here the output is dropped instead, which releases the lock.
        raise_pending_exception(py)?;
        if output.is_some() {
            return Ok(output);
        }

        if !should_poll {
            waited = waited.saturating_add(INTERRUPT_CHECK_INTERVAL);
        }
        if waited >= timeout {
            return Ok(None);
        }
    }
}

/// Runs signal handlers, and raises the exception that another thread has set for this one.
fn raise_pending_exception(py: Python<'_>) -> PyResult<()> {
    static DO_NOTHING: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

    py.check_signals()?;

    // Python has no function that asks for the exception of another thread. It raises one only
    // while it runs bytecode, so we call a function that does nothing.
    let do_nothing = DO_NOTHING.get_or_try_init(py, || {
        py.eval(c"lambda: None", Some(&PyDict::new(py)), None).map(Bound::unbind)
    })?;
    do_nothing.call0(py)?;
    Ok(())
}

/// A waker that sets a flag. It needs no GIL, so the library's threads can call it.
#[derive(Debug, Default)]
struct WakeSignal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl Wake for WakeSignal {
    fn wake(self: Arc<Self>) {
        *self.is_set.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.changed.notify_one();
    }
}

impl WakeSignal {
    /// Waits at most `timeout` for the flag, and clears it. Returns whether it was set.
    fn consume(&self, timeout: Duration) -> bool {
        let is_set = self.is_set.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut is_set, _) = self
            .changed
            .wait_timeout_while(is_set, timeout, |is_set| !*is_set)
            .unwrap_or_else(PoisonError::into_inner);
        mem::take(&mut *is_set)
    }
}
