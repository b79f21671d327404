//! Waits on the calling thread, without the GIL. Ctrl-C interrupts them, and so does an exception that another
//! thread sets with `PyThreadState_SetAsyncExc`. A greenlet lets others run meanwhile.

use std::pin::pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

use crate::errors;
use crate::forks::ForkLocal;
use crate::greenlets::Greenlet;

/// How often a waiting thread lets Python handle signals and the exceptions of other threads.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a waiting greenlet sleeps: a tenth of its wait so far, within these bounds.
const GREENLET_PAUSE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(20));

/// Set when the future wants to be polled again.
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
    /// Waits for the signal, at most `limit`. Returns whether it came.
    fn wait(&self, limit: Duration) -> bool {
        let is_set = self.is_set.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut is_set, _) = self
            .changed
            .wait_timeout_while(is_set, limit, |is_set| !*is_set)
            .unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *is_set)
    }
}

/// Waits for `work`. An exception drops it, or its output; the library completes started writes in the
/// background.
///
/// # Errors
/// The exception of a signal handler, such as `KeyboardInterrupt`, or the one that cancels this thread.
pub(crate) fn wait<T: Send>(py: Python<'_>, work: impl Future<Output = T> + Send) -> PyResult<T> {
    let output = wait_at_most(py, work.boxed(), Duration::MAX)?.ok();
    Ok(output.expect("no wait takes 500 billion years"))
}

/// Waits for `work`, and returns it unfinished after about `limit`. It is boxed because other threads refer to
/// it, and a switch of greenlets overwrites the stack.
///
/// # Errors
/// Those of [`wait`], or the exception that ends a greenlet.
pub(crate) fn wait_at_most<'a, T: Send>(
    py: Python<'_>,
    mut work: BoxFuture<'a, T>,
    limit: Duration,
) -> PyResult<Result<T, BoxFuture<'a, T>>> {
    let Some(greenlet) = Greenlet::present(py)? else {
        return Ok(block_at_most(py, &mut work, limit)?.ok_or(work));
    };
    let signal = Arc::new(WakeSignal::default());
    let waker = Waker::from(Arc::clone(&signal));
    // Unlike threads, greenlets live on in a forked child.
    let (mut work, forked) =
        (ForkLocal::<BoxFuture<'a, T>>::new(work), || errors::forked("this call"));
    let mut waited = Duration::ZERO;
    while waited < limit {
        let work = work.get_mut().ok_or_else(forked)?;
        // This keeps the GIL. The work may call Python and switch greenlets, which `detach` does not support.
        if (waited.is_zero() || signal.wait(Duration::ZERO))
            && let Poll::Ready(output) = work.poll_unpin(&mut Context::from_waker(&waker))
        {
            return Ok(Ok(output));
        }
        let pause = (waited / 10).clamp(GREENLET_PAUSE.0, GREENLET_PAUSE.1);
        greenlet.sleep.call1((pause.as_secs_f64(),))?;
        waited += pause;
    }
    work.take().map(Err).ok_or_else(forked)
}

/// Blocks the thread for `work`, at most `limit`, give or take [`SIGNAL_INTERVAL`].
///
/// # Errors
/// Those of [`wait`].
pub(crate) fn block_at_most<T: Send>(
    py: Python<'_>,
    work: impl Future<Output = T> + Send,
    limit: Duration,
) -> PyResult<Option<T>> {
    let signal = Arc::new(WakeSignal::default());
    let waker = Waker::from(Arc::clone(&signal));
    let mut work = pin!(work);
    let mut is_due = true;
    let mut waited = Duration::ZERO;
    loop {
        let output = py.detach(|| {
            if is_due && let Poll::Ready(output) = work.poll_unpin(&mut Context::from_waker(&waker))
            {
                return Some(output);
            }
            is_due = signal.wait(SIGNAL_INTERVAL);
            None
        });
        // This comes first, because Python would otherwise raise the exception just after the return. The caller
        // would then never see a guard that its lock already keeps.
        raise_pending_exception(py)?;
        if output.is_some() {
            return Ok(output);
        }
        waited = waited.saturating_add(if is_due { Duration::ZERO } else { SIGNAL_INTERVAL });
        if waited >= limit {
            return Ok(None);
        }
    }
}

/// Runs signal handlers, and raises the exception that another thread has set for this one.
///
/// Python has no function that asks for such an exception. It raises one only while it runs bytecode, so we call
/// a function that does nothing.
fn raise_pending_exception(py: Python<'_>) -> PyResult<()> {
    static DO_NOTHING: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

    py.check_signals()?;
    let do_nothing = DO_NOTHING.get_or_try_init(py, || {
        py.eval(c"lambda: None", Some(&PyDict::new(py)), None).map(Bound::unbind)
    })?;
    do_nothing.call0(py)?;
    Ok(())
}
