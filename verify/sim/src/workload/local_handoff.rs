//! Users that repeatedly acquire one lock for short holds. Users of the same opened store form a
//! *group*, and hand the lock off to each other within their process.

use std::time::Duration;

use leaselock::{LeasePhase, LossReason};

use super::{AcquireOptions, Held, User};
use crate::checker::{HandoffGroup, Mode};
use crate::plan::{HandoffPlan, Plan};
use crate::rng::Draw;

/// The maximum number of acquisitions in one round.
const IN_A_ROW: usize = 12;

impl User {
    /// Acquires a lock a few times in a row.
    pub(super) async fn handoff_round(&mut self, plan: HandoffPlan, which: usize) {
        let mut left = 1 + self.rng.below(IN_A_ROW);
        while left > 0 && !self.faults_ended() && !self.is_shut_down() {
            left -= 1;
            let mode = match self.rng.below(12) {
                0 => Mode::Once,
                1 => Mode::Until,
                2 => Mode::Dropped,
                _ => Mode::Forever,
            };
            let options = self.handoff_options(which);
            let Some(held) = self.acquire(&options, which, mode).await else { continue };
            let longest = if self.rng.chance(90) { plan.usual_hold } else { self.habits.hold };
            let time = self.rng.up_to(longest);
            self.hold_briefly(held, time).await;
        }
        let rest = self.rng.up_to(self.ttl() / 4);
        self.pause(rest).await;
    }

    /// Returns the options that all users in a group use. They must match for the users to share a
    /// lease.
    pub(super) fn handoff_options(&mut self, which: usize) -> AcquireOptions {
        let habits = self.habits;
        let lock = self.lock(which).store_clock(self.rng.chance(habits.store_clock));
        let group = HandoffGroup {
            process: self.process,
            incarnation: self.incarnation,
            handle: self.handle,
        };
        let (ttl, group) = (self.ttl(), Some(group));
        AcquireOptions { lock, ttl, manual: false, limited: false, campaigns: false, group }
    }

    async fn hold_briefly(&mut self, held: Held, time: Duration) {
        if !self.check_guard(&held) {
            return self.lose(held).await;
        }
        let (lost, clock, faults_ended) =
            (held.guard.lost(), self.clock.clone(), self.end_of_faults());
        let reason = tokio::select! {
            biased;
            reason = lost => Some(reason),
            () = clock.sleep(time) => None,
            () = faults_ended => None,
        };
        if let Some(reason) = reason {
            return self.may_keep_lost(held, &reason);
        }
        if self.rng.chance(5) {
            let ttl = self.ttl();
            self.do_something(&held, false, ttl).await;
        }
        self.sit_out_pause(held.guard.watch()).await;
        if !self.check_guard(&held) {
            return self.lose(held).await;
        }
        self.release_held(held).await;
    }

    async fn lose(&mut self, held: Held) {
        match held.guard.watch().status().phase {
            LeasePhase::Lost(reason) => self.may_keep_lost(held, &reason),
            _ => self.report_end(held).await,
        }
    }

    /// Reports a loss, and sometimes keeps the lost guard. The process's other waiters must not
    /// wait for that guard to be dropped.
    fn may_keep_lost(&mut self, held: Held, reason: &LossReason) {
        self.report_loss(&held, reason);
        if self.rng.chance(60) {
            self.with_world(|world| world.count("lost guards kept"));
            self.kept_after_loss.push(held.guard);
        }
    }

    /// Draws whether this user's final acquisition shares a lease.
    pub(super) fn draw_handoff(&mut self) -> bool {
        self.plan.local_handoff.is_some() && self.rng.chance(70)
    }
}

impl Plan {
    /// Whether the users in `process` hand off locks to each other.
    pub(super) fn hands_off(&self, process: usize) -> bool {
        self.local_handoff.is_some() || self.processes[process].hands_off
    }
}
