//! Users that suspend their work while their lease is overdue, as `leaselock run` does.

use leaselock::{LeasePhase, LeaseWatch};

use super::User;
use crate::rng::Draw;
use crate::trace::Kind;

impl User {
    /// Waits while the lease is overdue. Half of the users give up after a while. The rest wait
    /// indefinitely, so the run can't end unless the library resolves the lease.
    pub(super) fn sit_out_pause(
        &mut self,
        mut watch: LeaseWatch,
    ) -> impl Future<Output = ()> + use<> {
        let mut limit = None;
        if watch.status().phase == LeasePhase::Overdue {
            let (process, user, ttl) = (self.process, self.number, self.ttl());
            self.with_world(|world| {
                world.note(Some(process), Kind::Idle, || format!("u{user} suspends its work"));
            });
            limit = self.rng.chance(50).then(|| self.rng.up_to(ttl));
        }

        let clock = self.clock.clone();
        async move {
            let resolved = async {
                while watch.status().phase == LeasePhase::Overdue {
                    watch.changed().await;
                }
            };
            let Some(limit) = limit else { return resolved.await };
            tokio::select! {
                biased;
                () = resolved => {}
                () = clock.sleep(limit) => {}
            }
        }
    }

    /// Whether there's a valid reason for a guard to be neither held nor lost: its store is shut
    /// down, or its lease is overdue and this user is giving it up.
    pub(super) fn explains_end(&self, phase: &LeasePhase) -> bool {
        let is_overdue =
            *phase == LeasePhase::Overdue && self.plan.processes[self.process].renews_late;
        if is_overdue {
            self.with_world(|world| world.count("overdue leases given up"));
        }
        is_overdue || self.is_shut_down()
    }
}
