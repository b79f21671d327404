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

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};

use crate::lease::context::Context;
use crate::lease::guard::LockGuard;
use crate::lease::options::LeaseConfig;
use crate::lease::renewal::{Command, ReleaseOutcome, lost};
use crate::lease::state::{LeaseState, LeaseWatch, LossReason};
use crate::lease::writer::LeaseWriter;
use crate::protocol::expiry::holder_validity;
use crate::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL, Clock};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// The parameters of a composite lease.
#[derive(Debug)]
pub(crate) struct CompositeSpec {
    pub(crate) name: String,
    pub(crate) id: HolderId,
    pub(crate) token: FencingToken,
    pub(crate) terms: LeaseConfig,
    /// The number of members that have to be held.
    pub(crate) needed: usize,
}

/// Adds members that were acquired later.
pub(crate) type MemberSender = mpsc::UnboundedSender<LockGuard>;

impl CompositeSpec {
    /// The guard of the composite lease. It may already be lost, if a member is.
    pub(crate) fn of(
        self,
        context: &Context,
        members: Vec<LockGuard>,
    ) -> (LockGuard, MemberSender) {
        let clock = Arc::clone(context.store.clock());
        let states = members.iter().map(|member| Arc::clone(member.state())).collect();
        let state = Arc::new(LeaseState::composite(
            self.name,
            self.id,
            self.token,
            &self.terms,
            Arc::clone(&clock),
            (self.needed, states),
        ));
        let (sender, commands) = mpsc::unbounded_channel();
        let (joining, joins) = mpsc::unbounded_channel();
        let task = CompositeTask {
            state: Arc::clone(&state),
            clock,
            ttl: self.terms.ttl,
            needed: self.needed,
            changes: members.iter().map(|member| change(member.watch())).collect(),
            members,
            commands,
            joins,
        };
        context.spawn_untracked(task.run());
        (LockGuard::new(state, Arc::new(CompositeWriter(sender))), joining)
    }
}

#[derive(Debug)]
struct CompositeWriter(mpsc::UnboundedSender<Command>);

impl LeaseWriter for CompositeWriter {
    fn submit(self: Arc<Self>, command: Command, _here: bool) {
        drop(self.0.send(command));
    }
}

/// The task that follows the members, and executes the guard's commands on all of them.
struct CompositeTask {
    state: Arc<LeaseState>,
    clock: Arc<dyn Clock>,
    ttl: Duration,
    needed: usize,
    /// In the order of their acquisition.
    members: Vec<LockGuard>,
    /// The next change of each live member.
    changes: FuturesUnordered<BoxFuture<'static, LeaseWatch>>,
    commands: mpsc::UnboundedReceiver<Command>,
    joins: mpsc::UnboundedReceiver<LockGuard>,
}

impl CompositeTask {
    async fn run(mut self) {
        let mut commands = FuturesUnordered::new();
        let mut release_at: Option<BootTime> = None;
        loop {
            self.state.apply_clock();
            let now = self.clock.now().boot;
            let wake = if self.state.is_live() {
                self.state.next_event()
            } else {
                let end = *release_at.get_or_insert(now.plus(holder_validity(self.ttl)));
                // A broken member keeps others out until the work has ended (hazard H47).
                let is_over = !self.members.iter().any(|member| member.state().is_in_use());
                if now >= end || is_over || self.is_shut_down() {
                    return self.release_rest().await;
                }
                end
            };
            let wake = wake.min(now.plus(CLOCK_CHECK_INTERVAL));
            tokio::select! {
                biased;
                command = self.commands.recv() => match command {
                    Some(Command::Renew { payload, done, .. }) => {
                        let renew = |member: &LockGuard| member.start_to_renew(payload.clone());
                        commands.push(self.on_members("renewed", renew, done));
                    }
                    Some(Command::Confirm { done }) => {
                        let confirm = LockGuard::start_to_confirm;
                        commands.push(self.on_members("confirmed", confirm, done));
                    }
                    Some(Command::Release { done, .. }) => {
                        let result = self.release().await;
                        if let Err(error) = &result {
                            tracing::warn!(lock = %self.state.name, %error, "the release failed");
                        }
                        if let Some(done) = done {
                            let _ = done.send(result);
                        }
                        return;
                    }
                    // A composite lease is never handed off.
                    Some(Command::Reserve { .. } | Command::Separate { .. }) => {}
                    Some(Command::Finish { done, .. } | Command::Downgrade { done }) => {
                        let message = "a composite lease can only be renewed and released";
                        let _ = done.send(Err(Error::new(ErrorKind::Internal, message)));
                    }
                    None => return self.release_rest().await,
                },
                Some(member) = self.joins.recv() => {
                    self.changes.push(change(member.watch()));
                    self.state.add_member(Arc::clone(member.state()));
                    // Members that have ended need no release.
                    self.members.retain(|member| member.state().is_in_use());
                    self.members.push(member);
                }
                Some(watch) = self.changes.next() => {
                    if watch.status().phase.is_live() {
                        self.changes.push(change(watch));
                    }
                }
                Some(()) = commands.next() => {}
                () = self.clock.sleep_until(wake) => {}
            }
        }
    }

    /// Starts a command on every member, and answers when enough of them are `done`. The others continue.
    fn on_members(
        &self,
        done: &'static str,
        start: impl Fn(&LockGuard) -> oneshot::Receiver<Result<()>>,
        to: oneshot::Sender<Result<()>>,
    ) -> BoxFuture<'static, ()> {
        let (state, needed) = (Arc::clone(&self.state), self.needed);
        let mut answers: FuturesUnordered<_> = self.members.iter().map(start).collect();
        let all = async move {
            let (mut succeeded, mut failed) = (0, None);
            while succeeded < needed {
                match answers.next().await {
                    Some(Ok(Ok(()))) => succeeded += 1,
                    Some(Ok(Err(error))) => failed = failed.or(Some(error)),
                    // The member's writer has ended.
                    Some(Err(_)) => {}
                    None => break,
                }
            }
            state.apply_clock();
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
        let live = self.members.iter().filter(|member| member.state().is_live()).count();
        self.state.loss().is_none() && live < self.needed
    }

    /// Releases the remaining members after a loss or a shutdown.
    async fn release_rest(mut self) {
        let result = self.release().await;
        tracing::debug!(lock = %self.state.name, ?result, "released the remaining members");
        if let Ok(Command::Release { done: Some(done), .. }) = self.commands.try_recv() {
            let _ = done.send(result);
        }
    }

    /// Releases every member. The composite lease has ended before.
    async fn release(&mut self) -> Result<ReleaseOutcome> {
        release_all(std::mem::take(&mut self.members), self.needed).await
    }
}

/// Releases all guards at once, and waits until `needed` releases are confirmed.
///
/// The whole had been lost before if too few guards can have had an entry. Otherwise too few confirmations
/// leave the outcome unknown.
pub(crate) async fn release_all(guards: Vec<LockGuard>, needed: usize) -> Result<ReleaseOutcome> {
    let (mut released, mut not_lost) = (0, guards.len());
    let (mut loss, mut failure) = (None, None);
    // A dropped future stops no release.
    let mut answers: FuturesUnordered<_> = guards.into_iter().map(LockGuard::release).collect();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(ReleaseOutcome::Released) => released += 1,
            Ok(ReleaseOutcome::Unconfirmed) => {}
            Ok(ReleaseOutcome::AlreadyLost(reason)) => {
                not_lost -= 1;
                loss.get_or_insert(reason);
            }
            Err(error) => failure = failure.or(Some(error)),
        }
        if released >= needed {
            return Ok(ReleaseOutcome::Released);
        }
    }
    match loss.filter(|_| not_lost < needed) {
        Some(reason) => Ok(ReleaseOutcome::AlreadyLost(reason)),
        None => failure.map_or(Ok(ReleaseOutcome::Unconfirmed), Err),
    }
}

/// A lease must not seem held when its task is gone, even if the task never ran.
impl Drop for CompositeTask {
    fn drop(&mut self) {
        self.state.end(LossReason::KeeperStopped);
    }
}

/// Completes with the watch at the next change of a member. Never completes after the end of the member was
/// seen.
fn change(mut watch: LeaseWatch) -> BoxFuture<'static, LeaseWatch> {
    Box::pin(async move {
        // A member that had ended before does not change again.
        if watch.status().phase.is_live() {
            watch.changed().await;
        }
        watch
    })
}
