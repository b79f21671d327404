//! Users of a fair lock, a plain lock, a read-write lock and a semaphore. These users often wait in
//! the queue, so they often hold their locks under tickets.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use leaselock::quorum::QuorumLock;
use leaselock::{
    Error, ErrorKind, LeasePhase, LeaseWatch, Lock, LockGuard, LossReason, ReleaseOutcome, Result,
    Semaphore,
};
use proto::record::Mode as LockMode;

use super::User;
use crate::checker::{Claim, Mode, Observer, Outcome};
use crate::plan::QueueLock;
use crate::rng::Draw;
use crate::trace::Kind;

/// A lock that a user wants to acquire.
#[derive(Clone, Debug)]
pub(super) enum LockRequest {
    Lock(Lock),
    /// A lock over several stores.
    Quorum(QuorumLock),
    Read(Lock),
    Write(Lock),
    Permits(Lock, u32),
}

/// A guard that the checker polls.
pub(super) struct WatchedGuard {
    pub(super) guard: LockGuard,
    /// Whether this is a write guard that hasn't been downgraded.
    is_writer: bool,
    pub(super) number: usize,
    /// The watch through which the checker polls the guard. It outlives the guard.
    pub(super) watch: Arc<LeaseWatch>,
}

impl User {
    /// Acquires one of the locks, and holds it for a while.
    pub(super) async fn queue_lock_round(&mut self) {
        let Some(plan) = self.plan.queue_locks else { return };
        let has_semaphore = self.plan.all_queue_locks().contains(&QueueLock::Semaphore);
        if self.rng.chance(if plan.has_crowd { 1 } else { 4 }) && has_semaphore {
            self.resize().await;
        }
        let longest = self.habits.hold;
        let time = self.rng.up_to(longest);
        self.rng.skip_draw();
        let locks = self.plan.all_queue_locks();
        // Favour one lock, because a crowd spread over both would be too small.
        let favourite = locks[self.plan.seed as usize % locks.len()];
        let lock =
            if plan.has_crowd && self.rng.chance(90) { favourite } else { self.rng.one_of(locks) };
        let mode = self.draw_mode();
        let (request, limited) = self.draw_request(lock);
        // A long exclusive hold would stop the steady traffic.
        let is_brief = self.plan.has_steady_traffic()
            && (request.claim().mode == LockMode::Exclusive || self.rng.chance(50));
        let time = if is_brief { time / 50 } else { time };
        if let Some(held) =
            self.acquire_watched(&request, self.plan.number_of(lock), (mode, limited)).await
        {
            self.hold_watched(held, time).await;
        }
    }

    /// Acquires and releases each lock after the faults have ended. Both steps must succeed.
    pub(super) async fn final_queue_locks(&mut self) {
        for lock in self.plan.all_queue_locks() {
            if self.is_shut_down() {
                return;
            }
            self.final_queue_lock(*lock).await;
        }
    }

    async fn final_queue_lock(&mut self, lock: QueueLock) {
        let held = loop {
            let permits = self.permits;
            let request = match lock {
                QueueLock::Fair => {
                    LockRequest::Lock(self.store.lock(lock.name()).fair().ttl(self.ttl()))
                }
                QueueLock::Plain => LockRequest::Lock(self.store.lock(lock.name()).ttl(self.ttl())),
                QueueLock::RwLock => {
                    LockRequest::Write(self.store.rwlock(lock.name()).writer().ttl(self.ttl()))
                }
                QueueLock::Semaphore => {
                    LockRequest::Permits(self.semaphore().permits(permits), permits)
                }
            };
            let which = self.plan.number_of(lock);
            match self.acquire_watched(&request, which, (Mode::Forever, false)).await {
                Some(held) => break held,
                None if self.permits != permits => {}
                None if self.may_lack_initial_token(lock) => return,
                None => {
                    return self.with_world(|world| {
                        let what = || format!("{lock:?} failed");
                        world.violate("without faults every lock can be acquired", what);
                    });
                }
            }
        };
        // An operator's break may still have been in flight.
        let is_break = |reason: &LossReason| matches!(reason, LossReason::Broken { .. });
        self.release_last(held, lock.name(), is_break).await;
    }

    /// Whether the lock has no record, and the protocol may forbid creating one.
    ///
    /// A lock's first token must come from a response's date or an object's timestamp. Both can be
    /// missing: the store may not timestamp its objects, and a process stops trusting response
    /// dates if its clock and the store's drift apart by more than 0.1 %, or if a freeze has
    /// stopped its clock.
    fn may_lack_initial_token(&self, lock: QueueLock) -> bool {
        let store = &self.plan.store;
        let mut processes = self.plan.processes.iter();
        let drifts = processes.any(|process| process.rate.abs_diff(store.rate) > store.rate / 1000);
        let distrusts_dates = drifts || self.plan.freezes(self.process);
        let key = format!("{}.lock", lock.name());
        !store.dates_objects
            && distrusts_dates
            && self.with_world(|world| world.objects.get(&key).is_none())
    }

    pub(super) fn draw_mode(&mut self) -> Mode {
        use Mode::{Dropped, Forever, Once, Until};
        self.rng.one_of(&[Forever, Forever, Forever, Forever, Once, Until, Dropped])
    }

    /// Draws a request. Also returns whether its lease may be lost to a hold limit.
    fn draw_request(&mut self, lock: QueueLock) -> (LockRequest, bool) {
        let habits = self.habits;
        let (ttl, name) = (self.ttl(), lock.name());
        let limit = self.rng.between(ttl / 10, ttl * 2);
        let limited = self.rng.chance(habits.max_hold);
        let fair = match lock {
            QueueLock::Fair => self.rng.chance(85),
            _ => false,
        };
        self.rng.skip_draw();
        let limit_hold = |lock: Lock| if limited { lock.max_hold(limit) } else { lock };
        match lock {
            QueueLock::Fair | QueueLock::Plain => {
                let lock = self.store.lock(name).ttl(ttl);
                let lock = if fair { lock.fair() } else { lock };
                let lock = lock.store_clock(self.rng.chance(habits.store_clock));
                (LockRequest::Lock(limit_hold(lock)), limited)
            }
            QueueLock::RwLock => {
                let lock = self.store.rwlock(name).ttl(ttl);
                let writers = if self.plan.has_crowd() { 8 } else { 40 };
                let request = if self.rng.chance(writers) {
                    LockRequest::Write(limit_hold(lock.writer()))
                } else {
                    LockRequest::Read(limit_hold(lock.reader()))
                };
                (request, limited)
            }
            QueueLock::Semaphore => {
                let semaphore = self.semaphore();
                let is_busy = self.plan.has_crowd() || self.plan.has_steady_traffic();
                let takes_one = is_busy && self.rng.chance(90);
                let most = if takes_one { 1 } else { self.permits };
                let permits = 1 + self.rng.below(most as usize) as u32;
                (LockRequest::Permits(limit_hold(semaphore.permits(permits)), permits), limited)
            }
        }
    }

    pub(super) fn semaphore(&self) -> Semaphore {
        self.store.semaphore(QueueLock::Semaphore.name(), self.permits).ttl(self.ttl())
    }

    async fn resize(&mut self) {
        let wanted =
            if self.permits.is_multiple_of(2) { self.permits + 1 } else { self.permits - 1 };
        let began = self.with_world(|world| world.now);
        let resized = self.semaphore().resize(wanted).await;
        self.with_world(|world| world.update_ends(self.process, began, "a resize", &resized));
        match resized {
            Ok(resized) => self.permits = resized.limit(),
            Err(error) => self.report_semaphore_error("a resize", &error),
        }
    }

    /// Reports an error. If it's a limit mismatch, also adopts the semaphore's stored limit.
    fn report_semaphore_error(&mut self, what: &str, error: &Error) {
        if let (ErrorKind::LimitMismatch, Some(&stored)) = (error.kind(), error.detail()) {
            self.permits = stored;
        }
        self.report_error(what, error.kind());
    }

    /// Tries to acquire a lock whose guard the checker polls, and reports the outcome.
    pub(super) async fn acquire_watched(
        &mut self,
        request: &LockRequest,
        which: usize,
        (mode, limited): (Mode, bool),
    ) -> Option<WatchedGuard> {
        let call = self.begin_call(which, mode, limited);
        let limit = self.draw_timeout();
        self.with_world(|world| world.expect_return(call, mode, limit, request.claim()));
        let clock = self.clock.clone();
        let acquiring = request.clone().owned_by(format!("c{call}")).acquire(mode, limit);
        let result = tokio::select! {
            biased;
            result = acquiring => Some(result),
            () = clock.sleep(limit), if mode == Mode::Dropped => None,
        };
        let outcome = match result {
            Some(Ok(guard)) => return Some(self.register_watched(call, guard, request)),
            Some(Err(error)) => {
                if let (ErrorKind::LimitMismatch, Some(&stored)) = (error.kind(), error.detail()) {
                    self.permits = stored;
                }
                Outcome::of_error(&error)
            }
            None => Outcome::Dropped,
        };
        self.with_world(|world| world.call_ends(call, outcome));
        None
    }

    fn register_watched(
        &self,
        call: usize,
        guard: LockGuard,
        request: &LockRequest,
    ) -> WatchedGuard {
        let watch = Arc::new(guard.watch());
        let status = watch.status();
        let (id, token) = (guard.id(), guard.token().get());
        let (process, user, ttl) = (self.process, self.number, self.ttl());
        let observer = Observer::Polled(Arc::clone(&watch));
        let number = self.with_world(|world| {
            world.note(Some(process), Kind::Holding, || format!("u{user} holds, token {token}"));
            let number = world.guard_begins(call, id, token, ttl, observer, status);
            world.checker.guard_claims(number, request.claim());
            number
        });
        WatchedGuard { guard, is_writer: matches!(request, LockRequest::Write(_)), number, watch }
    }

    /// Holds a lock for `time`, checking the guard at random intervals.
    pub(super) async fn hold_watched(&mut self, mut held: WatchedGuard, time: Duration) {
        let until = self.clock_now().plus(time);
        loop {
            if held.is_overdue() {
                let pause = self.sit_out_pause(held.guard.watch());
                tokio::select! {
                    biased;
                    reason = held.guard.lost() => return self.report_watched_loss(held, &reason),
                    () = pause => {}
                }
            }
            if !self.still_held(&held) {
                return self.report_watched_end(held);
            }
            if self.faults_ended() || self.clock_now() >= until {
                break;
            }

            let longest = match self.plan.scene {
                Some(_) => self.habits.check_interval.min(time * 2),
                None => self.habits.check_interval,
            };
            let pause = self.rng.up_to(longest);
            let downgrades = self.rng.chance(20) && held.is_writer;
            let (clock, faults_ended) = (self.clock.clone(), self.end_of_faults());
            tokio::select! {
                biased;
                reason = held.guard.lost() => return self.report_watched_loss(held, &reason),
                () = clock.sleep(pause) => {}
                () = faults_ended => {}
            }
            if downgrades {
                let Some(reader) = self.downgrade(held).await else { return };
                held = reader;
            }
        }
        self.release_watched(held).await;
    }

    /// Downgrades a writer to a reader. If that fails, drops the guard and returns `None`.
    async fn downgrade(&self, writer: WatchedGuard) -> Option<WatchedGuard> {
        let WatchedGuard { guard, number, watch, .. } = writer;
        let claim = Claim { mode: LockMode::Shared, permits: 1 };
        // The user stops writing before the downgrade, whether or not it succeeds.
        self.with_world(|world| world.checker.guard_claims(number, claim));
        // A loss during the downgrade is reported through the downgrade's result.
        self.with_world(|world| world.checker.guard_is_busy(number, true));

        let began = self.with_world(|world| world.now);
        let downgraded = guard.downgrade().await;
        self.with_world(|world| {
            world.checker.guard_is_busy(number, false);
            world.update_ends(self.process, began, "a downgrade", &downgraded);
        });

        if let Err(error) = downgraded {
            drop(guard);
            self.report_error("a downgrade", error.kind());
            self.with_world(|world| world.guard_releasing(number));
            self.report_release(number, &watch, None);
            return None;
        }
        self.with_world(|world| world.checker.downgraded(world.now, number));
        Some(WatchedGuard { guard, is_writer: false, number, watch })
    }

    /// Releases a lock by dropping the guard or calling `release`, which we sometimes cancel.
    async fn release_watched(&mut self, held: WatchedGuard) {
        let WatchedGuard { guard, number, watch, .. } = held;
        self.with_world(|world| world.guard_releasing(number));
        self.sometimes_fail(&guard, number);
        let (process, user) = (self.process, self.number);
        self.with_world(|world| {
            world.note(Some(process), Kind::Idle, || format!("u{user} releases it"));
        });

        let limit = self.rng.up_to(self.plan.round_trip());
        let clock = self.clock.clone();
        let release = match self.rng.below(10) {
            0..=1 => {
                drop(guard);
                None
            }
            2 => tokio::select! {
                biased;
                release = guard.release() => Some(release),
                () = clock.sleep(limit) => None,
            },
            _ => Some(guard.release().await),
        };
        self.report_release(number, &watch, release.as_ref());
    }

    /// Checks the guard, and reports the result to the checker.
    pub(super) fn still_held(&self, held: &WatchedGuard) -> bool {
        let is_held = held.guard.is_held();
        let (number, status) = (held.number, held.watch.status());
        self.with_world(|world| {
            world.checker.update_guard_status(world.now, number, status);
            world.guard_checked(number, is_held);
        });
        is_held
    }

    pub(super) fn report_watched_loss(&self, held: WatchedGuard, reason: &LossReason) {
        let (process, user, number) = (self.process, self.number, held.number);
        let still = held.guard.is_held();
        let shut_down = self.is_shut_down();
        self.with_world(|world| {
            world.note(Some(process), Kind::Idle, || format!("u{user} has lost it: {reason}"));
            world.guard_lost(number, reason);
            let now = world.now;
            world.checker.polled_guard_lost(now, number, reason, shut_down);
            if still {
                let what = || format!("p{process}");
                world.violate("a lost guard is never held again", what);
            }
        });
    }

    /// Reports why a guard is no longer held.
    pub(super) fn report_watched_end(&self, held: WatchedGuard) {
        match held.watch.status().phase {
            LeasePhase::Lost(reason) => self.report_watched_loss(held, &reason),
            phase @ (LeasePhase::Released | LeasePhase::Overdue) if self.explains_end(&phase) => {
                let (number, status) = (held.number, held.watch.status());
                self.with_world(|world| {
                    world.checker.update_guard_status(world.now, number, status);
                    world.guard_ends(number);
                });
            }
            phase => {
                let (process, number) = (self.process, held.number);
                self.with_world(|world| {
                    world.guard_ends(number);
                    world.violate("a guard ends for a reason", || format!("p{process}: {phase:?}"));
                });
            }
        }
    }

    pub(super) fn report_release(
        &self,
        number: usize,
        watch: &LeaseWatch,
        release: Option<&Result<ReleaseOutcome>>,
    ) {
        let status = watch.status();
        self.with_world(|world| {
            world.checker.update_guard_status(world.now, number, status);
            world.guard_released(number, release);
        });
    }
}

impl LockRequest {
    fn owned_by(self, label: String) -> Self {
        match self {
            Self::Lock(lock) => Self::Lock(lock.owner(label)),
            Self::Quorum(lock) => Self::Quorum(lock.owner(label)),
            Self::Read(lock) => Self::Read(lock.owner(label)),
            Self::Write(lock) => Self::Write(lock.owner(label)),
            Self::Permits(lock, permits) => Self::Permits(lock.owner(label), permits),
        }
    }

    fn claim(&self) -> Claim {
        match self {
            Self::Lock(_) | Self::Quorum(_) | Self::Write(_) => Claim::ALONE,
            Self::Read(_) => Claim { mode: LockMode::Shared, permits: 1 },
            Self::Permits(_, permits) => Claim { mode: LockMode::Shared, permits: *permits },
        }
    }

    fn acquire(self, mode: Mode, limit: Duration) -> BoxFuture<'static, Result<LockGuard>> {
        Box::pin(async move {
            let lock = match self {
                Self::Lock(lock)
                | Self::Read(lock)
                | Self::Write(lock)
                | Self::Permits(lock, _) => lock,
                Self::Quorum(lock) => {
                    return match mode {
                        Mode::Once => lock.try_acquire().await,
                        Mode::Until => lock.acquire_timeout(limit).await,
                        _ => lock.acquire().await,
                    };
                }
            };
            match mode {
                Mode::Once => lock.try_acquire().await,
                Mode::Until => lock.acquire_timeout(limit).await,
                _ => lock.acquire().await,
            }
        })
    }
}

impl WatchedGuard {
    fn is_overdue(&self) -> bool {
        self.watch.status().phase == LeasePhase::Overdue
    }
}
