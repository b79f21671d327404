//! The simulated users of the library.
//!
//! A user works in *rounds*, each of which picks a workload. Users acquire, hold, renew and release
//! locks, drop guards and futures, and time out. They report to the checker only what a real
//! program could observe.

mod batch;
mod detached;
mod local_handoff;
mod lock_or_election;
mod multi_lock;
mod once;
mod overdue;
mod pruner;
mod queue_locks;
mod quorum;
mod repair;
mod scenes;
mod table;

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::StreamExt;
use leaselock::fencing::Claimed;
use leaselock::once::Forget;
use leaselock::quorum::Quorum;
use leaselock::{
    Break, ErrorKind, LeasePhase, LeaseStatus, Lock, LockGuard, LossReason, Payload,
    ReleaseOutcome, Result, Store,
};
use rand::rngs::SmallRng;

use crate::checker::{Claim, HandoffGroup, Mode, Observer, Outcome};
use crate::clock::scaled;
use crate::plan::items::BATCH_RECORD;
use crate::plan::{Habits, Part, Plan};
use crate::process::SimClock;
use crate::rng::{Draw, stream};
use crate::trace::Kind;
use crate::world::{World, lock};
use lock_or_election::{AnyGuard, LockOrElection};

pub(crate) use pruner::prune;
pub(crate) use repair::repair;

/// A task that uses one store handle.
pub(crate) struct User {
    store: Store,
    /// The quorum of three stores, if the run has one.
    quorum: Option<Quorum>,
    clock: SimClock,
    plan: Arc<Plan>,
    habits: Habits,
    process: usize,
    incarnation: u32,
    /// The index of the store handle within the process.
    handle: usize,
    number: usize,
    rng: SmallRng,
    /// A table claim that we'll write with later, perhaps after another user has acquired the lock.
    paused_claim: Option<Claimed>,
    /// The semaphore's limit, as far as this user knows.
    permits: u32,
    /// Lost guards that this user hasn't dropped.
    kept_after_loss: Vec<AnyGuard>,
}

impl User {
    pub(crate) fn new(
        store: Store,
        quorum: Option<Quorum>,
        clock: SimClock,
        incarnation: u32,
        (handle, which): (usize, u64),
    ) -> Self {
        let (plan, number) = {
            let mut world = lock(&clock.world);
            (Arc::clone(&world.plan), world.checker.new_user())
        };
        let process = clock.process;
        let rng = stream(plan.seed, &[7, process as u64, incarnation.into(), which]);
        let permits = plan.queue_locks.map_or(1, |plan| plan.permits);
        Self {
            store,
            quorum,
            clock,
            habits: plan.habits_of(process),
            plan,
            process,
            incarnation,
            handle,
            number,
            rng,
            paused_claim: None,
            permits,
            kept_after_loss: Vec::new(),
        }
    }

    /// Uses locks until the faults end, and then acquires each lock once more.
    pub(crate) async fn run(mut self) {
        while !self.faults_ended() {
            let rest = self.rng.up_to(self.habits.idle);
            self.pause(rest).await;
            self.sleep_through_lull().await;
            if self.faults_ended() || self.is_shut_down() {
                break;
            }
            self.round().await;
        }
        self.end_of_faults().await;
        if !self.is_shut_down() {
            match self.plan.batch {
                Some(plan) => self.final_batch(plan).await,
                None => self.final_locks().await,
            }
        }
        let process = self.process;
        self.with_world(|world| world.user_is_done(process));
    }

    async fn final_locks(&mut self) {
        let uses_plain_locks = !self.plan.has_crowd() && self.plan.scene.is_none();
        let plain_locks = if uses_plain_locks { self.plan.locks } else { 0 };
        for number in 0..plain_locks {
            self.final_lock(number).await;
        }
        if self.plan.multi_lock && plain_locks > 0 && !self.is_shut_down() {
            self.final_multi_lock().await;
        }
        self.final_keys().await;
        self.final_queue_locks().await;
        if !self.is_shut_down() {
            self.final_quorum_lock().await;
        }
    }

    async fn round(&mut self) {
        if let Some(plan) = self.plan.batch {
            return self.batch_round(plan).await;
        }
        if let Some(scene) = self.plan.scene {
            return self.scene_round(scene).await;
        }
        if self.quorum.is_some() && self.rng.chance(60) {
            return self.quorum_round().await;
        }
        if self.plan.has_crowd() || (self.plan.queue_locks.is_some() && self.rng.chance(70)) {
            return self.queue_lock_round().await;
        }
        if let Some(plan) = self.plan.once
            && self.rng.chance(plan.share)
        {
            return self.key_round(plan).await;
        }
        if let Some(plan) = self.plan.local_handoff
            && self.rng.chance(plan.share)
        {
            let which = self.rng.below(self.plan.locks);
            return self.handoff_round(plan, which).await;
        }
        if self.plan.multi_lock && self.rng.chance(30) {
            return self.multi_lock_round().await;
        }
        if self.paused_claim.is_some() && self.rng.chance(60) {
            self.resume_claim().await;
        }
        if self.rng.chance(3) {
            self.inspect_locks().await;
        }
        let which = self.rng.below(self.plan.locks);
        self.lock_round(which).await;
    }

    /// Acquires a plain lock, and holds it for a while.
    async fn lock_round(&mut self, which: usize) {
        let mode = self.rng.one_of(&[
            Mode::Forever,
            Mode::Forever,
            Mode::Forever,
            Mode::Forever,
            Mode::Once,
            Mode::Until,
            Mode::Dropped,
        ]);
        let options = self.draw_options(which);
        if let Some(guard) = self.acquire(&options, which, mode).await {
            let longest = self.habits.hold;
            let time = self.rng.up_to(longest);
            // Writing at both ends of a hold lets the next holder's claim race with a row.
            let writes_table = self.plan.table && which == 0;
            if writes_table && self.rng.chance(50) {
                self.write_table(&guard).await;
            }
            self.hold(guard, which, time, options.manual, options.ttl).await;
            if writes_table && self.rng.chance(50) {
                self.resume_claim().await;
            }
        }
    }

    /// Acquires and releases a lock after the faults have ended. Both steps must succeed.
    async fn final_lock(&mut self, which: usize) {
        let campaigns = self.plan.elections && self.rng.chance(50);
        let (lock, ttl) = (self.lock(which), self.ttl());
        let group = None;
        let options = AcquireOptions { lock, ttl, manual: false, limited: false, campaigns, group };
        let options = if self.draw_handoff() { self.handoff_options(which) } else { options };
        match self.acquire(&options, which, Mode::Forever).await {
            Some(guard) => {
                let number = guard.number;
                if !self.check_guard(&guard) {
                    return self.report_end(guard).await;
                }
                self.with_world(|world| world.guard_releasing(number));
                let release = guard.guard.release().await;
                let fine = match &release {
                    Ok(outcome) => *outcome == ReleaseOutcome::Released,
                    Err(error) => match error.loss_reason() {
                        // An operator's break may still have been in flight.
                        Some(LossReason::Broken { .. }) => true,
                        // A handed-off lease may date from before the faults ended.
                        Some(_) => options.group.is_some(),
                        None => false,
                    },
                };
                self.with_world(|world| {
                    world.guard_released(number, Some(&release));
                    if !fine {
                        world.violate("without faults every lock can be released", || {
                            format!("{release:?}")
                        });
                    }
                });
            }
            None => self.with_world(|world| {
                world.violate("without faults every lock can be acquired", || "it failed".into());
            }),
        }
    }

    /// Tries to acquire a lock in the given `mode`, and reports the outcome to the checker.
    async fn acquire(
        &mut self,
        options: &AcquireOptions,
        which: usize,
        mode: Mode,
    ) -> Option<Held> {
        let call = self.begin_call(which, mode, options.limited);
        if let Some(group) = options.group {
            self.with_world(|world| world.checker.call_joins_group(call, group));
        }
        let label = options.group.map_or_else(|| format!("c{call}"), HandoffGroup::label);
        let wanted = if options.campaigns {
            let election = self.store.election(self.plan.name_of(which));
            LockOrElection::Election(Box::new(election.ttl(options.ttl).owner(label)))
        } else {
            LockOrElection::Lock(Box::new(options.lock.clone().owner(label)))
        };
        let limit = self.draw_timeout();
        self.with_world(|world| world.expect_return(call, mode, limit, Claim::ALONE));
        let clock = self.clock.clone();
        let result: Option<Result<AnyGuard>> = match mode {
            Mode::Forever => Some(wanted.acquire().await),
            Mode::Once => Some(wanted.try_acquire().await),
            Mode::Until => Some(wanted.acquire_timeout(limit).await),
            Mode::Dropped => {
                let mut acquiring = pin!(wanted.acquire());
                tokio::select! {
                    biased;
                    result = &mut acquiring => Some(result),
                    () = clock.sleep(limit) => None,
                }
            }
        };
        let outcome = match result {
            Some(Ok(guard)) => {
                if options.campaigns {
                    self.with_world(|world| world.count("elections won"));
                }
                return Some(self.receive(call, guard, options.ttl));
            }
            Some(Err(error)) => Outcome::of_error(&error),
            None => Outcome::Dropped,
        };
        self.with_world(|world| world.call_ends(call, outcome));
        None
    }

    fn begin_call(&self, which: usize, mode: Mode, limited: bool) -> usize {
        let (process, incarnation, user) = (self.process, self.incarnation, self.number);
        self.with_world(|world| {
            world.note(Some(process), Kind::Waiting, || format!("u{user} waits, {mode:?}"));
            let now = world.now;
            world.checker.call_begins(now, which, process, incarnation, user, (mode, limited))
        })
    }

    fn receive(&self, call: usize, guard: AnyGuard, ttl: Duration) -> Held {
        let number = self.register_guard(call, &guard, ttl);
        let previous = guard.previous();
        self.with_world(|world| world.checker.judge_previous(world.now, number, previous));
        Held { guard, number }
    }

    /// Registers a new guard with the checker, and returns the checker's number for it.
    fn register_guard(&self, call: usize, guard: &LockGuard, ttl: Duration) -> usize {
        let watch = guard.watch();
        let status = watch.status();
        let (id, token) = (guard.id(), guard.token().get());
        let (process, user) = (self.process, self.number);
        self.with_world(|world| {
            world.note(Some(process), Kind::Holding, || format!("u{user} holds, token {token}"));
            world.guard_begins(call, id, token, ttl, Observer::Watch(watch), status)
        })
    }

    /// Holds a lock for `time`, checking the guard at random intervals.
    async fn hold(
        &mut self,
        mut held: Held,
        which: usize,
        time: Duration,
        manual: bool,
        ttl: Duration,
    ) {
        let is_own = manual || !self.plan.hands_off(self.process);
        let until = self.clock_now().plus(time);
        loop {
            if !manual {
                self.sit_out_pause(held.guard.watch()).await;
            }
            if !self.check_guard(&held) {
                return self.report_end(held).await;
            }
            if self.faults_ended() || self.clock_now() >= until {
                break;
            }
            let longest = self.habits.check_interval;
            let pause = self.rng.up_to(longest);
            let lost = held.guard.lost();
            let clock = self.clock.clone();
            let faults_ended = self.end_of_faults();
            tokio::select! {
                biased;
                reason = lost => return self.drop_lost(held, &reason),
                () = clock.sleep(pause) => {}
                () = faults_ended => {}
            }
            self.do_something(&held, manual, ttl).await;
            if self.plan.detaches && is_own && self.rng.chance(15) {
                let lock = self.lock(which).auto_renew(!manual);
                match self.detach_and_resume(held, &lock).await {
                    Some(resumed) => held = resumed,
                    None => return,
                }
            }
            if self.plan.table && which == 0 && self.rng.chance(40) {
                self.write_table(&held).await;
            }
        }
        self.release_held(held).await;
    }

    async fn do_something(&mut self, held: &Held, manual: bool, ttl: Duration) {
        self.rng.skip_draw();
        let number = held.number;
        if let Some(since) = held.guard.wanted_since() {
            self.with_world(|world| world.checker.judge_wanted(world.now, number, since.into()));
        }
        if self.rng.chance(10) {
            let began = self.with_world(|world| world.now);
            let confirmed = held.guard.confirm().await;
            self.with_world(|world| world.guard_confirmed(number, began, &confirmed));
        }
        let busy = if manual { 50 } else { 10 };
        if !self.rng.chance(busy) {
            return;
        }
        let renewed = if self.rng.chance(20) {
            let payload =
                Payload::from_json_str(&self.number.to_string()).expect("a number is JSON");
            held.guard.set_payload(payload).await
        } else if self.rng.chance(20) {
            let clock = self.clock.clone();
            let limit = self.rng.up_to(ttl / 10);
            tokio::select! {
                biased;
                result = held.guard.renew() => result,
                () = clock.sleep(limit) => return self.with_world(|world| world.count("renewals dropped")),
            }
        } else {
            held.guard.renew().await
        };
        if let Err(error) = renewed {
            self.report_error("a renewal", error.kind());
        }
    }

    /// Checks the guard, and reports the result to the checker.
    fn check_guard(&self, held: &Held) -> bool {
        let is_held = held.guard.is_held();
        let number = held.number;
        self.with_world(|world| world.guard_checked(number, is_held));
        is_held
    }

    /// Reports why a guard is no longer held.
    async fn report_end(&self, held: Held) {
        let status: LeaseStatus = held.guard.watch().status();
        match status.phase {
            LeasePhase::Lost(reason) => self.drop_lost(held, &reason),
            phase => {
                let (process, number) = (self.process, held.number);
                let is_explained = self.explains_end(&phase);
                self.with_world(|world| {
                    world.guard_ends(number);
                    if !is_explained {
                        world.violate("a guard ends for a reason", || {
                            format!("p{process}: {phase:?}")
                        });
                    }
                });
            }
        }
    }

    fn drop_lost(&self, held: Held, reason: &LossReason) {
        self.report_loss(&held, reason);
    }

    fn report_loss(&self, held: &Held, reason: &LossReason) {
        let (process, user, number) = (self.process, self.number, held.number);
        let still = held.guard.is_held();
        self.with_world(|world| {
            world.note(Some(process), Kind::Idle, || format!("u{user} has lost it: {reason}"));
            world.guard_lost(number, reason);
            if still {
                world.violate("a lost guard is never held again", || format!("p{process}"));
            }
        });
    }

    /// Marks every fourth guard as failed, unless its lease has ended and it's too late to do so.
    fn sometimes_fail(&self, guard: &LockGuard, number: usize) {
        if number % 4 == 3 && guard.is_held() {
            guard.mark_failed("on purpose");
            self.with_world(|world| world.guard_failed(number));
        }
    }

    async fn release_held(&mut self, held: Held) {
        let Held { guard, number } = held;
        self.sometimes_fail(&guard, number);
        let (process, user) = (self.process, self.number);
        self.with_world(|world| {
            world.note(Some(process), Kind::Idle, || format!("u{user} releases it"));
            world.guard_releasing(number);
        });
        let way = self.rng.below(10);
        let limit = self.rng.up_to(self.plan.round_trip());
        let clock = self.clock.clone();
        let release = match way {
            0..=1 => {
                drop(guard);
                None
            }
            2 => {
                let mut releasing = pin!(guard.release());
                tokio::select! {
                    biased;
                    release = &mut releasing => Some(release),
                    () = clock.sleep(limit) => None,
                }
            }
            _ => Some(guard.release().await),
        };
        match release {
            Some(release) => self.with_world(|world| world.guard_released(number, Some(&release))),
            None => self.with_world(|world| world.guard_released(number, None)),
        }
    }

    /// Inspects the locks. These reads don't affect any decision.
    async fn inspect_locks(&self) {
        let found = if self.plan.locks > 1 {
            let mut infos = self.store.listing("").records();
            let mut worst = None;
            while let Some(info) = infos.next().await {
                worst = worst.or(info.err());
            }
            worst
        } else {
            self.lock(0).inspect().await.err()
        };
        if let Some(error) = found {
            self.report_error("an inspection", error.kind());
        }
    }

    fn report_error(&self, what: &str, kind: ErrorKind) {
        let process = self.process;
        self.with_world(|world| world.judge_error(process, what, kind));
    }

    fn draw_options(&mut self, which: usize) -> AcquireOptions {
        let habits = self.habits;
        let ttl = self.ttl();
        let manual = self.rng.chance(habits.manual);
        let mut lock = self.lock(which);
        let rng = &mut self.rng;
        lock = lock.auto_renew(!manual).store_clock(rng.chance(habits.store_clock));
        rng.skip_draw();
        let limited = rng.chance(habits.max_hold);
        if limited {
            lock = lock.max_hold(rng.between(ttl / 10, ttl * 2));
        }
        rng.skip_draw();
        let campaigns = self.plan.elections && rng.chance(40);
        let (manual, limited) = (manual && !campaigns, limited && !campaigns);
        AcquireOptions { lock, ttl, manual, limited, campaigns, group: None }
    }

    fn lock(&self, which: usize) -> Lock {
        let lock = self.store.lock(self.plan.name_of(which)).ttl(self.ttl());
        lock.local_handoff(self.plan.hands_off(self.process))
    }

    fn ttl(&self) -> Duration {
        self.plan.processes[self.process].ttl
    }

    /// Draws a timeout, often one that expires while the write is in flight.
    fn draw_timeout(&mut self) -> Duration {
        if self.plan.processes[self.process].part == Part::Newcomer {
            return self.rng.between(self.plan.ttl * 2 / 5, self.plan.ttl * 4 / 5);
        }
        let longest = match self.rng.below(4) {
            0 => Duration::ZERO,
            1 | 2 => self.plan.round_trip(),
            _ => self.plan.ttl,
        };
        self.rng.up_to(longest)
    }

    async fn pause(&mut self, time: Duration) {
        let clock = self.clock.clone();
        tokio::select! {
            biased;
            () = self.end_of_faults() => {}
            () = clock.sleep(time) => {}
        }
    }

    /// In a run with pruners, sleeps through the current lull so that the records age.
    async fn sleep_through_lull(&mut self) {
        let Some(pruning) = self.plan.pruning else { return };
        let now = self.with_world(|world| world.now);
        if let Some(rest) = pruning.rest(now, &self.plan, &mut self.rng) {
            self.pause(scaled(rest, self.plan.processes[self.process].rate)).await;
        }
    }

    /// Completes when all faults have ended.
    fn end_of_faults(&self) -> impl Future<Output = ()> + use<> {
        let (world, user) = (Arc::clone(&self.clock.world), self.number);
        std::future::poll_fn(move |context| {
            let faults_ended = lock(&world).await_end_of_faults(user, context.waker());
            if faults_ended { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    fn faults_ended(&self) -> bool {
        self.with_world(|world| world.faults_ended())
    }

    fn is_shut_down(&self) -> bool {
        self.with_world(|world| world.hosts[self.process].shutting_down)
    }

    fn clock_now(&self) -> leaselock::clock::BootTime {
        self.with_world(|world| world.read_clock(self.process)).boot
    }

    fn with_world<T>(&self, what: impl FnOnce(&mut World) -> T) -> T {
        what(&mut lock(&self.clock.world))
    }
}

struct AcquireOptions {
    lock: Lock,
    ttl: Duration,
    manual: bool,
    limited: bool,
    /// Whether to campaign in the election of the same name instead, with default options.
    campaigns: bool,
    /// The hand-off group to share a lease with.
    group: Option<HandoffGroup>,
}

struct Held {
    guard: AnyGuard,
    number: usize,
}

/// Breaks a lease as an operator.
pub(crate) async fn break_lease(store: Store, clock: SimClock, name: &str, force: bool) {
    let lock_ = store.lock(name);
    let order = if force {
        Break::force()
    } else {
        let Ok(info) = lock_.inspect().await else { return };
        let Some(holder) = info.holders.first() else { return };
        Break::expecting(holder.token)
    };
    let order = if crate::plan::faults::breaks_now(clock.process) { order.now() } else { order };
    let began = lock(&clock.world).now;
    let result = lock_.break_lease(order.reason("the simulation").by("an operator")).await;
    let mut world = lock(&clock.world);
    world.update_ends(clock.process, began, "a break", &result);
    match result {
        Ok(_) => world.count("breaks"),
        Err(error) => world.judge_error(clock.process, "a break", error.kind()),
    }
}

/// Forgets the key at index `which` as an operator.
pub(crate) async fn forget(store: Store, clock: SimClock, which: usize) {
    let once = store.once(lock(&clock.world).plan.name_of(which));
    let is_protected = once.key() == BATCH_RECORD;
    let order = Forget::force().reason("the simulation").by("an operator");
    let result = once.forget(order).await;

    let mut world = lock(&clock.world);
    match result {
        Ok(_) => world.count("keys forgotten"),
        Err(error) if is_protected && error.kind() == ErrorKind::InvalidName => {
            world.count("each: refusals to forget")
        }
        Err(error) => world.judge_error(clock.process, "forgetting", error.kind()),
    }
}

/// Shuts a process down gracefully.
pub(crate) async fn shut_down(stores: Vec<Store>, clock: SimClock, incarnation: u32) {
    for store in stores {
        store.shutdown().await;
    }
    lock(&clock.world).is_shut_down(clock.process, incarnation);
}
