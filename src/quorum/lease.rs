//! The *composite lease* behind a quorum lock's guard, which is held as long as a majority of its
//! members are.
//!
//! Each member has an ordinary lease, renewed by its own store's driver. The composite lease has no
//! record and sends no requests. Its [`LeaseState`] checks the members' states on every query, so
//! `is_held` is correct even if [`CompositeTask`] isn't running. That task wakes watchers and
//! forwards the guard's commands to the members. It also has two other jobs:
//!
//! **Repair.** About once per renewal interval, the task tries to acquire the members that were
//! slow, down or lost, under the same rules as any other contender. The set of members that form
//! the majority can therefore change over time. A new member never revives a lease that has fallen
//! below a majority, since another holder may have had the lock in between.
//!
//! **Cleanup.** When the composite lease is lost, some members may still be held. We keep them
//! until the guard is released or dropped, so that they continue to hinder other processes while
//! the work stops. Since members renew automatically, the task releases them after one lease
//! validity period at the latest.

use std::sync::Arc;

use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::FuturesUnordered;
use leaselock_io::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL};
use leaselock_io::runtime::log_queue::{displayed, log_later};
use leaselock_io::runtime::mutex::Mutex;
use leaselock_io::runtime::tasks::Spawn;
use proto::lease::{
    LeaseOp, LossReason, RENEWALS_PER_TTL, ReleaseKind, ReleaseOutcome, until_renewal,
};
use proto::protocol::expiry::holder_validity;
use proto::record::{Explanation, Kind};
use proto::types::error::{Error, ErrorKind, Result};
use tokio::sync::{mpsc, oneshot};

use crate::lease::events::End;
use crate::lease::guard::{GuardCommand, LeaseBackend, LockGuard, lost};
use crate::lease::state::{LeaseState, Occupancy};
use crate::lock::lock_all::release_all;
use crate::quorum::round::Round;
use crate::quorum::vote::MemberReport;

/// Converts a winning round into the user's guard, and starts its [`CompositeTask`].
///
/// # Errors
/// Fails if fewer than a majority of the members are still held. The error contains their guards,
/// which the caller must release.
pub(super) fn into_composite_guard(mut round: Round) -> Result<LockGuard, Vec<LockGuard>> {
    let context = Arc::clone(round.context());
    let held = round.guards().filter(|member| member.is_held()).count();
    // Include overdue members, which count again once a late renewal proves that we held them all
    // along. If we left one out, no repair would replace it.
    let live = round.guards().filter(|member| member.state.is_live());
    let members: Vec<_> = live.map(|member| Arc::clone(&member.state)).collect();
    if held.min(members.len()) < context.majority {
        return Err(round.take_guards());
    }

    let token = members[0].token;
    debug_assert!(members.iter().all(|member| member.token == token), "one round, one token");

    let clock = Arc::clone(context.clock());
    let state = LeaseState::new(
        context.name.clone(),
        round.id(),
        token,
        clock.now(),
        &context.config,
        clock,
    );
    let occupancies =
        context.members.iter().map(|member| Occupancy::new(&member.store, Kind::Lock, 1, 1));
    let state = state.occupying_members(occupancies.collect());
    let state = Arc::new(state.with_members(context.majority, members));

    // Shutdowns don't wait for this task, because each store's shutdown releases its own member.
    let (sender, commands) = mpsc::unbounded_channel();
    let task = CompositeTask { state: Arc::clone(&state), round, commands };
    context.coordinator().detached_tasks.spawn(task.run());
    Ok(LockGuard::new(state, Arc::new(CompositeBackend { commands: Mutex::new(Some(sender)) })))
}

/// Forwards commands from the user's guard to the [`CompositeTask`].
#[derive(Debug)]
struct CompositeBackend {
    /// `None` once the guard has ended after a loss.
    commands: Mutex<Option<mpsc::UnboundedSender<GuardCommand>>>,
}

impl LeaseBackend for CompositeBackend {
    fn submit(self: Arc<Self>, command: GuardCommand, _: Spawn) {
        // If the task has ended, the reply channel is dropped, which notifies the guard.
        if let Some(commands) = &*self.commands.lock() {
            let _ = commands.send(command);
        }
    }

    fn handle_loss(&self) {
        // Close the channel now, because a shared guard may not be dropped until long after its
        // release.
        *self.commands.lock() = None;
    }
}

/// The task that monitors the members and executes the guard's commands on all of them.
struct CompositeTask {
    state: Arc<LeaseState>,
    /// The winning round, which owns the members' guards.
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
            // Subscribe before refreshing, so that we don't miss a member changing in between.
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
                // Stop acquiring members. Keep the ones we have until the cleanup deadline, which
                // is set when we first notice that the lease has ended.
                self.round.close();
                let validity = holder_validity(self.state.config.ttl);
                let deadline = *cleanup_at.get_or_insert(now.plus(validity));
                if now >= deadline || !self.has_member_in_use() || self.is_shut_down() {
                    return self.release_remaining().await;
                }
                deadline
            };

            // Sleep in short steps, because timers may not advance while the host is suspended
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
                    // After a loss, the guard closes the channel without sending a command.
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

    /// Returns the time of the next repair: one renewal interval from now, with jitter.
    fn next_repair(&self) -> BootTime {
        let context = self.round.context();
        let config = &context.member_config;
        let every = config.renew_every.unwrap_or(config.ttl / RENEWALS_PER_TTL);
        context.clock().now().boot.plus(until_renewal(every, &*context.coordinator().store.rng))
    }

    /// Handles the result of a slow vote or of a repair.
    fn on_late_report(&mut self, index: usize, mut report: MemberReport) {
        if let MemberReport::Acquired(guard) = &report {
            // Add the member only if the lease is held. An overdue lease may continue only if
            // renewals prove that it kept a majority throughout. A new entry can't prove that,
            // because another holder may have had this member in the meantime (hazard H43).
            if self.state.is_held() {
                log_later!(
                    INFO,
                    lock = displayed(&self.state.name),
                    member = index,
                    "one more member joined the lease"
                );
                self.state.add_member(Arc::clone(&guard.state));
            } else {
                // Overwriting the report drops the guard, which releases the member.
                report = MemberReport::Failed(lost(&self.state.name, &LossReason::Expired));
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

            // Check for a loss first, since that takes precedence over the number of successes.
            state.refresh();
            if let Some(reason) = state.loss() {
                return Err(lost(&state.name, &reason));
            }
            if succeeded >= needed {
                return Ok(());
            }

            let message = format!(
                "only {succeeded} members of the quorum were {verb}, but {needed} are needed"
            );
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

    /// Whether any member's entry is still excluding other processes on our behalf.
    ///
    /// A broken entry does so until the work has stopped, so releasing it early would let the next
    /// holder in too soon (hazard H47).
    fn has_member_in_use(&self) -> bool {
        self.round.guards().any(|member| member.state.is_in_use())
    }

    /// Whether the lease ended because store shutdowns released too many members, rather than
    /// because it was lost.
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
        self.state.report_end(End::of_release(result.as_ref().err()));
        if let Some(reply) = reply {
            let _ = reply.send(result);
        }
    }

    /// Releases the remaining members after a loss or a shutdown.
    async fn release_remaining(mut self) {
        // Record the hold as interrupted by default. These members are still held, so a plain
        // release would tell the next holder that the work ended normally.
        self.state.mark_by_default(Explanation::lease_lost());
        let result = self.release_members(ReleaseKind::after(self.state.explanation())).await;
        tracing::debug!(lock = %self.state.name, ?result, "released the remaining members");

        // The guard may have been released concurrently. Reply to it, or it would report
        // `Unconfirmed`.
        if let Ok(GuardCommand::Release(_, Some(reply))) = self.commands.try_recv() {
            let _ = reply.send(result);
        }
    }

    /// Releases every member. Called after the composite lease has ended.
    async fn release_members(&mut self, kind: ReleaseKind) -> Result<ReleaseOutcome> {
        let guards = match kind {
            ReleaseKind::Abandon => self.round.take_unused_guards(),
            _ => self.round.take_guards(),
        };
        release_all(guards, self.round.context().majority, kind).await
    }
}

/// Ends the lease, which must not appear held once its task is gone, even if the task never ran.
impl Drop for CompositeTask {
    fn drop(&mut self) {
        self.state.end(LossReason::DriverStopped);
    }
}
