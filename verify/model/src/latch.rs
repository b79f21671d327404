//! Latches, and barriers with a latch for each round. Members use the shipped decisions of
//! `leaselock::internals::protocol::latch`.
//!
//! A write may be applied with an answer, without one, long after its sender has read again, or
//! never. A member may crash and restart with only its name and the number of its round. A person
//! may delete a record.
//!
//! Every step uses up some of the world's limits, so every path ends. At its end all members must have
//! passed, unless a person interfered.

use leaselock::clock::WallTime;
use leaselock::internals::protocol::latch::{arrive, is_open};
use leaselock::internals::record::Record;
use stateright::{Model, Property};

/// One bounded world.
#[derive(Clone, Debug)]
pub(crate) struct LatchWorld {
    /// Number of members. All of them are needed.
    pub(crate) members: usize,
    pub(crate) rounds: usize,
    /// Writes that get no answer or have no effect.
    pub(crate) faults: u8,
    pub(crate) crashes: u8,
    pub(crate) deletions: u8,
    pub(crate) mutant: Option<LatchMutant>,
}

/// A mistake that is easy to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LatchMutant {
    /// A member that arrives again counts again.
    CountedTwice,
    /// A member arrives without a condition on its write.
    Unconditional,
    /// A member takes a refused write for its arrival.
    NoReadBack,
    /// All rounds use one latch.
    NotClosed,
}

/// An encoded record. It serves as its own version, which allows every write that a real store would apply.
type Object = Option<Vec<u8>>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Write {
    member: usize,
    /// Whether its sender still waits for the answer.
    is_awaited: bool,
    latch: usize,
    condition: Object,
    record: Object,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Must read the record to arrive.
    Arriving,
    /// Waits for the answer to its last write.
    Sent,
    Waiting,
    /// Has passed all rounds.
    Passed,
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
    latches: Vec<Object>,
    members: Vec<Member>,
    in_flight: Vec<Write>,
    faults: u8,
    crashes: u8,
    deletions: u8,
}

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A member reads, and sends its arrival if that is needed.
    Read(usize),
    /// A waiter finds its latch open.
    Pass(usize),
    /// A write reaches the store. Its sender gets the answer, unless it has timed out.
    Arrive(usize),
    /// A write whose sender has timed out is lost.
    Lose(usize),
    TimeOut(usize),
    Crash(usize),
    Delete(usize),
}

impl LatchWorld {
    fn has(&self, mutant: LatchMutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn latch(&self, member: &Member) -> usize {
        if self.has(LatchMutant::NotClosed) { 0 } else { member.round }
    }

    fn record(&self, state: &State, member: &Member) -> Option<Record> {
        let bytes = state.latches[self.latch(member)].as_ref()?;
        Some(Record::decode(bytes).expect("every written record is readable"))
    }

    fn is_in_record(&self, state: &State, number: usize) -> bool {
        let record = self.record(state, &state.members[number]);
        record.iter().flat_map(|record| &record.arrived).any(|one| one.member == number.to_string())
    }

    fn read(&self, state: &mut State, number: usize) {
        let found = self.record(state, &state.members[number]);
        let again = self.has(LatchMutant::CountedTwice) && self.is_in_record(state, number);
        let name = if again { format!("{number} again") } else { number.to_string() };
        let member = &mut state.members[number];
        (member.begun, member.phase) = (member.round + 1, Phase::Waiting);
        let (needed, now) = (self.members as u32, WallTime::from_micros(0));
        let Some(record) = arrive(found.as_ref(), needed, &name, now) else { return };
        member.phase = Phase::Sent;
        let latch = self.latch(member);
        let (condition, record) =
            (state.latches[latch].clone(), Some(record.encode().expect("is small")));
        state.in_flight.push(Write { member: number, is_awaited: true, latch, condition, record });
        state.in_flight.sort();
    }

    fn arrive(&self, state: &mut State, write: Write) {
        let applied =
            state.latches[write.latch] == write.condition || self.has(LatchMutant::Unconditional);
        if write.is_awaited {
            let believed = applied || self.has(LatchMutant::NoReadBack);
            state.members[write.member].phase =
                if believed { Phase::Waiting } else { Phase::Arriving };
        }
        if applied {
            state.latches[write.latch] = write.record;
        }
    }

    fn is_stuck(&self, state: &State) -> bool {
        let mut steps = Vec::new();
        self.actions(state, &mut steps);
        // No member waits for these steps.
        let idle = steps.iter().all(|step| matches!(step, Step::Delete(_) | Step::Crash(_)));
        idle && state.deletions == self.deletions && !all_passed(state)
    }
}

fn start_over(state: &mut State, member: usize) {
    state.members[member].phase = Phase::Arriving;
    state.in_flight.iter_mut().for_each(|write| write.is_awaited &= write.member != member);
    state.in_flight.sort();
}

fn all_passed(state: &State) -> bool {
    state.members.iter().all(|member| member.phase == Phase::Passed)
}

impl Model for LatchWorld {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            latches: vec![None; self.rounds],
            members: vec![Member { phase: Phase::Arriving, round: 0, begun: 0 }; self.members],
            in_flight: Vec::new(),
            faults: self.faults,
            crashes: self.crashes,
            deletions: self.deletions,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (number, member) in state.members.iter().enumerate() {
            match member.phase {
                Phase::Arriving => steps.push(Step::Read(number)),
                Phase::Sent if state.faults > 0 => steps.push(Step::TimeOut(number)),
                Phase::Waiting if self.record(state, member).as_ref().is_some_and(is_open) => {
                    steps.push(Step::Pass(number))
                }
                _ => {}
            }
            if state.crashes > 0 && matches!(member.phase, Phase::Sent | Phase::Waiting) {
                steps.push(Step::Crash(number));
            }
        }
        for (flight, write) in state.in_flight.iter().enumerate() {
            steps.push(Step::Arrive(flight));
            steps.extend((!write.is_awaited).then_some(Step::Lose(flight)));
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
            Step::Pass(number) => {
                let member = &mut state.members[number];
                member.round += 1;
                member.phase =
                    if member.round < self.rounds { Phase::Arriving } else { Phase::Passed };
            }
            Step::Arrive(flight) => {
                let write = state.in_flight.remove(flight);
                self.arrive(&mut state, write);
            }
            Step::Lose(flight) => drop(state.in_flight.remove(flight)),
            Step::TimeOut(number) => {
                state.faults -= 1;
                start_over(&mut state, number);
            }
            Step::Crash(number) => {
                state.crashes -= 1;
                start_over(&mut state, number);
            }
            Step::Delete(latch) => {
                state.deletions -= 1;
                state.latches[latch] = None;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no member is a round ahead", |_, state: &State| {
                let members = || state.members.iter();
                members().all(|one| members().all(|other| other.begun >= one.round))
            }),
            Property::always("no process waits forever", |world: &Self, state: &State| {
                !world.is_stuck(state)
            }),
            Property::always(
                "every waiting member is in the record",
                |world: &Self, state: &State| {
                    let mut waiting = (0..world.members)
                        .filter(|number| state.members[*number].phase == Phase::Waiting);
                    state.deletions < world.deletions
                        || waiting.all(|number| world.is_in_record(state, number))
                },
            ),
            Property::sometimes("all members have passed", |_, state: &State| all_passed(state)),
            Property::sometimes("a write is in flight when a round ends", |_, state: &State| {
                state.in_flight.iter().any(|write| write.latch < state.members[write.member].round)
            }),
        ]
    }
}
