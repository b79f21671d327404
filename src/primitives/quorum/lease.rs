//! A *composite lease*: one guard for the members of a quorum, held while a majority of them is.
//!
//! Each member has an ordinary lease, which its own store's driver renews. The composite lease has
//! no record and sends no request. Its [`LeaseState`] checks those of the members whenever it is
//! asked, so `is_held` is right even if the task here does not run. The task wakes watchers, passes
//! the guard's commands on to the members, and does two more things.
//!
//! **Repair.** About once per renewal interval, it tries to acquire the members that were slow,
//! down or lost, by the rules for every contender. The majority may thus change over time. A member
//! that joins never revives a lease that has fallen below a majority, since another holder may have
//! had the lock in between.
//!
//! **Cleanup.** When the lease is lost, some members may still be held. They are kept until the
//! guard is released or dropped, so that they go on hindering other processes while the work stops. But they
//! renew themselves, so the task releases them after the validity of one lease at the latest.

use std::sync::Arc;

use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::FuturesUnordered;
use proto::lease::until_renewal;
use proto::lease::{LeaseOp, LossReason, ReleaseKind, ReleaseOutcome, lost};
use proto::protocol::expiry::holder_validity;
use proto::record::Explanation;
use proto::types::error::{Error, ErrorKind, Result};
use tokio::sync::{mpsc, oneshot};

use crate::lease::guard::{GuardCommand, LeaseBackend, LockGuard};
use crate::lease::state::LeaseState;
use crate::primitives::lock_all::release_all;
use crate::primitives::quorum::round::Round;
use crate::primitives::quorum::vote::MemberReport;
use crate::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL};
use crate::runtime::mutex::Mutex;
use crate::runtime::tasks::Spawn;

/// Turns a round that was won into the user's guard, and starts its task.
///
/// # Errors
/// Fewer than a majority of the members are still held. The error has their guards, to be released.
pub(super) fn into_composite_guard(mut round: Round) -> Result<LockGuard, Vec<LockGuard>> {
    let context = Arc::clone(round.context());
    let held = round.guards().filter(|member| member.is_held()).count();
    // An overdue member counts once a late renewal has proved that it was ours all the time. If we
    // left it out, no repair would replace it.
    let live = round.guards().filter(|member| member.state.is_live());
    let members: Vec<_> = live.map(|member| Arc::clone(&member.state)).collect();
    if held.min(members.len()) < context.majority {
        return Err(round.take_guards());
    }

    let token = members[0].token;
    debug_assert!(members.iter().all(|member| member.token == token), "one round, one token");
    tracing::info!(lock = %context.name, %token, "acquired by a majority");

    let clock = Arc::clone(context.clock());
    let state = LeaseState::new(
        context.name.clone(),
        round.id(),
        token,
        clock.now(),
        &context.config,
        clock,
    );
    let state = Arc::new(state.with_members(context.majority, members));

    // No shutdown waits for this task. A shutdown releases the members, each on its own store.
    let (sender, commands) = mpsc::unbounded_channel();
    let task = CompositeTask { state: Arc::clone(&state), round, commands };
    context.coordinator().detached_tasks.spawn(task.run());
    Ok(LockGuard::new(state, Arc::new(CompositeBackend { commands: Mutex::new(Some(sender)) })))
}

/// Forwards the commands of the user's guard to the [`CompositeTask`].
#[derive(Debug)]
struct CompositeBackend {
    /// `None` once the guard has ended after a loss.
    commands: Mutex<Option<mpsc::UnboundedSender<GuardCommand>>>,
}

impl LeaseBackend for CompositeBackend {
    fn submit(self: Arc<Self>, command: GuardCommand, _: Spawn) {
        // If the task has ended, this drops the reply channel, which is how the guard finds out.
        if let Some(commands) = &*self.commands.lock() {
            let _ = commands.send(command);
        }
    }

    fn handle_loss(&self) {
        // A shared guard may live on long after its release, so its drop would come too late.
        *self.commands.lock() = None;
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
        let clock = Arc::clone(self.round.context().clock());
        let mut operations = FuturesUnordered::new();
        let mut repair_at = self.next_repair();
        let mut cleanup_at = None;

        loop {
            // We subscribe before we refresh, so that a change of a member in between still wakes
            // us.
            let watches = self.round.guards().map(LockGuard::watch);
            let mut member_changes: FuturesUnordered<_> =
                watches.map(|mut watch| async move { watch.changed().await }).collect();
            self.state.refresh();
            let now = clock.now().boot;

            let wake_at = if self.state.is_live() {
                if now >= repair_at {
                    self.round.join_missing(self.state.token);
                    repair_at = self.next_repair();
                }
                self.state.next_event().min(repair_at)
            } else {
                // No more members may join. Those that we have stay until the deadline for cleanup,
                // which is fixed when we first notice the end.
                self.round.close();
                let validity = holder_validity(self.state.config.ttl);
                let deadline = *cleanup_at.get_or_insert(now.plus(validity));
                if now >= deadline || !self.has_member_in_use() || self.is_shut_down() {
                    return self.release_remaining().await;
                }
                deadline
            };

            // A timer may stand still while the host is suspended, so we sleep in short steps
            // (hazard H7).
            let wake_at = wake_at.min(now.plus(CLOCK_CHECK_INTERVAL));
            tokio::select! {
                biased;
                command = self.commands.recv() => match command {
                    Some(GuardCommand::Op(operation, reply)) => {
                        operations.push(self.start_on_members(operation, reply));
                    }
                    Some(GuardCommand::Release(kind, reply)) => {
                        return self.release_for_guard(kind, reply).await;
                    }
                    // A lost guard ends without a command.
                    None => return self.release_remaining().await,
                },
                Some((index, report)) = self.round.next_report() => {
                    self.on_late_report(index, report);
                }
                Some(_) = member_changes.next() => {}
                Some(()) = operations.next() => {}
                () = clock.sleep_until(wake_at) => {}
            }
        }
    }

    /// One renewal interval from now, with jitter.
    fn next_repair(&self) -> BootTime {
        let context = self.round.context();
        let config = &context.member_config;
        let every = config.renew_every.unwrap_or(config.ttl / 3);
        context.clock().now().boot.plus(until_renewal(every, &*context.coordinator().store.rng))
    }

    /// Handles the result of a slow vote or of a repair.
    fn on_late_report(&mut self, index: usize, mut report: MemberReport) {
        if let MemberReport::Acquired(guard) = &report {
            // An overdue lease has passed its deadline, and may only continue if renewals prove
            // that it kept a majority throughout. A new entry proves no such thing: another holder
            // may have had this member in the meantime (hazard H43).
            if self.state.is_held() {
                tracing::info!(lock = %self.state.name, member = index, "acquired one more member");
                self.state.add_member(Arc::clone(&guard.state));
            } else {
                // This drops the guard, which releases the member.
                report = MemberReport::Failed(lost(&LossReason::Expired));
            }
        }
        self.round.on_report(index, report);
    }

    /// Starts a renewal or confirmation on every member. The returned future replies as soon as a
    /// majority has succeeded, while the other members continue in the background.
    fn start_on_members(
        &self,
        operation: LeaseOp,
        reply: oneshot::Sender<Result<()>>,
    ) -> BoxFuture<'static, ()> {
        let state = Arc::clone(&self.state);
        let needed = self.round.context().majority;
        let mut results: FuturesUnordered<_> =
            self.round.guards().map(|member| member.execute(operation.clone())).collect();
        let verb = if operation == LeaseOp::Confirm { "confirmed" } else { "renewed" };

        let combined = async move {
            let mut succeeded = 0;
            let mut first_error = None;
            while succeeded < needed {
                match results.next().await {
                    Some(Ok(())) => succeeded += 1,
                    Some(Err(error)) => first_error = first_error.or(Some(error)),
                    None => break,
                }
            }

            // The lease may have been lost meanwhile, which matters more than the count.
            state.refresh();
            if let Some(reason) = state.loss() {
                return Err(lost(&reason));
            }
            if succeeded >= needed {
                return Ok(());
            }

            let message = format!("{succeeded} members were {verb}, of which {needed} are needed");
            let error = Error::new(ErrorKind::Unavailable, message);
            Err(match first_error {
                Some(cause) => error.caused_by(cause),
                None => error,
            })
        };

        let replying = async move {
            // The caller may have stopped waiting.
            let _ = reply.send(combined.await);
        };
        replying.boxed()
    }

    /// Whether a member's entry still keeps others out for us. A broken one does so until the work
    /// has stopped, so releasing it early would let the next holder in too soon (hazard H47).
    fn has_member_in_use(&self) -> bool {
        self.round.guards().any(|member| member.state.is_in_use())
    }

    /// Whether the lease has ended because shutdowns released too many members, and not by a loss.
    fn is_shut_down(&self) -> bool {
        let live = self.round.guards().filter(|member| member.state.is_live()).count();
        self.state.loss().is_none() && live < self.round.context().majority
    }

    /// Executes the guard's release. `reply` is `None` if the guard was just dropped.
    async fn release_for_guard(
        &mut self,
        kind: ReleaseKind,
        reply: Option<oneshot::Sender<Result<ReleaseOutcome>>>,
    ) {
        let result = self.release_members(kind).await;
        if let Some(reply) = reply {
            let _ = reply.send(result);
        }
    }

    /// Releases the remaining members after a loss or a shutdown.
    async fn release_remaining(mut self) {
        // These members are still held, so a plain release would tell the next holder that all had
        // gone well.
        self.state.mark_by_default(Explanation::lease_lost());
        let result = self.release_members(ReleaseKind::after(self.state.explanation())).await;
        tracing::debug!(lock = %self.state.name, ?result, "released the remaining members");

        // The guard may have been released at the same time. Without a reply, it would report
        // `Unconfirmed`.
        if let Ok(GuardCommand::Release(_, Some(reply))) = self.commands.try_recv() {
            let _ = reply.send(result);
        }
    }

    /// Releases every member. The composite lease has ended before.
    async fn release_members(&mut self, kind: ReleaseKind) -> Result<ReleaseOutcome> {
        let guards = match kind {
            ReleaseKind::Abandon => self.round.take_unused_guards(),
            _ => self.round.take_guards(),
        };
        release_all(guards, self.round.context().majority, kind).await
    }
}

/// A lease must not seem held when its task is gone, even if the task never ran.
impl Drop for CompositeTask {
    fn drop(&mut self) {
        self.state.end(LossReason::DriverStopped);
    }
}
