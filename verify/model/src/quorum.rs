//! A lock over several stores, of which a majority decides. The model repeats the steps of the
//! library's `quorum/`. The shipped functions of `leaselock::protocol::{quorum, lock}` make all
//! decisions.
//!
//! A contender reads every member, proposes one token, and votes with it at each. It holds the lock
//! when a majority has its entry. Later it joins the other members. It may give up at any moment. A
//! crash has the same effect: no process counts its entries any more, so others may remove them.
//! Its writes may still land. A member may be down, and return with its record.
//!
//! # Time
//! This world has no clocks. An entry's lease may end for its holder at any moment, and ends for
//! others only after that. The worlds of a plain lock show that this holds at one store.
//!
//! # What is kept small
//! Members are equivalent, so the state sorts them by content. Their numbers change between steps.
//!
//! An entry is *orphaned* when its contender no longer counts it, because its lease has ended or
//! the round is over. Writes can be orphaned, too. The model forgets their owner. It also ignores
//! whether an orphaned entry is released or expires. It drops writes whose condition no longer
//! holds.

use leaselock::protocol::lock::AcquireDecision;
use leaselock::protocol::quorum::is_vote;
use stateright::{Model, Property};

mod decisions;
mod state;

pub(crate) use state::State;
use state::{
    Contender, Entry, Member, MemberVote, PastEvents, PendingWrite, Phase, Rec, Violation,
};

/// One bounded world.
#[derive(Clone, Debug)]
pub(crate) struct QuorumWorld {
    /// Number of stores.
    pub(crate) members: usize,
    /// Rounds of each contender.
    pub(crate) rounds: &'static [u8],
    /// Attempts of each holder to join another member.
    pub(crate) joins: u8,
    /// Outages of members.
    pub(crate) outages: u8,
    /// Whether a holder renews its entries after their end too, as `leaselock run` does.
    pub(crate) late_renewals: bool,
    /// The deliberate mistake.
    pub(crate) sabotage: Option<QuorumSabotage>,
}

/// A mistake that is easy to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumSabotage {
    /// A contender proposes a token after it has read only one member.
    NoReadPhase,
    /// One vote less than a majority is enough.
    MinorityCounts,
    /// A member votes for a token that it has issued before.
    IssuedTokenCounts,
    /// A vote counts although its lease ended before the answer arrived.
    LateVoteCounts,
    /// The entries of a lost round stay, and count in the next one.
    RoundNotUndone,
    /// A late join removes a live holder.
    RepairRemovesHolder,
    /// A late join issues another token.
    RepairIssuesToken,
    /// A late join sets the member's counter to the acquisition's token.
    RepairLowersCounter,
    /// A lease that lost its majority continues when it regains one.
    RepairRevives,
}

/// One step. The numbers are those of contenders and members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A contender begins a round.
    Begin(usize),
    /// It reads a member.
    Read(usize, usize),
    /// It proposes the largest token that it has read, plus one.
    Propose(usize),
    /// It sends its vote to a member.
    Vote(usize, usize),
    /// It has a majority.
    Win(usize),
    /// It joins another member with its token.
    Join(usize, usize),
    /// Its lease at a member ends, as far as it knows.
    End(usize, usize),
    /// A late renewal of its entry at a member is acknowledged.
    Renew(usize, usize),
    /// It gives up its round, releases the lock, or crashes.
    GiveUp(usize),
    /// A process voids orphaned writes that may still land.
    VoidOrphans(usize),
    /// A write reaches a member.
    Land(usize, PendingWrite),
    /// A member goes down.
    Down(usize),
    /// A member returns with its record.
    Up(usize),
}

impl QuorumWorld {
    fn has(&self, sabotage: QuorumSabotage) -> bool {
        self.sabotage == Some(sabotage)
    }

    fn majority(&self) -> usize {
        self.members / 2 + 1
    }

    /// Number of entries that a holder needs.
    fn needed(&self) -> usize {
        self.majority() - usize::from(self.has(QuorumSabotage::MinorityCounts))
    }

    /// Number of free members that a contender needs before it proposes a token.
    fn free_needed(&self) -> usize {
        if self.has(QuorumSabotage::NoReadPhase) { 1 } else { self.majority() }
    }

    /// Number of entries that a contender counts.
    fn held(&self, state: &State, contender: usize) -> usize {
        state.members.iter().filter(|member| member.votes[contender].has_landed()).count()
    }

    /// Whether a contender's guard is held.
    fn is_holder(&self, state: &State, contender: usize) -> bool {
        let won = matches!(state.contenders[contender].phase, Phase::Won(_));
        won && self.held(state, contender) >= self.needed()
    }

    fn holders(&self, state: &State) -> impl Iterator<Item = usize> {
        (0..state.contenders.len()).filter(|number| self.is_holder(state, *number))
    }

    fn begin(&self, state: &mut State, contender: usize) {
        let this = &mut state.contenders[contender];
        this.rounds -= 1;
        this.phase = Phase::Reading;
        for member in &mut state.members {
            let vote = &mut member.votes[contender];
            if !vote.has_landed() {
                *vote = MemberVote::Unread;
            }
        }
    }

    fn read(&self, state: &mut State, contender: usize, number: usize) {
        let member = &mut state.members[number];
        let floor = member.rec.map_or(0, |rec| rec.token);
        let open =
            member.up && matches!(member.acquire(contender, floor), AcquireDecision::Write { .. });
        member.votes[contender] = match state.contenders[contender].phase {
            _ if !member.up => MemberVote::Unused,
            Phase::Reading if open => MemberVote::Free(floor),
            Phase::Reading => MemberVote::Taken(floor),
            // After the proposal, the member's token does not matter.
            _ if open => MemberVote::Free(0),
            _ => MemberVote::Unused,
        };
    }

    fn propose(&self, state: &mut State, contender: usize) {
        let votes = state.members.iter().map(|member| member.votes[contender]);
        let highest = votes.filter_map(MemberVote::floor).max().unwrap_or(0);
        state.contenders[contender].phase = Phase::Proposed(highest + 1);
        for member in &mut state.members {
            let vote = &mut member.votes[contender];
            *vote = match *vote {
                MemberVote::Free(_) => MemberVote::Free(0),
                MemberVote::Taken(_) => MemberVote::Unused,
                other => other,
            };
        }
    }

    fn vote(&self, state: &mut State, contender: usize, number: usize) {
        let Some(token) = state.contenders[contender].phase.token() else { return };
        let member = &mut state.members[number];
        let votes = match member.acquire(contender, token - 1) {
            AcquireDecision::Write { record, .. } => {
                is_vote(&record, decisions::token(token - 1))
                    || self.has(QuorumSabotage::IssuedTokenCounts)
            }
            _ => false,
        };
        if votes {
            member.send(contender, token, false);
        } else {
            member.votes[contender] = MemberVote::Unused;
        }
    }

    fn join(&self, state: &mut State, contender: usize, number: usize) {
        let this = &mut state.contenders[contender];
        this.joins -= 1;
        let Some(token) = this.phase.token() else { return };
        let member = &mut state.members[number];
        let alive =
            member.rec.as_ref().and_then(|rec| rec.entry).is_some_and(|entry| !entry.orphaned);
        let removes_holder = alive && self.has(QuorumSabotage::RepairRemovesHolder);
        if removes_holder || matches!(member.join(contender, token), AcquireDecision::Write { .. })
        {
            member.send(contender, token, true);
        }
    }

    fn win(&self, state: &mut State, contender: usize) {
        let Phase::Proposed(token) = state.contenders[contender].phase else { return };
        state.contenders[contender].phase = Phase::Won(token);
        // Members without a vote can only be joined later.
        for member in &mut state.members {
            let vote = &mut member.votes[contender];
            if *vote == MemberVote::Unread || vote.is_free() {
                *vote = MemberVote::Unused;
            }
        }
        if token <= state.past.acquired {
            state.past.violation = Some(Violation::TokenDidNotRise);
        }
        let landed = state.members.iter().filter(|member| member.votes[contender].has_landed());
        let mut entries = landed.filter_map(|member| member.rec?.entry);
        let own = |entry: Entry| !entry.orphaned && usize::from(entry.of) == contender;
        if entries.any(|entry| own(entry) && entry.token != token) {
            state.past.violation = Some(Violation::OtherToken);
        }
        state.past.acquired = state.past.acquired.max(token);
    }

    /// The lease of a contender's entry at a member ends for it, or that of its vote on the way
    /// there.
    fn end(&self, state: &mut State, contender: usize, number: usize) {
        let member = &mut state.members[number];
        if self.has(QuorumSabotage::LateVoteCounts) && member.votes[contender].is_sent() {
            let own = |pending: &&mut PendingWrite| usize::from(pending.by) == contender;
            member.in_flight.iter_mut().filter(own).for_each(|pending| pending.orphaned = true);
            return;
        }
        member.orphan(contender);
        let won = matches!(state.contenders[contender].phase, Phase::Won(_));
        let is_overdue = self.late_renewals && won && member.votes[contender].has_landed();
        member.votes[contender] = if is_overdue { MemberVote::Overdue } else { MemberVote::Unused };
        let revives = self.late_renewals || self.has(QuorumSabotage::RepairRevives);
        if won && !revives && self.held(state, contender) < self.needed() {
            self.give_up(state, contender);
        }
    }

    fn renew(&self, state: &mut State, contender: usize, number: usize) {
        let member = &mut state.members[number];
        let (Some(token), Some(rec)) = (state.contenders[contender].phase.token(), member.rec)
        else {
            return;
        };
        let entry = Some(Entry { of: decisions::small(contender), orphaned: false, token });
        member.write(Rec { entry, ..rec });
        member.votes[contender] = MemberVote::Landed { joined: false };
    }

    fn give_up(&self, state: &mut State, contender: usize) {
        let this = &mut state.contenders[contender];
        this.phase = Phase::Idle;
        if this.rounds == 0 {
            this.joins = 0;
        }
        for member in &mut state.members {
            let kept = self.has(QuorumSabotage::RoundNotUndone);
            if kept && member.votes[contender].has_landed() {
                continue;
            }
            member.orphan(contender);
            member.votes[contender] = MemberVote::Unused;
        }
    }

    /// A process voids orphaned writes that may still land.
    fn void_orphans(&self, state: &mut State, number: usize) {
        let rec = state.members[number].with_orphans_voided();
        self.write(state, number, rec);
    }

    fn land(&self, state: &mut State, number: usize, mut pending: PendingWrite) {
        let by = usize::from(pending.by);
        let is_overdue =
            matches!(state.contenders[by].phase, Phase::Won(_)) && !self.is_holder(state, by);
        let member = &mut state.members[number];
        // An overdue lease takes no new member (hazard H43).
        if is_overdue && !pending.orphaned && !self.has(QuorumSabotage::RepairRevives) {
            (pending.orphaned, member.votes[by]) = (true, MemberVote::Unused);
        }
        for vote in member.votes.iter_mut().filter(|vote| **vote == MemberVote::Overdue) {
            *vote = MemberVote::Unused;
        }
        let rec = member.landed(self, &pending);
        let late = self.has(QuorumSabotage::LateVoteCounts);
        let vote = member.votes[usize::from(pending.by)];
        if !pending.orphaned || (late && vote.is_sent()) {
            member.votes[usize::from(pending.by)] = MemberVote::Landed { joined: pending.joins };
        }
        if rec.entry.is_some_and(|entry| !entry.orphaned && entry.token != pending.token) {
            state.past.violation = Some(Violation::OtherToken);
        }
        self.write(state, number, rec);
    }

    fn write(&self, state: &mut State, number: usize, rec: Rec) {
        let member = &mut state.members[number];
        if member.rec.is_some_and(|before| rec.token < before.token) {
            state.past.violation = Some(Violation::CounterDecreased);
        }
        member.write(rec);
    }

    /// Whether an undisturbed contender fails to win although a majority is up and free.
    fn is_stuck(&self, state: &State) -> bool {
        let rest = state.contenders.iter().all(|contender| contender.phase == Phase::Idle);
        let up = state.members.iter().filter(|member| member.up).count();
        if !rest || up < self.majority() {
            return false;
        }
        let mut later = state.clone();
        let all = 0..self.members;
        for member in &mut later.members {
            member.in_flight.clear();
        }
        later.contenders[0].rounds = 1;
        self.begin(&mut later, 0);
        for number in all.clone() {
            self.read(&mut later, 0, number);
            let open = later.members.iter().filter(|member| member.votes[0].is_free()).count();
            if later.contenders[0].phase == Phase::Reading && open >= self.free_needed() {
                self.propose(&mut later, 0);
            }
        }
        for number in all {
            if later.members[number].votes[0].is_free() {
                self.vote(&mut later, 0, number);
            }
            if let Some(pending) = later.members[number].in_flight.pop() {
                self.land(&mut later, number, pending);
            }
        }
        self.held(&later, 0) < self.needed()
    }

    fn steps_of(&self, state: &State, number: usize, steps: &mut Vec<Step>) {
        let Contender { phase, rounds, joins } = state.contenders[number];
        let open = state.members.iter().filter(|member| member.votes[number].is_free()).count();
        let unread = state.members.iter().any(|member| member.votes[number] == MemberVote::Unread);
        match phase {
            Phase::Idle if rounds > 0 => steps.push(Step::Begin(number)),
            Phase::Idle => {}
            Phase::Reading if open >= self.free_needed() => steps.push(Step::Propose(number)),
            // Before this the contender has written nothing, so giving up has no effect.
            Phase::Reading if !unread => steps.push(Step::GiveUp(number)),
            Phase::Reading => {}
            Phase::Proposed(_) if self.held(state, number) >= self.needed() => {
                steps.push(Step::Win(number));
            }
            _ => {}
        }
        if phase.token().is_some() {
            steps.push(Step::GiveUp(number));
        }
        for (at, member) in state.members.iter().enumerate() {
            // Equivalent members need only one step.
            if at > 0 && state.members[at - 1] == *member {
                continue;
            }
            let vote = member.votes[number];
            if vote == MemberVote::Unread {
                steps.push(Step::Read(number, at));
            }
            if member.up && vote == MemberVote::Overdue {
                steps.push(Step::Renew(number, at));
            }
            if vote.has_landed() || vote.is_sent() {
                steps.push(Step::End(number, at));
            }
            if member.up && phase.token().is_some() && vote.is_free() {
                steps.push(Step::Vote(number, at));
            }
            if member.up
                && joins > 0
                && matches!(phase, Phase::Won(_))
                && vote == MemberVote::Unused
            {
                steps.push(Step::Join(number, at));
            }
        }
    }
}

impl Model for QuorumWorld {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let votes = vec![MemberVote::Unused; self.rounds.len()];
        let member = Member { rec: None, up: true, votes, in_flight: Vec::new() };
        let joins = self.joins;
        let contender = |rounds: &u8| Contender { phase: Phase::Idle, rounds: *rounds, joins };
        vec![State {
            members: vec![member; self.members],
            contenders: self.rounds.iter().map(contender).collect(),
            outages: self.outages,
            past: PastEvents::default(),
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let wants = |this: &Contender| this.phase != Phase::Idle || this.rounds > 0;
        if state.past.violation.is_some() || !state.contenders.iter().any(wants) {
            return;
        }
        for number in 0..state.contenders.len() {
            self.steps_of(state, number, steps);
        }
        for (at, member) in state.members.iter().enumerate() {
            if at > 0 && state.members[at - 1] == *member {
                continue;
            }
            if !member.up {
                steps.push(Step::Up(at));
                continue;
            }
            steps.extend(member.in_flight.iter().map(|pending| Step::Land(at, *pending)));
            if member.has_orphaned_write() {
                steps.push(Step::VoidOrphans(at));
            }
            if state.outages > 0 {
                steps.push(Step::Down(at));
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Begin(contender) => self.begin(&mut state, contender),
            Step::Read(contender, member) => self.read(&mut state, contender, member),
            Step::Propose(contender) => self.propose(&mut state, contender),
            Step::Vote(contender, member) => self.vote(&mut state, contender, member),
            Step::Win(contender) => self.win(&mut state, contender),
            Step::Join(contender, member) => self.join(&mut state, contender, member),
            Step::End(contender, member) => self.end(&mut state, contender, member),
            Step::Renew(contender, member) => self.renew(&mut state, contender, member),
            Step::GiveUp(contender) => self.give_up(&mut state, contender),
            Step::VoidOrphans(member) => self.void_orphans(&mut state, member),
            Step::Land(member, pending) => {
                let in_flight = &mut state.members[member].in_flight;
                in_flight.retain(|other| *other != pending);
                self.land(&mut state, member, pending);
            }
            Step::Down(member) => {
                state.outages -= 1;
                state.members[member].up = false;
            }
            Step::Up(member) => state.members[member].up = true,
        }
        state.members.sort();
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(
                "one holds a majority at a time",
                |world: &QuorumWorld, state: &State| world.holders(state).count() <= 1,
            ),
            Property::always("tokens rise from majority to majority", |_, state: &State| {
                state.past.violation != Some(Violation::TokenDidNotRise)
            }),
            Property::always(
                "the holder has the last token",
                |world: &QuorumWorld, state: &State| {
                    let last = Some(state.past.acquired);
                    let mut holders = world.holders(state);
                    let only = holders.next().filter(|_| holders.next().is_none());
                    only.is_none_or(|holder| state.contenders[holder].phase.token() == last)
                },
            ),
            Property::always("a member's counter never decreases", |_, state: &State| {
                state.past.violation != Some(Violation::CounterDecreased)
            }),
            Property::always("an acquisition has one token", |_, state: &State| {
                state.past.violation != Some(Violation::OtherToken)
            }),
            Property::always(
                "an undisturbed round is won",
                |world: &QuorumWorld, state: &State| !world.is_stuck(state),
            ),
        ];
        if self.sabotage.is_none() {
            properties.extend(expected_events());
        }
        properties
    }
}

/// Events that must happen in some state. Otherwise the properties prove little.
fn expected_events() -> [Property<QuorumWorld>; 6] {
    [
        Property::sometimes("a majority acquired", |world: &QuorumWorld, state: &State| {
            world.holders(state).count() > 0
        }),
        Property::sometimes("two contenders have votes with one token", |_, state: &State| {
            let entries = || state.members.iter().filter_map(|member| member.rec?.entry);
            let live = || entries().filter(|entry| !entry.orphaned);
            live().any(|one| live().any(|two| one.of != two.of && one.token == two.token))
        }),
        Property::sometimes("a vote on its way after its round", |_, state: &State| {
            let mut in_flight = state.members.iter().flat_map(|member| &member.in_flight);
            in_flight.any(|pending| pending.orphaned)
        }),
        Property::sometimes("a lock held while a member is down", |world: &QuorumWorld, state| {
            world.holders(state).count() > 0 && state.members.iter().any(|member| !member.up)
        }),
        Property::sometimes("held by other members than voted", |world: &QuorumWorld, state| {
            world.holders(state).any(|holder| {
                let voted =
                    |member: &&Member| member.votes[holder] == MemberVote::Landed { joined: false };
                state.members.iter().filter(voted).count() < world.needed()
            })
        }),
        Property::sometimes("joined below a member's counter", |_, state: &State| {
            let mut records = state.members.iter().filter_map(|member| member.rec);
            records.any(|rec| {
                rec.entry.is_some_and(|entry| !entry.orphaned && entry.token < rec.token)
            })
        }),
    ]
}
