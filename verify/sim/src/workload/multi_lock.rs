//! Users that acquire both locks together.

use std::pin::pin;
use std::time::Duration;

use leaselock::{
    LeasePhase, LockOptions, LossReason, MultiLock, MultiLockGuard, ReleaseOutcome, Result,
    set_given,
};

use super::User;
use crate::checker::{Mode, Observer, Outcome};
use crate::plan::Plan;
use crate::rng::Draw;
use crate::trace::Kind;

/// A guard for both locks, with the checker's guard number for each.
struct LockPair {
    guard: MultiLockGuard,
    numbers: [usize; 2],
}

impl User {
    /// Acquires both locks and holds them for a while.
    pub(super) async fn multi_lock_round(&mut self) {
        let (habits, ttl) = (self.habits, self.ttl());
        let mode = self.rng.one_of(&[
            Mode::Forever,
            Mode::Forever,
            Mode::Once,
            Mode::Until,
            Mode::Dropped,
        ]);
        let limited = self.rng.chance(habits.max_hold);
        let longest = limited.then(|| self.rng.between(ttl / 10, ttl * 2));
        let time = self.rng.up_to(habits.hold);
        if let Some(both) = self.acquire_both(mode, longest).await {
            self.hold_both(both, time).await;
        }
    }

    /// Acquires and releases both locks after the faults have ended. Both steps must succeed.
    pub(super) async fn final_multi_lock(&mut self) {
        let Some(both) = self.acquire_both(Mode::Forever, None).await else {
            return self.with_world(|world| {
                let what = || "both at once".into();
                world.violate("without faults every lock can be acquired", what);
            });
        };
        if !self.check_both(&both) {
            return self.report_pair_loss(both);
        }
        let LockPair { guard, numbers } = both;
        for number in numbers {
            self.with_world(|world| world.guard_releasing(number));
        }
        let release = guard.release().await;
        let fine = match &release {
            Ok(outcome) => *outcome == ReleaseOutcome::Released,
            // An operator's break may still have been in flight.
            Err(error) => matches!(error.loss_reason(), Some(LossReason::Broken { .. })),
        };
        self.report_pair_release(numbers, Some(&release));
        if !fine {
            self.with_world(|world| {
                let what = || format!("both at once: {release:?}");
                world.violate("without faults every lock can be released", what);
            });
        }
    }

    async fn acquire_both(&mut self, mode: Mode, longest: Option<Duration>) -> Option<LockPair> {
        let (process, incarnation, user) = (self.process, self.incarnation, self.number);
        let call = self.with_world(|world| {
            world
                .note(Some(process), Kind::Waiting, || format!("u{user} waits for both, {mode:?}"));
            let (now, how) = (world.now, (mode, longest.is_some()));
            world.checker.calls_begin(now, process, incarnation, user, how)
        });
        let mut options = LockOptions::new().ttl(self.ttl()).owner(format!("c{call}"));
        set_given!(options: max_hold(longest));
        let all = self.both().options(options);
        let (limit, clock) = (self.draw_timeout(), self.clock.clone());
        let attempt: Option<Result<MultiLockGuard>> = match mode {
            Mode::Forever => Some(all.acquire().await),
            Mode::Once => Some(all.try_acquire().await),
            Mode::Until => Some(all.acquire_timeout(limit).await),
            Mode::Dropped => {
                let mut acquiring = pin!(all.acquire());
                tokio::select! {
                    biased;
                    attempt = &mut acquiring => Some(attempt),
                    () = clock.sleep(limit) => None,
                }
            }
        };
        let outcome = match attempt {
            Some(Ok(guard)) => {
                return Some(self.register_pair(call, guard));
            }
            Some(Err(error)) => Outcome::of_error(&error),
            None => Outcome::Dropped,
        };
        for call in [call, call + 1] {
            self.with_world(|world| world.call_ends(call, outcome));
        }
        None
    }

    /// Registers the guard with the checker, once for each lock.
    fn register_pair(&self, call: usize, guard: MultiLockGuard) -> LockPair {
        let numbers = [0, 1].map(|lock| {
            let watch = guard.watch();
            let status = watch.status();
            let token = guard.token(Plan::name(lock)).map_or(0, |token| token.get());
            self.with_world(|world| {
                let id = world.checker.entry_of(call + lock, token);
                let observer = Observer::Watch(watch);
                world.guard_begins(call + lock, id, token, self.ttl(), observer, status)
            })
        });
        self.with_world(|world| world.count("lock pairs acquired"));
        LockPair { guard, numbers }
    }

    async fn hold_both(&mut self, both: LockPair, time: Duration) {
        let until = self.clock_now().plus(time);
        loop {
            self.sit_out_pause(both.guard.watch()).await;
            if !self.check_both(&both) {
                return self.report_pair_loss(both);
            }
            if self.faults_ended() || self.clock_now() >= until {
                break;
            }
            let longest = self.habits.check_interval;
            let pause = self.rng.up_to(longest);
            let (lost, clock, faults_ended) =
                (both.guard.lost(), self.clock.clone(), self.end_of_faults());
            tokio::select! {
                biased;
                _ = lost => return self.report_pair_loss(both),
                () = clock.sleep(pause) => {}
                () = faults_ended => {}
            }
        }
        let LockPair { guard, numbers } = both;
        for number in numbers {
            self.with_world(|world| world.guard_releasing(number));
        }
        if self.rng.chance(20) {
            drop(guard);
            return self.report_pair_release(numbers, None);
        }
        let release = guard.release().await;
        self.report_pair_release(numbers, Some(&release));
    }

    fn check_both(&self, both: &LockPair) -> bool {
        let is_held = both.guard.is_held();
        for number in both.numbers {
            self.with_world(|world| world.guard_checked(number, is_held));
        }
        is_held
    }

    /// Reports both locks as lost, because losing either one loses the pair. Dropping the guard
    /// releases the other lock.
    fn report_pair_loss(&self, both: LockPair) {
        let phase = both.guard.watch().status().phase;
        let (is_explained, still) = (self.explains_end(&phase), both.guard.is_held());
        self.with_world(|world| {
            for number in both.numbers {
                match &phase {
                    LeasePhase::Lost(reason) => world.guard_lost(number, reason),
                    _ => world.guard_ends(number),
                }
            }
            match phase {
                LeasePhase::Lost(_) => world.count("lock pairs lost"),
                _ if is_explained => {}
                phase => world.violate("a guard ends for a reason", || format!("both: {phase:?}")),
            }
            if still {
                let what = || "both".into();
                world.violate("a lost guard is never held again", what);
            }
        });
    }

    fn report_pair_release(&self, numbers: [usize; 2], release: Option<&Result<ReleaseOutcome>>) {
        self.with_world(|world| {
            for number in numbers {
                world.guard_released(number, release);
            }
            if matches!(release, Some(Ok(ReleaseOutcome::Released))) {
                world.count("lock pairs released");
            }
        });
    }

    fn both(&self) -> MultiLock {
        // Pass the names in reverse, because their order doesn't matter.
        self.store.lock_all([1, 0].map(Plan::name)).ttl(self.ttl())
    }
}
