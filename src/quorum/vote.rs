//! Acquires one member (store) of a quorum on behalf of a round.
//!
//! There are three operations:
//!
//! - The *pre-vote* reads the member's record and reports whether the lock is free there. Once a
//!   majority is free, the round *proposes* the largest token that it knows of.
//! - The *vote* acquires the member with exactly the next token after the proposal, unless the
//!   member has already issued that token.
//! - A *join* acquires a missing member with the same token, after the round is won.
//!
//! Each is an ordinary acquisition that doesn't wait. If it fails or is cancelled, the driver
//! undoes it. If it succeeds, it yields a guard, which releases the member on drop.

use std::sync::Arc;
use std::time::Duration;

use leaselock_io::runtime::clock::BootTime;
use proto::lease::LeaseConfig;
use proto::machine::{Role, Wait};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;
use tokio::sync::watch;

use crate::driver::{AcquireOutcome, LockTarget};
use crate::inspect::LockInfo;
use crate::lease::guard::LockGuard;

/// How far two members' clocks and response times may differ before the first holder of a new lock
/// loses a vote.
const FLOOR_TOLERANCE: Duration = Duration::from_secs(1);

/// A member's latest result in a round. A *floor* is an upper bound on the tokens that the member
/// has issued.
#[derive(Debug)]
pub(super) enum MemberReport {
    /// The pre-vote found the lock free. The member will vote once the round makes its proposal.
    Free {
        floor: FencingToken,
    },
    /// The pre-vote found a holder, whose lease ends at `until` unless it is renewed.
    Busy {
        floor: FencingToken,
        until: BootTime,
        info: Box<LockInfo>,
    },
    /// The vote or join succeeded.
    Acquired(LockGuard),
    /// The member refused the vote or join, because it has another holder or its token is too high.
    Refused(Box<LockInfo>),
    Failed(Error),
}

/// One attempt to acquire one member.
#[derive(Debug)]
pub(super) struct MemberVote {
    target: LockTarget,
    config: Arc<LeaseConfig>,
    id: HolderId,
    /// Closed when the round ends. No value is ever sent.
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

    /// Runs the pre-vote and reports its result. If the member is free, this goes on to wait for
    /// the proposal, vote, and report again.
    pub(super) async fn run(
        mut self,
        mut proposal: watch::Receiver<Option<FencingToken>>,
        report: impl Fn(MemberReport),
    ) {
        let snapshot = match self.try_acquire(Role::PreVote).await {
            Ok(AcquireOutcome::Free(snapshot)) => snapshot,
            Ok(AcquireOutcome::Busy { snapshot, until, .. }) => {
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

        // The channel closes without a proposal if the round ends first.
        let proposed = proposal.wait_for(Option::is_some).await.ok().and_then(|proposed| *proposed);
        let Some(proposed) = proposed else { return };

        // If we reported after the proposal was made, the proposal doesn't account for our floor.
        // That's usually fine, because the vote checks the record's token counter. But a deleted
        // record has no counter, and the only bound on its past tokens is the floor, which is then
        // the store's time. A proposal far below the floor could repeat one of those tokens, so
        // refuse it.
        //
        // We have to allow some slack. For a new lock, the last store to respond usually has the
        // latest time, and the floor also includes the store's time margin (hazard H9).
        let above_proposal = Duration::from_micros(floor.get().saturating_sub(proposed.get()));
        if above_proposal > FLOOR_TOLERANCE + self.target.client.store.time().margin() {
            report(MemberReport::Refused(snapshot.info(&self.target.name)));
            return;
        }

        let outcome = self.try_acquire(Role::Vote(proposed)).await;
        report(self.to_report(outcome));
    }

    /// Acquires the member for a lease that a majority has already granted, using that lease's
    /// token.
    pub(super) async fn join(mut self, token: FencingToken) -> MemberReport {
        let outcome = self.try_acquire(Role::Join(token)).await;
        self.to_report(outcome)
    }

    /// Makes one attempt in the given role, and cancels it if the round ends. The round is checked
    /// first, so that no write starts after it has ended (hazards H2, H16).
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
            Ok(AcquireOutcome::Busy { snapshot, .. } | AcquireOutcome::Free(snapshot)) => {
                MemberReport::Refused(snapshot.info(name))
            }
            Ok(other) => match other.into_guard(name) {
                Ok(guard) => MemberReport::Acquired(guard),
                Err(error) => MemberReport::Failed(error),
            },
            Err(error) => MemberReport::Failed(error),
        }
    }
}
