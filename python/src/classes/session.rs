//! The class `Session`: one lease under which a process holds many locks.
//!
//! Its locks are ordinary `Lock` objects that refer to the session.

use std::sync::Arc;

use leaselock::ReleaseOutcome;
use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::classes::leased::{Leased, WorkOutcome, report_release};
use crate::classes::lock::Lock;
use crate::convert::marks::Mark;
use crate::convert::options::{Keywords, Options};
use crate::state::held_locks;
use crate::state::lock_spec::{LockKind, LockSpec};
use crate::state::shared_session::SharedSession;
use crate::state::shared_store::SharedStore;

/// One lease that keeps many locks of this process alive, so that a single
/// renewal serves all of them. `Store.session` makes it. If the session's
/// lease is lost, so are all of its locks.
#[pyclass(frozen, extends = Leased, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Session {
    store: Arc<SharedStore>,
    /// A UUID that identifies this session's lease.
    #[pyo3(get)]
    id: String,
    shared: Arc<SharedSession>,
}

impl Session {
    pub(super) fn new(
        py: Python<'_>,
        store: Arc<SharedStore>,
        session: leaselock::Session,
    ) -> PyResult<Py<Self>> {
        let id = session.id().to_string();
        let shared = SharedSession::new(session);
        let lease = Arc::clone(shared.lease());
        Py::new(py, Leased::with_subclass(lease, Self { store, id, shared }))
    }

    fn new_lock(&self, name: String, kind: LockKind, options: Options) -> Lock {
        let spec = LockSpec::new(Arc::clone(&self.store), name, kind, options);
        Lock::new(spec.with_session(Arc::clone(&self.shared)))
    }

    /// A call that closes the session. In a forked child, it does nothing.
    fn close_after(&self, work: WorkOutcome) -> Call {
        held_locks::mark_at_close(&self.shared, None);
        let session = self.shared.in_this_process().cloned();
        let lease = Arc::clone(self.shared.lease());
        // If the lease is released although the program had not closed the session, a shutdown has
        // done that, and the program's work went on without its locks.
        let has_ended_early =
            session.as_ref().is_some_and(|it| !it.is_closed()) && lease.is_released();
        lease.give_up();

        let close = async move {
            match session {
                Some(session) => session.close().await,
                None => Ok(ReleaseOutcome::Released),
            }
        };
        Call::map_output(close, move |py, release| {
            if has_ended_early && work == WorkOutcome::Returned {
                return Err(lease.ended_early_error());
            }
            report_release(release, work)?;
            Ok(py.None())
        })
    }
}

#[pymethods]
impl Session {
    /// The seconds until the lease expires if nothing renews it. 0 if the
    /// session is lost or closed.
    #[getter]
    fn remaining(&self) -> f64 {
        self.shared.remaining().as_secs_f64()
    }

    /// Like `Store.lock`, but the lock is kept alive by this session's lease.
    #[pyo3(signature = (name, **options))]
    fn lock(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        Ok(self.new_lock(name, LockKind::Plain, Options::parse(options, &["timeout"])?))
    }

    /// Like `Store.read_lock`, but the lock is kept alive by this session's
    /// lease.
    #[pyo3(signature = (name, **options))]
    fn read_lock(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        Ok(self.new_lock(name, LockKind::Read, Options::parse(options, &["timeout"])?))
    }

    /// Like `Store.write_lock`, but the lock is kept alive by this session's
    /// lease.
    #[pyo3(signature = (name, **options))]
    fn write_lock(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        Ok(self.new_lock(name, LockKind::Write, Options::parse(options, &["timeout"])?))
    }

    /// Like `Store.semaphore`, but the permits are kept alive by this session's
    /// lease.
    #[pyo3(
        signature = (name, limit, **options),
        text_signature = "($self, name, limit, *, permits=1, **options)",
    )]
    fn semaphore(
        &self,
        name: String,
        limit: u32,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Lock> {
        let options = Options::parse(options, &["timeout", "permits"])?;
        Ok(self.new_lock(name, LockKind::Semaphore { limit }, options))
    }

    /// Releases all locks of the session, and ends the session. Raises `Lost`
    /// if the locks were no longer yours, because the session's lease had been
    /// lost or `Store.shutdown` had been called.
    fn close(&self) -> Call {
        self.close_after(WorkOutcome::Returned)
    }

    /// Passes the exception of the session's block, if any, on to the locks that are still held.
    fn _note_exception(&self, exception: &Bound<'_, PyAny>) {
        if let Some(mark) = Mark::of_exception(exception) {
            held_locks::mark_at_close(&self.shared, Some(&mark));
        }
    }

    /// Closes the session at the end of a `with` block, which may have `raised`.
    fn _exit_block(&self, raised: bool) -> Call {
        self.close_after(WorkOutcome::from_raised(raised))
    }
}
