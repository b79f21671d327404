//! The library's store, shared by a Python `Store` and everything that it has made.
//!
//! Programs open a store at import time and fork their workers later. A forked child cannot use the
//! library's store of its parent, because the connections and the threads that renew leases stay
//! there. So a [`SharedStore`] remembers how it was opened, and opens the store again when a child
//! first uses it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use pyo3::prelude::*;

use crate::calls::wait;
use crate::convert::errors;
use crate::interpreter::forks::ForkLocalSlot;
use crate::state::credentials;

/// All stores, so that the exit of the interpreter can release their locks. Only threads with the
/// GIL lock the list, so it is never locked when Python forks.
static STORES: Mutex<Vec<Weak<SharedStore>>> = Mutex::new(Vec::new());

/// The arguments of `leaselock.open`, whose docstring says what they mean.
#[derive(Debug)]
pub(crate) struct StoreConfig {
    pub(crate) url: String,
    pub(crate) options: BTreeMap<String, String>,
    pub(crate) prefix: Option<String>,
    pub(crate) check: bool,
    pub(crate) credential_provider: Option<Arc<Py<PyAny>>>,
}

impl StoreConfig {
    fn to_builder(&self, py: Python<'_>) -> PyResult<leaselock::StoreBuilder> {
        let mut builder = leaselock::Store::builder(&self.url)
            .options(self.options.iter().map(|(key, value)| (key.as_str(), value.as_str())))
            .check_preconditions(self.check);
        if let Some(prefix) = &self.prefix {
            builder = builder.prefix(prefix);
        }
        if let Some(provider) = &self.credential_provider {
            builder = builder.credentials(credentials::callback_of(py, provider)?);
        }
        Ok(builder)
    }
}

#[derive(Debug)]
pub(crate) struct SharedStore {
    config: StoreConfig,
    /// Empty in a forked child until it uses the store.
    store: ForkLocalSlot<leaselock::Store>,
    is_fake: bool,
}

impl SharedStore {
    /// Opens the store now, so that a wrong URL or option raises here and not at the first lock.
    pub(crate) fn open(py: Python<'_>, config: StoreConfig) -> PyResult<Arc<Self>> {
        let shared = Self { config, store: ForkLocalSlot::empty(), is_fake: false };
        shared.get_or_reopen(py)?;
        let shared = Arc::new(shared);

        let mut stores = lock_stores();
        stores.retain(|store| store.strong_count() > 0);
        stores.push(Arc::downgrade(&shared));
        Ok(shared)
    }

    /// Wraps a store of `leaselock.testing`. The exit of the interpreter leaves it alone, because
    /// its locks end with the process anyway, and an outage would delay the exit.
    pub(crate) fn fake(store: leaselock::Store) -> Arc<Self> {
        let config = StoreConfig {
            url: store.url().to_owned(),
            options: BTreeMap::new(),
            prefix: None,
            check: false,
            credential_provider: None,
        };
        Arc::new(Self { config, store: ForkLocalSlot::new(store), is_fake: true })
    }

    /// The library's stores that are open in this process.
    pub(crate) fn all_open() -> Vec<leaselock::Store> {
        let stores: Vec<_> = lock_stores().iter().filter_map(Weak::upgrade).collect();
        stores.iter().filter_map(|store| store.get()).collect()
    }

    pub(crate) fn is_fake(&self) -> bool {
        self.is_fake
    }

    pub(crate) fn config(&self) -> &StoreConfig {
        &self.config
    }

    /// The library's store. Returns `None` in a forked child that has not used it yet.
    pub(crate) fn get(&self) -> Option<leaselock::Store> {
        self.store.cloned()
    }

    /// The library's store, which is opened first if this process has none.
    ///
    /// # Errors
    /// The store cannot be opened, or an exception interrupts the wait for that.
    pub(crate) fn get_or_reopen(&self, py: Python<'_>) -> PyResult<leaselock::Store> {
        if let Some(store) = self.get() {
            return Ok(store);
        }

        let opening = self.config.to_builder(py)?.open();
        let opened = wait::wait(py, opening)?.map_err(errors::from_library)?;

        // The wait has released the GIL, so another thread may have opened the store meanwhile. All
        // must use the same one, or a shutdown would miss the locks that are held on the other.
        if let Some(store) = self.get() {
            return Ok(store);
        }
        self.store.fill(opened.clone());
        Ok(opened)
    }

    /// Whether a name certainly means the same record on both.
    pub(crate) fn has_same_records(&self, other: &Self) -> bool {
        // In a forked child, a store that has not been used yet is only known to be itself.
        match (self.get(), other.get()) {
            (Some(one), Some(other)) => one.has_same_records(&other),
            _ => std::ptr::eq(self, other),
        }
    }
}

fn lock_stores() -> MutexGuard<'static, Vec<Weak<SharedStore>>> {
    STORES.lock().unwrap_or_else(PoisonError::into_inner)
}
