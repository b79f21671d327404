//! Models a quorum lock over several stores, called *members*. Each member has its own state
//! machine, and the rounds on top of them reimplement the library's `quorum`.
//!
//! In a round, a contender reads the members (the pre-vote), proposes a single token, and collects
//! votes for it. It holds the lock while its guards at a majority of the members are valid, and may
//! then join further members. A member that is down is modelled as one whose requests are never
//! sent, or fail.

use proto::machine::Role;
use proto::types::token::FencingToken;

use crate::locks::shared::Shared;
use crate::locks::state::State;
use crate::locks::state::node::{Guard, Input};
use crate::locks::terms::action::{Action, Ending, QuorumAction};
use crate::locks::terms::address::{AcquisitionId, Address, Key};
use crate::locks::terms::invariant::Invariant;
use crate::locks::terms::milestone::Milestone;
use crate::locks::terms::mutant::Mutant;
use crate::locks::world::World;

impl World {
    pub(super) fn is_quorum(&self) -> bool {
        self.config.members > 1
    }

    fn majority(&self) -> u32 {
        u32::from(self.config.members / 2 + 1)
    }

    fn is_enough(&self, members: u8) -> bool {
        members.count_ones() + u32::from(self.config.has(Mutant::MinorityCounts)) >= self.majority()
    }

    /// Returns the bitmask of members at which `process` has a guard that satisfies `is`.
    fn members_with(&self, state: &State, process: u8, is: impl Fn(&Guard) -> bool) -> u8 {
        let has = |member: &u8| state.guards(Address::member(process, *member)).iter().any(&is);
        (0..self.config.members).filter(has).map(|member| 1 << member).sum()
    }

    pub(super) fn quorum_actions(&self, state: &State, process: u8, actions: &mut Vec<Action>) {
        let this = state.process(process);
        if this.round.is_none() && this.acquisitions == self.config.program(process).acquisitions {
            return;
        }
        let round = this.round.unwrap_or_default();
        let mut allow =
            |may: bool, action| actions.extend(may.then_some(Action::Quorum(process, action)));
        for member in 0..self.config.members {
            let is_open = round.open & 1 << member != 0;
            let is_unused =
                state.node(Address::member(process, member)).is_none_or(|it| it.tasks() == 0);
            allow(
                round.pre_voted & 1 << member == 0 && !round.is_won,
                QuorumAction::PreVote(member),
            );
            allow(is_open && round.is_proposed, QuorumAction::Vote(member));
            allow(
                round.is_won && !is_open && is_unused && state.budget.joins > 0,
                QuorumAction::Join(member),
            );
        }
        let has_read_all = round.pre_voted.count_ones() == u32::from(self.config.members);
        allow(round.is_proposed || has_read_all, QuorumAction::End);
    }

    pub(super) fn apply_to_quorum(&mut self, state: &mut State, process: u8, action: QuorumAction) {
        let this = &mut state.processes[usize::from(process)];
        this.acquisitions += u8::from(this.round.is_none());
        let round = this.round.get_or_insert_default();
        let (member, part, role) = match action {
            QuorumAction::PreVote(member) => {
                round.pre_voted |= 1 << member;
                (member, member, Role::PreVote)
            }
            QuorumAction::Vote(member) => {
                round.open &= !(1 << member);
                (member, member, Role::Vote(round.floor.expect("is proposed")))
            }
            QuorumAction::Join(member) => {
                round.joined |= 1 << member;
                state.budget.joins -= 1;
                let part = self.config.members + state.budget.joins;
                (member, part, Role::Join(round.token().expect("is won")))
            }
            QuorumAction::End => return self.end_round(state, process),
        };
        let acquire = Input::Acquire(
            AcquisitionId { process, serial: this.acquisitions, part },
            Shared::new(role),
        );
        self.feed(state, Address::member(process, member), acquire);
    }

    fn end_round(&mut self, state: &mut State, process: u8) {
        let round = state.process_mut(process).round.take().unwrap_or_default();
        let is_pending =
            state.requests.iter().any(|it| it.at.process == process && it.may_be_applied());
        self.milestones.note(is_pending && !round.is_won, Milestone::VoteAfterRound);
        if round.is_won || !self.config.has(Mutant::RoundNotUndone) {
            self.leave_members(state, process, u8::MAX);
        }
    }

    fn leave_members(&mut self, state: &mut State, process: u8, members: u8) {
        for member in (0..self.config.members).filter(|member| members & 1 << member != 0) {
            let at = Address::member(process, member);
            if state.node(at).is_some_and(|node| !node.acquisitions.is_empty()) {
                self.feed(state, at, Input::Cancel(0));
            }
            if let Some(guard) = state.guards(at).iter().position(|guard| !guard.is_released) {
                self.feed(state, at, Input::Release(guard as u8, Ending::Release));
            }
        }
    }

    pub(super) fn count_pre_vote(
        &self,
        state: &mut State,
        at: Address,
        floor: FencingToken,
        is_free: bool,
    ) {
        let (Key::Lock(member), Some(round)) = (at.key, &mut state.process_mut(at.process).round)
        else {
            return;
        };
        round.open |= u8::from(is_free) << member;
        if !round.is_proposed {
            round.floor = round.floor.max(Some(floor));
            round.is_proposed =
                round.open.count_ones() >= self.majority() || self.config.has(Mutant::NoReadPhase);
        }
    }

    pub(super) fn count_vote(&mut self, state: &mut State, at: Address, new: &Guard) {
        let judge = self.judge(state, at.process);
        let others =
            self.members_with(state, at.process, |it| it.entry != new.entry && judge.trusts(it));
        let is_below = state.record(at.key).is_some_and(|record| new.token < record.token);
        self.milestones.note(is_below, Milestone::JoinedBelowCounter);
        let rivals = state.nodes.iter().filter(|(other, _)| other.process != at.process);
        let mut votes = rivals.flat_map(|(_, node)| &node.guards);
        self.milestones
            .note(votes.any(|vote| vote.token == new.token), Milestone::VotesWithOneToken);
        let (Key::Lock(member), Some(round)) = (at.key, &mut state.process_mut(at.process).round)
        else {
            return;
        };
        if round.is_won && !self.is_enough(others) && !self.config.has(Mutant::RepairRevives) {
            round.unwanted |= 1 << member;
        }
    }

    /// Decides which contenders have won or lost their rounds, and checks the quorum invariants.
    pub(super) fn settle_rounds(&mut self, state: &mut State) {
        let mut holder = None;
        for process in self.processes() {
            let Some(mut round) = state.process(process).round else { continue };
            self.leave_members(state, process, std::mem::take(&mut round.unwanted));
            let judge = self.judge(state, process);
            let held = self.members_with(state, process, |it| judge.trusts(it));
            let live =
                self.members_with(state, process, |it| !it.is_released && judge.loss(it).is_none());
            let odd = self.members_with(state, process, |it| {
                judge.trusts(it) && Some(it.token) != round.token()
            });
            if self.is_enough(held) && round.is_proposed {
                state.past.check(holder.replace(round.token()).is_none(), Invariant::OneMajority);
                state.past.check(odd == 0, Invariant::OneToken);
                if !std::mem::replace(&mut round.is_won, true) {
                    state.past.check(round.token() > state.past.granted, Invariant::TokensRise);
                    state.past.granted = round.token();
                }
                self.milestones.note(true, Milestone::MajorityAcquired);
                self.milestones
                    .note(!self.is_enough(held & !round.joined), Milestone::HeldByOthersThanVoted);
                let has_failed = state.budget.faults < self.config.budget.faults;
                self.milestones.note(
                    has_failed && round.pre_voted & !round.open & !held != 0,
                    Milestone::HeldDespiteFailure,
                );
            }
            state.process_mut(process).round = Some(round);
            if round.is_won && !self.is_enough(live) && !self.config.has(Mutant::RepairRevives) {
                self.end_round(state, process);
            }
        }
        let has_last = holder.is_none_or(|token| token == state.past.granted);
        state.past.check(has_last, Invariant::HolderHasLastToken);
    }

    /// Checks that a new contender wins its round, provided that all other contenders have finished
    /// and a majority of the members is free.
    pub(super) fn check_undisturbed_round(
        &mut self,
        state: &State,
    ) -> Option<(Invariant, Vec<Action>)> {
        let members = 0..self.config.members;
        let is_free =
            |member: &u8| state.record(Key::Lock(*member)).is_none_or(|it| it.holders.is_empty());
        let free = members.clone().filter(is_free).count() as u32;
        if !state.nodes.is_empty() || !state.requests.is_empty() || free < self.majority() {
            return None;
        }
        let (mut state, mut path) = (state.clone(), Vec::new());
        state.process_mut(0).restarts += 1;
        for action in
            members.clone().map(QuorumAction::PreVote).chain(members.map(QuorumAction::Vote))
        {
            let open = state.process(0).round.unwrap_or_default().open;
            if !matches!(action, QuorumAction::Vote(member) if open & 1 << member == 0) {
                self.act_undisturbed(&mut state, Action::Quorum(0, action));
                path.push(Action::Quorum(0, action));
            }
        }
        let is_won = state.process(0).round.is_some_and(|round| round.is_won);
        state.past.check(is_won, Invariant::UndisturbedRoundWins);
        Some((state.past.broken?, path))
    }
}
