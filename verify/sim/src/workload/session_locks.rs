//! Users of a fair lock, a plain lock, a read-write lock and a semaphore. They sometimes hold
//! several of them under one session.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, select_all};
use leaselock::internals::record::Mode as LockMode;
use leaselock::quorum::QuorumLock;
use leaselock::{
    Error, ErrorKind, LeasePhase, LeaseWatch, Lock, LockGuard, LossReason, ReleaseOutcome, Result,
    Semaphore, Session,
};

use super::User;
use crate::checker::{Claim, Mode, Observer, Outcome};
use crate::plan::SessionLock;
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
    /// Whether it is a writer's that has not been downgraded.
    is_writer: bool,
    pub(super) number: usize,
    /// The checker polls the guard through it. It outlives the guard.
    pub(super) watch: Arc<LeaseWatch>,
}

/// Index of a lost guard, and the reason.
pub(super) type Loss = (usize, LossReason);

impl User {
    /// Acquires one of the locks, or several under an explicit session.
    pub(super) async fn session_lock_round(&mut self) {
        let Some(plan) = self.plan.session_locks else { return };
        let has_semaphore = self.plan.all_session_locks().contains(&SessionLock::Semaphore);
        if self.rng.chance(if plan.has_crowd { 1 } else { 4 }) && has_semaphore {
            self.resize().await;
        }
        let longest = self.habits.hold;
        let time = self.rng.up_to(longest);
        if self.rng.chance(plan.sessions) {
            return self.session_round(time).await;
        }
        let locks = self.plan.all_session_locks();
        // A crowd that spread over both locks would be too small.
        let favourite = locks[self.plan.seed as usize % locks.len()];
        let lock =
            if plan.has_crowd && self.rng.chance(90) { favourite } else { self.rng.one_of(locks) };
        let mode = self.draw_mode();
        let (request, limited) = self.draw_request(lock, None);
        // A long hold of the whole lock would stop the traffic.
        let is_brief = self.plan.has_steady_traffic()
            && (request.claim().mode == LockMode::Exclusive || self.rng.chance(50));
        let time = if is_brief { time / 50 } else { time };
        if let Ok(Some(held)) =
            self.acquire_watched(&request, self.plan.number_of(lock), (mode, limited), &[]).await
        {
            self.hold_all(vec![held], None, time).await;
        }
    }

    /// Acquires and releases each lock after the end of faults. Both must succeed.
    pub(super) async fn final_session_locks(&mut self) {
        for lock in self.plan.all_session_locks() {
            if self.is_shut_down() {
                return;
            }
            self.final_session_lock(*lock).await;
        }
    }

    async fn final_session_lock(&mut self, lock: SessionLock) {
        let held = loop {
            let permits = self.permits;
            let request = match lock {
                SessionLock::Fair => {
                    LockRequest::Lock(self.store.lock(lock.name()).fair().ttl(self.ttl()))
                }
                SessionLock::Plain => {
                    LockRequest::Lock(self.store.lock(lock.name()).ttl(self.ttl()))
                }
                SessionLock::RwLock => {
                    LockRequest::Write(self.store.rwlock(lock.name()).writer().ttl(self.ttl()))
                }
                SessionLock::Semaphore => {
                    LockRequest::Permits(self.semaphore(None).permits(permits), permits)
                }
            };
            let which = self.plan.number_of(lock);
            match self.acquire_watched(&request, which, (Mode::Forever, false), &[]).await {
                Ok(Some(held)) => break held,
                _ if self.permits != permits => {}
                _ => {
                    return self.with_world(|world| {
                        let what = || format!("{lock:?} failed");
                        world.violate("without faults every lock can be acquired", what);
                    });
                }
            }
        };
        // An operator's break may still have been on its way, also for another lock of the same
        // session.
        self.release_last(held, lock.name(), |reason| *reason != LossReason::SessionClosed).await;
    }

    /// Opens a session and acquires several locks under it.
    async fn session_round(&mut self, time: Duration) {
        let opening = self.store.session().ttl(self.ttl()).owner("explicit").open();
        let limit = self.draw_timeout();
        let session = if self.rng.chance(10) {
            let clock = self.clock.clone();
            tokio::select! {
                biased;
                session = opening => session,
                () = clock.sleep(limit) => return,
            }
        } else {
            opening.await
        };
        let session = match session {
            Ok(session) => session,
            Err(error) => return self.report_error("opening a session", error.kind()),
        };
        let mut guards = Vec::new();
        // The order is fixed. Otherwise two users could wait for each other.
        for &lock in self.plan.all_session_locks() {
            if !self.rng.chance(60) || self.faults_ended() {
                continue;
            }
            let mode = self.draw_mode();
            let (request, limited) = self.draw_request(lock, Some(&session));
            let which = self.plan.number_of(lock);
            match self.acquire_watched(&request, which, (mode, limited), &guards).await {
                Ok(Some(held)) => guards.push(held),
                Ok(None) => {}
                Err((which, reason)) => self.report_loss_of(&mut guards, which, &reason, false),
            }
        }
        self.hold_all(guards, Some(session), time).await;
    }

    pub(super) fn draw_mode(&mut self) -> Mode {
        use Mode::{Dropped, Forever, Once, Until};
        self.rng.one_of(&[Forever, Forever, Forever, Forever, Once, Until, Dropped])
    }

    /// Draws a request, and whether it may be lost to a hold limit.
    fn draw_request(
        &mut self,
        lock: SessionLock,
        session: Option<&Session>,
    ) -> (LockRequest, bool) {
        let habits = self.habits;
        let (ttl, name) = (self.ttl(), lock.name());
        let limit = self.rng.between(ttl / 10, ttl * 2);
        let limited = self.rng.chance(habits.max_hold);
        let fair = match lock {
            SessionLock::Fair => self.rng.chance(85),
            _ => false,
        };
        self.rng.skip_draw();
        let limit_hold = |lock: Lock| if limited { lock.max_hold(limit) } else { lock };
        match lock {
            SessionLock::Fair | SessionLock::Plain => {
                let lock = match session {
                    Some(session) => session.lock(name),
                    None => self.store.lock(name).ttl(ttl),
                };
                let lock = if fair { lock.fair() } else { lock };
                let lock = lock.store_clock(self.rng.chance(habits.store_clock));
                (LockRequest::Lock(limit_hold(lock)), limited)
            }
            SessionLock::RwLock => {
                let lock = match session {
                    Some(session) => session.rwlock(name),
                    None => self.store.rwlock(name).ttl(ttl),
                };
                let writers = if self.plan.has_crowd() { 8 } else { 40 };
                let request = if self.rng.chance(writers) {
                    LockRequest::Write(limit_hold(lock.writer()))
                } else {
                    LockRequest::Read(limit_hold(lock.reader()))
                };
                (request, limited)
            }
            SessionLock::Semaphore => {
                let semaphore = self.semaphore(session);
                let is_busy = self.plan.has_crowd() || self.plan.has_steady_traffic();
                let takes_one = is_busy && self.rng.chance(90);
                let most = if takes_one { 1 } else { self.permits };
                let permits = 1 + self.rng.below(most as usize) as u32;
                (LockRequest::Permits(limit_hold(semaphore.permits(permits)), permits), limited)
            }
        }
    }

    pub(super) fn semaphore(&self, session: Option<&Session>) -> Semaphore {
        let name = SessionLock::Semaphore.name();
        match session {
            Some(session) => session.semaphore(name, self.permits),
            None => self.store.semaphore(name, self.permits).ttl(self.ttl()),
        }
    }

    async fn resize(&mut self) {
        let wanted =
            if self.permits.is_multiple_of(2) { self.permits + 1 } else { self.permits - 1 };
        let began = self.with_world(|world| world.now);
        let resized = self.semaphore(None).resize(wanted).await;
        self.with_world(|world| world.update_ends(self.process, began, "a resize", &resized));
        match resized {
            Ok(resized) => self.permits = resized.limit(),
            Err(error) => self.report_semaphore_error("a resize", &error),
        }
    }

    /// Reports an error, and learns the semaphore's limit from it.
    fn report_semaphore_error(&mut self, what: &str, error: &Error) {
        if let ErrorKind::LimitMismatch { stored } = error.kind() {
            self.permits = stored;
        }
        self.report_error(what, error.kind());
    }

    /// Acquires a lock. Returns early if one of the `held` guards is lost.
    pub(super) async fn acquire_watched(
        &mut self,
        request: &LockRequest,
        which: usize,
        (mode, limited): (Mode, bool),
        held: &[WatchedGuard],
    ) -> std::result::Result<Option<WatchedGuard>, Loss> {
        let call = self.begin_call(which, mode, limited);
        let limit = self.draw_timeout();
        self.with_world(|world| world.expect_return(call, mode, limit, request.claim()));
        let clock = self.clock.clone();
        let acquiring = request.clone().owned_by(format!("c{call}")).acquire(mode, limit);
        let mut loss = None;
        let result = tokio::select! {
            biased;
            lost = any_lost(held) => {
                loss = Some(lost);
                None
            }
            result = acquiring => Some(result),
            () = clock.sleep(limit), if mode == Mode::Dropped => None,
        };
        let outcome = match result {
            Some(Ok(guard)) => {
                return Ok(Some(self.register_watched(call, guard, request)));
            }
            Some(Err(error)) => {
                if let ErrorKind::LimitMismatch { stored } = error.kind() {
                    self.permits = stored;
                }
                Outcome::of_error(&error)
            }
            None => Outcome::Dropped,
        };
        self.with_world(|world| world.call_ends(call, outcome));
        loss.map_or(Ok(None), Err)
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

    /// Holds the guards for some time, and checks them now and then.
    pub(super) async fn hold_all(
        &mut self,
        mut guards: Vec<WatchedGuard>,
        session: Option<Session>,
        time: Duration,
    ) {
        let until = self.clock_now().plus(time);
        loop {
            // Several guards share one session, so they are overdue together.
            if let Some(first) = guards.first().filter(|held| held.is_overdue()) {
                let pause = self.sit_out_pause(first.guard.watch());
                tokio::select! {
                    biased;
                    (which, reason) = any_lost(&guards) => {
                        self.report_loss_of(&mut guards, which, &reason, false);
                    }
                    () = pause => {}
                }
            }
            for number in (0..guards.len()).rev() {
                if !self.still_held(&guards[number]) {
                    self.report_watched_end(guards.remove(number), false);
                }
            }
            if guards.is_empty() || self.faults_ended() || self.clock_now() >= until {
                break;
            }
            let longest = match self.plan.scene {
                Some(_) => self.habits.check_interval.min(time * 2),
                None => self.habits.check_interval,
            };
            let pause = self.rng.up_to(longest);
            let (clock, faults_ended) = (self.clock.clone(), self.end_of_faults());
            tokio::select! {
                biased;
                (which, reason) = any_lost(&guards) => {
                    self.report_loss_of(&mut guards, which, &reason, false);
                }
                () = clock.sleep(pause) => {}
                () = faults_ended => {}
            }
            if self.rng.chance(20) {
                self.downgrade_one(&mut guards).await;
            }
        }
        self.release_all(guards, session).await;
    }

    /// Downgrades a writer to a reader, if the user holds one.
    async fn downgrade_one(&mut self, guards: &mut Vec<WatchedGuard>) {
        let Some(place) = guards.iter().position(|held| held.is_writer) else { return };
        let WatchedGuard { guard, number, watch, .. } = guards.remove(place);
        let claim = Claim { mode: LockMode::Shared, permits: 1 };
        // The user stops writing before the downgrade, whatever its result.
        self.with_world(|world| world.checker.guard_claims(number, claim));
        let mut loss = None;
        // The result of the downgrade also reports a loss.
        self.with_world(|world| world.checker.guard_is_busy(number, true));
        // Unless the downgrade succeeds, the user drops the guard.
        let began = self.with_world(|world| world.now);
        let downgrading = async move { guard.downgrade().await.map(|()| guard) };
        let downgraded = tokio::select! {
            biased;
            lost = any_lost(guards) => {
                loss = Some(lost);
                None
            }
            downgraded = downgrading => Some(downgraded),
        };
        self.with_world(|world| world.checker.guard_is_busy(number, false));
        if let Some(result) = &downgraded {
            self.with_world(|world| world.update_ends(self.process, began, "a downgrade", result));
        }
        match downgraded {
            Some(Ok(reader)) => {
                self.with_world(|world| world.checker.downgraded(world.now, number));
                guards.push(WatchedGuard { guard: reader, is_writer: false, number, watch });
            }
            Some(Err(error)) => {
                self.report_error("a downgrade", error.kind());
                self.report_consumed(number, &watch);
            }
            None => self.report_consumed(number, &watch),
        }
        if let Some((which, reason)) = loss {
            self.report_loss_of(guards, which, &reason, false);
        }
    }

    /// Releases all guards, in one of several ways.
    async fn release_all(&mut self, guards: Vec<WatchedGuard>, session: Option<Session>) {
        for held in &guards {
            let number = held.number;
            self.with_world(|world| world.guard_releasing(number));
        }
        let Some(session) = session else { return self.release_each(guards).await };
        let limit = self.rng.up_to(self.plan.round_trip());
        match self.rng.below(6) {
            // Closing the session releases all locks at once.
            0 | 1 => {
                let closed = session.close().await;
                for held in guards {
                    self.report_watched_end(held, true);
                }
                if let Err(error) = closed {
                    self.report_error("closing a session", error.kind());
                }
            }
            2 => {
                let clock = self.clock.clone();
                tokio::select! {
                    biased;
                    _ = session.close() => {}
                    () = clock.sleep(limit) => {}
                }
                for held in guards {
                    self.report_watched_end(held, true);
                }
            }
            // The guards keep the session open until they are dropped.
            3 => {
                drop(session);
                self.release_each(guards).await;
            }
            _ => {
                self.release_each(guards).await;
                if let Err(error) = session.close().await {
                    self.report_error("closing a session", error.kind());
                }
            }
        }
    }

    async fn release_each(&mut self, guards: Vec<WatchedGuard>) {
        let (process, user) = (self.process, self.number);
        for WatchedGuard { guard, number, watch, .. } in guards {
            self.sometimes_fail(&guard, number);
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

    fn report_loss_of(
        &self,
        guards: &mut Vec<WatchedGuard>,
        which: usize,
        reason: &LossReason,
        closed: bool,
    ) {
        let held = guards.remove(which);
        let (process, user, number) = (self.process, self.number, held.number);
        let still = held.guard.is_held();
        let closed = closed || self.is_shut_down();
        self.with_world(|world| {
            world.note(Some(process), Kind::Idle, || format!("u{user} has lost it: {reason}"));
            world.guard_lost(number, reason);
            let now = world.now;
            world.checker.lost_under_session(now, number, reason, closed);
            if still {
                let what = || format!("p{process}");
                world.violate("a lost guard is never held again", what);
            }
        });
    }

    /// Reports why a guard is not held any more. With `closed`, this user closed its session.
    pub(super) fn report_watched_end(&self, held: WatchedGuard, closed: bool) {
        match held.watch.status().phase {
            LeasePhase::Lost(reason) => self.report_loss_of(&mut vec![held], 0, &reason, closed),
            LeasePhase::Released if closed => self.report_release(held.number, &held.watch, None),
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

    /// Reports the end of a guard that a call consumed. Only its lease's status is known.
    fn report_consumed(&self, number: usize, watch: &Arc<LeaseWatch>) {
        self.with_world(|world| world.guard_releasing(number));
        self.report_release(number, watch, None);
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

/// Completes when one of the guards is lost.
async fn any_lost(guards: &[WatchedGuard]) -> Loss {
    if guards.is_empty() {
        std::future::pending::<()>().await;
    }
    let (reason, which, _) =
        select_all(guards.iter().map(|held| Box::pin(held.guard.lost()))).await;
    (which, reason)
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
