//! Lets threads that Python did not start run Python code, until the interpreter exits.
//!
//! At its exit, Python joins only its own threads. It ends any other thread that asks for the GIL
//! afterwards, in the middle of whatever that thread is doing, such as a callback or a log message.
//! So our threads take the GIL only through [`attach`], which counts them. Before the exit, [`close`]
//! turns new ones away and waits for those that are still inside. If one takes too long,
//! [`thread_exit`] keeps it from crashing the process.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use pyo3::prelude::*;

use crate::interpreter::thread_exit;

/// Whether the interpreter is about to exit.
static IS_CLOSED: AtomicBool = AtomicBool::new(false);

/// The number of [`Admission`]s that exist.
static ADMITTED_THREADS: AtomicUsize = AtomicUsize::new(0);

/// How often [`close`] checks whether all threads have left Python.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Counts a thread for as long as it runs Python code, or waits for the GIL to do so.
struct Admission;

impl Admission {
    /// Returns `None` after [`close`].
    fn request() -> Option<Self> {
        // We count first and check second, while `close` sets the flag first and reads the count
        // second. So either we see the flag, or `close` sees us. In the other order, `close` could
        // run between our two steps and find nobody to wait for.
        ADMITTED_THREADS.fetch_add(1, Ordering::SeqCst);
        let admission = Self;
        if IS_CLOSED.load(Ordering::SeqCst) {
            // Dropping the admission takes the count back.
            return None;
        }
        Some(admission)
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        // A callback can fork. The child starts with a count of zero, but still has this admission.
        // If the count wrapped around, the child's exit would wait for threads that do not exist.
        let decrement = |count: usize| Some(count.saturating_sub(1));
        let _ = ADMITTED_THREADS.fetch_update(Ordering::SeqCst, Ordering::SeqCst, decrement);
    }
}

/// Waits for the GIL and runs `run`. If the interpreter is exiting, returns `None` instead.
pub(crate) fn attach<T>(run: impl FnOnce(Python<'_>) -> T) -> Option<T> {
    let _admission = Admission::request()?;
    thread_exit::protect_current_thread();
    Python::try_attach(run)
}

/// Makes every later [`attach`] fail, and waits until those in progress have returned.
///
/// It gives up after `timeout`, because a callback of the program may never return.
pub(crate) fn close(py: Python<'_>, timeout: Duration) {
    IS_CLOSED.store(true, Ordering::SeqCst);

    // The threads for which we wait need the GIL to finish.
    py.detach(|| {
        let mut waited = Duration::ZERO;
        while ADMITTED_THREADS.load(Ordering::SeqCst) > 0 && waited < timeout {
            thread::sleep(CHECK_INTERVAL);
            waited += CHECK_INTERVAL;
        }
    });
}

/// Forgets the threads of the parent. A forked child does not have them, so [`close`] would wait
/// for them in vain.
pub(super) fn reset_after_fork() {
    ADMITTED_THREADS.store(0, Ordering::SeqCst);
}
