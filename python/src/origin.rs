//! The library's store behind a `Store` and its locks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use pyo3::prelude::*;

use crate::forks::{ForkLocal, ForkLocalSlot};
use crate::{credentials, errors, wait};

/// The stores in use, for the exit of the interpreter. Only threads with the GIL lock it, as a
/// [`ForkLocalSlot`].
static STORES: Mutex<Vec<Weak<SharedStore>>> = Mutex::new(Vec::new());

fn stores() -> MutexGuard<'static, Vec<Weak<SharedStore>>> {
    STORES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A store, which a forked child opens again with the same options.
#[derive(Debug)]
pub(crate) struct SharedStore {
    pub(crate) url: String,
    pub(crate) options: BTreeMap<String, String>,
    pub(crate) prefix: Option<String>,
    pub(crate) check: bool,
    /// `None` leaves it to the environment.
    pub(crate) host_handoff: Option<bool>,
    pub(crate) credential_provider: Option<Arc<Py<PyAny>>>,
    pub(crate) store: ForkLocalSlot<leaselock::Store>,
}

impl SharedStore {
    pub(crate) fn open(self, py: Python<'_>) -> PyResult<Arc<Self>> {
        self.live(py)?;
        let store = Arc::new(self);
        let mut stores = stores();
        stores.retain(|store| store.strong_count() > 0);
        stores.push(Arc::downgrade(&store));
        Ok(store)
    }

    /// Whether both open the same store in the same way.
    pub(crate) fn is_same_place(&self, other: &Self) -> bool {
        (&self.url, &self.prefix, &self.options) == (&other.url, &other.prefix, &other.options)
    }

    /// All stores that this process has used.
    pub(crate) fn all_present() -> Vec<leaselock::Store> {
        let stores: Vec<_> = stores().iter().filter_map(Weak::upgrade).collect();
        stores.iter().filter_map(|store| store.present()).collect()
    }

    /// The library's store, if this process has used it.
    pub(crate) fn present(&self) -> Option<leaselock::Store> {
        self.store.lock().get().cloned()
    }

    /// The library's store. A forked child opens its own, because connections and renewal stay with the
    /// parent.
    pub(crate) fn live(&self, py: Python<'_>) -> PyResult<leaselock::Store> {
        if let Some(store) = self.present() {
            return Ok(store);
        }
        let mut builder = leaselock::Store::builder(&self.url)
            .options(self.options.iter().map(|(key, value)| (key.as_str(), value.as_str())))
            .check_preconditions(self.check);
        if let Some(prefix) = &self.prefix {
            builder = builder.prefix(prefix);
        }
        if let Some(on) = self.host_handoff {
            builder = builder.host_handoff(on);
        }
        if let Some(provider) = &self.credential_provider {
            builder = credentials::provide(builder, provider);
        }
        let opened = wait::wait(py, builder.open())?.map_err(errors::raise)?;
        let mut slot = self.store.lock();
        // Another thread can be faster.
        let first = slot.get().cloned();
        if first.is_none() {
            *slot = ForkLocal::new(opened.clone());
        }
        Ok(first.unwrap_or(opened))
    }
}
