//! One attempt at a majority: read every member, propose one token, and collect the votes.
//!
//! **Invariants.**
//! - A round proposes one token, larger than all tokens that a majority has reported and that this process
//!   has seen. So all entries of a round have the same token.
//! - A round is won when a majority has voted for it. It never waits for the reads or votes of the others:
//!   their late reports go to the next owner of the round.
//! - No vote begins after the round is dropped. A vote that had begun by then becomes a guard without a
//!   receiver, which releases itself, or is undone because its outcome is unknown (hazards H2, H16).

use std::sync::Arc;

use tokio::sync::{mpsc, watch};

use crate::driver::client::Client;
use crate::inspect::LockInfo;
use crate::lease::guard::LockGuard;
use crate::lease::options::LeaseConfig;
use crate::machine::Wait;
use crate::quorum::view::majority_view;
use crate::quorum::vote::MemberVote;
use crate::record::Kind;
use crate::runtime::clock::{BootTime, Clock};
use crate::types::error::{Error, ErrorKind};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// The common part of all rounds of a call.
#[derive(Debug)]
pub(super) struct QuorumContext {
    pub(super) name: String,
    pub(super) members: Arc<[Arc<Client>]>,
    /// For each member.
    pub(super) terms: Arc<LeaseConfig>,
    pub(super) needed: usize,
}

impl QuorumContext {
    /// The clock for everything that involves no single store.
    pub(super) fn clock(&self) -> &Arc<dyn Clock> {
        &self.members[0].store.clock
    }
}

/// The state of one member in a round.
#[derive(Debug)]
pub(super) enum MemberReport {
    /// It was free, and votes after the proposal. Its tokens are not larger than this.
    Open(FencingToken),
    Taken {
        floor: FencingToken,
        until: BootTime,
        info: Box<LockInfo>,
    },
    Landed(LockGuard),
    Refused(Box<LockInfo>),
    Failed(Error),
}

type Report = (usize, MemberReport);

#[derive(Debug)]
pub(super) struct Round {
    pub(super) context: Arc<QuorumContext>,
    pub(super) id: HolderId,
    /// The last report of each member.
    pub(super) reports: Vec<Option<MemberReport>>,
    proposal: watch::Sender<Option<FencingToken>>,
    pub(super) received: mpsc::UnboundedReceiver<Report>,
    sender: mpsc::UnboundedSender<Report>,
    /// Closed with the round: members stop reading.
    caller: watch::Sender<()>,
}

/// Why a round was lost.
#[derive(Debug)]
pub(super) enum RoundFailure {
    /// Another owner holds the lock. A majority may be free at this time, as far as the answers show.
    Taken(Box<LockInfo>, Option<BootTime>),
    /// A majority was free, but others were faster. This is the holder, if one is visible.
    Overtaken(Option<Box<LockInfo>>),
    /// Only this number of members answered. The others failed.
    Unreachable(usize, Vec<Error>),
}

impl Round {
    /// Starts to read every member.
    pub(super) fn begin(context: Arc<QuorumContext>) -> Self {
        let (sender, received) = mpsc::unbounded_channel();
        let id = HolderId::from_random(context.members[0].store.rng.bits());
        let reports = context.members.iter().map(|_| None).collect();
        let (proposal, caller) = (watch::Sender::new(None), watch::Sender::new(()));
        let round = Self { context, id, reports, proposal, received, sender, caller };
        for (number, client) in round.context.members.iter().enumerate() {
            let (vote, sender) = (round.vote(number), round.sender.clone());
            let report = move |report| drop(sender.send((number, report)));
            client.spawn_inline(vote.run(round.proposal.subscribe(), report));
        }
        round
    }

    /// A vote under a new identity of this acquisition.
    fn vote(&self, number: usize) -> MemberVote {
        let client = &self.context.members[number];
        let id = self.id.next_incarnation(client.store.rng.bits());
        let (name, terms) = (self.context.name.clone(), Arc::clone(&self.context.terms));
        let request = client.target(Kind::Lock, name);
        MemberVote { request, terms, id, round: self.caller.subscribe() }
    }

    /// Starts to acquire the missing members with the acquisition's token.
    pub(super) fn join_missing(&mut self, token: FencingToken) {
        for number in 0..self.reports.len() {
            match &self.reports[number] {
                // Its attempt continues.
                None | Some(MemberReport::Open(_)) => continue,
                Some(MemberReport::Landed(guard)) if guard.state.is_in_use() => continue,
                Some(_) => self.reports[number] = None,
            }
            let (vote, sender) = (self.vote(number), self.sender.clone());
            self.context.members[number].spawn(async move {
                let _ = sender.send((number, vote.join(token).await));
            });
        }
    }

    /// Runs until a majority has voted or cannot, or until `limit`. Returns whether the round is won.
    /// Dropping this future loses nothing.
    pub(super) async fn run(&mut self, limit: Wait) -> bool {
        let clock = Arc::clone(self.context.clock());
        let request = self.context.terms.request_allowance();
        let mut begun = clock.now().boot;
        let mut unchecked = self.unchecked();
        let mut proposed = None;
        loop {
            let needed = self.context.needed;
            let silent = self.reports.iter().filter(|report| report.is_none()).count();
            let open = self.count(|report| matches!(report, MemberReport::Open(_)));
            let landed = self.guards().count();
            if landed >= needed {
                return true;
            }
            if landed + open + silent < needed {
                return false;
            }
            if proposed.is_none() && open >= needed {
                proposed = Some(clock.now().boot);
                self.propose();
            }
            // Silent members are only waited for while they can decide: for one request after a majority has
            // answered, and for two while our entries block others.
            let answered = self.reports.len() - silent - self.count(MemberReport::has_failed);
            let end = match (proposed, limit) {
                (Some(at), _) => Some(at.plus(request * 2)),
                _ if answered >= needed => Some(begun.plus(request)),
                (None, Wait::Until(limit)) => Some(limit.max(begun.plus(request))),
                (None, Wait::Try | Wait::Forever) => None,
            };
            tokio::select! {
                biased;
                Some((number, report)) = self.received.recv() => self.reports[number] = Some(report),
                () = clock.sleep_until(end.unwrap_or(begun)), if end.is_some() => {
                    // The checks that a majority needs come on top of the limit, with the read after them.
                    if answered >= needed || proposed.is_some() || !self.awaits_check(&unchecked) {
                        return false;
                    }
                    (begun, unchecked) = (clock.now().boot, self.unchecked());
                }
            }
        }
    }

    fn unchecked(&self) -> Vec<bool> {
        self.context.members.iter().map(|client| !client.store.is_verified()).collect()
    }

    /// Whether a silent member that was `unchecked` is being checked, or has passed since.
    fn awaits_check(&self, unchecked: &[bool]) -> bool {
        self.context.members.iter().enumerate().any(|(number, client)| {
            let has_begun = client.store.is_being_checked() || client.store.is_verified();
            has_begun && unchecked[number] && self.reports[number].is_none()
        })
    }

    /// Proposes the largest known token: each vote issues the one after it.
    fn propose(&self) {
        let reported = self.reports.iter().flatten().filter_map(MemberReport::floor);
        let members = self.context.members.iter();
        let known = members.filter_map(|client| {
            client.record(Kind::Lock, &self.context.name).ok()?.snapshot().max_token
        });
        self.proposal.send_replace(reported.chain(known).max());
    }

    /// The guards of the members that have voted.
    pub(super) fn guards(&self) -> impl Iterator<Item = &LockGuard> {
        self.reports.iter().filter_map(|report| match report {
            Some(MemberReport::Landed(guard)) => Some(guard),
            _ => None,
        })
    }

    /// Stops the members that have not voted yet.
    pub(super) fn close(&mut self) {
        (self.proposal, self.caller) = Default::default();
        // This releases the votes that were not received.
        self.received = mpsc::unbounded_channel().1;
    }

    /// Closes the round, and returns its guards.
    pub(super) fn take_guards(&mut self) -> Vec<LockGuard> {
        self.close();
        let guards = self.reports.drain(..).filter_map(|report| match report {
            Some(MemberReport::Landed(guard)) => Some(guard),
            _ => None,
        });
        guards.collect()
    }

    /// The guards to release, and why the round was lost.
    pub(super) fn lost(mut self) -> (Vec<LockGuard>, RoundFailure) {
        let proposed = self.proposal.borrow().is_some();
        let (mut guards, mut until, mut infos) = (Vec::new(), Vec::new(), Vec::new());
        let (mut failures, mut free) = (Vec::new(), 0);
        // If failures decided the round, a silent member has not failed.
        let decided =
            self.count(MemberReport::has_failed) > self.reports.len() - self.context.needed;
        for report in std::mem::take(&mut self.reports) {
            match report {
                Some(MemberReport::Landed(guard)) => guards.push(guard),
                Some(MemberReport::Open(_)) if proposed => failures.push(no_answer()),
                None if decided => {}
                None => failures.push(no_answer()),
                Some(MemberReport::Open(_)) => free += 1,
                Some(MemberReport::Taken { until: end, info, .. }) => {
                    until.push(end);
                    infos.push(*info);
                }
                Some(MemberReport::Refused(info)) => infos.push(*info),
                Some(MemberReport::Failed(error)) => failures.push(error),
            }
        }
        let answered = guards.len() + free + infos.len();
        if answered < self.context.needed {
            return (guards, RoundFailure::Unreachable(answered, failures));
        }
        infos.retain(|info| !info.holders.is_empty());
        let info = majority_view(&infos).cloned().map(Box::new);
        until.sort_unstable();
        let missing = self.context.needed.saturating_sub(free + 1);
        let failure = match (info, until.get(missing)) {
            (Some(info), end) if !proposed => RoundFailure::Taken(info, end.copied()),
            (info, _) => RoundFailure::Overtaken(info),
        };
        (guards, failure)
    }

    fn count(&self, is: impl Fn(&MemberReport) -> bool) -> usize {
        self.reports.iter().flatten().filter(|report| is(report)).count()
    }
}

impl MemberReport {
    fn has_failed(&self) -> bool {
        matches!(self, Self::Failed(_))
    }

    fn floor(&self) -> Option<FencingToken> {
        match self {
            Self::Open(floor) | Self::Taken { floor, .. } => Some(*floor),
            _ => None,
        }
    }
}

fn no_answer() -> Error {
    Error::new(ErrorKind::Unavailable, "it has not answered in time")
}
