//! A contender at one member of a quorum.
//!
//! It first reads the member's record (the *pre-vote*), and reports whether the lock is free there.
//! Once a majority is free, the round *proposes* the largest token that it knows. The *vote* then
//! acquires this member with exactly the next token, unless the member has issued that one already.
//! After the round is won, a missing member can *join* with the same token.
//!
//! All three are ordinary acquisitions that do not wait. So the driver undoes one that fails or is
//! cancelled, and one that succeeds is a guard, which releases the member when it is dropped.

use std::sync::Arc;
use std::time::Duration;

use proto::lease::LeaseConfig;
use proto::machine::{Role, Wait};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;
use tokio::sync::watch;

use crate::driver::{AcquireOutcome, LockTarget};
use crate::inspect::LockInfo;
use crate::lease::guard::LockGuard;
use crate::runtime::clock::BootTime;

/// By how much the clocks of two members, and the moments at which they answer, may differ without
/// costing the first holder of a new lock a vote.
const FLOOR_TOLERANCE: Duration = Duration::from_secs(1);

/// What a round last heard from one member. A *floor* is a token that none of the member's tokens
/// exceeds.
#[derive(Debug)]
pub(super) enum MemberReport {
    /// The pre-vote found the lock free. The member votes when there is a proposal.
    Free {
        floor: FencingToken,
    },
    /// The pre-vote found a holder, whose lease ends at `until` unless it is renewed.
    Busy {
        floor: FencingToken,
        until: BootTime,
        info: Box<LockInfo>,
    },
    /// The vote or join has succeeded.
    Acquired(LockGuard),
    /// The member answered the vote or join, but has another holder or too large a token.
    Refused(Box<LockInfo>),
    Failed(Error),
}

/// One attempt to acquire one member.
#[derive(Debug)]
pub(super) struct MemberVote {
    target: LockTarget,
    config: Arc<LeaseConfig>,
    id: HolderId,
    /// Never changes, but is closed when the round has ended.
    round: watch::Receiver<()>,
}

impl MemberVote {
    pub(super) fn new(
        target: LockTarget,
        config: Arc<LeaseConfig>,
        id: HolderId,
        round: watch::Receiver<()>,
    ) -> Self {
        Self { target, config, id, round }
    }

    /// Reports the pre-vote. If the member is free, waits for the proposal, and then reports the
    /// vote too.
    pub(super) async fn run(
        mut self,
        mut proposal: watch::Receiver<Option<FencingToken>>,
        report: impl Fn(MemberReport),
    ) {
        // A pre-vote never acquires, so it always ends as `Busy`. It has a time only if there is a
        // holder.
        let snapshot = match self.try_acquire(Role::PreVote).await {
            Ok(AcquireOutcome::Busy(snapshot, None)) => snapshot,
            Ok(AcquireOutcome::Busy(snapshot, Some(until))) => {
                let info = snapshot.info(&self.target.name);
                report(MemberReport::Busy { floor: snapshot.token_floor(), until, info });
                return;
            }
            other => {
                report(self.to_report(other));
                return;
            }
        };
        let floor = snapshot.token_floor();
        report(MemberReport::Free { floor });

        // There is no proposal if the round ends first.
        let proposed = proposal.wait_for(Option::is_some).await.ok().and_then(|proposed| *proposed);
        let Some(proposed) = proposed else { return };

        // If our report came after the proposal, our floor is not part of it. The vote still checks
        // the record's counter. But a deleted record has none, and only the floor, which is then
        // the store's time, bounds the tokens that it had issued. A vote far below that could
        // repeat one. We cannot demand the exact floor: for a new lock, the last store to answer
        // usually has the latest time, and the floor includes the margin of its dates (hazard H9).
        let above_proposal = Duration::from_micros(floor.get().saturating_sub(proposed.get()));
        if above_proposal > FLOOR_TOLERANCE + self.target.client.store.time_margin() {
            report(MemberReport::Refused(snapshot.info(&self.target.name)));
            return;
        }

        let outcome = self.try_acquire(Role::Vote(proposed)).await;
        report(self.to_report(outcome));
    }

    /// Acquires the member for a lease that a majority has granted already, with that lease's
    /// token.
    pub(super) async fn join(mut self, token: FencingToken) -> MemberReport {
        let outcome = self.try_acquire(Role::Join(token)).await;
        self.to_report(outcome)
    }

    /// Makes one attempt in this role. The end of the round cancels it, and is checked first, so
    /// that no write begins for a round that nobody waits for (hazards H2, H16).
    async fn try_acquire(&mut self, role: Role) -> Result<AcquireOutcome> {
        let attempt = async {
            let config = Arc::clone(&self.config);
            self.target.start_acquire(self.id, config, role, Wait::Try)?.reply().await
        };
        tokio::select! {
            biased;
            _ = self.round.changed() => Err(Error::new(ErrorKind::Internal, "the round has ended")),
            outcome = attempt => outcome,
        }
    }

    fn to_report(&self, outcome: Result<AcquireOutcome>) -> MemberReport {
        let name = &self.target.name;
        match outcome {
            Ok(AcquireOutcome::Busy(snapshot, _)) => MemberReport::Refused(snapshot.info(name)),
            Ok(other) => match other.into_guard(name) {
                Ok(guard) => MemberReport::Acquired(guard),
                Err(error) => MemberReport::Failed(error),
            },
            Err(error) => MemberReport::Failed(error),
        }
    }
}
