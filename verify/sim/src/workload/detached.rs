//! Users that detach a lease from its guard, wait for a while, and try to resume it.
//!
//! The wait may outlast the TTL, so the lease is sometimes lost by then. A user that can't resume
//! its lease, or chooses not to, releases it by holder id.

use std::pin::pin;

use leaselock::{ErrorKind, HolderId, Lock, Result};

use super::lock_or_election::AnyGuard;
use super::{Held, User};
use crate::checker::Observer;
use crate::rng::Draw;

/// How many times to try resuming a lease before releasing it instead.
const TRIES: usize = 3;

impl User {
    /// Detaches a lease and resumes it later. Returns `None` if the lease ended in the meantime.
    pub(super) async fn detach_and_resume(&mut self, held: Held, lock: &Lock) -> Option<Held> {
        let Held { guard: AnyGuard::Lock(guard), number } = held else { return Some(held) };
        match guard.detach().await {
            Ok(detached) => {
                self.with_world(|world| world.count("leases detached"));
                self.resume(number, lock, detached.holder).await
            }
            Err(error) => {
                self.with_world(|world| world.guard_ends(number));
                self.report_error("detaching a lease", error.kind());
                None
            }
        }
    }

    async fn resume(&mut self, number: usize, lock: &Lock, holder: HolderId) -> Option<Held> {
        let tries = if self.rng.chance(20) { 0 } else { TRIES };
        let longest = self.habits.idle.min(self.ttl() * 2);
        let rest = self.rng.up_to(longest);
        self.pause(rest).await;
        for _ in 0..tries {
            match self.try_to_resume(lock, holder).await {
                None => self.with_world(|world| world.count("resumptions dropped")),
                Some(Ok(held)) => {
                    let watch = held.watch();
                    let status = watch.status();
                    self.with_world(|world| {
                        world.count("leases resumed");
                        world.guard_resumed(number, Observer::Watch(watch), status);
                    });
                    return Some(Held { guard: held, number });
                }
                Some(Err(error)) if error.kind() == ErrorKind::Lost => {
                    self.with_world(|world| {
                        world.count("detached leases lost");
                        world.detached_guard_ended(number);
                    });
                    return None;
                }
                Some(Err(error)) => self.report_error("resuming a lease", error.kind()),
            }
            let rest = self.rng.up_to(longest);
            self.pause(rest).await;
        }
        match lock.release_detached(holder).await {
            Ok(()) => self.with_world(|world| {
                world.count("detached leases released");
                world.detached_guard_ended(number);
            }),
            Err(error) if error.kind() == ErrorKind::Lost => self.with_world(|world| {
                world.count("detached leases lost before their release");
                world.detached_guard_ended(number);
            }),
            Err(error) => {
                self.with_world(|world| world.guard_ends(number));
                self.report_error("releasing a detached lease", error.kind());
            }
        }
        None
    }

    /// Tries to resume a detached lease. Returns `None` if we dropped the call before it completed.
    async fn try_to_resume(&mut self, lock: &Lock, holder: HolderId) -> Option<Result<AnyGuard>> {
        let mut resuming = pin!(lock.resume(holder));
        let resumed = if self.rng.chance(20) {
            let clock = self.clock.clone();
            let limit = self.rng.up_to(self.plan.round_trip());
            tokio::select! {
                biased;
                resumed = &mut resuming => resumed,
                () = clock.sleep(limit) => return None,
            }
        } else {
            resuming.await
        };
        Some(resumed.map(AnyGuard::Lock))
    }
}
