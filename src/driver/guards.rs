//! Tracks all of a store's guards, except the internal guards of its tickets (places in a lock's
//! queue).
//!
//! The program owns its guards, but a shutdown or a break must be able to reach them without the
//! program's help. The list holds only weak references, so it doesn't affect what happens when a
//! guard is dropped.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::thread::ThreadId;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leaselock_io::runtime::mutex::Mutex;
use leaselock_io::runtime::tasks::{Spawn, Tasks};
use proto::lease::{ReleaseKind, ReleaseOutcome};
use proto::record::{Explanation, Kind};
use serde::Serialize;
use tokio::sync::oneshot;

use crate::lease::guard::{GuardCommand, LeaseBackend, LockGuard};
use crate::lease::state::{BeginRelease, LeaseState};

/// The result of a shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The number of guards whose locks were released.
    pub released: usize,
    /// The number of guards whose release wasn't confirmed by the store within the 30 s shutdown
    /// timeout, or that were lost during the shutdown.
    ///
    /// Doesn't include guards that were lost or dropped before the shutdown reached them.
    pub unconfirmed: usize,
    /// The number of guards whose locks stay held until their work has stopped.
    pub in_use: usize,
}

/// The guards in creation order, including some that may have ended.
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
    /// Creates a guard and adds it to the list, so that a shutdown can release it.
    pub(super) fn new_guard(
        &self,
        kind: Kind,
        state: Arc<LeaseState>,
        backend: Arc<dyn LeaseBackend>,
    ) -> LockGuard {
        let mut guards = self.guards.lock();

        // Prune dropped guards only when the list is full. Then reserve as much spare capacity as
        // is in use, or a nearly full list would be rescanned for every new guard.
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

    /// Returns the backends of all guards for `name` whose leases are still live.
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

    /// Refreshes the guards under `ticket`, so that they notice that it has ended.
    pub(super) fn refresh_under(&self, ticket: &Arc<LeaseState>) {
        for state in self.copy().iter().filter_map(|guard| guard.state.upgrade()) {
            if state.is_under(ticket) {
                state.refresh();
            }
        }
    }

    /// Wakes the records of any broken guards under `ticket`, so that their machines notice the
    /// breaks. Those records have no timer to wake them.
    pub(super) fn wake_broken(&self, ticket: &Arc<LeaseState>) {
        // Wake each record only once. It may have a thousand guards, and checks all of them on
        // every wake-up.
        let mut woken = BTreeSet::new();
        for guard in self.copy() {
            let Some(state) = guard.state.upgrade() else { continue };
            if !state.is_under(ticket) {
                continue;
            }
            state.refresh();

            // There's no need to wake the record if the ticket has ended, since it no longer keeps
            // the entry alive.
            if state.is_broken()
                && ticket.is_live()
                && let Some(backend) = guard.backend.upgrade()
                && woken.insert(Arc::clone(&state.name))
            {
                backend.handle_loss();
            }
        }
    }

    /// Concurrently releases all guards whose kind `is_chosen` accepts, and waits for the outcomes.
    /// `cause` is recorded in the history for each guard that hasn't already been marked.
    ///
    /// `caller` is the thread that requested the shutdown. If a guard's work is still running, the
    /// work is told to stop, and a task in `tasks` releases the guard afterwards.
    ///
    /// # Cancel safety
    /// The releases continue if the future is dropped. `report` is accurate at every point, because
    /// a release counts as unconfirmed until the store confirms it.
    pub(super) async fn release_all(
        &self,
        cause: Explanation,
        is_chosen: impl Fn(Kind) -> bool,
        caller: ThreadId,
        tasks: &Tasks,
        report: &mut ShutdownReport,
    ) {
        // Invalidate every guard before sending any release, because the next holder may start as
        // soon as a release is applied.
        let mut ended = Vec::new();
        for guard in self.copy() {
            // If the state or the backend is gone, the guard was dropped or detached, and isn't
            // ours to release.
            let Some(state) = guard.state.upgrade() else { continue };
            if !is_chosen(guard.kind) {
                continue;
            }
            let Some(backend) = guard.backend.upgrade() else { continue };
            state.mark_by_default(cause.clone());
            // Get the explanation before ending the lease, which may make the work return early.
            let kind = ReleaseKind::after(state.explanation());
            let Some(beginning) = state.begin_release_unless_working(caller) else {
                report.in_use += 1;
                tasks.spawn(release_after_work(state, guard.backend, caller));
                continue;
            };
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
                        // A broken guard is already lost, so it isn't counted in the report and we
                        // need no reply. But its entry is still in the record, so release it, or
                        // waiters would have to wait for it to expire (hazard H47). The shutdown
                        // still waits for this write, as it does for all of a record's pending
                        // writes.
                        let release = GuardCommand::Release(kind, None);
                        backend.submit(release, Spawn::Background);
                    } else {
                        // An overdue guard has only just become lost. Tell its record, or the
                        // guard's ticket would keep being renewed.
                        backend.handle_loss();
                    }
                }
            }
        }

        report.unconfirmed += replies.len();
        while let Some(outcome) = replies.next().await {
            // Every other result stays unconfirmed: the store failed or didn't confirm the release,
            // the lease was lost in the meantime, or the record closed the channel without
            // replying.
            if matches!(outcome, Ok(Ok(ReleaseOutcome::Released))) {
                report.unconfirmed -= 1;
                report.released += 1;
            }
        }
    }

    /// Copies the list, so that it isn't locked while we call a backend. Such a call may grant the
    /// lock to a waiter, and adding the new guard to the list would deadlock.
    fn copy(&self) -> Vec<ListedGuard> {
        self.guards.lock().clone()
    }
}

/// Releases a lease in the background once its work has ended, unless the program has by then.
async fn release_after_work(
    state: Arc<LeaseState>,
    backend: Weak<dyn LeaseBackend>,
    caller: ThreadId,
) {
    state.work_ended(caller).await;
    if let Some(backend) = backend.upgrade() {
        // However many guards a lease has, only the first to be dropped releases it.
        drop(LockGuard::new(state, backend));
    }
}
