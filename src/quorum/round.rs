//! One attempt to acquire a majority of a quorum's stores, which we call its *members*.
//!
//! 1. A task for each member reads its record and reports whether the lock is free there. This is
//!    the *pre-vote*.
//! 2. As soon as a majority is free, the round *proposes* the largest token that it knows of. It
//!    proposes only once, so all of its entries get the same token.
//! 3. Each free member *votes* by admitting us with the next token after the proposal.
//!
//! The round is won once a majority has voted. It doesn't wait for the other members, so one slow
//! store causes no delay. The lease then takes ownership of the round and receives the late
//! reports.
//!
//! No vote starts after the round is closed or dropped. A vote that is already in flight is either
//! undone by the driver, or yields a guard that nobody receives and that releases on drop (hazards
//! H2, H16).

use std::sync::Arc;

use proto::machine::Wait;
use proto::record::Kind;
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;
use tokio::sync::{mpsc, watch};

use crate::lease::guard::LockGuard;
use crate::quorum::context::QuorumContext;
use crate::quorum::tally::{Phase, RoundFailure, Tally};
use crate::quorum::vote::{MemberReport, MemberVote};

/// How many request allowances we wait for a majority after proposing. Our entries block other
/// contenders, so we don't hold a minority for long.
const PROPOSAL_ALLOWANCES: u32 = 2;

type IndexedReport = (usize, MemberReport);

#[derive(Debug)]
pub(super) struct Round {
    context: Arc<QuorumContext>,
    /// The acquisition's id, from which the entry ids are derived.
    id: HolderId,
    tally: Tally,
    /// One link per member.
    links: Vec<MemberLink>,
    inbox: mpsc::UnboundedReceiver<IndexedReport>,
    /// The sending end of `inbox`, cloned for each member's task.
    reporter: mpsc::UnboundedSender<IndexedReport>,
}

/// The channels from the round to one member's task.
///
/// The members could share one set of channels, but tokio wakes a channel's receivers in random
/// order, which would make simulation runs irreproducible from their seed.
#[derive(Debug, Default)]
struct MemberLink {
    proposal: watch::Sender<Option<FencingToken>>,
    /// Dropping this cancels the member's attempt.
    open: watch::Sender<()>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoundOutcome {
    Won,
    Lost,
}

impl Round {
    /// Starts the pre-vote at every member.
    pub(super) fn begin(context: Arc<QuorumContext>) -> Self {
        let (reporter, inbox) = mpsc::unbounded_channel();
        let round = Self {
            id: HolderId::from_random(context.coordinator().store.rng.bits()),
            tally: Tally::new(context.members.len(), context.majority),
            links: context.members.iter().map(|_| MemberLink::default()).collect(),
            inbox,
            reporter,
            context,
        };

        for (index, client) in round.context.members.iter().enumerate() {
            let vote = round.new_vote(index);
            let reporter = round.reporter.clone();
            // If the round has ended, the report is dropped, and any guard in it releases itself.
            let report = move |report| {
                let _ = reporter.send((index, report));
            };
            client.spawn_inline(vote.run(round.links[index].proposal.subscribe(), report));
        }
        round
    }

    pub(super) fn context(&self) -> &Arc<QuorumContext> {
        &self.context
    }

    pub(super) fn id(&self) -> HolderId {
        self.id
    }

    /// Returns the guards of the acquired members, including any whose lease has since been lost.
    pub(super) fn guards(&self) -> impl Iterator<Item = &LockGuard> {
        self.tally.guards()
    }

    /// Collects reports until a majority has voted for us, a majority becomes impossible, or the
    /// round times out.
    pub(super) async fn run(&mut self, wait: Wait) -> RoundOutcome {
        let clock = Arc::clone(self.context.clock());
        let allowance = self.context.member_config.request_allowance();
        let mut began = clock.now().boot;
        let mut unverified = self.unverified_members();
        let mut proposed_at = None;

        loop {
            if self.tally.is_won() {
                return RoundOutcome::Won;
            }
            if !self.tally.can_be_won() {
                return RoundOutcome::Lost;
            }
            if proposed_at.is_none() && self.tally.is_majority_free() {
                proposed_at = Some(clock.now().boot);
                self.propose();
            }

            // The outcome now depends on members that haven't reported yet and may be down, so
            // choose a deadline. `allowance` is the time budgeted for one request.
            let has_majority_responded = self.tally.has_majority_responded();
            let deadline = match (proposed_at, wait) {
                (Some(proposed_at), _) => Some(proposed_at.plus(allowance * PROPOSAL_ALLOWANCES)),
                // A majority has responded and some are busy, so we can already report `Busy`.
                (None, _) if has_majority_responded => Some(began.plus(allowance)),
                // Allow time for one request, however short the caller's timeout is.
                (None, Wait::Until(end)) => Some(end.max(began.plus(allowance))),
                // No deadline is needed: an attempt fails by itself if its store doesn't respond.
                (None, Wait::Try | Wait::Forever) => None,
            };

            tokio::select! {
                biased;
                Some((index, report)) = self.inbox.recv() => self.tally.insert(index, report),
                () = clock.sleep_until(deadline.unwrap_or(began)), if deadline.is_some() => {
                    // The first use of a store runs the store check, which can outlast the caller's
                    // timeout. If that's why we lack a majority of responses, extend the deadline
                    // until the check is over, plus time for one request.
                    let lacks_answers = proposed_at.is_none() && !has_majority_responded;
                    if !(lacks_answers && self.is_delayed_by_check(&unverified)) {
                        return RoundOutcome::Lost;
                    }
                    began = clock.now().boot;
                    unverified = self.unverified_members();
                }
            }
        }
    }

    /// Returns the indexes of the members that haven't passed the store check yet.
    fn unverified_members(&self) -> Vec<usize> {
        let members = &self.context.members;
        (0..members.len()).filter(|index| !members[*index].store.check().is_verified()).collect()
    }

    /// Whether any of the `unverified` members is still pending because its store check is running
    /// or has only just passed. A store whose check hasn't even started is just unresponsive.
    fn is_delayed_by_check(&self, unverified: &[usize]) -> bool {
        unverified.iter().any(|&index| {
            let store = &self.context.members[index].store;
            self.tally.is_pending(index)
                && (store.check().is_being_checked() || store.check().is_verified())
        })
    }

    /// Proposes the largest token that we know of. Each free member then issues the next token, or
    /// refuses if it has already issued that one.
    fn propose(&self) {
        let reported = self.tally.floors();

        // Include the tokens in our cached snapshots, or a member that hasn't reported yet could
        // refuse the proposal as too low.
        let remembered = self.context.members.iter().filter_map(|client| {
            client.record(Kind::Lock, &self.context.name).ok()?.snapshot().max_token()
        });
        let proposal = reported.chain(remembered).max();
        for link in &self.links {
            link.proposal.send_replace(proposal);
        }
    }

    /// Prepares an attempt to acquire one member.
    ///
    /// Each attempt gets a new entry id. If an id were reused, a contender that had watched the old
    /// entry for a full TTL could take over the new one immediately.
    fn new_vote(&self, index: usize) -> MemberVote {
        let client = &self.context.members[index];
        let id = self.id.next_incarnation(client.store.rng.bits());
        let target = client.target(Kind::Lock, self.context.name.clone());
        let open = self.links[index].open.subscribe();
        MemberVote::new(target, Arc::clone(&self.context.member_config), id, open)
    }

    /// Starts acquiring each missing member with the lease's `token`. Called after the round is
    /// won.
    pub(super) fn join_missing(&mut self, token: FencingToken) {
        for (index, client) in self.context.members.iter().enumerate() {
            if !self.tally.is_missing(index) {
                continue;
            }

            // Mark the member as pending, so that the next call doesn't start a second attempt.
            self.tally.reset(index);
            let vote = self.new_vote(index);
            let reporter = self.reporter.clone();
            client.spawn(async move {
                let _ = reporter.send((index, vote.join(token).await));
            });
        }
    }

    /// Waits for a late report, which the caller should pass to [`on_report`](Self::on_report).
    /// Returns `None` once the round is closed. Cancel safe.
    pub(super) async fn next_report(&mut self) -> Option<IndexedReport> {
        self.inbox.recv().await
    }

    pub(super) fn on_report(&mut self, index: usize, report: MemberReport) {
        self.tally.insert(index, report);
    }

    /// Cancels the attempts of members that haven't voted yet. Keeps the guards already collected.
    pub(super) fn close(&mut self) {
        // This drops the old senders, which tells the members' tasks to stop.
        self.links.fill_with(MemberLink::default);

        // Replacing the inbox drops any unread reports, which releases their guards.
        let (_, closed) = mpsc::unbounded_channel();
        self.inbox = closed;
    }

    /// Closes the round, and returns its guards.
    pub(super) fn take_guards(&mut self) -> Vec<LockGuard> {
        self.close();
        self.tally.take_guards()
    }

    /// Like [`take_guards`](Self::take_guards), but also returns the guards in unread reports.
    /// Dropping those would record an ordinary release, even though no work ran under them.
    pub(super) fn take_unused_guards(&mut self) -> Vec<LockGuard> {
        while let Ok((index, report)) = self.inbox.try_recv() {
            self.tally.insert(index, report);
        }
        self.take_guards()
    }

    /// Ends a lost round. Returns the guards to release and the reason for the loss.
    pub(super) fn into_failure(mut self) -> (Vec<LockGuard>, RoundFailure) {
        let has_proposed = self.links.iter().any(|link| link.proposal.borrow().is_some());
        let phase = if has_proposed { Phase::Vote } else { Phase::PreVote };
        self.tally.take_failure(phase)
    }
}
