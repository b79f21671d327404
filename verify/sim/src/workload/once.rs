//! Work that runs once. Users start it, run it for some time, and record a result or fail.

use std::pin::pin;
use std::time::Duration;

use leaselock::once::{Once, Run, Start};
use leaselock::{LeasePhase, Result};

use super::User;
use crate::checker::{Mode, Outcome};
use crate::plan::Plan;
use crate::rng::Draw;
use crate::trace::Kind;

impl User {
    /// Starts the work, and runs it unless it is done or another process runs it.
    pub(super) async fn once_round(&mut self) {
        let mode = self.rng.one_of(&[
            Mode::Forever,
            Mode::Forever,
            Mode::Forever,
            Mode::Once,
            Mode::Until,
            Mode::Dropped,
        ]);
        if let Some((run, number, result)) = self.start_run(mode).await {
            let longest = self.habits.hold;
            let time = self.rng.up_to(longest);
            self.run_and_record(run, number, result, time).await;
        }
    }

    /// After the end of faults, the work must get done.
    pub(super) async fn final_run(&mut self) {
        let Some((run, number, result)) = self.start_run(Mode::Forever).await else { return };
        if !self.check_run(&run, number) {
            return self.finish_lost_run(run, number, &result).await;
        }
        self.with_world(|world| world.guard_releasing(number));
        let finished = run.finish(&result).await;
        self.with_world(|world| {
            world.run_finished(number, &result, &finished);
            if let Err(error) = finished {
                world.violate("without faults every result can be recorded", || error.to_string());
            }
        });
    }

    async fn start_run(&mut self, mode: Mode) -> Option<(Run, usize, String)> {
        let call = self.begin_call(self.plan.locks, mode, false);
        let once = self.once().owner(format!("c{call}"));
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
            Some(Ok(Start::Run(run))) => {
                let number = self.register_guard(call, run.guard(), self.ttl());
                return Some((run, number, format!("r{call}")));
            }
            Some(Ok(Start::Done(done))) => {
                let token = done.token.get();
                let result = done.result.map(|result| result.to_json()).unwrap_or_default();
                self.with_world(|world| world.reported_done(call, token, &result));
                Outcome::Done
            }
            Some(Err(error)) => Outcome::of_error(&error),
            None => Outcome::Dropped,
        };
        self.with_world(|world| world.call_ends(call, outcome));
        None
    }

    /// Runs the work for some time, and then mostly records a result.
    async fn run_and_record(&mut self, run: Run, number: usize, result: String, time: Duration) {
        let until = self.clock_now().plus(time);
        loop {
            self.sit_out_pause(run.guard().watch()).await;
            if !self.check_run(&run, number) {
                return self.finish_lost_run(run, number, &result).await;
            }
            if self.faults_ended() || self.clock_now() >= until {
                break;
            }
            let longest = self.habits.check_interval;
            let pause = self.rng.up_to(longest);
            let (lost, clock, faults_ended) =
                (run.guard().lost(), self.clock.clone(), self.end_of_faults());
            tokio::select! {
                biased;
                _ = lost => return self.finish_lost_run(run, number, &result).await,
                () = clock.sleep(pause) => {}
                () = faults_ended => {}
            }
        }
        let (process, user) = (self.process, self.number);
        self.with_world(|world| {
            world.note(Some(process), Kind::Idle, || format!("u{user} ends its run"));
            world.guard_releasing(number);
        });
        match self.rng.below(10) {
            0 => {
                drop(run);
                self.with_world(|world| world.guard_released(number, None));
            }
            choice @ (1 | 2) => {
                let release =
                    if choice == 1 { run.abandon().await } else { run.fail("on purpose").await };
                self.with_world(|world| world.guard_released(number, Some(&release)));
            }
            3 => {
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
                let finished = run.finish(&result).await;
                self.with_world(|world| world.run_finished(number, &result, &finished));
            }
        }
    }

    /// Reports a lost run. Its work has finished all the same, and is recorded late.
    async fn finish_lost_run(&mut self, run: Run, number: usize, result: &String) {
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
        let finished = run.finish(result).await;
        self.with_world(|world| {
            world.judge_recording(number, result, &finished);
            if finished.is_ok() {
                world.count("results recorded after a loss");
            }
        });
    }

    fn check_run(&self, run: &Run, number: usize) -> bool {
        let is_held = run.guard().is_held();
        self.with_world(|world| world.guard_checked(number, is_held));
        is_held
    }

    fn once(&self) -> Once {
        let mut once = self.store.once(Plan::ONCE).ttl(self.ttl());
        // No fault outlasts the default, so no success would ever be left to a later call.
        if self.process.is_multiple_of(2) {
            once = once.record_timeout(Duration::ZERO);
        }
        match self.plan.once.and_then(|plan| plan.retention) {
            Some(time) => once.retention(time),
            None => once,
        }
    }
}
