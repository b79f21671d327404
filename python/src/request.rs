//! What to acquire, and how.

use std::sync::Arc;
use std::time::Duration;

use leaselock::{Election, MultiLock, QuorumInfo, QuorumLock, Result, RwLock, Semaphore};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use serde_json::json;

use crate::held::Held;
use crate::options::{Options, with};
use crate::origin::SharedStore;
use crate::pickle::{self, Recipe};
use crate::session::Session;
use crate::store::{Quorum, Store};
use crate::{convert, errors};

/// A lock as plain data. Each call builds the library's lock again, so that it also works in a forked child.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) store: Arc<SharedStore>,
    pub(crate) session: Option<Session>,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) options: Options,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Lock,
    Read,
    Write,
    Semaphore { limit: u32 },
    All(Vec<String>),
    Quorum(Vec<Arc<SharedStore>>),
    Election,
}

/// A lock of the library.
pub(crate) enum Primitive {
    Lock(leaselock::Lock),
    Read(RwLock),
    Write(RwLock),
    Semaphore(Semaphore, u32),
    All(MultiLock),
    Quorum(QuorumLock),
    Election(Election),
}

impl Request {
    /// The names of the locks.
    pub(crate) fn names(&self) -> &[String] {
        match &self.kind {
            Kind::All(names) => names,
            _ => std::slice::from_ref(&self.name),
        }
    }

    /// How another process makes the lock.
    ///
    /// # Errors
    /// The lock belongs to a session, and so to this process.
    pub(crate) fn recipe<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        if self.session.is_some() {
            let message =
                "a lock of a session belongs to its process: open a session in each process";
            return Err(PyTypeError::new_err(message));
        }
        let options = self.options.given(py)?;
        let origin = match &self.kind {
            Kind::Quorum(stores) => Quorum(stores.clone()).into_bound_py_any(py)?,
            _ => Store(Arc::clone(&self.store)).into_bound_py_any(py)?,
        };
        let name = (&self.name,).into_pyobject(py)?;
        let (method, arguments) = match &self.kind {
            Kind::Lock | Kind::Quorum(_) => ("lock", name),
            Kind::Read => ("read_lock", name),
            Kind::Write => ("write_lock", name),
            Kind::Semaphore { limit } => ("semaphore", (&self.name, limit).into_pyobject(py)?),
            Kind::All(names) => ("lock_all", (names,).into_pyobject(py)?),
            Kind::Election => ("election", name),
        };
        pickle::recipe(origin.getattr(method)?, arguments, Some(&options))
    }

    pub(crate) fn primitive(&self, py: Python<'_>) -> PyResult<Primitive> {
        let (name, options) = (&self.name, &self.options);
        let session = self.session.as_ref().map(|session| session.live()).transpose()?;
        let store = self.store.live(py)?;
        Ok(match &self.kind {
            Kind::Lock => {
                let lock = session.map_or_else(|| store.lock(name), |session| session.lock(name));
                let lock = with!(
                    lock, options;
                    ttl renew_every max_hold min_hold heartbeat_every polling payload;
                    owner note identity auto_renew store_clock local_handoff queue_after_lost_race;
                    dead_if(py)
                );
                Primitive::Lock(if options.fair == Some(true) { lock.fair() } else { lock })
            }
            Kind::Read | Kind::Write => {
                let lock =
                    session.map_or_else(|| store.rwlock(name), |session| session.rwlock(name));
                let lock = with!(lock, options; ttl max_hold polling; owner note; dead_if(py));
                match self.kind {
                    Kind::Read => Primitive::Read(lock),
                    _ => Primitive::Write(lock),
                }
            }
            Kind::Semaphore { limit } => {
                let semaphore = match session {
                    Some(session) => session.semaphore(name, *limit),
                    None => store.semaphore(name, *limit),
                };
                let lock = with!(semaphore, options; ttl max_hold polling; owner note; dead_if(py));
                Primitive::Semaphore(lock, options.permits.unwrap_or(1))
            }
            Kind::All(names) => Primitive::All(
                with!(store.lock_all(names), options; ttl max_hold; owner note; dead_if(py)),
            ),
            Kind::Quorum(stores) => {
                let stores: PyResult<Vec<_>> = stores.iter().map(|store| store.live(py)).collect();
                let lock = leaselock::Quorum::new(stores?).map_err(errors::raise)?.lock(name);
                Primitive::Quorum(
                    with!(lock, options; ttl renew_every max_hold payload; owner note),
                )
            }
            Kind::Election => Primitive::Election(with!(
                store.election(name), options; ttl renew_every payload; owner note identity; dead_if(py)
            )),
        })
    }
}

impl Primitive {
    /// Acquires the lock. A limit of zero does not wait. Without a limit, the wait has no end.
    pub(crate) async fn acquire(self, limit: Option<Duration>) -> Result<Held> {
        match self {
            Self::Lock(lock) => lock.acquire_timeout(limit).await.map(Held::Lock),
            Self::Read(lock) => lock.read_timeout(limit).await.map(Held::Lock),
            Self::Write(lock) => lock.write_timeout(limit).await.map(Held::Write),
            Self::Semaphore(semaphore, permits) => {
                semaphore.acquire_many_timeout(permits, limit).await.map(Held::Lock)
            }
            Self::All(locks) => locks.acquire_timeout(limit).await.map(Held::All),
            Self::Quorum(lock) => lock.acquire_timeout(limit).await.map(Held::Lock),
            Self::Election(election) => {
                election.campaign_timeout(limit).await.map(Held::Leadership)
            }
        }
    }
}

/// The records of all stores of a quorum, as a dict.
pub(crate) fn quorum_info(py: Python<'_>, info: QuorumInfo) -> PyResult<Py<PyAny>> {
    let members = info.members.into_iter().map(|member| {
        let problem = member.answer.as_ref().err().map(|error| format!("{error:#}"));
        json!({ "url": member.url, "lock": member.answer.ok(), "problem": problem })
    });
    let info = json!({
        "name": info.name,
        "state": info.state,
        "token": info.token,
        "holder": info.holder.map(|holder| holder.owner.to_string()),
        "members": members.collect::<Vec<_>>(),
    });
    convert::value(py, info)
}
