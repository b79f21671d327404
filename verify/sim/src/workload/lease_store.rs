//! Users of a [`LeaseStore`], which wait, time out and renew by themselves.
//!
//! They take the same locks as the users of guards. They drop calls half-way, renew after their
//! leases have expired, and sometimes walk away without a release.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use leaselock::lease_store::{LeaseGrant, LeaseRequest, LeaseStore};
use leaselock::{ErrorKind, Result};

use super::User;
use crate::checker::{LEASE_STORE_CALL, Mode, Outcome};
use crate::plan::{Plan, SessionLock};
use crate::rng::Draw;
use crate::trace::Kind;
use crate::world::lock;

/// `keep` "returns `Ok` within a second after a release has begun". The rest allows for late timers.
const END_OF_KEEP: Duration = Duration::from_millis(1010);

struct HeldGrant {
    grant: Arc<LeaseGrant>,
    /// Its number at the checker.
    number: usize,
}

impl User {
    /// Tries for a lock once, or for long enough to outlast a dead holder, and then holds it.
    pub(super) async fn lease_store_round(&mut self, leases: &LeaseStore) {
        let (which, request) = self.draw_lease_request();
        let patience = if self.rng.chance(30) { Duration::ZERO } else { self.ttl() * 3 };
        let until = self.clock_now().plus(patience);
        let held = loop {
            if let Some(held) = self.try_for_grant(leases, which, &request).await {
                break held;
            }
            if self.faults_ended() || self.clock_now() >= until {
                return;
            }
            let rest = self.rng.up_to(self.ttl() / 4);
            self.pause(rest).await;
        };

        if self.rng.chance(50) {
            self.keep_grant(leases, &held).await;
        } else {
            self.renew_grant_by_hand(leases, &held).await;
        }
        self.end_grant(&held);
    }

    /// Acquires and releases the first lock after the end of faults. Both must succeed.
    pub(super) async fn final_grant(&mut self) {
        let Some(leases) = self.lease_store.clone() else { return };
        let request = LeaseRequest::lock(Plan::name(0)).ttl(self.ttl());
        let held = loop {
            if let Some(held) = self.try_for_grant(&leases, 0, &request).await {
                break held;
            }
            self.clock.sleep(Duration::from_secs(1)).await;
        };

        let is_held = self.check_grant(&leases, &held);
        let is_settled = self.release_grant(&leases, &held).await;
        if !is_held || !is_settled {
            self.with_world(|world| {
                world.violate("without faults a grant can be used and released", || {
                    format!("{:?}", held.grant)
                });
            });
        }
        self.end_grant(&held);
    }

    /// Draws any lock that a `LeaseStore` can take, and returns its number with the request.
    fn draw_lease_request(&mut self) -> (usize, LeaseRequest) {
        let mut others = self.plan.all_session_locks().to_vec();
        others.retain(|lock| *lock != SessionLock::Semaphore);

        let (which, request) = if others.is_empty() || self.rng.chance(20) {
            let which = self.rng.below(self.plan.locks);
            (which, LeaseRequest::lock(Plan::name(which)))
        } else {
            let lock = self.rng.one_of(&others);
            let request = match lock {
                SessionLock::RwLock if self.rng.chance(60) => LeaseRequest::read(lock.name()),
                SessionLock::RwLock => LeaseRequest::write(lock.name()),
                _ => LeaseRequest::lock(lock.name()),
            };
            (self.plan.number_of(lock), request)
        };
        (which, request.ttl(self.ttl()))
    }

    async fn try_for_grant(
        &mut self,
        leases: &LeaseStore,
        which: usize,
        request: &LeaseRequest,
    ) -> Option<HeldGrant> {
        let call = self.begin_call(which, Mode::Once, false);
        self.with_world(|world| world.checker.call_uses_lease_store(call));
        let request = request.clone().owner(format!("c{call}"));

        let outcome = match self.with_timeout(leases.acquire(&request)).await {
            Some(Ok(grant)) => return Some(self.receive_grant(call, grant)),
            Some(Err(error)) => Outcome::of_error(&error),
            None => Outcome::Dropped,
        };

        // A late response to another user of this `LeaseStore` may restart its wait for a holder.
        let process = &self.plan.processes[self.process];
        let is_only_user = process.users * process.handles == 1;
        self.with_world(|world| {
            if outcome == Outcome::Held && is_only_user {
                world.checker.judge_refusal(world.now, call, &world.hosts);
            }
            world.call_ends(call, outcome);
        });
        None
    }

    fn receive_grant(&self, call: usize, grant: LeaseGrant) -> HeldGrant {
        let grant = Arc::new(grant);
        let (process, user, ttl) = (self.process, self.number, self.ttl());
        let number = self.with_world(|world| {
            world.note(Some(process), Kind::Holding, || {
                format!("u{user} has a grant, token {}", grant.token())
            });
            world.checker.grant_begins(world.now, call, Arc::clone(&grant), ttl, &world.hosts)
        });
        HeldGrant { grant, number }
    }

    /// Works while [`LeaseStore::keep`] renews the lease, and releases it beside that.
    async fn keep_grant(&mut self, leases: &LeaseStore, held: &HeldGrant) {
        let (clock, number) = (self.clock.clone(), held.number);
        let mut keeping = pin!(leases.keep(&held.grant, |time| clock.sleep(time)));
        self.with_world(|world| world.checker.grant_is_kept(number, true));
        let ended = tokio::select! {
            biased;
            ended = &mut keeping => Some(ended),
            () = self.work_under_grant(leases, held) => None,
        };
        self.with_world(|world| world.checker.grant_is_kept(number, false));

        if let Some(ended) = ended {
            let is_lost = self.report_grant_result(held, ended) == Some(ErrorKind::Lost);
            let is_held = self.check_grant(leases, held);
            return self.with_world(|world| {
                world.count("grants lost while kept");
                if is_held || !is_lost {
                    world.violate("keep ends only with its lease", || format!("{:?}", held.grant));
                }
            });
        }

        let began = self.with_world(|world| world.now);
        let keeping = async { (keeping.await, lock(&clock.world).now) };
        let ((ended, ended_at), _) = join(keeping, self.release_grant(leases, held)).await;
        let is_late = ended_at > began + self.plan.on_slowest_clock(END_OF_KEEP);
        self.with_world(|world| {
            let was_disturbed = world.hosts[self.process].disturbed_at >= Some(began);
            if ended.is_err() || (is_late && !was_disturbed) {
                world.violate("keep ends within a second after a release", || format!("{ended:?}"));
            }
        });
    }

    /// The work beside `keep`, which is always polled first.
    async fn work_under_grant(&mut self, leases: &LeaseStore, held: &HeldGrant) {
        let until = self.clock_now().plus(self.rng.up_to(self.plan.habits.hold));
        while !self.faults_ended() && self.clock_now() < until {
            if !self.check_grant(leases, held) {
                self.with_world(|world| {
                    world.violate("keep ends before the work goes on without a lease", || {
                        format!("{:?}", held.grant)
                    });
                });
            }
            let rest = self.rng.up_to(self.plan.habits.check_interval);
            self.pause(rest).await;
        }
    }

    /// Renews now and then, also after the lease has expired, and usually releases it at the end.
    async fn renew_grant_by_hand(&mut self, leases: &LeaseStore, held: &HeldGrant) {
        let until = self.clock_now().plus(self.rng.up_to(self.plan.habits.hold));
        while !self.faults_ended() && self.clock_now() < until {
            let oversleeps = self.rng.chance(20);
            let longest = if oversleeps { self.ttl() * 2 } else { self.plan.habits.check_interval };
            let rest = self.rng.up_to(longest);
            self.pause(rest).await;

            let was_held = self.check_grant(leases, held);
            let began = self.with_world(|world| world.now);
            let Some(result) = self.renew_or_confirm(leases, &held.grant).await else { continue };
            match self.report_grant_result(held, result) {
                None => self.with_world(|world| {
                    world.checker.grant_confirmed(world.now, held.number, began);
                }),
                Some(ErrorKind::Lost) => return,
                Some(_) => {}
            }
            if self.check_grant(leases, held) && !was_held {
                self.with_world(|world| world.count("expired grants held again"));
            }
        }
        if self.rng.chance(85) {
            self.release_grant(leases, held).await;
        }
    }

    async fn renew_or_confirm(
        &mut self,
        leases: &LeaseStore,
        grant: &LeaseGrant,
    ) -> Option<Result<()>> {
        match self.rng.below(6) {
            0 => self.with_timeout(leases.confirm(grant)).await,
            // Tasks may share a grant, and must not take each other for clones.
            1 => {
                let both = join(leases.renew(grant), leases.renew(grant));
                self.with_timeout(both).await.map(|(first, second)| first.and(second))
            }
            _ => self.with_timeout(leases.renew(grant)).await,
        }
    }

    /// Releases a lease, with a second attempt if need be. Returns whether it is known to have been
    /// released or lost.
    async fn release_grant(&mut self, leases: &LeaseStore, held: &HeldGrant) -> bool {
        for _ in 0..2 {
            let Some(result) = self.with_timeout(leases.release(&held.grant)).await else {
                continue;
            };
            match self.report_grant_result(held, result.map(drop)) {
                None => {
                    self.with_world(|world| world.checker.grant_released(world.now, held.number));
                    return true;
                }
                Some(ErrorKind::Lost) => return true,
                Some(_) => {}
            }
        }
        false
    }

    /// Whether time remains of the lease. If so, the user relies on it.
    fn check_grant(&self, leases: &LeaseStore, held: &HeldGrant) -> bool {
        let is_held = !held.grant.remaining(leases.now()).is_zero();
        if is_held {
            self.with_world(|world| {
                world.checker.grant_trusted(world.now, held.number, &world.hosts);
            });
        }
        is_held
    }

    /// Tells the checker of a failure, and returns its kind.
    fn report_grant_result(&self, held: &HeldGrant, result: Result<()>) -> Option<ErrorKind> {
        let error = result.err()?;
        self.report_error(LEASE_STORE_CALL, error.kind());
        if let Some(reason) = error.loss_reason() {
            self.with_world(|world| world.checker.grant_lost(world.now, held.number, reason));
        }
        Some(error.kind())
    }

    fn end_grant(&self, held: &HeldGrant) {
        let (process, user) = (self.process, self.number);
        self.with_world(|world| {
            world.note(Some(process), Kind::Idle, || format!("u{user} is done with its grant"));
            world.checker.grant_ends(held.number);
        });
    }

    /// A `LeaseStore` has no timeouts, so its users drop its calls. Some do that while a request is
    /// in flight.
    async fn with_timeout<T>(&mut self, call: impl Future<Output = T>) -> Option<T> {
        let limit = if !self.faults_ended() && self.rng.chance(20) {
            // This is the mean time of a read and a write.
            self.rng.up_to(self.plan.latency.least * 4 + self.plan.latency.spread * 2)
        } else {
            self.plan.round_trip() * 4 + self.ttl() / 4
        };
        tokio::select! {
            biased;
            result = call => Some(result),
            () = self.clock.sleep(limit) => {
                self.with_world(|world| world.count("calls of a lease store dropped"));
                None
            }
        }
    }
}
