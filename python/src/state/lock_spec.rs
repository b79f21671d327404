//! Describes a lock as plain data: its store, name, kind and options.
//!
//! A Python `Lock` does not keep the library's lock, because that is tied to the threads of one
//! process. It keeps a [`LockSpec`], and builds the library's lock anew for each call, which sends
//! no request. The same object therefore works in a forked child, and can be pickled.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use leaselock::MultiLock;
use leaselock::election::Election;
use leaselock::quorum::{Quorum, QuorumLock};
use pyo3::prelude::*;

use crate::convert::errors;
use crate::convert::options::Options;
use crate::state::any_guard::AnyGuard;
use crate::state::shared_store::SharedStore;

#[derive(Clone, Debug)]
pub(crate) struct LockSpec {
    /// For a quorum, this is the first of its stores.
    store: Arc<SharedStore>,
    /// For several locks, this is only for display: their names, separated by commas.
    name: String,
    kind: LockKind,
    options: Options,
}

#[derive(Clone, Debug)]
pub(crate) enum LockKind {
    Plain,
    Read,
    Write,
    Semaphore { limit: u32 },
    Multi { names: Vec<String> },
    Quorum { stores: Vec<Arc<SharedStore>> },
    Election,
}

impl LockSpec {
    pub(crate) fn new(
        store: Arc<SharedStore>,
        name: String,
        kind: LockKind,
        options: Options,
    ) -> Self {
        Self { store, name, kind, options }
    }

    /// The same kind of lock with the same options, and `names` in place of [`names`](Self::names).
    pub(crate) fn renamed(&self, names: Vec<String>) -> Self {
        let mut renamed = Self { name: names.join(", "), ..self.clone() };
        if let LockKind::Multi { .. } = renamed.kind {
            renamed.kind = LockKind::Multi { names };
        }
        renamed
    }

    pub(crate) fn store(&self) -> &Arc<SharedStore> {
        &self.store
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The stores in which an acquisition writes.
    pub(crate) fn stores(&self) -> &[Arc<SharedStore>] {
        match &self.kind {
            LockKind::Quorum { stores } => stores,
            _ => slice::from_ref(&self.store),
        }
    }

    /// The name of each lock that an acquisition takes.
    pub(crate) fn names(&self) -> &[String] {
        match &self.kind {
            LockKind::Multi { names } => names,
            _ => slice::from_ref(&self.name),
        }
    }

    pub(crate) fn kind(&self) -> &LockKind {
        &self.kind
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    /// Builds the library's lock for this process.
    ///
    /// # Errors
    /// A forked child cannot open the store, or the stores do not form a quorum.
    pub(crate) fn build(&self, py: Python<'_>) -> PyResult<AnyLock> {
        let store = self.store.get_or_reopen(py)?;
        let name = &self.name;
        let options = self.options.for_library(py)?;

        let lock = match &self.kind {
            LockKind::Plain => store.lock(name),
            LockKind::Read => store.rwlock(name).reader(),
            LockKind::Write => store.rwlock(name).writer(),
            LockKind::Semaphore { limit } => {
                store.semaphore(name, *limit).permits(self.options.permits.unwrap_or(1))
            }
            LockKind::Multi { names } => {
                return Ok(AnyLock::Multi(store.lock_all(names).options(options)));
            }
            LockKind::Quorum { stores } => {
                let stores: PyResult<Vec<_>> =
                    stores.iter().map(|store| store.get_or_reopen(py)).collect();
                let quorum = Quorum::new(stores?).map_err(errors::from_library)?;
                return Ok(AnyLock::Quorum(quorum.lock(name).options(options)));
            }
            LockKind::Election => {
                return Ok(AnyLock::Election(store.election(name).options(options)));
            }
        };
        Ok(AnyLock::Single(lock.options(options)))
    }
}

/// A lock of the library.
pub(crate) enum AnyLock {
    /// A plain lock, one side of a read-write lock, or permits of a semaphore.
    Single(leaselock::Lock),
    Multi(MultiLock),
    Quorum(QuorumLock),
    Election(Election),
}

impl AnyLock {
    /// Acquires the lock. A timeout of zero does not wait, and `None` waits forever.
    ///
    /// # Errors
    /// `Busy` after the timeout, or any other error of the library.
    pub(crate) async fn acquire(self, timeout: Option<Duration>) -> leaselock::Result<AnyGuard> {
        match self {
            Self::Single(lock) => lock.acquire_timeout(timeout).await.map(AnyGuard::Lock),
            Self::Multi(locks) => locks.acquire_timeout(timeout).await.map(AnyGuard::Multi),
            Self::Quorum(lock) => lock.acquire_timeout(timeout).await.map(AnyGuard::Lock),
            Self::Election(election) => {
                election.campaign_timeout(timeout).await.map(AnyGuard::Leadership)
            }
        }
    }
}
