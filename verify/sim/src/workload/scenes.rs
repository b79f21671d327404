//! The users in a [`Scene`], who all contend for one lock.

use std::time::Duration;

use rand::RngExt;

use super::User;
use super::queue_locks::LockRequest;
use crate::checker::Mode;
use crate::plan::{Part, QueueLock, Scene};
use crate::process::open_short_lived;
use crate::rng::Draw;

impl User {
    /// Plays this user's part once. A short-lived user does so with a newly opened store, which has
    /// no cached state.
    pub(super) async fn scene_round(&mut self, scene: Scene) {
        if !self.plan.processes[self.process].is_short_lived {
            return self.play_part(scene).await;
        }
        let fresh = open_short_lived(&self.clock, self.incarnation, self.rng.random()).await;
        let own = std::mem::replace(&mut self.store, fresh);
        self.play_part(scene).await;
        std::mem::replace(&mut self.store, own).shutdown().await;
        self.with_world(|world| world.count("short-lived users"));
    }

    async fn play_part(&mut self, scene: Scene) {
        let part = self.plan.processes[self.process].part;
        let mode = match part {
            Part::Usual => return self.queue_lock_round().await,
            Part::Busy => Mode::Forever,
            Part::Newcomer => Mode::Until,
            Part::Service => self.draw_mode(),
        };
        let request = self.smallest_request(scene.lock);
        let which = self.plan.number_of(scene.lock);
        match self.acquire_watched(&request, which, (mode, false)).await {
            Some(held) => {
                if part == Part::Service {
                    // Watch for a loss, because the checker learns of one only when the user
                    // reports it.
                    tokio::select! {
                        biased;
                        reason = held.guard.lost() => return self.report_watched_loss(held, &reason),
                        () = self.pause(self.staggered_hold(scene.lock)) => {}
                    }
                }
                let time = self.rng.up_to(self.habits.hold);
                self.hold_watched(held, time).await;
            }
            // Without a pause, a call that fails without a request would loop at the same instant.
            None => self.pause(Duration::from_millis(10)).await,
        }
    }

    /// Returns how long this service user should hold `lock`.
    ///
    /// Users that acquired the lock together release it at intervals of just under a round trip.
    /// Random hold times would soon leave a gap between releases.
    fn staggered_hold(&self, lock: QueueLock) -> Duration {
        let process = &self.plan.processes[self.process];
        let round_trip = process.latency.unwrap_or(self.plan.latency).least * 2;
        let step = round_trip * 7 / 8;
        // Another process is guaranteed to keep its lease only if the releases stop soon after it
        // asks for a pause. And for a semaphore, half of the permits are held by the users that the
        // previous write admitted.
        let together = if lock == QueueLock::RwLock && self.plan.processes.len() == 1 {
            process.users
        } else {
            self.permits as usize / 2
        };
        step * (1 + self.number % together) as u32
    }

    /// Returns a request for the smallest possible share of `lock`, so that other users can hold it
    /// too.
    fn smallest_request(&self, lock: QueueLock) -> LockRequest {
        let (name, ttl) = (lock.name(), self.ttl());
        match lock {
            QueueLock::Fair => LockRequest::Lock(self.store.lock(name).fair().ttl(ttl)),
            QueueLock::Plain => LockRequest::Lock(self.store.lock(name).ttl(ttl)),
            QueueLock::RwLock => LockRequest::Read(self.store.rwlock(name).reader().ttl(ttl)),
            QueueLock::Semaphore => LockRequest::Permits(self.semaphore().permits(1), 1),
        }
    }
}
