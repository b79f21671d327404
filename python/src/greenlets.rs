//! Greenlets of gevent and eventlet, which share a thread. A wait must not block it: the holder may need it.

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

/// A greenlet of a thread that has a hub: the scheduler of gevent or eventlet.
pub(crate) struct Greenlet<'py> {
    greenlet: Bound<'py, PyAny>,
    /// Runs other greenlets for a number of seconds.
    pub(crate) sleep: Bound<'py, PyAny>,
}

impl<'py> Greenlet<'py> {
    /// The one that runs now, unless that is the hub, which cannot sleep.
    pub(crate) fn present(py: Python<'py>) -> Option<Self> {
        static MODULES: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
        let modules = MODULES.import(py, "sys", "modules").ok()?;
        let greenlet =
            modules.get_item(intern!(py, "greenlet")).ok()??.call_method0("getcurrent").ok()?;
        let find = |module: &str, name: &str| modules.get_item(module).ok()??.getattr(name).ok();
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
