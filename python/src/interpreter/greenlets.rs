//! Detects gevent and eventlet.
//!
//! Both run many *greenlets*, which are coroutines with a stack of their own, on one thread. One of
//! them, the *hub*, is the scheduler. A greenlet that waits for a lock must not block the thread,
//! because the holder may be another greenlet of that thread. It has to sleep through the hub.
//!
//! Everything here can run Python code, and Python code can raise the exception with which another
//! thread cancels this one. Python raises that exception only once, so if we took an error for
//! "there is no gevent", the cancellation would be lost. Every error is therefore passed on, and
//! only a missing module or attribute counts as "no".

use std::time::Duration;

use pyo3::prelude::*;

use crate::interpreter::imports::{call_if_imported, get_if_imported};

/// Whether gevent or eventlet has replaced the locks of `threading` with its own.
///
/// Those work only between greenlets. One that waits for a lock that a native thread holds may
/// never be woken.
pub(super) fn are_locks_patched(py: Python<'_>) -> PyResult<bool> {
    let ask = |module, function, patched_module| match get_if_imported(py, module, function)? {
        Some(is_patched) => is_patched.call1((patched_module,))?.is_truthy(),
        None => Ok(false),
    };
    Ok(ask("eventlet.patcher", "is_monkey_patched", "thread")?
        || ask("gevent.monkey", "is_module_patched", "threading")?)
}

/// Returns the greenlet that is running, unless it is the main greenlet of its thread.
///
/// The main greenlet may have acquired locks before the program imported `greenlet`, when we still
/// knew it by its thread. It has to keep that identity, or it would not find those locks again.
pub(super) fn current_unless_main(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    let Some(greenlet) = call_if_imported(py, "greenlet", "getcurrent")? else { return Ok(None) };
    let is_main = greenlet.getattr("parent")?.is_none();
    Ok(if is_main { None } else { Some(greenlet) })
}

/// A greenlet that can sleep through the hub of its thread.
pub(crate) struct Greenlet<'py> {
    /// `gevent.sleep` or `eventlet.sleep`.
    sleep: Bound<'py, PyAny>,
}

impl<'py> Greenlet<'py> {
    /// Returns the greenlet that is running, or `None` if a wait has to block the thread.
    pub(crate) fn current(py: Python<'py>) -> PyResult<Option<Self>> {
        let Some(greenlet) = call_if_imported(py, "greenlet", "getcurrent")? else {
            return Ok(None);
        };
        // Without a hub, nothing would schedule other greenlets while this one sleeps.
        let Some(hub) = Hub::current(py)? else { return Ok(None) };
        // The hub itself cannot sleep, because sleeping means switching to the hub.
        if hub.greenlet.is(&greenlet) {
            return Ok(None);
        }

        let sleep = get_if_imported(py, hub.package, "sleep")?;
        Ok(sleep.map(|sleep| Self { sleep }))
    }

    /// Lets the other greenlets of the thread run for `duration`.
    ///
    /// # Errors
    /// The exception that ends this greenlet, such as `gevent.Timeout` or `GreenletExit`.
    pub(crate) fn sleep(&self, duration: Duration) -> PyResult<()> {
        self.sleep.call1((duration.as_secs_f64(),))?;
        Ok(())
    }
}

/// The scheduler of one thread.
struct Hub<'py> {
    /// `"gevent"` or `"eventlet"`.
    package: &'static str,
    greenlet: Bound<'py, PyAny>,
}

impl<'py> Hub<'py> {
    /// Returns the hub of this thread, if it has one.
    ///
    /// This uses private names of both packages, because their public `get_hub` would create a hub
    /// in a thread that has none.
    fn current(py: Python<'py>) -> PyResult<Option<Self>> {
        if let Some(greenlet) = call_if_imported(py, "gevent._hub_local", "get_hub_if_exists")? {
            return Ok(Some(Self { package: "gevent", greenlet }));
        }

        let Some(thread_local) = get_if_imported(py, "eventlet.hubs", "_threadlocal")? else {
            return Ok(None);
        };
        let Some(hub) = thread_local.getattr_opt("hub")? else { return Ok(None) };
        let greenlet = hub.getattr_opt("greenlet")?;
        Ok(greenlet.map(|greenlet| Self { package: "eventlet", greenlet }))
    }
}
