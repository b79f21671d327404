//! [`LeaseWatch`]: the changes of a lease, or of several that are only useful together.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use futures::future::select_all;

use crate::lease::guard::not_held_error;
use crate::lease::state::{LeasePhase, LeaseState, LeaseStatus, LossReason};
use crate::types::error::Error;

/// Follows a lease: see [`LockGuard::watch`](crate::LockGuard::watch). A clone continues at the same change.
#[derive(Clone)]
pub struct LeaseWatch {
    /// Never empty.
    leases: Vec<(Arc<LeaseState>, SeenChanges)>,
}

impl fmt::Debug for LeaseWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseWatch").field("phase", &self.status().phase).finish_non_exhaustive()
    }
}

/// The numbers of changes that a watcher has seen: of the state, and of the state of its session.
#[derive(Clone, Copy, Debug)]
struct SeenChanges {
    own: u64,
    session: u64,
}

impl LeaseWatch {
    /// Follows whichever of these leases ends first. There must be at least one.
    pub(crate) fn first_to_end(watches: impl Iterator<Item = Self>) -> Self {
        Self { leases: watches.flat_map(|watch| watch.leases).collect() }
    }

    /// The present status.
    pub fn status(&self) -> LeaseStatus {
        self.states().for_each(LeaseState::refresh);
        self.last_status()
    }

    /// Waits for the next renewal, warning or end, and returns the new status. After it has returned the end
    /// of the lease, it never completes.
    ///
    /// # Cancel safety
    /// Cancel safe: no change is missed.
    pub async fn changed(&mut self) -> LeaseStatus {
        select_all(self.leases.iter_mut().map(|(state, seen)| Box::pin(state.changed(seen)))).await;
        let status = self.last_status();
        if !status.phase.is_live() {
            self.leases.retain(|(state, _)| !state.is_live());
            self.leases.iter_mut().for_each(|(state, seen)| *seen = state.seen());
        }
        status
    }

    pub(crate) async fn lost(self) -> LossReason {
        self.wait_for(|phase| if let LeasePhase::Lost(why) = phase { Some(why) } else { None })
            .await
    }

    pub(crate) async fn at_risk(self) {
        self.wait_for(|phase| {
            matches!(phase, LeasePhase::AtRisk | LeasePhase::Lost(_)).then_some(())
        })
        .await
    }

    pub(crate) async fn ended(self) -> Error {
        self.wait_for(|phase| (!phase.is_live()).then(|| not_held_error(phase))).await
    }

    /// Waits until `wanted` accepts the phase.
    async fn wait_for<T>(mut self, wanted: fn(LeasePhase) -> Option<T>) -> T {
        loop {
            if let Some(found) = wanted(self.status().phase) {
                return found;
            }
            self.changed().await;
        }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.states().all(LeaseState::is_held)
    }

    pub(crate) fn wanted_since(&self) -> Option<SystemTime> {
        self.states().filter_map(LeaseState::wanted_since).min()
    }

    /// Whether a lease is renewed in the record of a [session](crate::Session) instead of its own. Such renewals
    /// do not show that the lock's record was deleted or replaced, but [`confirm`](crate::LockGuard::confirm) does.
    pub fn is_under_session(&self) -> bool {
        self.states().any(|state| state.session.is_some())
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = &LeaseState> {
        self.leases.iter().map(|(state, _)| &**state)
    }

    /// The status as of the last check of the clocks.
    fn last_status(&self) -> LeaseStatus {
        self.states().skip(1).map(LeaseState::status).fold(self.leases[0].0.status(), worse)
    }
}

impl LeaseState {
    pub(crate) fn watch(self: &Arc<Self>) -> LeaseWatch {
        let seen = self.seen();
        self.refresh();
        LeaseWatch { leases: vec![(Arc::clone(self), seen)] }
    }

    fn seen(&self) -> SeenChanges {
        let session = self.session.as_ref().map(|session| session.facts.changes());
        SeenChanges { own: self.facts.changes(), session: session.unwrap_or_default() }
    }

    /// Waits for a change that was not seen. Never completes after the end of the lease was seen.
    async fn changed(&self, seen: &mut SeenChanges) {
        let Some(session) = &self.session else {
            // The timer of the store checks the clocks.
            self.facts.changed_since(seen.own).await;
            return *seen = self.seen();
        };
        tokio::select! {
            biased;
            () = self.facts.changed_since(seen.own) => {}
            // A renewal or the end of the session changes this lease too.
            () = session.facts.changed_since(seen.session), if self.is_live() => {}
        }
        // The changes of the session are counted before the clocks are applied. The state then includes
        // them, and a later change is reported again.
        let SeenChanges { session, .. } = self.seen();
        self.refresh();
        *seen = SeenChanges { own: self.facts.changes(), session };
    }
}

/// The worse phase, with the earlier deadline by each clock.
fn worse(one: LeaseStatus, other: LeaseStatus) -> LeaseStatus {
    let health = |status: &LeaseStatus| match status.phase {
        LeasePhase::Lost(_) => 0,
        LeasePhase::Released => 1,
        LeasePhase::AtRisk => 2,
        LeasePhase::Held => 3,
    };
    LeaseStatus {
        renewals: one.renewals.min(other.renewals),
        boot_deadline: one.boot_deadline.min(other.boot_deadline),
        wall_deadline: one.wall_deadline.min(other.wall_deadline),
        wanted_since: one.wanted_since.into_iter().chain(other.wanted_since).min(),
        ..std::cmp::min_by_key(one, other, |status| (health(status), status.boot_deadline))
    }
}
