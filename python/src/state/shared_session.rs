//! The library's session, shared by a Python `Session` and the locks that it has made.
//!
//! Those locks do not keep clones of the library's session. They ask for it at each call, so that
//! they notice when the program has closed it, and cannot use it in a forked child.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;

use crate::interpreter::forks::ForkLocalSlot;
use crate::state::lease_view::LeaseView;

#[derive(Debug)]
pub(crate) struct SharedSession {
    lease: Arc<LeaseView>,
    /// Empty once the program has closed the session, and in a forked child.
    session: ForkLocalSlot<leaselock::Session>,
}

impl SharedSession {
    pub(crate) fn new(session: leaselock::Session) -> Arc<Self> {
        let lease = LeaseView::new("the session".to_owned(), session.watch());
        Arc::new(Self { lease, session: ForkLocalSlot::new(session) })
    }

    pub(crate) fn lease(&self) -> &Arc<LeaseView> {
        &self.lease
    }

    /// The time until the lease expires if nothing renews it. Zero after it has ended.
    pub(crate) fn remaining(&self) -> Duration {
        self.session.read(leaselock::Session::remaining).unwrap_or_default()
    }

    /// # Errors
    /// The program has closed the session, or this process is a forked child.
    pub(super) fn get(&self) -> PyResult<leaselock::Session> {
        self.session.cloned().ok_or_else(|| self.lease.not_held_error())
    }

    /// Moves the session out in order to close it. Only the first caller gets it.
    pub(crate) fn take(&self) -> Option<leaselock::Session> {
        self.lease.give_up();
        self.session.take()
    }
}

impl Drop for SharedSession {
    fn drop(&mut self) {
        self.lease.give_up();
    }
}
