//! Tracks whether work is running under a lease, so that a shutdown doesn't release it too soon.
//!
//! A shutdown first tells the work to stop: from then on, the guard and its watches report the
//! lease as released. If work is running, the lease itself stays live and is renewed until that
//! work ends. Otherwise the next holder could start beside it.
//!
//! Work counts as running in three cases:
//!
//! - `run` is polling it. Between two polls it doesn't count, because `run` never polls it again
//!   after a shutdown.
//! - A language binding has reported it.
//! - Another thread acquired the guard through `block_on`. A blocking program has no `run`, and
//!   works for as long as it has the guard.

use std::cell::Cell;
use std::mem::DropGuard;
use std::thread::{self, ThreadId};

thread_local! {
    static IS_BLOCKING: Cell<bool> = const { Cell::new(false) };
}

/// The work that is running under one lease. A quorum's members each have a copy.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunningWork {
    count: u32,
    /// The thread that acquired the guard through `block_on`, if any.
    blocking_thread: Option<ThreadId>,
}

impl RunningWork {
    pub(super) fn begin(&mut self) {
        self.count = self.count.saturating_add(1);
    }

    pub(super) fn end(&mut self) {
        self.count = self.count.saturating_sub(1);
    }

    /// Called on the thread that receives the guard.
    pub(super) fn on_delivered(&mut self) {
        if IS_BLOCKING.get() {
            self.blocking_thread = Some(thread::current().id());
        }
    }

    /// Whether a shutdown that `caller` requested must leave the lease held.
    pub(super) fn outlasts_shutdown_by(self, caller: ThreadId) -> bool {
        self.count > 0 || self.blocking_thread.is_some_and(|thread| thread != caller)
    }
}

/// Marks this thread as being inside `block_on`, until the result is dropped.
pub(crate) fn mark_as_blocking() -> impl Drop {
    DropGuard::new(IS_BLOCKING.replace(true), |was_blocking| IS_BLOCKING.set(was_blocking))
}
