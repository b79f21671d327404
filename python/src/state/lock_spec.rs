//! Describes a lock as plain data: its store, name, kind and options.
//!
//! A Python `Lock` does not keep the library's lock, because that is tied to the threads of one
//! process. It keeps a [`LockSpec`], and builds the library's lock anew for each call, which sends
//! no request. The same object therefore works in a forked child, and can be pickled.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use leaselock::election::Election;
use leaselock::quorum::QuorumLock;
use leaselock::{MultiLock, RwLock, Semaphore};
use pyo3::prelude::*;

use crate::convert::errors;
use crate::convert::options::{Options, apply_options};
use crate::state::any_guard::AnyGuard;
use crate::state::shared_session::SharedSession;
use crate::state::shared_store::SharedStore;

#[derive(Clone, Debug)]
pub(crate) struct LockSpec {
    /// For a quorum, this is the first of its stores.
    store: Arc<SharedStore>,
    /// The session whose lease the lock uses instead of one of its own.
    session: Option<Arc<SharedSession>>,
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
        Self { store, session: None, name, kind, options }
    }

    /// The same lock under the lease of `session`.
    pub(crate) fn with_session(self, session: Arc<SharedSession>) -> Self {
        debug_assert!(
            matches!(
                self.kind,
                LockKind::Plain | LockKind::Read | LockKind::Write | LockKind::Semaphore { .. }
            ),
            "the other kinds would ignore the session"
        );
        Self { session: Some(session), ..self }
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

    pub(crate) fn session(&self) -> Option<&Arc<SharedSession>> {
        self.session.as_ref()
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
    /// Each list of options here has to cover those that the Python method for that kind accepts,
    /// or one would be accepted and then ignored. `timeout` is passed to the acquisition instead.
    ///
    /// # Errors
    /// The session is closed or belongs to the parent process, a forked child cannot open the
    /// store, or the stores do not form a quorum.
    pub(crate) fn build(&self, py: Python<'_>) -> PyResult<AnyLock> {
        let session = self.session.as_ref().map(|session| session.get()).transpose()?;
        let store = self.store.get_or_reopen(py)?;
        let name = &self.name;
        let options = &self.options;

        match &self.kind {
            LockKind::Plain => {
                let lock = match session {
                    Some(session) => session.lock(name),
                    None => store.lock(name),
                };
                Ok(AnyLock::Plain(self.configure_plain(py, lock)?))
            }
            LockKind::Read => Ok(AnyLock::Read(self.build_rwlock(py, &store, session)?)),
            LockKind::Write => Ok(AnyLock::Write(self.build_rwlock(py, &store, session)?)),
            LockKind::Semaphore { limit } => {
                let semaphore = match session {
                    Some(session) => session.semaphore(name, *limit),
                    None => store.semaphore(name, *limit),
                };
                let semaphore = apply_options!(
                    semaphore,
                    options,
                    [ttl, max_hold, polling, owner, note],
                    dead_if(py)
                );
                Ok(AnyLock::Semaphore { semaphore, permits: options.permits.unwrap_or(1) })
            }
            LockKind::Multi { names } => Ok(AnyLock::Multi(apply_options!(
                store.lock_all(names),
                options,
                [ttl, max_hold, owner, note],
                dead_if(py)
            ))),
            LockKind::Quorum { stores } => {
                let stores: PyResult<Vec<_>> =
                    stores.iter().map(|store| store.get_or_reopen(py)).collect();
                let quorum =
                    leaselock::quorum::Quorum::new(stores?).map_err(errors::from_library)?;
                Ok(AnyLock::Quorum(apply_options!(
                    quorum.lock(name),
                    options,
                    [ttl, renew_every, max_hold, payload, owner, note]
                )))
            }
            LockKind::Election => Ok(AnyLock::Election(apply_options!(
                store.election(name),
                options,
                [ttl, renew_every, payload, owner, note, identity],
                dead_if(py)
            ))),
        }
    }

    fn configure_plain(&self, py: Python<'_>, lock: leaselock::Lock) -> PyResult<leaselock::Lock> {
        let lock = apply_options!(
            lock,
            self.options,
            [
                ttl,
                renew_every,
                max_hold,
                min_hold,
                heartbeat_every,
                polling,
                payload,
                owner,
                note,
                identity,
                auto_renew,
                store_clock,
                local_handoff,
            ],
            dead_if(py)
        );
        Ok(if self.options.fair == Some(true) { lock.fair() } else { lock })
    }

    fn build_rwlock(
        &self,
        py: Python<'_>,
        store: &leaselock::Store,
        session: Option<leaselock::Session>,
    ) -> PyResult<RwLock> {
        let lock = match session {
            Some(session) => session.rwlock(&self.name),
            None => store.rwlock(&self.name),
        };
        Ok(apply_options!(lock, self.options, [ttl, max_hold, polling, owner, note], dead_if(py)))
    }
}

/// A lock of the library, with what is needed to acquire it.
pub(crate) enum AnyLock {
    Plain(leaselock::Lock),
    Read(RwLock),
    Write(RwLock),
    Semaphore { semaphore: Semaphore, permits: u32 },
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
            Self::Plain(lock) => lock.acquire_timeout(timeout).await.map(AnyGuard::Lock),
            Self::Read(lock) => lock.read_timeout(timeout).await.map(AnyGuard::Lock),
            Self::Write(lock) => lock.write_timeout(timeout).await.map(AnyGuard::Write),
            Self::Semaphore { semaphore, permits } => {
                semaphore.acquire_many_timeout(permits, timeout).await.map(AnyGuard::Lock)
            }
            Self::Multi(locks) => locks.acquire_timeout(timeout).await.map(AnyGuard::Multi),
            Self::Quorum(lock) => lock.acquire_timeout(timeout).await.map(AnyGuard::Lock),
            Self::Election(election) => {
                election.campaign_timeout(timeout).await.map(AnyGuard::Leadership)
            }
        }
    }
}
