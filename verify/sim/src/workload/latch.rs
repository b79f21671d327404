//! Members that meet at latches, and at a barrier, round after round.

use std::time::Duration;

use leaselock::Result;
use leaselock::latch::LatchInfo;

use super::User;
use crate::checker::{LatchCall, Latches};
use crate::rng::Draw;

impl User {
    /// Uses a latch or the barrier.
    pub(super) async fn latch_round(&mut self) {
        let timeout = self.draw_timeout();
        if self.rng.chance(50) {
            self.use_latch(timeout).await;
        } else if !self.faults_ended() {
            let limit = self.rng.chance(75).then_some(timeout);
            self.pass_round(limit).await;
        }
    }

    /// After the end of faults, every waiter must pass.
    pub(super) async fn final_latch(&mut self) {
        if self.plan.latches.is_none() {
            return;
        }
        let last = self.with_world(|world| world.checker.latches.last_round());
        let member = self.member();
        while self.with_world(|world| world.checker.latches.round_of(member)) <= last {
            if !self.pass_round(None).await {
                return self.report_stuck("a barrier");
            }
        }
    }

    /// Waits at the barrier in the member's current round. Returns whether it passed.
    async fn pass_round(&mut self, limit: Option<Duration>) -> bool {
        let member = self.member();
        let round = self.with_world(|world| world.checker.latches.round_of(member));
        let barrier = self.store.barrier(Latches::BARRIER, self.members() as u32);
        let waiting = async { barrier.wait(round, format!("m{member}")).await.map(|()| None) };
        let name = format!("{}/{round}", Latches::BARRIER);
        let passed = self.call_latch(name, Some(format!("m{member}")), limit, waiting).await;
        if passed {
            self.with_world(|world| world.checker.latches.round_is_done(member, round));
        }
        passed
    }

    /// Uses the first closed latch, or the one before it.
    async fn use_latch(&mut self, timeout: Duration) {
        let opened = self.with_world(|world| world.checker.latches.opened(Latches::SINGLE));
        let name =
            format!("{}/{}", Latches::SINGLE, opened.saturating_sub(self.rng.chance(20).into()));
        let latch = self.store.latch(&name, self.members() as u32);
        let (choice, time) = (self.rng.below(10), self.draw_timeout());
        // One member more than the latch needs.
        let members = self.members() + 1;
        let member = (choice < 6).then(|| format!("m{}", self.rng.below(members)));
        let call = async {
            Ok(Some(match &member {
                Some(member) => latch.arrive(member).await?,
                None if choice == 9 => latch.inspect().await?,
                None => match latch.wait_timeout(time).await {
                    Ok(info) => info,
                    Err(error) => error.latch_info().cloned().ok_or(error)?,
                },
            }))
        };
        let limit = self.rng.chance(20).then_some(timeout);
        self.call_latch(name, member.clone(), limit, call).await;
    }

    /// Runs a call, reports it to the checker, and returns whether it succeeded. Drops the call after `limit`.
    async fn call_latch(
        &mut self,
        name: String,
        member: Option<String>,
        limit: Option<Duration>,
        work: impl Future<Output = Result<Option<LatchInfo>>>,
    ) -> bool {
        let (began, clock) = (self.with_world(|world| world.now), self.clock.clone());
        let call = LatchCall { name, member, process: self.process, began };
        self.with_world(|world| world.checker.latches.call_begins(&call));
        tokio::select! {
            biased;
            reply = work => {
                self.with_world(|world| world.latch_call_ends(&call, &reply));
                reply.is_ok()
            }
            () = clock.sleep(limit.unwrap_or_default()), if limit.is_some() => {
                self.with_world(|world| world.count("latch calls dropped"));
                false
            }
        }
    }

    fn report_stuck(&self, what: &'static str) {
        if !self.is_shut_down() {
            self.with_world(|world| {
                let promise = "without faults every waiter passes";
                world.violate(promise, || what.to_owned());
            });
        }
    }

    /// The member that this user arrives for. Users of one process share a member, and two
    /// processes may, too.
    fn member(&self) -> usize {
        self.process % self.members()
    }

    fn members(&self) -> usize {
        self.plan.latches.unwrap_or(1) as usize
    }
}
