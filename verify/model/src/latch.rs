//! Latches, and barriers with a latch for each round. Members use the shipped decisions of
//! `leaselock::internals::protocol::latch`.
//!
//! A write may be applied with an answer, without one, long after its sender has read again, twice,
//! or never. A listing may miss an object. A member may crash and restart with only its name and
//! the number of its round, or die for good once it has arrived. A person may delete a record.
//!
//! Every step uses up some of the world's limits, so every path ends. At its end all living members
//! must have passed, unless a person interfered.

use std::collections::BTreeSet;

use leaselock::clock::WallTime;
use leaselock::internals::protocol::latch::{Count, create, is_open, open};
use leaselock::internals::record::{Nonce, Record};
use stateright::{Model, Property};

/// One bounded world.
#[derive(Clone, Debug)]
pub(crate) struct LatchWorld {
    /// Number of members. All of them are needed.
    pub(crate) members: usize,
    pub(crate) rounds: usize,
    /// Writes that get no answer or are delivered twice, and listings that miss an object.
    pub(crate) faults: u8,
    pub(crate) crashes: u8,
    /// Members that never come back. Only for one round, since the next would wait for them.
    pub(crate) deaths: u8,
    pub(crate) deletions: u8,
    pub(crate) mutant: Option<LatchMutant>,
}

/// A mistake that is easy to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LatchMutant {
    /// A member that arrives again creates another object.
    CountedTwice,
    /// The record is written without a condition.
    Unconditional,
    /// A member takes a creation without an answer for its arrival.
    NoReadBack,
    /// All rounds use one latch.
    NotClosed,
    /// The folder of the arrivals is named after the latch, and not after the record's nonce.
    FolderByName,
    /// Waiters only poll the record.
    NoRecount,
    /// The arrivals are deleted before the opening is acknowledged.
    EarlyCleanUp,
}

/// What stands for the random nonce of a closed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Folder {
    latch: usize,
    creator: usize,
    /// The deletions that were left at its creation.
    deletions: u8,
}

impl Folder {
    fn nonce(self) -> Nonce {
        let bits = self.latch << 16 | self.creator << 8 | usize::from(self.deletions);
        Nonce::from_random(bits as u128)
    }
}

/// A record. It serves as its own version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Stored {
    Closed(Folder),
    Open,
}

/// The key of an arrival object: its folder, and the name of its member.
type Object = (Folder, usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Request {
    CreateRecord(Folder),
    CreateArrival(Object),
    Open(Folder),
    DeleteArrival(Object),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Write {
    request: Request,
    /// The member that still waits for the answer.
    awaited_by: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Must read the record to arrive.
    Arriving,
    /// Waits for the answer to its last write.
    Sent,
    /// Must list this folder.
    Counting(Folder),
    /// Has listed these members, and must read the record again.
    Counted(Folder, Vec<usize>),
    Waiting,
    /// Has passed all rounds.
    Passed,
    Dead,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    phase: Phase,
    round: usize,
    /// Rounds in which it has begun to arrive.
    begun: usize,
}

/// State of the world.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    latches: Vec<Option<Stored>>,
    objects: BTreeSet<Object>,
    /// Each latch with each member that has come to it since its last deletion. No member sees this.
    came: BTreeSet<(usize, usize)>,
    members: Vec<Member>,
    in_flight: Vec<Write>,
    faults: u8,
    crashes: u8,
    deaths: u8,
    deletions: u8,
}

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A member reads the record, and creates it or its own arrival object.
    Read(usize),
    List(usize),
    /// The listing of a member misses the object of another, or its own.
    ListWithout(usize, usize),
    /// A member that has counted reads the record, and opens the latch if it can.
    Decide(usize),
    /// A waiter begins to count again.
    Recount(usize),
    /// A waiter finds its latch open.
    Pass(usize),
    /// A write reaches the store. Its sender gets the answer, unless it has timed out.
    Deliver(usize),
    /// As `Deliver`, but a copy stays in flight.
    Duplicate(usize),
    /// A write for which nobody waits is lost.
    Lose(usize),
    TimeOut(usize),
    Crash(usize),
    Die(usize),
    Delete(usize),
}

impl LatchWorld {
    fn has(&self, mutant: LatchMutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn latch(&self, member: &Member) -> usize {
        if self.has(LatchMutant::NotClosed) { 0 } else { member.round }
    }

    fn stored(&self, state: &State, number: usize) -> Option<Stored> {
        state.latches[self.latch(&state.members[number])]
    }

    /// The record of a member's latch, as the shipped decisions have written it.
    fn record(&self, state: &State, number: usize) -> Option<Record> {
        let mut closed = create(None, self.members as u32).expect("there is no record");
        match self.stored(state, number)? {
            Stored::Closed(folder) => {
                closed.nonce = folder.nonce();
                Some(closed)
            }
            Stored::Open => open(Some(&closed), &count(closed.nonce, 0..self.members)),
        }
    }

    fn read(&self, state: &mut State, number: usize) {
        let member = &mut state.members[number];
        member.begun = member.round + 1;
        let latch = self.latch(member);
        state.came.insert((latch, number));

        match state.latches[latch] {
            None if self.has(LatchMutant::FolderByName) => {
                let folder = Folder { latch, creator: 0, deletions: 0 };
                send(state, number, Request::CreateRecord(folder));
            }
            None => {
                let folder = Folder { latch, creator: number, deletions: state.deletions };
                send(state, number, Request::CreateRecord(folder));
            }
            Some(Stored::Closed(folder)) => {
                let is_again = state.objects.contains(&(folder, number));
                let is_renamed = is_again && self.has(LatchMutant::CountedTwice);
                let name = if is_renamed { number + self.members } else { number };
                send(state, number, Request::CreateArrival((folder, name)));
            }
            Some(Stored::Open) => state.members[number].phase = Phase::Waiting,
        }
    }

    fn decide(&self, state: &mut State, number: usize) {
        let phase = std::mem::replace(&mut state.members[number].phase, Phase::Waiting);
        let Phase::Counted(folder, listed) = phase else { unreachable!("it has counted") };
        if open(self.record(state, number).as_ref(), &count(folder.nonce(), listed)).is_some() {
            send(state, number, Request::Open(folder));
            if self.has(LatchMutant::EarlyCleanUp) {
                clean_up(state, folder);
            }
        }
    }

    fn deliver(&self, state: &mut State, write: Write) {
        let is_unconditional = self.has(LatchMutant::Unconditional);
        let next_phase = match write.request {
            Request::CreateRecord(folder) => {
                let record = &mut state.latches[folder.latch];
                if record.is_none() || is_unconditional {
                    *record = Some(Stored::Closed(folder));
                }
                Phase::Arriving
            }
            // If it is refused, the member reads its earlier object, which is as good.
            Request::CreateArrival(object) => {
                state.objects.insert(object);
                Phase::Counting(object.0)
            }
            Request::Open(folder) => {
                let record = &mut state.latches[folder.latch];
                if *record == Some(Stored::Closed(folder)) || is_unconditional {
                    *record = Some(Stored::Open);
                    if write.awaited_by.is_some() {
                        clean_up(state, folder);
                    }
                }
                Phase::Waiting
            }
            Request::DeleteArrival(object) => {
                state.objects.remove(&object);
                return;
            }
        };
        if let Some(number) = write.awaited_by {
            state.members[number].phase = next_phase;
        }
    }

    /// Whether a waiter would learn something by counting again. Other counts change nothing, and
    /// would make paths endless.
    fn is_worth_a_recount(&self, state: &State, number: usize) -> bool {
        let Some(Stored::Closed(folder)) = self.stored(state, number) else { return false };
        !self.has(LatchMutant::NoRecount) && members_in(state, folder).len() >= self.members
    }

    /// Whether the member has its object at a closed latch, or no longer needs one.
    fn has_arrived(&self, state: &State, number: usize) -> bool {
        match self.stored(state, number) {
            None => false,
            Some(Stored::Closed(folder)) => state.objects.contains(&(folder, number)),
            Some(Stored::Open) => true,
        }
    }

    fn is_stuck(&self, state: &State) -> bool {
        let mut steps = Vec::new();
        self.actions(state, &mut steps);
        // No member waits for these steps.
        let idle = steps
            .iter()
            .all(|step| matches!(step, Step::Delete(_) | Step::Crash(_) | Step::Die(_)));
        idle && state.deletions == self.deletions && !all_passed(state)
    }
}

fn count(folder: Nonce, members: impl IntoIterator<Item = usize>) -> Count {
    let arrivals = members.into_iter().map(|member| (member.to_string(), WallTime::from_micros(0)));
    Count { folder, members: arrivals.collect() }
}

fn members_in(state: &State, folder: Folder) -> Vec<usize> {
    state.objects.iter().filter(|object| object.0 == folder).map(|object| object.1).collect()
}

fn send(state: &mut State, member: usize, request: Request) {
    state.members[member].phase = Phase::Sent;
    state.in_flight.push(Write { request, awaited_by: Some(member) });
}

fn list(state: &mut State, member: usize, missed: Option<usize>) {
    let Phase::Counting(folder) = state.members[member].phase else { unreachable!("it counts") };
    let mut listed = members_in(state, folder);
    listed.retain(|name| Some(*name) != missed);
    state.members[member].phase = Phase::Counted(folder, listed);
}

fn clean_up(state: &mut State, folder: Folder) {
    for member in members_in(state, folder) {
        let request = Request::DeleteArrival((folder, member));
        state.in_flight.push(Write { request, awaited_by: None });
    }
}

/// The member stops waiting for its write, which stays in flight, and goes on in `phase`.
fn abandon(state: &mut State, member: usize, phase: Phase) {
    state.members[member].phase = phase;
    for write in &mut state.in_flight {
        if write.awaited_by == Some(member) {
            write.awaited_by = None;
        }
    }
}

fn delete(state: &mut State, latch: usize) {
    state.latches[latch] = None;
    state.came.retain(|(came_to, _)| *came_to != latch);

    // `docs/internals/protocol.md` promises nothing for a creation of the record that was sent
    // before its deletion and is applied after it. So it is refused now.
    for write in std::mem::take(&mut state.in_flight) {
        if !matches!(write.request, Request::CreateRecord(folder) if folder.latch == latch) {
            state.in_flight.push(write);
        } else if let Some(member) = write.awaited_by {
            state.members[member].phase = Phase::Arriving;
        }
    }
}

fn all_passed(state: &State) -> bool {
    state.members.iter().all(|member| matches!(member.phase, Phase::Passed | Phase::Dead))
}

impl Model for LatchWorld {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            latches: vec![None; self.rounds],
            objects: BTreeSet::new(),
            came: BTreeSet::new(),
            members: vec![Member { phase: Phase::Arriving, round: 0, begun: 0 }; self.members],
            in_flight: Vec::new(),
            faults: self.faults,
            crashes: self.crashes,
            deaths: self.deaths,
            deletions: self.deletions,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (number, member) in state.members.iter().enumerate() {
            match member.phase {
                Phase::Passed | Phase::Dead => continue,
                Phase::Arriving => steps.push(Step::Read(number)),
                Phase::Sent if state.faults > 0 => steps.push(Step::TimeOut(number)),
                Phase::Counting(folder) => {
                    steps.push(Step::List(number));
                    if state.faults > 0 {
                        let listed = members_in(state, folder).into_iter();
                        steps.extend(listed.map(|missed| Step::ListWithout(number, missed)));
                    }
                }
                Phase::Counted(..) => steps.push(Step::Decide(number)),
                Phase::Waiting if self.record(state, number).as_ref().is_some_and(is_open) => {
                    steps.push(Step::Pass(number));
                }
                Phase::Waiting if self.is_worth_a_recount(state, number) => {
                    steps.push(Step::Recount(number));
                }
                Phase::Sent | Phase::Waiting => {}
            }
            if state.crashes > 0 && member.phase != Phase::Arriving {
                steps.push(Step::Crash(number));
            }
            if state.deaths > 0 && member.begun > 0 && self.has_arrived(state, number) {
                steps.push(Step::Die(number));
            }
        }

        for (flight, write) in state.in_flight.iter().enumerate() {
            steps.push(Step::Deliver(flight));
            if write.awaited_by.is_none() {
                steps.push(Step::Lose(flight));
            } else if state.faults > 0 {
                steps.push(Step::Duplicate(flight));
            }
        }

        if state.deletions > 0 {
            steps.extend(
                (0..self.rounds).filter(|latch| state.latches[*latch].is_some()).map(Step::Delete),
            );
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Read(number) => self.read(&mut state, number),
            Step::List(number) => list(&mut state, number, None),
            Step::ListWithout(number, missed) => {
                state.faults -= 1;
                list(&mut state, number, Some(missed));
            }
            Step::Decide(number) => self.decide(&mut state, number),
            Step::Recount(number) => {
                let Some(Stored::Closed(folder)) = self.stored(&state, number) else { return None };
                state.members[number].phase = Phase::Counting(folder);
            }
            Step::Pass(number) => {
                let member = &mut state.members[number];
                member.round += 1;
                member.phase =
                    if member.round < self.rounds { Phase::Arriving } else { Phase::Passed };
            }
            Step::Deliver(flight) => {
                let write = state.in_flight.remove(flight);
                self.deliver(&mut state, write);
            }
            Step::Duplicate(flight) => {
                state.faults -= 1;
                let write = state.in_flight[flight];
                state.in_flight[flight].awaited_by = None;
                self.deliver(&mut state, write);
            }
            Step::Lose(flight) => {
                state.in_flight.remove(flight);
            }
            Step::TimeOut(number) => {
                state.faults -= 1;
                let is_believed = self.has(LatchMutant::NoReadBack);
                let phase = if is_believed { Phase::Waiting } else { Phase::Arriving };
                abandon(&mut state, number, phase);
            }
            Step::Crash(number) => {
                state.crashes -= 1;
                abandon(&mut state, number, Phase::Arriving);
            }
            Step::Die(number) => {
                state.deaths -= 1;
                abandon(&mut state, number, Phase::Dead);
            }
            Step::Delete(latch) => {
                state.deletions -= 1;
                delete(&mut state, latch);
            }
        }
        // The order of the writes in flight means nothing, and would only multiply the states.
        state.in_flight.sort();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no member is a round ahead", |_, state: &State| {
                let members = || state.members.iter();
                members().all(|one| members().all(|other| other.begun >= one.round))
            }),
            Property::always("all have come to an open latch", |world: &Self, state: &State| {
                let all_came =
                    |latch| (0..world.members).all(|member| state.came.contains(&(latch, member)));
                (0..world.rounds)
                    .all(|latch| state.latches[latch] != Some(Stored::Open) || all_came(latch))
            }),
            Property::always("no process waits forever", |world: &Self, state: &State| {
                !world.is_stuck(state)
            }),
            Property::always("no arrival is forgotten", |world: &Self, state: &State| {
                let mut waiting = (0..world.members)
                    .filter(|number| state.members[*number].phase == Phase::Waiting);
                state.deletions < world.deletions
                    || waiting.all(|number| world.has_arrived(state, number))
            }),
            Property::sometimes("all have passed and cleaned up", |_, state: &State| {
                all_passed(state) && state.objects.is_empty()
            }),
            Property::sometimes("an arrival lands after the clean-up", |_, state: &State| {
                let is_arrival = |write: &Write| matches!(write.request, Request::CreateArrival(_));
                all_passed(state)
                    && state.objects.is_empty()
                    && state.in_flight.iter().any(is_arrival)
            }),
        ]
    }
}
