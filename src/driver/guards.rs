//! The list of all guards of a store, except those of its tickets.
//!
//! Guards belong to the program, but a shutdown and the news of a break have to reach them without
//! its help. The list has only weak references, so dropping a guard works as if it were not listed.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::lease::{ReleaseKind, ReleaseOutcome};
use proto::record::{Explanation, Kind};
use serde::Serialize;
use tokio::sync::oneshot;

use crate::lease::guard::{GuardCommand, LeaseBackend, LockGuard};
use crate::lease::state::{BeginRelease, LeaseState};
use crate::runtime::mutex::Mutex;
use crate::runtime::tasks::Spawn;

/// The result of a shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The number of guards whose locks were released.
    pub released: usize,
    /// The number of guards whose release the store did not confirm within the 30 s of a shutdown,
    /// or that were lost during it. Guards that were lost or dropped before their turn do not count.
    pub unconfirmed: usize,
}

/// The guards in the order of their creation. Some of them may have ended.
#[derive(Debug, Default)]
pub(super) struct GuardList {
    guards: Mutex<Vec<ListedGuard>>,
}

#[derive(Clone, Debug)]
struct ListedGuard {
    kind: Kind,
    state: Weak<LeaseState>,
    backend: Weak<dyn LeaseBackend>,
}

impl GuardList {
    /// Makes a guard, and lists it, so that a shutdown can release it.
    pub(super) fn new_guard(
        &self,
        kind: Kind,
        state: Arc<LeaseState>,
        backend: Arc<dyn LeaseBackend>,
    ) -> LockGuard {
        let mut guards = self.guards.lock();

        // Dropped guards are only removed when the list would have to grow. We then leave as much
        // room as is in use, or a nearly full list would be scanned for each new guard.
        if guards.len() == guards.capacity() {
            guards.retain(|guard| guard.backend.strong_count() > 0);
            let in_use = guards.len();
            guards.reserve(in_use);
        }

        guards.push(ListedGuard {
            kind,
            state: Arc::downgrade(&state),
            backend: Arc::downgrade(&backend),
        });
        LockGuard::new(state, backend)
    }

    /// The backend of each guard of `name` whose lease has not ended.
    pub(super) fn leases_named(&self, name: &str) -> Vec<Arc<dyn LeaseBackend>> {
        let mut leases = Vec::new();
        for guard in self.copy() {
            if let Some(state) = guard.state.upgrade()
                && *state.name == *name
                && state.is_live()
                && let Some(backend) = guard.backend.upgrade()
            {
                leases.push(backend);
            }
        }
        leases
    }

    /// Lets the records of the broken guards under `ticket` notice their breaks. They have no timers.
    pub(super) fn wake_broken(&self, ticket: &Arc<LeaseState>) {
        // One record may have a thousand of them, and looks at all whenever it is woken.
        let mut woken = BTreeSet::new();
        for guard in self.copy() {
            let Some(state) = guard.state.upgrade() else { continue };
            if !state.is_under(ticket) {
                continue;
            }
            state.refresh();

            // A ticket that has ended keeps no entry alive.
            if state.is_broken()
                && ticket.is_live()
                && let Some(backend) = guard.backend.upgrade()
                && woken.insert(Arc::clone(&state.name))
            {
                backend.handle_loss();
            }
        }
    }

    /// Releases all guards that `is_chosen` accepts, concurrently, and waits for the outcomes. The
    /// history gets `cause` for each that has no mark of its own.
    ///
    /// # Cancel safety
    /// The releases go on without the future. `report` is right at any time, because a release
    /// counts as unconfirmed until the store has confirmed it.
    pub(super) async fn release_all(
        &self,
        cause: Explanation,
        is_chosen: impl Fn(Kind) -> bool,
        report: &mut ShutdownReport,
    ) {
        // Every guard must stop trusting its lease before any release is sent, because the next
        // holder may start as soon as that is applied.
        let mut ended = Vec::new();
        for guard in self.copy() {
            // If its state or its backend is gone, the guard was dropped or detached, and is not
            // ours to release.
            let Some(state) = guard.state.upgrade() else { continue };
            if !is_chosen(guard.kind) {
                continue;
            }
            let Some(backend) = guard.backend.upgrade() else { continue };
            state.mark_by_default(cause.clone());
            // We ask first, because work may return early as soon as its lease has ended.
            let kind = ReleaseKind::after(state.explanation());
            let beginning = state.begin_release();
            ended.push((state, backend, kind, beginning));
        }

        let mut replies = FuturesUnordered::new();
        for (state, backend, kind, beginning) in ended {
            match beginning {
                BeginRelease::Started => {
                    let (reply_to, reply) = oneshot::channel();
                    let release = GuardCommand::Release(kind, Some(reply_to));
                    backend.submit(release, Spawn::Background);
                    replies.push(reply);
                }
                BeginRelease::AlreadyReleased => {}
                BeginRelease::Lost(_) => {
                    if state.acknowledge_break() {
                        // A broken guard is lost, and does not count. But its entry is still in the
                        // record, and waiters would have to wait for it to expire (hazard H47). We
                        // need no outcome for the report. A shutdown still waits for this write, as
                        // for all that a record has left.
                        let release = GuardCommand::Release(kind, None);
                        backend.submit(release, Spawn::Background);
                    } else {
                        // An overdue guard is only lost now. Unless its record hears of that, the
                        // guard's ticket goes on being renewed.
                        backend.handle_loss();
                    }
                }
            }
        }

        report.unconfirmed += replies.len();
        while let Some(outcome) = replies.next().await {
            // Otherwise the store has not confirmed it or has failed, the lease was lost meanwhile,
            // or the record has closed the channel without a reply.
            if matches!(outcome, Ok(Ok(ReleaseOutcome::Released))) {
                report.unconfirmed -= 1;
                report.released += 1;
            }
        }
    }

    /// The list must be unlocked while we call a backend. That call may grant the lock to a waiter,
    /// and listing the new guard would deadlock.
    fn copy(&self) -> Vec<ListedGuard> {
        self.guards.lock().clone()
    }
}
