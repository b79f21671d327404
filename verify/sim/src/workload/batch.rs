//! Users that share an `each` batch. Every call has its own list and options.
//!
//! Most calls pass a closure. The rest claim items one at a time, as the CLI and the language
//! bindings do, so they can also cancel a claim, or finish an item after its lease has ended.

use std::time::Duration;

use leaselock::each::{Claim, Each, Report};
use leaselock::{ErrorKind, LockGuard, Result};

use super::User;
use crate::checker::{Attempt, BatchCall};
use crate::plan::BatchPlan;
use crate::plan::items::{ITEMS, PREFIX, index_of};
use crate::process::SimClock;
use crate::rng::{Draw, stream};
use crate::trace::Kind;
use crate::world::lock;

/// The work that one call does for each of its items.
#[derive(Clone)]
struct Work {
    clock: SimClock,
    plan: BatchPlan,
    user: usize,
    call: usize,
}

/// Tells the checker when an attempt ends, even if the library drops it.
struct RunningAttempt<'a> {
    work: &'a Work,
    number: usize,
}

impl User {
    pub(super) async fn batch_round(&mut self, plan: BatchPlan) {
        if self.rng.chance(25) {
            self.inspect_batch().await;
        }

        let share = self.rng.one_of(&[40, 80, 100, 100]);
        let mut list: Vec<_> = (0..plan.items).collect();
        list.rotate_left(self.rng.below(plan.items));
        list.truncate((plan.items * share).div_ceil(100));
        let call = BatchCall {
            process: self.process,
            began: self.with_world(|world| world.now),
            list,
            waits: self.rng.chance(70),
            is_final: false,
        };
        let each = self.draw_each(plan);

        if self.rng.chance(85) {
            return self.call_each(plan, each, call).await;
        }
        let timeout = self.clock.sleep(self.rng.up_to(self.plan.ttl * 2));
        tokio::select! {
            biased;
            () = self.call_each(plan, each, call) => {}
            () = timeout => self.with_world(|world| world.count("each: calls dropped")),
        }
    }

    /// Runs the whole batch after the faults have ended. Every item must get done.
    pub(super) async fn final_batch(&mut self, plan: BatchPlan) {
        self.inspect_batch().await;
        let call = BatchCall {
            process: self.process,
            began: self.with_world(|world| world.now),
            list: (0..plan.items).collect(),
            waits: true,
            is_final: true,
        };
        // Without `max_attempts`, a worker would give up on an item whose lease was ended by a late
        // break.
        self.call_each(plan, self.each(plan).max_attempts(1000), call).await;
        self.inspect_batch().await;
    }

    async fn call_each(&mut self, plan: BatchPlan, each: Each, call: BatchCall) {
        let (process, user) = (self.process, self.number);
        let list: Vec<_> = call.list.iter().map(|&item| ITEMS[item].text.clone()).collect();
        let number = self.with_world(|world| {
            let number = world.checker.batch_call_begins(call.clone());
            world.note(Some(process), Kind::Waiting, || {
                format!("u{user} begins c{number}: {call:?}")
            });
            number
        });
        let each = each.owner(format!("c{number}")).wait(call.waits);
        let work = Work { clock: self.clock.clone(), plan, user, call: number };

        let outcome = if self.rng.chance(30) && !call.is_final {
            self.claim_one_by_one(&each, list, &work).await
        } else {
            let concurrency = self.rng.one_of(&[1, 1, 1, 2, 3]);
            each.run_concurrently(list, concurrency, async move |item, guard| {
                work.run(item, guard).await
            })
            .await
        };

        self.with_world(|world| {
            world
                .note(Some(process), Kind::Idle, || format!("u{user} ends c{number}: {outcome:?}"));
            world.checker.judge_batch_call(world.now, number, &outcome, &world.hosts);
        });
    }

    async fn claim_one_by_one(
        &mut self,
        each: &Each,
        list: Vec<String>,
        work: &Work,
    ) -> Result<Report> {
        let mut batch = each.start(list)?;
        loop {
            let is_impatient = self.rng.chance(30);
            let timeout = self.draw_timeout();
            let claim = tokio::select! {
                biased;
                claim = batch.next() => claim?,
                () = self.clock.sleep(timeout), if is_impatient => {
                    self.with_world(|world| world.count("each: claims cancelled"));
                    continue;
                }
            };
            let Some(Claim { item, run, .. }) = claim else { return batch.report().into_result() };

            let ended = if self.rng.chance(10) || !run.guard().is_held() {
                run.release_unused().await.map(drop)
            } else {
                match work.run(&item, run.guard()).await {
                    Ok(()) => run.finish(&()).await,
                    Err(_) if self.rng.chance(20) => run.abandon().await.map(drop),
                    Err(reason) => run.fail(reason).await.map(drop),
                }
            };
            if let Err(error) = ended
                && error.kind() != ErrorKind::Lost
            {
                return Err(error);
            }
        }
    }

    async fn inspect_batch(&self) {
        let began = self.with_world(|world| world.now);
        match self.store.each(PREFIX).inspect().await {
            Ok(info) => self.with_world(|world| {
                world.checker.judge_batch_info(
                    world.now,
                    self.process,
                    began,
                    info.as_ref(),
                    &world.hosts,
                );
            }),
            Err(error) => self.report_error("an inspection", error.kind()),
        }
    }

    fn draw_each(&mut self, plan: BatchPlan) -> Each {
        let mut each = self.each(plan).retry_after(plan.limits.retry_after);
        if let Some(limit) = plan.limits.max_attempts
            && self.rng.chance(85)
        {
            each = each.max_attempts(limit);
        }
        if self.rng.chance(15) {
            each = each.max_failures(self.rng.one_of(&[1, 3]));
        }
        if plan.retention.is_none() {
            each = each.store_clock(self.rng.chance(self.habits.store_clock));
        }
        // No fault outlasts the default timeout, so with it no success would ever be left to a
        // later call.
        if self.rng.chance(30) {
            each = each.record_timeout(Duration::ZERO);
        }
        each
    }

    fn each(&self, plan: BatchPlan) -> Each {
        let each = self.store.each(PREFIX).ttl(self.ttl());
        match plan.retention {
            Some(time) => each.retention(time),
            None => each,
        }
    }
}

impl Work {
    async fn run(&self, text: &str, guard: &LockGuard) -> Result<(), String> {
        let item = index_of(text);
        let attempt = self.begin(item, guard);
        let (time, fails) = self.draw_time_and_failure(item, attempt.number);
        self.clock.sleep(time).await;

        let world = &mut *lock(&self.clock.world);
        world.checker.attempt_returns(world.now, attempt.number, !fails, &world.hosts);
        world.note(Some(self.clock.process), Kind::Waiting, || {
            format!("u{} {} {text}", self.user, if fails { "fails at" } else { "finishes" })
        });
        if fails { Err("on purpose".to_owned()) } else { Ok(()) }
    }

    fn begin(&self, item: usize, guard: &LockGuard) -> RunningAttempt<'_> {
        let watch = guard.watch();
        let attempt = Attempt {
            call: self.call,
            item,
            lease: guard.id(),
            status: watch.status(),
            watch,
            is_over: false,
        };
        let world = &mut *lock(&self.clock.world);
        world.note(Some(self.clock.process), Kind::Holding, || {
            format!("u{} runs {}", self.user, ITEMS[item].text)
        });
        let number = world.attempt_begins(self.clock.process, attempt);
        RunningAttempt { work: self, number }
    }

    /// Draws how long an attempt takes, and whether it fails.
    fn draw_time_and_failure(&self, item: usize, attempt: usize) -> (Duration, bool) {
        let world = lock(&self.clock.world);
        if world.faults_ended() {
            return (Duration::ZERO, false);
        }
        let mut rng = stream(world.plan.seed, &[63, attempt as u64]);
        let longest = world.plan.habits.hold / rng.one_of(&[1, 1, 20]);
        let fails = rng.chance(self.plan.failures)
            || self.plan.bad_item == Some(item)
            || self.plan.broken_process == Some(self.clock.process);
        (rng.up_to(longest.min(world.plan.ttl * 2)), fails)
    }
}

impl Drop for RunningAttempt<'_> {
    fn drop(&mut self) {
        lock(&self.work.clock.world).checker.attempt_ends(self.number);
    }
}
