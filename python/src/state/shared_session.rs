//! The library's session, shared by a Python `Session` and the locks that it has made.
//!
//! Those locks do not keep clones of the library's session. They ask for it at each call, so that
//! they notice when the program has closed it, and cannot use it in a forked child.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;

use crate::interpreter::forks::ForkLocal;
use crate::state::lease_view::LeaseView;

#[derive(Debug)]
pub(crate) struct SharedSession {
    lease: Arc<LeaseView>,
    session: ForkLocal<leaselock::Session>,
}

impl SharedSession {
    pub(crate) fn new(session: leaselock::Session) -> Arc<Self> {
        let lease = LeaseView::new("the session".to_owned(), session.watch());
        Arc::new(Self { lease, session: ForkLocal::new(session) })
    }

    pub(crate) fn lease(&self) -> &Arc<LeaseView> {
        &self.lease
    }

    /// The time until the lease expires if nothing renews it. Zero after it has ended.
    pub(crate) fn remaining(&self) -> Duration {
        self.session.get().map(leaselock::Session::remaining).unwrap_or_default()
    }

    /// # Errors
    /// The program has closed the session, or this process is a forked child.
    pub(super) fn get(&self) -> PyResult<leaselock::Session> {
        let open = self.in_this_process().filter(|session| !session.is_closed());
        open.cloned().ok_or_else(|| self.lease.not_held_error())
    }

    /// The session, even if it is closed. `None` in a forked child.
    pub(crate) fn in_this_process(&self) -> Option<&leaselock::Session> {
        self.session.get()
    }
}

impl Drop for SharedSession {
    fn drop(&mut self) {
        self.lease.give_up();
    }
}
