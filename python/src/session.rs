//! One lease for many locks.

use std::sync::Arc;

use leaselock::ReleaseOutcome;
use pyo3::prelude::*;

use crate::call::Call;
use crate::forks::ForkLocalSlot;
use crate::lease::{self, Lease, Leased};
use crate::lock::Lock;
use crate::options::{Keywords, Options};
use crate::origin::SharedStore;
use crate::request::{Kind, Request};

/// One lease for any number of locks of this process. If it is lost, all of
/// them are lost.
#[pyclass(frozen, extends = Leased, module = "leaselock")]
#[derive(Clone, Debug)]
pub(crate) struct Session {
    store: Arc<SharedStore>,
    /// The identity of the lease, a UUID.
    #[pyo3(get)]
    id: String,
    lease: Arc<Lease>,
    /// Taken out when it is closed.
    session: Arc<ForkLocalSlot<leaselock::Session>>,
}

impl Session {
    pub(crate) fn new(
        py: Python<'_>,
        store: Arc<SharedStore>,
        session: leaselock::Session,
    ) -> PyResult<Py<Self>> {
        let lease = Lease::new("the session".to_owned(), session.watch());
        let (id, session) = (session.id().to_string(), Arc::new(ForkLocalSlot::new(session)));
        Py::new(py, Arc::clone(&lease).base_of(Self { store, id, lease, session }))
    }

    /// # Errors
    /// The session is closed, or belongs to another process.
    pub(crate) fn live(&self) -> PyResult<leaselock::Session> {
        self.session.lock().get().cloned().ok_or_else(|| self.lease.over())
    }

    fn request(&self, name: String, kind: Kind, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        let permits = if matches!(kind, Kind::Semaphore { .. }) { "permits " } else { "" };
        let options =
            Options::parse(options, &format!("{permits}timeout owner note polling dead_if"))?;
        let (store, session) = (Arc::clone(&self.store), Some(self.clone()));
        Ok(Lock::new(Request { store, session, name, kind, options }))
    }
}

#[pymethods]
impl Session {
    /// The seconds until the lease expires if nothing renews it. 0 if the
    /// session is lost or closed.
    #[getter]
    fn remaining(&self) -> f64 {
        self.session.lock().get().map_or(0.0, |session| session.remaining().as_secs_f64())
    }

    /// The lock `name` under this session.
    #[pyo3(
        signature = (name, **options),
        text_signature = "($self, name, *, timeout=None, owner=None, note=None, polling=None, dead_if=None)",
    )]
    fn lock(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        self.request(name, Kind::Lock, options)
    }

    /// A read lock under this session.
    #[pyo3(
        signature = (name, **options),
        text_signature = "($self, name, *, timeout=None, owner=None, note=None, polling=None, dead_if=None)",
    )]
    fn read_lock(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        self.request(name, Kind::Read, options)
    }

    /// A write lock under this session.
    #[pyo3(
        signature = (name, **options),
        text_signature = "($self, name, *, timeout=None, owner=None, note=None, polling=None, dead_if=None)",
    )]
    fn write_lock(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        self.request(name, Kind::Write, options)
    }

    /// `permits` of a semaphore, under this session.
    #[pyo3(
        signature = (name, limit, **options),
        text_signature = "($self, name, limit, *, permits=1, timeout=None, owner=None, note=None, polling=None, dead_if=None)",
    )]
    fn semaphore(
        &self,
        name: String,
        limit: u32,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Lock> {
        self.request(name, Kind::Semaphore { limit }, options)
    }

    /// Releases all locks of the session, and ends it. Raises `Lost` if the
    /// lease was lost before, or if a shutdown has released it.
    fn close(&self) -> Call {
        self._leave(false)
    }

    /// Closes the session. An exception of its block matters more than an error here.
    fn _leave(&self, raised: bool) -> Call {
        let session = self.session.lock().take();
        let has_ended_early = session.is_some() && self.lease.is_released();
        let lease = Arc::clone(&self.lease);
        let work = async move {
            match session {
                Some(session) => session.close().await,
                None => Ok(ReleaseOutcome::Released),
            }
        };
        Call::raw(work, move |py, release| {
            if has_ended_early && !raised {
                return Err(lease.ended_early());
            }
            lease::released(release, raised).map(|_| py.None())
        })
    }
}
