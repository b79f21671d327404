//! Users of run-once work, which may be scheduled to run once per period.
//!
//! A user starts the work, runs it for a while, and then records a result or fails. Users also hold
//! the work's key as a plain lock, and operators forget the key.

use std::pin::pin;
use std::time::Duration;

use leaselock::inspect::EndReason;
use leaselock::once::{Once, Run, Start};
use leaselock::schedule::Schedule;
use leaselock::{LeasePhase, LossReason, Result};

use super::User;
use crate::checker::{Mode, Outcome, RunFacts};
use crate::plan::{AttemptLimits, OncePlan};
use crate::rng::Draw;
use crate::trace::Kind;

/// A run, with the checker's number for its guard, and the result that its work will produce.
struct Work {
    run: Run,
    number: usize,
    result: String,
}

impl User {
    /// Uses one of the keys, either to run its work or as a plain lock.
    pub(super) async fn key_round(&mut self, plan: OncePlan) {
        let which = self.plan.once_keys().start + self.rng.below(plan.keys);
        if !self.rng.chance(plan.plain_holds) {
            return self.once_round(plan, which).await;
        }
        match plan.handoff {
            Some(handoff) if self.rng.chance(handoff.share) => {
                self.handoff_round(handoff, which).await;
            }
            _ => self.lock_round(which).await,
        }
    }

    /// Checks that, after the faults have ended, each key can be held and its work gets done.
    pub(super) async fn final_keys(&mut self) {
        let Some(plan) = self.plan.once else { return };
        for which in self.plan.once_keys() {
            if plan.plain_holds > 0 && !self.is_shut_down() {
                self.final_lock(which).await;
            }
            if !self.is_shut_down() {
                self.final_run(plan, which).await;
            }
        }
    }

    /// Starts the work, and runs it unless it's done or another process is running it.
    async fn once_round(&mut self, plan: OncePlan, which: usize) {
        let mode = self.rng.one_of(&[
            Mode::Forever,
            Mode::Forever,
            Mode::Forever,
            Mode::Once,
            Mode::Until,
            Mode::Dropped,
        ]);
        let limits = match plan.limits {
            Some(limits) if self.rng.chance(85) => limits,
            _ => AttemptLimits::default(),
        };
        let Some(work) = self.start_run(plan, which, mode, limits).await else { return };

        // If the work always outlasted its period, no call would find the current period done.
        let longest = match plan.period {
            Some(period) if self.rng.chance(50) => period / 4,
            _ => self.habits.hold,
        };
        let time = self.rng.up_to(longest);
        self.run_and_record(work, time, plan.limits.is_some()).await;
    }

    async fn final_run(&mut self, plan: OncePlan, which: usize) {
        let started = self.start_run(plan, which, Mode::Forever, AttemptLimits::default()).await;
        let Some(work) = started else { return };
        if !self.check_run(&work) {
            return self.finish_lost_run(work).await;
        }
        let Work { run, number, result } = work;
        self.with_world(|world| {
            world.guard_releasing(number);
            world.checker.work_succeeded(number, &result);
        });
        let finished = run.finish(&result).await;
        self.with_world(|world| {
            world.run_finished(number, &result, &finished);
            // An operator's break may still have been in flight, and have let another run in.
            if let Err(error) = finished
                && !matches!(error.loss_reason(), Some(LossReason::Broken { .. }))
            {
                world.violate("without faults every result can be recorded", || error.to_string());
            }
        });
    }

    async fn start_run(
        &mut self,
        plan: OncePlan,
        which: usize,
        mode: Mode,
        limits: AttemptLimits,
    ) -> Option<Work> {
        let call = self.begin_call(which, mode, false);
        self.with_world(|world| world.call_asks_for_work(call, limits));
        let once = self.once(plan, which, limits).owner(format!("c{call}"));
        let limit = self.draw_timeout();
        let started: Option<Result<Start>> = match mode {
            Mode::Forever => Some(once.start().await),
            Mode::Once => Some(once.try_start().await),
            Mode::Until => Some(once.start_timeout(limit).await),
            Mode::Dropped => {
                let clock = self.clock.clone();
                let mut starting = pin!(once.start());
                tokio::select! {
                    biased;
                    started = &mut starting => Some(started),
                    () = clock.sleep(limit) => None,
                }
            }
        };
        let outcome = match started {
            // Model a caller that leaves just as the run arrives, like a cancelled Python task.
            Some(Ok(Start::Run(run))) if mode == Mode::Dropped && self.rng.chance(20) => {
                drop(run.release_unused());
                self.with_world(|world| world.count("runs released unused"));
                Outcome::Dropped
            }
            Some(Ok(Start::Run(run))) => return Some(self.begin_work(call, run)),
            Some(Ok(Start::Done(done))) => {
                let token = done.token.get();
                let result = done.result.map_or_default(|result| result.to_json());
                self.with_world(|world| world.reported_done(call, token, &result));
                Outcome::Done
            }
            Some(Err(error)) => self.with_world(|world| world.judge_failed_start(call, &error)),
            None => Outcome::Dropped,
        };
        self.with_world(|world| world.call_ends(call, outcome));
        None
    }

    fn begin_work(&self, call: usize, run: Run) -> Work {
        let guard = run.guard();
        let number = self.register_guard(call, guard, self.ttl());
        let told = RunFacts {
            period: guard.period().map(|period| period.start().into()),
            missed_periods: guard.missed_periods(),
            failed_attempts: run.attempt() - 1,
            cursor: guard.cursor().map_or(0, |text| text.parse().expect("is a row's number")),
        };
        let previous = guard.previous();
        let follows_crash = previous.as_ref().is_some_and(|run| run.ended == EndReason::Expired);
        self.with_world(|world| {
            if follows_crash && told.cursor > 0 {
                world.count("cursors received after a crash");
            }
            world.work_begins(call, number, told);
            world.checker.judge_previous(world.now, number, previous);
        });

        // Some scheduled runs find no new rows, and set no cursor.
        if told.period.is_some()
            && !call.is_multiple_of(5)
            && let Some(last) =
                self.with_world(|world| world.checker.load_rows(world.now, number, told.cursor))
        {
            guard.set_cursor(last.to_string()).expect("a number is a valid cursor");
        }
        Work { run, number, result: format!("r{call}") }
    }

    /// Runs the work for `time`, and then usually records a result.
    async fn run_and_record(&mut self, work: Work, time: Duration, fails_often: bool) {
        let until = self.clock_now().plus(time);
        loop {
            self.sit_out_pause(work.run.guard().watch()).await;
            if !self.check_run(&work) {
                return self.finish_lost_run(work).await;
            }
            if self.faults_ended() || self.clock_now() >= until {
                break;
            }
            let longest = self.habits.check_interval.min(time);
            let pause = self.rng.up_to(longest);
            let (lost, clock, faults_ended) =
                (work.run.guard().lost(), self.clock.clone(), self.end_of_faults());
            tokio::select! {
                biased;
                _ = lost => return self.finish_lost_run(work).await,
                () = clock.sleep(pause) => {}
                () = faults_ended => {}
            }
        }

        let Work { run, number, result } = work;
        let (process, user) = (self.process, self.number);
        self.with_world(|world| {
            world.note(Some(process), Kind::Idle, || format!("u{user} ends its run"));
            world.guard_releasing(number);
        });
        match self.rng.below(if fails_often { 6 } else { 10 }) {
            0 => {
                self.with_world(|world| world.guard_failed(number));
                drop(run);
                self.with_world(|world| world.guard_released(number, None));
            }
            1 => {
                let release = run.abandon().await;
                self.with_world(|world| world.guard_released(number, Some(&release)));
            }
            2 => {
                self.with_world(|world| world.guard_failed(number));
                let release = run.fail("on purpose").await;
                self.with_world(|world| world.guard_released(number, Some(&release)));
            }
            3 => {
                self.with_world(|world| world.checker.work_succeeded(number, &result));
                let limit = self.rng.up_to(self.plan.round_trip());
                let clock = self.clock.clone();
                let mut finishing = pin!(run.finish(&result));
                tokio::select! {
                    biased;
                    finished = &mut finishing => {
                        self.with_world(|world| world.run_finished(number, &result, &finished));
                    }
                    () = clock.sleep(limit) => self.with_world(|world| {
                        world.guard_released(number, None);
                        world.count("recordings dropped");
                    }),
                }
            }
            _ => {
                self.with_world(|world| world.checker.work_succeeded(number, &result));
                let finished = run.finish(&result).await;
                self.with_world(|world| world.run_finished(number, &result, &finished));
            }
        }
    }

    /// Reports a lost run. Usually the work still finishes, and its result is recorded late.
    async fn finish_lost_run(&mut self, work: Work) {
        let Work { run, number, result } = work;
        match run.guard().watch().status().phase {
            LeasePhase::Lost(reason) => self.with_world(|world| world.guard_lost(number, &reason)),
            phase => {
                let is_explained = self.explains_end(&phase);
                self.with_world(|world| {
                    world.guard_ends(number);
                    if !is_explained {
                        let what = || format!("a run: {phase:?}");
                        world.violate("a guard ends for a reason", what);
                    }
                });
            }
        }
        if self.rng.chance(20) {
            return self.with_world(|world| world.count("runs cancelled by a loss"));
        }
        // Model work that can't be cancelled. Other holders may come and go while it continues.
        if self.rng.chance(50) {
            let rest = self.rng.up_to(self.ttl() * 2);
            self.pause(rest).await;
        }

        self.with_world(|world| world.checker.work_succeeded(number, &result));
        let finished = run.finish(&result).await;
        self.with_world(|world| {
            world.judge_recording(number, &result, &finished);
            if finished.is_ok() {
                world.count("results recorded after a loss");
            }
        });
    }

    fn check_run(&self, work: &Work) -> bool {
        let is_held = work.run.guard().is_held();
        self.with_world(|world| world.guard_checked(work.number, is_held));
        is_held
    }

    fn once(&self, plan: OncePlan, which: usize, limits: AttemptLimits) -> Once {
        let key = self.plan.name_of(which);
        let mut once = match plan.period {
            Some(period) => {
                let schedule = Schedule::parse(&format!("{}s", period.as_secs()), Some("UTC"));
                // Don't write a marker. It's an ordinary key, but the checker knows only the
                // records in the plan.
                self.store
                    .once_per(key, schedule.expect("whole seconds are a schedule"))
                    .listed(false)
            }
            None => self.store.once(key),
        };
        if self.plan.has_fingerprints() {
            once = once.fingerprint("the same request");
        }
        once = once.ttl(self.ttl()).retry_after(limits.retry_after);
        if let Some(limit) = limits.max_attempts {
            once = once.max_attempts(limit);
        }
        // No fault outlasts the default timeout, so with it no success would ever be left to a
        // later call.
        if self.process.is_multiple_of(2) {
            once = once.record_timeout(Duration::ZERO);
        }
        match plan.retention {
            Some(time) => once.retention(time),
            None => once,
        }
    }
}
