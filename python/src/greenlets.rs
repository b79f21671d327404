//! Greenlets of gevent and eventlet, which share a thread. A wait must not block it: the holder may need it.

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

/// An attribute of a module, if the program has imported that. An import would take longer than an acquisition.
pub(crate) fn loaded<'py>(py: Python<'py>, module: &str, name: &str) -> Option<Bound<'py, PyAny>> {
    static MODULES: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
    MODULES.import(py, "sys", "modules").ok()?.get_item(module).ok()??.getattr(name).ok()
}

/// Whether the locks of `threading` are patched. A greenlet may wait in vain for one that a native thread holds.
pub(crate) fn are_locks_patched(py: Python<'_>) -> bool {
    let ask = |module, name, of| loaded(py, module, name)?.call1((of,)).ok()?.extract().ok();
    ask("eventlet.patcher", "is_monkey_patched", "thread") == Some(true)
        || ask("gevent.monkey", "is_module_patched", "threading") == Some(true)
}

/// A greenlet of a thread that has a hub: the scheduler of gevent or eventlet.
pub(crate) struct Greenlet<'py> {
    greenlet: Bound<'py, PyAny>,
    /// Runs other greenlets for a number of seconds.
    pub(crate) sleep: Bound<'py, PyAny>,
}

impl<'py> Greenlet<'py> {
    /// The one that runs now, unless that is the hub, which cannot sleep.
    pub(crate) fn present(py: Python<'py>) -> Option<Self> {
        let find = |module, name| loaded(py, module, name);
        let greenlet = find("greenlet", "getcurrent")?.call0().ok()?;
        // The public `get_hub` of both would create a hub in a thread that has none.
        let gevent = || find("gevent._hub_local", "get_hub_if_exists")?.call0().ok();
        let eventlet =
            || find("eventlet.hubs", "_threadlocal")?.getattr("hub").ok()?.getattr("greenlet").ok();
        let (package, hub) = match gevent().filter(|hub| !hub.is_none()) {
            Some(hub) => ("gevent", hub),
            None => ("eventlet", eventlet()?),
        };
        let sleep = find(package, "sleep").filter(|_| !hub.is(&greenlet))?;
        Some(Self { greenlet, sleep })
    }

    /// Its `id`, unless it is the first of its thread. That one may have acquired locks before there was a hub.
    pub(crate) fn id(&self) -> Option<usize> {
        let parent = self.greenlet.getattr("parent").ok()?;
        (!parent.is_none()).then_some(self.greenlet.as_ptr() as usize)
    }
}
