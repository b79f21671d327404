//! Acquires a quorum lock in one or more rounds, with backoff in between.
//!
//! A *round* is one attempt to acquire a majority of the members. The vote can split so that no
//! contender gets a majority. A contender that loses a round therefore releases the members it got
//! and retries after a random delay, like a Raft candidate.

use std::mem::DropGuard;
use std::sync::Arc;

use futures::future::{FutureExt, join_all, select_all};
use leaselock_io::runtime::clock::{BootTime, timeout};
use leaselock_io::runtime::log_queue;
use proto::machine::Wait;
use proto::types::backoff::{Backoff, POLLING, RETRYING};
use proto::types::error::{Error, ErrorKind, Result, ended_early};
use proto::types::token::FencingToken;
use tokio::sync::oneshot;

use crate::lease::events::Call;
use crate::lease::guard::LockGuard;
use crate::lock::outage::{AfterFailure, StoreOutage};
use crate::quorum::context::QuorumContext;
use crate::quorum::lease::into_composite_guard;
use crate::quorum::round::{Round, RoundOutcome};
use crate::quorum::tally::RoundFailure;
use crate::quorum::view::no_majority;

/// How many races a `Wait::Try` acquisition may lose without seeing a winner before it gives up.
/// The lock may well be free in that case, so a single split vote shouldn't cause a failure.
const MAX_TRY_ROUNDS: u32 = 4;

/// Runs rounds until one is won or `wait` is over.
pub(super) async fn acquire(
    context: QuorumContext,
    wait: Wait,
    call: Option<Call>,
) -> Result<LockGuard> {
    let context = Arc::new(context);
    let mut acquisition = Acquisition::new(Arc::clone(&context), wait, call);

    // Rounds sleep, so they must run in one of the library's tasks. Shutdowns don't wait for this
    // task: it writes nothing itself, and one store's shutdown must not depend on the other stores.
    let (mut reply, result) = oneshot::channel();
    context.coordinator().detached_tasks.spawn_inline(async move {
        let acquired = tokio::select! {
            biased;
            // The caller dropped its future.
            () = reply.closed() => return acquisition.undo_round(),
            acquired = acquisition.run() => acquired,
        };
        // The caller may still be cancelled. Dropping the bare guard would then record an ordinary
        // release, hiding from the next holder how the last real hold ended.
        let abandon = |guard: LockGuard| drop(guard.abandon());
        let _ = reply.send(acquired.map(|guard| DropGuard::new(guard, abandon)));
    });
    let result = result.await;
    log_queue::flush();
    let guard = DropGuard::dismiss(result.map_err(|_| ended_early())??);
    guard.state.on_delivered();
    Ok(guard)
}

/// State carried from one round to the next.
struct Acquisition {
    context: Arc<QuorumContext>,
    wait: Wait,
    called: BootTime,
    /// The round in progress, if any.
    round: Option<Round>,
    /// Backoff after rounds that found a holder.
    polling: Backoff,
    /// Backoff after lost races, and after rounds in which no majority responded.
    retrying: Backoff,
    /// The token of the last holder that we saw.
    last_holder: Option<FencingToken>,
    outage: StoreOutage,
    conflicts: u32,
    /// The call, until it has reported that it's waiting.
    call: Option<Call>,
}

impl Acquisition {
    fn new(context: Arc<QuorumContext>, wait: Wait, call: Option<Call>) -> Self {
        let rng = &context.coordinator().store.rng;
        Self {
            polling: Backoff::new(POLLING, Arc::clone(rng)),
            retrying: Backoff::new(RETRYING, Arc::clone(rng)),
            called: context.clock().now().boot,
            context,
            wait,
            round: None,
            last_holder: None,
            outage: StoreOutage::default(),
            conflicts: 0,
            call,
        }
    }

    async fn run(&mut self) -> Result<LockGuard> {
        loop {
            let wait = self.wait_without_checks();
            let round = self.round.insert(Round::begin(Arc::clone(&self.context)));
            let outcome = round.run(wait).await;
            let round = self.round.take().expect("was inserted above");
            match outcome {
                RoundOutcome::Won => match into_composite_guard(round) {
                    Ok(guard) => return Ok(guard),
                    // The earliest votes' leases ended while we waited for the last vote.
                    Err(too_few) => self.abandon(too_few).await,
                },
                RoundOutcome::Lost => {
                    // Release our minority, which would block everyone, including our next round.
                    let (minority, failure) = round.into_failure();
                    self.abandon(minority).await;

                    let retry_at = self.on_round_lost(failure)?;
                    self.sleep_until(self.wait_without_checks().clamp_to_deadline(retry_at)).await;
                }
            }
        }
    }

    /// Returns the caller's wait, extended by the time spent on store checks. The checks run
    /// concurrently, so only the longest one counts.
    fn wait_without_checks(&self) -> Wait {
        let members = self.context.members.iter();
        let longest =
            members.map(|member| member.store.check().check_time_since(self.called)).max();
        self.wait.extended_by(longest.unwrap_or_default())
    }

    /// Releases the current round's votes as unused, in the background.
    fn undo_round(&mut self) {
        for guard in self.round.iter_mut().flat_map(Round::take_unused_guards) {
            drop(guard.abandon());
        }
    }

    /// Returns when to start the next round, or the error that ends the acquisition.
    fn on_round_lost(&mut self, failure: RoundFailure) -> Result<BootTime> {
        let now = self.context.clock().now().boot;
        let wait = self.wait_without_checks();
        let is_over = wait.is_over(now);

        match failure {
            RoundFailure::Busy { info, .. } | RoundFailure::Conflict { info: Some(info) }
                if is_over =>
            {
                Err(Error::busy(*info))
            }
            RoundFailure::Busy { info, free_at } => {
                self.outage.reset();
                self.retrying.reset();
                if let Some(call) = self.call.take()
                    && call.wants_waiting()
                {
                    let holder = info.holders.first().map(|holder| holder.owner.clone());
                    call.report_waiting(&self.context.name, holder);
                }

                // Reset the backoff when the holder changes, because the new hold may be brief.
                let holder = info.holders.first().map(|holder| holder.token);
                if self.last_holder != holder {
                    self.last_holder = holder;
                    self.polling.reset();
                }

                // If the leases expire before the next poll, wake up then to take over.
                let next_poll = now.plus(self.polling.next_delay());
                Ok(free_at.map_or(next_poll, |free_at| next_poll.min(free_at)))
            }
            RoundFailure::Conflict { .. } => {
                self.outage.reset();
                self.conflicts += 1;

                // We haven't seen a holder, so we can't report the lock as busy.
                let may_try_again = self.wait == Wait::Try && self.conflicts < MAX_TRY_ROUNDS;
                if is_over && !may_try_again {
                    let name = &self.context.name;
                    let message =
                        format!("too much contention for {name:?}: no process won a majority");
                    return Err(Error::new(ErrorKind::Unavailable, message));
                }

                // The backoff's jitter lets one contender go first in the next round.
                Ok(now.plus(self.retrying.next_delay()))
            }
            RoundFailure::WrongKind(error) => Err(error),
            RoundFailure::Unreachable { answered, failures } => {
                let error = no_majority(answered, self.context.members.len(), failures);
                match self.outage.on_failure(&error, now, wait) {
                    AfterFailure::Retry => Ok(now.plus(self.retrying.next_delay())),
                    AfterFailure::GiveUp => Err(error),
                }
            }
        }
    }

    /// Releases a round's entries as unused.
    ///
    /// Waits only as long as a normal request takes, so that one slow store doesn't delay the next
    /// round. Any remaining releases complete in the background.
    async fn abandon(&self, guards: Vec<LockGuard>) {
        let releases = join_all(guards.into_iter().map(LockGuard::abandon));
        let allowance = self.context.member_config.request_allowance();
        let _ = timeout(&**self.context.clock(), allowance, releases).await;
    }

    /// Sleeps until `deadline`, but wakes early if a store is shut down, so that the next round can
    /// check whether a majority remains.
    async fn sleep_until(&self, deadline: BootTime) {
        let mut wakeups = vec![self.context.clock().sleep_until(deadline)];
        for client in self.context.members.iter() {
            // Skip stores that are already shut down, or every sleep would end immediately.
            let mut closing = client.closing();
            if !*closing.borrow() {
                let shutdown = async move {
                    let _ = closing.wait_for(|closing| *closing).await;
                };
                wakeups.push(shutdown.boxed());
            }
        }
        let _ = select_all(wakeups).await;
    }
}
