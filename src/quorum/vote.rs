//! A contender at one member of a quorum. It reports what it reads, and writes under a token that the quorum
//! chooses.
//!
//! **Invariants.** A vote that has landed issued exactly the token after the proposed one. The member had not
//! issued any token as large. A vote or a join that failed, or whose outcome is unknown, is undone in the
//! background. One that has landed is a guard, and is released when that is dropped.

use std::sync::Arc;

use tokio::sync::watch;

use crate::driver::{AcquireOutcome, LockTarget};
use crate::lease::options::LeaseConfig;
use crate::machine::{Role, Wait};
use crate::quorum::round::MemberReport;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// In the unit of tokens that start from a time.
const SECOND: u64 = 1_000_000;

/// A contender at one member.
#[derive(Debug)]
pub(super) struct MemberVote {
    pub(super) request: LockTarget,
    pub(super) terms: Arc<LeaseConfig>,
    /// New, and of the same acquisition as the ids at other members.
    pub(super) id: HolderId,
    /// Closed when the round has ended.
    pub(super) round: watch::Receiver<()>,
}

impl MemberVote {
    /// Reports the member's state. If it is free, waits for the proposal, and reports the vote for it.
    pub(super) async fn run(
        mut self,
        mut proposal: watch::Receiver<Option<FencingToken>>,
        report: impl Fn(MemberReport),
    ) {
        let known = match self.call(Role::PreVote).await {
            Ok(AcquireOutcome::Busy(known, None)) => known,
            Ok(AcquireOutcome::Busy(known, Some(until))) => {
                let (floor, info) = (known.token_floor(), known.info(&self.request.name));
                return report(MemberReport::Taken { floor, until, info });
            }
            other => return report(self.report_of(other)),
        };
        report(MemberReport::Open(known.token_floor()));
        let proposed = proposal.wait_for(Option::is_some).await.ok().and_then(|proposed| *proposed);
        let Some(proposed) = proposed else { return };
        // The proposal does not include a late survey, and only the store's time limits the tokens of a deleted
        // record. Stores' clocks differ, so a second does not matter, as for records deleted at once (hazard H9).
        if known.token_floor().get().saturating_sub(proposed.get()) > SECOND {
            return report(MemberReport::Refused(known.info(&self.request.name)));
        }
        let vote = self.call(Role::Vote(proposed)).await;
        report(self.report_of(vote));
    }

    /// Enters the member for an acquisition that a majority has made, with its token.
    pub(super) async fn join(mut self, token: FencingToken) -> MemberReport {
        let joined = self.call(Role::Join(token)).await;
        self.report_of(joined)
    }

    async fn call(&mut self, role: Role) -> Result<AcquireOutcome> {
        let call = async {
            self.request
                .start_acquire(self.id, Arc::clone(&self.terms), role, Wait::Try)?
                .reply()
                .await
        };
        tokio::select! {
            biased;
            _ = self.round.changed() => Err(Error::new(ErrorKind::Internal, "the round has ended")),
            outcome = call => outcome,
        }
    }

    fn report_of(&self, outcome: Result<AcquireOutcome>) -> MemberReport {
        match outcome {
            Ok(AcquireOutcome::Busy(known, _)) => {
                MemberReport::Refused(known.info(&self.request.name))
            }
            Ok(other) => other
                .into_guard(&self.request.name)
                .map_or_else(MemberReport::Failed, MemberReport::Landed),
            Err(error) => MemberReport::Failed(error),
        }
    }
}
