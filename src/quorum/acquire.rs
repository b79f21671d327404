//! One acquisition: rounds, with pauses in between.

use std::sync::Arc;

use futures::future::{FutureExt, join_all, select_all};
use tokio::sync::oneshot;

use crate::inspect::LockInfo;
use crate::lease::guard::LockGuard;
use crate::lease::options::LeaseConfig;
use crate::machine::Wait;
use crate::primitives::outage::StoreOutage;
use crate::quorum::lease::guard_of;
use crate::quorum::round::{QuorumContext, Round, RoundFailure};
use crate::quorum::{QuorumLock, no_majority};
use crate::runtime::backoff::{Backoff, POLLING, RETRYING};
use crate::runtime::clock::{BootTime, timeout};
use crate::types::error::{Error, ErrorKind, Result, ended_early};
use crate::types::token::FencingToken;

/// Rounds of a call that does not wait, if others are faster and no holder is visible.
const ROUNDS: u32 = 4;

impl QuorumLock {
    /// Contends for the lock on every member.
    pub(super) async fn contend(&self, limit: Wait) -> Result<LockGuard> {
        let Self { quorum, name, options } = self;
        let terms = options.check()?;
        self.check_name()?;
        let context = QuorumContext {
            name: name.clone(),
            members: Arc::clone(&quorum.members),
            // The composite limits the hold, not its members.
            terms: LeaseConfig { max_hold: None, ..terms.clone() }.into(),
            needed: quorum.majority(),
        };
        let rng = &quorum.members[0].store.rng;
        let acquire = QuorumAcquire {
            context: Arc::new(context),
            terms,
            limit,
            polling: Backoff::new(POLLING, Arc::clone(rng)),
            retrying: Backoff::new(RETRYING, Arc::clone(rng)),
            last_holder: None,
            outage: StoreOutage::default(),
            overtaken: 0,
        };
        let (mut send, answer) = oneshot::channel();
        // The task writes nothing itself. One store's shutdown must not wait for another store.
        quorum.members[0].detached_tasks.spawn_inline(async move {
            let attempt = tokio::select! {
                biased;
                () = send.closed() => return,
                attempt = acquire.run() => attempt,
            };
            // A guard that nobody receives releases itself.
            let _ = send.send(attempt);
        });
        answer.await.unwrap_or_else(|_| Err(ended_early()))
    }
}

struct QuorumAcquire {
    context: Arc<QuorumContext>,
    /// For the composite, with its longest hold.
    terms: LeaseConfig,
    limit: Wait,
    /// Between rounds that found a holder.
    polling: Backoff,
    /// Between rounds that found none, or no majority.
    retrying: Backoff,
    last_holder: Option<FencingToken>,
    outage: StoreOutage,
    /// Rounds in which others were faster.
    overtaken: u32,
}

impl QuorumAcquire {
    async fn run(mut self) -> Result<LockGuard> {
        loop {
            let mut round = Round::begin(Arc::clone(&self.context));
            if round.run(self.limit).await {
                match guard_of(round, &self.terms) {
                    Ok(guard) => return Ok(guard),
                    Err(guards) => self.release(guards).await,
                }
                continue;
            }
            let (guards, failure) = round.lost();
            // Our entries would block the next round.
            self.release(guards).await;
            if let Some(info) = self.pause_after(failure).await? {
                return Err(Error::busy(*info));
            }
        }
    }

    /// Pauses before the next round. Returns the holder if the wait is over.
    async fn pause_after(&mut self, failure: RoundFailure) -> Result<Option<Box<LockInfo>>> {
        let now = self.context.clock().now().boot;
        let is_over = self.limit.is_over(now);
        if !matches!(failure, RoundFailure::Unreachable(..)) {
            self.outage.end();
        }
        let resume = match failure {
            RoundFailure::Taken(info, _) if is_over => return Ok(Some(info)),
            RoundFailure::Taken(info, end) => {
                self.retrying.reset();
                let holder = info.holders.first().map(|holder| holder.token);
                if self.last_holder != holder {
                    self.last_holder = holder;
                    self.polling.reset();
                }
                // If the lease ends before the next poll, take over then.
                let poll = now.plus(self.polling.next());
                end.map_or(poll, |end| poll.min(end))
            }
            RoundFailure::Overtaken(Some(info)) if is_over => return Ok(Some(info)),
            RoundFailure::Overtaken(_) => {
                self.overtaken += 1;
                let may_retry = self.limit == Wait::Try && self.overtaken < ROUNDS;
                if is_over && !may_retry {
                    let name = &self.context.name;
                    let message =
                        format!("too much contention for {name:?}: no process won a majority");
                    return Err(Error::new(ErrorKind::Unavailable, message));
                }
                // A random pause lets one of the contenders win.
                now.plus(self.retrying.next())
            }
            RoundFailure::Unreachable(answered, failures) => {
                let error = no_majority(answered, self.context.members.len(), failures);
                if !self.outage.allows_retry(&error, now, self.limit) {
                    return Err(error);
                }
                now.plus(self.retrying.next())
            }
        };
        self.sleep_until(self.limit.clamp_to_deadline(resume)).await;
        Ok(None)
    }

    /// Releases the entries of a round, and waits for at most the usual time of a request.
    async fn release(&self, guards: Vec<LockGuard>) {
        let released = join_all(guards.into_iter().map(LockGuard::abandon));
        // Dropping a release does not stop it.
        let limit = self.context.terms.request_allowance();
        let _ = timeout(&**self.context.clock(), limit, released).await;
    }

    /// Sleeps, but not beyond the next shutdown of a store.
    async fn sleep_until(&self, resume: BootTime) {
        let open = self.context.members.iter().map(|client| client.closing());
        let open = open.filter(|closing| !*closing.borrow()).map(|mut closing| {
            async move { drop(closing.wait_for(|closing| *closing).await) }.boxed()
        });
        let ends = [self.context.clock().sleep_until(resume)].into_iter().chain(open);
        let _ = select_all(ends).await;
    }
}
