//! [`LeaseWatch`]: follows the changes of a lease, or of several that are only useful together.
//!
//! Each lease counts its changes, and a watch remembers the counts that it has seen. A lease under
//! a ticket needs more. Tickets do not know the leases under them, so a
//! renewal or the loss of a ticket does not touch those leases. Their watchers therefore also wait
//! for changes of the ticket, and then *refresh* the lease themselves, which brings its phase up
//! to date with the ticket and the clocks.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::SystemTime;

use futures::future::{BoxFuture, FutureExt, select_all};
use proto::lease::LossReason;
use proto::types::error::Result;
use proto::types::holder::HolderId;

use crate::lease::state::errors::not_held_error;
use crate::lease::state::lease_state::LeaseState;
use crate::lease::state::phase::LeasePhase;
use crate::lease::state::status::LeaseStatus;

/// Watches a lease for changes: see [`LockGuard::watch`](crate::LockGuard::watch).
///
/// A watch does not keep the lock held. A clone has seen the same changes as its original, and then
/// continues independently.
#[derive(Clone)]
pub struct LeaseWatch {
    /// Never empty. There are several for the guard of `lock_all`.
    leases: Vec<WatchedLease>,
}

impl LeaseWatch {
    /// Follows one lease from now on.
    pub(crate) fn new(state: &Arc<LeaseState>) -> Self {
        // We count before we refresh, so that `changed` reports whatever the refresh finds.
        // Otherwise it would never report a deadline that has passed just now.
        let seen = SeenChanges::current(state);
        state.refresh();
        Self { leases: vec![WatchedLease { state: Arc::clone(state), seen }] }
    }

    /// Follows several leases as one, which ends with the first of them. There must be at least
    /// one. This is the watch of `lock_all`, whose work needs all of its locks. Without any lease,
    /// `status` and `changed` would panic.
    pub(crate) fn first_to_end(watches: impl Iterator<Item = Self>) -> Self {
        Self { leases: watches.flat_map(|watch| watch.leases).collect() }
    }

    /// The current status. This checks the clocks, and sends no request. For several leases, it has
    /// the worst phase and the earliest deadline.
    pub fn status(&self) -> LeaseStatus {
        for state in self.states() {
            state.refresh();
        }
        self.last_status()
    }

    /// Waits for the next change, such as a renewal, a warning, a new waiter or the end, and
    /// returns the new status. After it has returned the end of the lease, it never completes.
    ///
    /// # Cancel safety
    /// Cancel safe: no change is missed.
    pub async fn changed(&mut self) -> LeaseStatus {
        self.change_of_any_lease().await;

        let status = self.last_status();
        // Of several leases, the status has ended as soon as one has. The others must not make us
        // report that end again and again.
        if !status.phase.is_live() {
            self.on_end_reported();
        }
        status
    }

    fn change_of_any_lease(&mut self) -> BoxFuture<'_, ()> {
        select_all(self.leases.iter_mut().map(|lease| Box::pin(lease.changed()))).map(drop).boxed()
    }

    /// Makes sure that [`changed`](Self::changed) reports the end only once.
    ///
    /// Of several leases, those that are still live would go on waking us with their renewals, and
    /// those that have ended too may have changes that we have not seen. So we drop the former, and
    /// count all changes of the latter as seen.
    fn on_end_reported(&mut self) {
        self.leases.retain(|lease| !lease.state.is_live());
        debug_assert!(!self.leases.is_empty(), "a lease that has ended stays ended");

        for lease in &mut self.leases {
            lease.seen = SeenChanges::current(&lease.state);
        }
    }

    /// Whether all leases are held right now, by the clocks and without a request. The work needs
    /// all of them, so one that has ended or is overdue makes this false.
    pub fn is_held(&self) -> bool {
        self.states().all(LeaseState::is_held)
    }

    /// Completes when the lease is lost, with the reason. After a release it never completes,
    /// because callers take that for a failure. To wait for either, use [`ended`](Self::ended).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + use<> {
        self.wait_for_phase(|phase| phase.loss().cloned())
    }

    /// Completes when the lease is at risk, overdue or lost. The latter two can come without a
    /// warning, for example after a host suspend or a break, and whoever waits for the warning must
    /// not miss that. A release is no cause for a warning, so this never completes after one.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn at_risk(&self) -> impl Future<Output = ()> + Send + use<> {
        self.wait_for_phase(|phase| match phase {
            LeasePhase::Held | LeasePhase::Released => None,
            LeasePhase::AtRisk | LeasePhase::Overdue | LeasePhase::Lost(_) => Some(()),
        })
    }

    /// Completes when the lease has ended permanently, with its last phase: `Lost` or `Released`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn ended(&self) -> impl Future<Output = LeasePhase> + Send + use<> {
        self.wait_for_phase(|phase| if phase.is_live() { None } else { Some(phase) })
    }

    /// Runs `work` while the lease is held, and drops it as soon as it is not.
    ///
    /// # Errors
    /// As [`LockGuard::run`](crate::LockGuard::run).
    pub(crate) async fn run<T>(self, work: impl Future<Output = T>) -> Result<T> {
        // The lease comes first, so that the clocks are read before each step of the work.
        let output = tokio::select! {
            biased;
            phase = self.not_held() => return Err(not_held_error(phase)),
            output = work => output,
        };

        // Work that never yields may have run past the deadline.
        let phase = self.phase();
        if phase.is_held() { Ok(output) } else { Err(not_held_error(phase)) }
    }

    fn not_held(&self) -> BoxFuture<'static, LeasePhase> {
        self.wait_for_phase(|phase| if phase.is_held() { None } else { Some(phase) })
    }

    /// Waits until `answer` has one for the phase.
    ///
    /// This reads the clocks whenever it is polled, and not only after a change. After a suspend,
    /// the caller's work may wake up to a second before the library's timer. A `select!` that asks
    /// us first would otherwise let that work run beside the next holder (hazard H11).
    fn wait_for_phase<T: 'static>(
        &self,
        answer: fn(LeasePhase) -> Option<T>,
    ) -> BoxFuture<'static, T> {
        let this = self.clone();
        Box::pin(async move {
            let mut changes = pin!(async {
                let mut watch = this.clone();
                loop {
                    watch.changed().await;
                }
            });

            poll_fn(|context| {
                // This never completes. It only has us woken at the next change.
                let _: Poll<()> = changes.as_mut().poll(context);
                answer(this.phase()).map_or(Poll::Pending, Poll::Ready)
            })
            .await
        })
    }

    /// The worst phase among the leases right now. This checks the clocks.
    fn phase(&self) -> LeasePhase {
        let phases = self.states().map(LeaseState::phase);
        phases.min_by_key(LeasePhase::health).expect("a watch has at least one lease")
    }

    /// Since when another process has waited for any of the leases, which is the time of the one
    /// that has waited longest. `None` if the records last showed no waiter. This sends no request.
    pub(crate) fn wanted_since(&self) -> Option<SystemTime> {
        self.states().filter_map(LeaseState::wanted_since).min()
    }

    /// The states of the watched leases, without a refresh. Once `changed` has reported an end,
    /// only the leases that had ended are left.
    pub(crate) fn states(&self) -> impl Iterator<Item = &LeaseState> {
        self.leases.iter().map(|lease| &*lease.state)
    }

    /// As [`states`](Self::states), for a caller that keeps them.
    pub(crate) fn shared_states(&self) -> impl Iterator<Item = &Arc<LeaseState>> {
        self.leases.iter().map(|lease| &lease.state)
    }

    /// The combined status of all leases, as of their last refresh. It has the worst phase and the
    /// earliest deadline among them, because the work needs them all.
    fn last_status(&self) -> LeaseStatus {
        let statuses = self.states().map(LeaseState::status);
        statuses.reduce(LeaseStatus::combine).expect("a watch has at least one lease")
    }
}

/// For the command, which supervises its program.
#[doc(hidden)]
impl LeaseWatch {
    /// Whether a lease is renewed in its ticket instead of the lock's record, as for a reader or a
    /// permit among more than four holders. With several leases, one is enough. Such renewals do
    /// not show that the lock's record was deleted or replaced, but
    /// [`confirm`](crate::LockGuard::confirm) does.
    pub fn is_under_ticket(&self) -> bool {
        self.states().any(|state| state.ticket().is_some())
    }

    /// The ids under which the store knows this lease: those of its entries and of its tickets.
    ///
    /// A supervisor gives these to a second process that outlives it. If the supervisor crashes,
    /// that process stops the work and passes the ids to [`Lock::expire`](crate::Lock::expire), so
    /// that the next holder need not wait for the TTL.
    ///
    /// Treat the list as a whole, because its order and its length mean nothing. It can differ from
    /// [`LockGuard::id`](crate::LockGuard::id) after a hand-off. For a quorum it changes as members
    /// leave and join, so ask again after each [change](Self::changed).
    pub fn holders(&self) -> Vec<HolderId> {
        let mut ids = Vec::new();
        for state in self.states() {
            state.collect_holder_ids(&mut ids);
        }
        ids
    }
}

impl fmt::Debug for LeaseWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseWatch").field("phase", &self.status().phase).finish_non_exhaustive()
    }
}

/// One lease, and how far a watch has followed it.
#[derive(Clone)]
struct WatchedLease {
    state: Arc<LeaseState>,
    seen: SeenChanges,
}

impl WatchedLease {
    /// Waits for a change that we have not seen yet.
    async fn changed(&mut self) {
        let state = &*self.state;
        let Some(ticket) = state.ticket() else {
            // Without a ticket, only the lease's own changes matter. We need no timer here,
            // because the driver, or the task of a quorum, refreshes the lease at its deadlines and
            // that counts as a change.
            state.changed_since(self.seen.own).await;
            self.seen = SeenChanges::current(state);
            return;
        };

        // We need no timer here either. The driver refreshes the ticket at its deadline, and this
        // lease at any of its own, such as a maximum hold. `biased`
        // only keeps a simulation repeatable.
        tokio::select! {
            biased;
            () = state.changed_since(self.seen.own) => {}
            // A ticket may outlive this lease, and its renewals are then of no interest any more.
            // Each of them would make us report the end of the lease once more.
            () = ticket.changed_since(self.seen.ticket), if state.is_live() => {}
        }

        // The order matters. The refresh applies every change of the ticket that we count as seen,
        // even if it was a change of our own that woke us. Without it we could count the loss of
        // the ticket and never report it. A change of the ticket after the count wakes us again.
        let ticket_changes = ticket.changes();
        state.refresh();
        self.seen = SeenChanges { own: state.changes(), ticket: ticket_changes };
    }
}

/// How many changes of a lease and of its ticket a watch has seen.
#[derive(Clone, Copy, Debug)]
struct SeenChanges {
    own: u64,
    /// Unused for a lease without a ticket.
    ticket: u64,
}

impl SeenChanges {
    /// All changes so far. A watch that has seen these waits for the next change. A lease without a
    /// ticket gets 0 for the ticket's count, which is never read.
    fn current(state: &LeaseState) -> Self {
        let ticket = state.ticket().map_or(0, LeaseState::changes);
        Self { own: state.changes(), ticket }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::lease::state::testing::{ManualClock, at, id};

    const DELETED: LeasePhase = LeasePhase::Lost(LossReason::RecordDeleted);

    /// The phase that `changed` returns at once, or `None` if it would wait.
    fn next_phase(watch: &mut LeaseWatch) -> Option<LeasePhase> {
        watch.changed().now_or_never().map(|status| status.phase)
    }

    #[test]
    fn renewal_is_reported_once() {
        let lease = Arc::new(ManualClock::new(at(110)).lease(id(1), at(100)));
        let mut watch = LeaseWatch::new(&lease);
        assert_eq!(next_phase(&mut watch), None);

        lease.extend(at(110));

        assert_eq!(next_phase(&mut watch), Some(LeasePhase::Held));
        assert_eq!(next_phase(&mut watch), None);
    }

    #[test]
    fn loss_of_the_ticket_is_reported_even_together_with_another_change() {
        let clock = ManualClock::new(at(100));
        let ticket = Arc::new(clock.lease(id(1), at(100)));
        let lease = Arc::new(clock.lease(id(2), at(100)).under_ticket(Arc::clone(&ticket)));
        let mut watch = LeaseWatch::new(&lease);

        ticket.end(LossReason::RecordDeleted);
        lease.on_waiters_seen(Some(at(100).wall));

        assert_eq!(next_phase(&mut watch), Some(DELETED));
    }

    #[test]
    fn watch_of_several_leases_is_silent_after_the_first_has_ended() {
        let clock = ManualClock::new(at(110));
        let leases = [id(1), id(2)].map(|id| Arc::new(clock.lease(id, at(100))));
        let mut watch = LeaseWatch::first_to_end(leases.iter().map(LeaseWatch::new));

        leases[0].end(LossReason::RecordDeleted);
        assert_eq!(next_phase(&mut watch), Some(DELETED));

        leases[1].extend(at(110));
        assert_eq!(next_phase(&mut watch), None);
    }

    #[test]
    fn holders_name_the_entry_that_a_hand_off_has_passed_on() {
        let lease = ManualClock::new(at(100)).lease(id(2), at(100));
        let lease = Arc::new(lease.with_entry(id(1), at(100), 0, None));

        assert_eq!(LeaseWatch::new(&lease).holders(), [id(1)]);
    }
}
