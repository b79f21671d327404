//! A composite lease: one guard for the members of a quorum, held while enough of them are.
//!
//! **Invariants.**
//! - At least `needed` members are held while the composite lease is, each within its own validity. Its
//!   [`LeaseState`] checks theirs before each answer, so this does not depend on the task here, which only
//!   wakes watchers.
//! - The end of a composite lease is final. A member that joins later does not revive it.
//! - Only members write. The composite lease has no record and sends no request, so no shutdown waits for it.
//!   A shutdown releases its members, each on its own store.
//! - All members have the same TTL, and the same clocks.
//!
//! The TTL, the renewal and the owner are those of the members. The maximum hold belongs to the composite
//! lease, and counts from its acquisition.
//!
//! **Hazard.** After a loss, some members may still be held while the work ends. They are released when the
//! guard is dropped, or after the validity of a lease at the latest. Until then they keep other processes
//! out, so that the work has the same time to end as after the loss of a single lease.
//!
//! **Repair.** A member that was slow or down, or lost its entry, joins later, by the rules for every contender.
//! So the majority may change, but at each moment there is one. Each stay has a new identity: another process may
//! have observed the last one for long enough. A broken member stays out. Otherwise a break would have to reach a
//! majority between two renewals.

use std::sync::Arc;

use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};

use crate::lease::guard::{
    GuardCommand, LeaseBackend, LeaseOp, LockGuard, ReleaseKind, ReleaseOutcome, lost,
};
use crate::lease::options::{LeaseConfig, until_renewal};
use crate::lease::state::{LeaseState, LossReason};
use crate::primitives::lock_all::release_all;
use crate::protocol::expiry::holder_validity;
use crate::quorum::round::{MemberReport, Round};
use crate::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL};
use crate::types::error::{Error, ErrorKind, Result};

/// The guard of a round that was won. Returns the members if too many of them were lost meanwhile.
pub(super) fn guard_of(mut round: Round, terms: &LeaseConfig) -> Result<LockGuard, Vec<LockGuard>> {
    let context = Arc::clone(&round.context);
    let held = round.guards().filter(|member| member.is_held());
    let states: Vec<_> = held.map(|member| Arc::clone(&member.state)).collect();
    if states.len() < context.needed {
        return Err(round.take_guards());
    }
    let (name, token, clock) = (context.name.clone(), states[0].token, Arc::clone(context.clock()));
    debug_assert!(states.iter().all(|member| member.token == token), "one round, one token");
    tracing::info!(lock = %name, %token, "acquired by a majority");
    let state = LeaseState::new(name, round.id, token, clock.now(), &terms.clone().into(), clock);
    let state = Arc::new(state.with_members(context.needed, states));
    let (sender, commands) = mpsc::unbounded_channel();
    let task = CompositeTask { state: Arc::clone(&state), round, commands };
    context.members[0].detached_tasks.spawn(task.run());
    Ok(LockGuard { state, backend: Arc::new(sender) })
}

impl LeaseBackend for mpsc::UnboundedSender<GuardCommand> {
    fn submit(self: Arc<Self>, command: GuardCommand, _here: bool) {
        drop(self.send(command));
    }
}

/// The task that follows the members, and executes the guard's commands on all of them.
struct CompositeTask {
    state: Arc<LeaseState>,
    /// The round that was won. It has the guards of the members.
    round: Round,
    commands: mpsc::UnboundedReceiver<GuardCommand>,
}

impl CompositeTask {
    async fn run(mut self) {
        let mut commands = FuturesUnordered::new();
        let mut release_at: Option<BootTime> = None;
        let (clock, mut repair_at) = (Arc::clone(self.round.context.clock()), self.next_repair());
        loop {
            let watches = self.round.guards().map(LockGuard::watch);
            let mut changes: FuturesUnordered<_> =
                watches.map(|mut watch| async move { watch.changed().await }).collect();
            self.state.refresh();
            let now = clock.now().boot;
            let wake = if self.state.is_live() {
                if now >= repair_at {
                    self.round.join_missing(self.state.token);
                    repair_at = self.next_repair();
                }
                self.state.next_event().min(repair_at)
            } else {
                self.round.close();
                let end =
                    *release_at.get_or_insert(now.plus(holder_validity(self.state.config.ttl)));
                // A broken member keeps others out until the work has ended (hazard H47).
                let is_over = !self.round.guards().any(|member| member.state.is_in_use());
                if now >= end || is_over || self.is_shut_down() {
                    return self.release_rest().await;
                }
                end
            };
            let wake = wake.min(now.plus(CLOCK_CHECK_INTERVAL));
            tokio::select! {
                biased;
                command = self.commands.recv() => match command {
                    Some(GuardCommand::Op(order, done)) => commands.push(self.on_members(order, done)),
                    Some(GuardCommand::Release(exit, done)) => {
                        let result = self.release(exit).await;
                        if let Err(error) = &result {
                            tracing::warn!(lock = %self.state.name, %error, "the release failed");
                        }
                        if let Some(done) = done {
                            let _ = done.send(result);
                        }
                        return;
                    }
                    None => return self.release_rest().await,
                },
                Some((number, report)) = self.round.received.recv() => self.note(number, report),
                Some(_) = changes.next() => {}
                Some(()) = commands.next() => {}
                () = clock.sleep_until(wake) => {}
            }
        }
    }

    /// One interval of renewals from now, with jitter.
    fn next_repair(&self) -> BootTime {
        let context = &self.round.context;
        let every = context.terms.renew_every.unwrap_or(context.terms.ttl / 3);
        context.clock().now().boot.plus(until_renewal(every, &*context.members[0].store.rng))
    }

    fn note(&mut self, number: usize, mut report: MemberReport) {
        if let MemberReport::Landed(guard) = &report {
            // Another holder may have had this member since the deadline (hazard H43).
            if self.state.is_live() && !self.state.is_overdue() {
                tracing::info!(lock = %self.state.name, member = number, "acquired one more member");
                self.state.add_member(Arc::clone(&guard.state));
            } else {
                report = MemberReport::Failed(lost(&LossReason::Expired));
            }
        }
        self.round.reports[number] = Some(report);
    }

    /// Starts a command on every member, and answers when enough of them are `done`. The others continue.
    fn on_members(
        &self,
        order: LeaseOp,
        to: oneshot::Sender<Result<()>>,
    ) -> BoxFuture<'static, ()> {
        let (state, needed) = (Arc::clone(&self.state), self.round.context.needed);
        let mut answers: FuturesUnordered<_> =
            self.round.guards().map(|member| member.execute(order.clone())).collect();
        let done = if order == LeaseOp::Confirm { "confirmed" } else { "renewed" };
        let all = async move {
            let (mut succeeded, mut failed) = (0, None);
            while succeeded < needed {
                match answers.next().await {
                    Some(Ok(())) => succeeded += 1,
                    Some(Err(error)) => failed = failed.or(Some(error)),
                    None => break,
                }
            }
            state.refresh();
            if let Some(reason) = state.loss() {
                return Err(lost(&reason));
            }
            if succeeded >= needed {
                return Ok(());
            }
            let message = format!("{succeeded} members were {done}, of which {needed} are needed");
            let error = Error::new(ErrorKind::Unavailable, message);
            Err(match failed {
                Some(cause) => error.caused_by(cause),
                None => error,
            })
        };
        // The caller may have stopped waiting.
        all.map(|result| drop(to.send(result))).boxed()
    }

    /// Whether a shutdown of the members' stores has released the lease.
    fn is_shut_down(&self) -> bool {
        let live = self.round.guards().filter(|member| member.state.is_live()).count();
        self.state.loss().is_none() && live < self.round.context.needed
    }

    /// Releases the remaining members after a loss or a shutdown.
    async fn release_rest(mut self) {
        let result = self.release(ReleaseKind::Release).await;
        tracing::debug!(lock = %self.state.name, ?result, "released the remaining members");
        if let Ok(GuardCommand::Release(_, Some(done))) = self.commands.try_recv() {
            let _ = done.send(result);
        }
    }

    /// Releases every member. The composite lease has ended before.
    async fn release(&mut self, exit: ReleaseKind) -> Result<ReleaseOutcome> {
        release_all(self.round.take_guards(), self.round.context.needed, exit).await
    }
}

/// A lease must not seem held when its task is gone, even if the task never ran.
impl Drop for CompositeTask {
    fn drop(&mut self) {
        self.state.end(LossReason::DriverStopped);
    }
}
