//! Users of a quorum lock over three stores. Two stores make a majority.

use leaselock::quorum::{Quorum, QuorumLock};
use leaselock::{LockOptions, LossReason, ReleaseOutcome};

use super::User;
use super::queue_locks::{LockRequest, WatchedGuard};
use crate::checker::Mode;
use crate::plan::Plan;
use crate::rng::Draw;

impl User {
    /// Acquires the lock and holds it for a while.
    pub(super) async fn quorum_round(&mut self) {
        let Some(quorum) = self.quorum.clone() else { return };
        let mode = self.draw_mode();
        let (habits, ttl) = (self.habits, self.ttl());
        let options = LockOptions::new().ttl(ttl).store_clock(self.rng.chance(habits.store_clock));
        let limited = self.rng.chance(habits.max_hold);
        let limit = self.rng.between(ttl / 10, ttl * 2);
        let options = if limited { options.max_hold(limit) } else { options };
        let time = self.rng.up_to(habits.hold);
        let which = self.plan.quorum_lock();
        let request = LockRequest::Quorum(self.quorum_lock(&quorum).options(options));
        if let Some(held) = self.acquire_watched(&request, which, (mode, limited)).await {
            self.hold_watched(held, time).await;
        }
    }

    /// Acquires and releases the lock after the faults have ended. Both steps must succeed.
    pub(super) async fn final_quorum_lock(&mut self) {
        let Some(quorum) = self.quorum.clone() else { return };
        let request = LockRequest::Quorum(self.quorum_lock(&quorum));
        let which = self.plan.quorum_lock();
        let Some(held) = self.acquire_watched(&request, which, (Mode::Forever, false)).await else {
            return self.with_world(|world| {
                let what = || "the quorum lock failed".into();
                world.violate("without faults every lock can be acquired", what);
            });
        };
        self.release_last(held, Plan::QUORUM, |_| false).await;
    }

    fn quorum_lock(&self, quorum: &Quorum) -> QuorumLock {
        quorum.lock(Plan::QUORUM).ttl(self.ttl())
    }

    /// Releases a guard after the faults have ended. This must succeed, unless the lease was lost
    /// for a reason that `excused` accepts.
    pub(super) async fn release_last(
        &mut self,
        held: WatchedGuard,
        what: &'static str,
        excused: impl Fn(&LossReason) -> bool,
    ) {
        if !self.still_held(&held) {
            return self.report_watched_end(held);
        }
        let (number, watch) = (held.number, held.watch);
        self.with_world(|world| world.guard_releasing(number));
        let release = held.guard.release().await;
        let fine = match &release {
            Ok(outcome) => *outcome == ReleaseOutcome::Released,
            Err(error) => error.loss_reason().is_some_and(excused),
        };
        self.report_release(number, &watch, Some(&release));
        if !fine {
            self.with_world(|world| {
                let what = || format!("{what}: {release:?}");
                world.violate("without faults every lock can be released", what);
            });
        }
    }
}
