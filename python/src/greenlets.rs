//! Greenlets of gevent and eventlet, which share a thread. A wait must not block it: the holder may need it.
//!
//! Any Python code that runs here can raise the exception with which another thread cancels this one. Python
//! raises it only once, so every error is passed on, and only a missing module or attribute counts as "no".

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

/// An attribute of a module, if the program has imported that. An import would take longer than an acquisition.
pub(crate) fn loaded<'py>(
    py: Python<'py>,
    module: &str,
    name: &str,
) -> PyResult<Option<Bound<'py, PyAny>>> {
    // This is not always a dict: Temporal's sandbox puts a mapping of its own there.
    static MODULES: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let module = MODULES.import(py, "sys", "modules")?.call_method1("get", (module,))?;
    if module.is_none() { Ok(None) } else { module.getattr_opt(name) }
}

/// Calls a function of a module, if the program has imported that. Returns `None` also for Python's `None`.
pub(crate) fn call_loaded<'py>(
    py: Python<'py>,
    module: &str,
    name: &str,
) -> PyResult<Option<Bound<'py, PyAny>>> {
    let Some(function) = loaded(py, module, name)? else { return Ok(None) };
    let result = function.call0()?;
    Ok(if result.is_none() { None } else { Some(result) })
}

/// Whether the locks of `threading` are patched. A greenlet may wait in vain for one that a native thread holds.
pub(crate) fn are_locks_patched(py: Python<'_>) -> PyResult<bool> {
    let ask = |module, name, of| match loaded(py, module, name)? {
        Some(is_patched) => is_patched.call1((of,))?.is_truthy(),
        None => Ok(false),
    };
    Ok(ask("eventlet.patcher", "is_monkey_patched", "thread")?
        || ask("gevent.monkey", "is_module_patched", "threading")?)
}

/// A greenlet of a thread that has a hub: the scheduler of gevent or eventlet.
pub(crate) struct Greenlet<'py> {
    greenlet: Bound<'py, PyAny>,
    /// Runs other greenlets for a number of seconds.
    pub(crate) sleep: Bound<'py, PyAny>,
}

impl<'py> Greenlet<'py> {
    /// The one that runs now, unless that is the hub, which cannot sleep.
    pub(crate) fn present(py: Python<'py>) -> PyResult<Option<Self>> {
        let Some(greenlet) = call_loaded(py, "greenlet", "getcurrent")? else { return Ok(None) };
        let Some((package, hub)) = hub(py)? else { return Ok(None) };
        if hub.is(&greenlet) {
            return Ok(None);
        }
        Ok(loaded(py, package, "sleep")?.map(|sleep| Self { greenlet, sleep }))
    }

    /// Its `id`, unless it is the first of its thread. That one may have acquired locks before there was a hub.
    pub(crate) fn id(&self) -> PyResult<Option<usize>> {
        let is_first = self.greenlet.getattr("parent")?.is_none();
        Ok(if is_first { None } else { Some(self.greenlet.as_ptr() as usize) })
    }
}

/// The package that has a hub in this thread, and the greenlet of that hub.
fn hub(py: Python<'_>) -> PyResult<Option<(&'static str, Bound<'_, PyAny>)>> {
    // The public `get_hub` of both would create a hub in a thread that has none.
    if let Some(hub) = call_loaded(py, "gevent._hub_local", "get_hub_if_exists")? {
        return Ok(Some(("gevent", hub)));
    }
    let Some(local) = loaded(py, "eventlet.hubs", "_threadlocal")? else { return Ok(None) };
    let Some(hub) = local.getattr_opt("hub")? else { return Ok(None) };
    Ok(hub.getattr_opt("greenlet")?.map(|greenlet| ("eventlet", greenlet)))
}
