//! A model of fenced objects. Several holders write to one object using the production logic in
//! [`proto::protocol::fencing`], and any of them may freeze at any time.
//!
//! The model assumes the worst possible lock: a new holder may acquire it at any moment, and the
//! old holder is never told. The only guarantee is that tokens increase, and no clocks are
//! involved.
//!
//! Any write may be applied and acknowledged, applied without a response, applied long after its
//! sender has read the object back, or never applied.

use std::collections::BTreeSet;

use proto::protocol::fencing::{Claim, FencedWrite, claim, next, outcome};
use proto::record::{FenceMetadata, WriteId};
use proto::types::token::FencingToken;
use stateright::{Model, Property};

/// The bounds of one world to explore.
#[derive(Clone, Debug)]
pub(crate) struct FenceWorld {
    /// The number of processes that acquire the lock. Each acquires it once.
    pub(crate) holders: u8,
    /// The number of processes that modify the object without a lock.
    pub(crate) updaters: u8,
    /// The number of writes per holder.
    pub(crate) puts: u8,
    /// The number of attempts per write.
    pub(crate) sends: u8,
    /// How many writes, across all processes, may get no response or have no effect.
    pub(crate) faults: u8,
    /// Whether an ETag is a digest of the body, as on S3.
    pub(crate) digests: bool,
    /// The deliberate bug to inject, if any.
    pub(crate) mutant: Option<FenceMutant>,
}

/// A deliberate bug, modelled on a mistake that is easy to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FenceMutant {
    /// A holder writes without claiming the object first.
    ClaimSkipped,
    /// After its claim, a holder writes unconditionally.
    Unconditional,
    /// Bodies aren't padded, even though ETags are digests.
    NoPadding,
    /// A holder treats any write by another process as proof that its own was refused.
    WriteIdsIgnored,
    /// A holder treats every write without a conclusive response as failed.
    NoReadBack,
    /// A process without a lock removes the object's token.
    TokenRemoved,
}

type Tag = u8;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Object {
    e_tag: ETag,
    metadata: FenceMetadata,
    /// The tags of all writes that have appended to the object.
    content: Vec<Tag>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum ETag {
    OfWrite(Tag),
    OfBody(Vec<Tag>, Option<WriteId>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Write {
    process: u8,
    tag: Tag,
    token: u8,
    /// Whether the write changes the content, as opposed to only claiming the object.
    puts: bool,
    /// The precondition. `None` is an unconditional write, and `Some(None)` requires that the
    /// object doesn't exist.
    condition: Option<Option<ETag>>,
    object: Object,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Idle,
    /// The process has a token, but hasn't read the object yet.
    Holding,
    /// The process is about to send this write, and has this many attempts left.
    Ready(Write, u8),
    /// The process is waiting for the response.
    Sent(Write, u8),
    /// The process got no conclusive response, and must read the object back.
    Unclear(Write, u8),
    /// The process has claimed the object, and may write to it.
    Claimed(Object),
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Process {
    token: u8,
    phase: Phase,
    /// The number of writes that the process has left.
    puts: u8,
    /// The version of the object that the current write is based on.
    base: Option<Object>,
}

/// One state of a fence world.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    object: Option<Object>,
    processes: Vec<Process>,
    in_flight: Vec<Write>,
    tokens: u8,
    tags: u8,
    faults: u8,
    /// The highest token whose claim has succeeded.
    highest_claimed: u8,
    acknowledged: BTreeSet<Tag>,
    reported_refused: BTreeSet<Tag>,
    fenced: bool,
    superseded: bool,
    overwrote_claim: bool,
    token_fell: bool,
}

/// A transition between two states.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Acquire(u8),
    Read(u8),
    Send(u8),
    /// A write reaches the store, and its sender gets the response.
    Arrive(usize),
    /// A write reaches the store, but the response is lost.
    LandUnanswered(usize),
    /// A write is lost before it reaches the store.
    Lose(usize),
    /// The sender times out, but its write may still be applied.
    TimeOut(u8),
    ReadBack(u8),
    Put(u8),
}

impl FenceWorld {
    fn has(&self, mutant: FenceMutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn object(&self, content: Vec<Tag>, metadata: FenceMetadata, tag: Tag) -> Object {
        let e_tag = match self.digests {
            true if self.has(FenceMutant::NoPadding) => ETag::OfBody(content.clone(), None),
            true => ETag::OfBody(content.clone(), metadata.last_write()),
            false => ETag::OfWrite(tag),
        };
        Object { e_tag, metadata, content }
    }

    /// Decides what process `number` does next, after its read has returned `found`.
    fn decide(&self, state: &mut State, number: u8, found: Option<Object>) {
        let holder = number < self.holders;
        let token = state.processes[usize::from(number)].token;
        let tag = state.tags;
        let metadata = found.as_ref().map(|object| &object.metadata);
        let metadata = if !holder {
            let mut metadata = next(metadata, fencing_token(0), write_id(tag));
            if self.has(FenceMutant::TokenRemoved) {
                metadata.token = fencing_token(0);
            }
            metadata
        } else if self.has(FenceMutant::ClaimSkipped) {
            // Without a claim, the holder relies on its read alone.
            state.highest_claimed = state.highest_claimed.max(token);
            next(metadata, fencing_token(token), write_id(tag))
        } else {
            match claim(metadata, found.is_some(), fencing_token(token), write_id(tag)) {
                Claim::Write(metadata) => metadata,
                Claim::AlreadyClaimed => {
                    let object = found.expect("carries its token");
                    return claimed(state, number, object);
                }
                Claim::Fenced(_) => {
                    state.fenced = true;
                    state.processes[usize::from(number)].phase = Phase::Done;
                    return;
                }
            }
        };
        let puts = !holder || self.has(FenceMutant::ClaimSkipped);
        self.prepare(state, number, found, metadata, puts);
    }

    fn prepare(
        &self,
        state: &mut State,
        number: u8,
        base: Option<Object>,
        metadata: FenceMetadata,
        puts: bool,
    ) {
        let tag = state.tags;
        state.tags += 1;
        let mut content = base.as_ref().map_or_default(|object| object.content.clone());
        if puts {
            content.push(tag);
        }
        let blind = puts && number < self.holders && self.has(FenceMutant::Unconditional);
        let process = &mut state.processes[usize::from(number)];
        let write = Write {
            process: number,
            tag,
            token: process.token,
            puts,
            condition: (!blind).then(|| base.as_ref().map(|object| object.e_tag.clone())),
            object: self.object(content, metadata, tag),
        };
        process.base = base;
        process.phase = Phase::Ready(write, self.sends);
    }

    /// Called when the sender learns that its write was applied and is still the current version.
    fn write_applied(&self, state: &mut State, write: &Write) {
        if write.puts {
            state.acknowledged.insert(write.tag);
        }
        claimed(state, write.process, write.object.clone());
    }

    /// Called when a read-back finds neither the expected version nor `write`.
    fn conflict(&self, state: &mut State, write: &Write, found: Option<Object>) {
        if !write.puts {
            return self.decide(state, write.process, found);
        }
        let process = &mut state.processes[usize::from(write.process)];
        let base = process.base.as_ref().map(|object| &object.metadata);
        let found = found.as_ref().map(|object| &object.metadata);
        let outcome = match outcome(write_id(write.tag), base, found) {
            _ if self.has(FenceMutant::WriteIdsIgnored) => FencedWrite::Refused,
            outcome => outcome,
        };
        match outcome {
            FencedWrite::Applied => {
                state.superseded = true;
                state.acknowledged.insert(write.tag);
            }
            FencedWrite::Refused => {
                state.reported_refused.insert(write.tag);
                let by = found.map(|metadata| metadata.token);
                state.fenced |= by > Some(fencing_token(write.token));
            }
            FencedWrite::Unknown => {}
        }
        process.phase = Phase::Done;
    }

    /// Applies `write` if its precondition holds, and returns whether it was applied.
    fn apply(&self, state: &mut State, write: &Write) -> bool {
        let there = state.object.as_ref().map(|object| &object.e_tag);
        if write.condition.as_ref().is_some_and(|condition| condition.as_ref() != there) {
            return false;
        }
        let before = state.object.as_ref().map(|object| object.metadata.token);
        state.overwrote_claim |=
            write.puts && write.token > 0 && write.token < state.highest_claimed;
        state.token_fell |= before.is_some_and(|before| write.object.metadata.token < before);
        state.object = Some(write.object.clone());
        true
    }

    fn arrive(&self, state: &mut State, flight: usize, answered: bool) {
        let write = state.in_flight.remove(flight);
        let applied = self.apply(state, &write);
        let process = &mut state.processes[usize::from(write.process)];
        let Phase::Sent(sent, sends) = &process.phase else { return };
        if *sent != write {
            return;
        }
        let sends = *sends;
        match (answered, applied) {
            (true, true) => self.write_applied(state, &write),
            _ => self.unclear(state, write, sends),
        }
    }

    fn unclear(&self, state: &mut State, write: Write, sends: u8) {
        let process = &mut state.processes[usize::from(write.process)];
        if self.has(FenceMutant::NoReadBack) && write.puts {
            state.reported_refused.insert(write.tag);
            process.phase = Phase::Done;
        } else {
            process.phase = Phase::Unclear(write, sends);
        }
    }

    fn read_back(&self, state: &mut State, write: Write, sends: u8) {
        let found = state.object.clone();
        let there = found.as_ref().map(|object| &object.e_tag);
        let expected = write.condition.as_ref().and_then(Option::as_ref);
        if found.as_ref().and_then(|object| object.metadata.last_write())
            == Some(write_id(write.tag))
        {
            self.write_applied(state, &write);
        } else if there == expected && write.condition.is_some() {
            // The write may still be applied. The sender retries, or gives up without knowing the
            // outcome.
            let process = &mut state.processes[usize::from(write.process)];
            process.phase = if sends > 0 { Phase::Ready(write, sends) } else { Phase::Done };
        } else {
            self.conflict(state, &write, found);
        }
    }
}

impl Model for FenceWorld {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let process = |puts| Process { token: 0, phase: Phase::Idle, puts, base: None };
        let holders = (0..self.holders).map(|_| process(self.puts));
        vec![State {
            object: None,
            processes: holders.chain((0..self.updaters).map(|_| process(0))).collect(),
            in_flight: Vec::new(),
            tokens: 0,
            tags: 0,
            faults: self.faults,
            highest_claimed: 0,
            acknowledged: BTreeSet::new(),
            reported_refused: BTreeSet::new(),
            fenced: false,
            superseded: false,
            overwrote_claim: false,
            token_fell: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (number, process) in (0..).zip(&state.processes) {
            match &process.phase {
                Phase::Idle if number < self.holders => steps.push(Step::Acquire(number)),
                Phase::Idle | Phase::Holding => steps.push(Step::Read(number)),
                Phase::Ready(..) => steps.push(Step::Send(number)),
                Phase::Sent(..) if state.faults > 0 => steps.push(Step::TimeOut(number)),
                Phase::Unclear(..) => steps.push(Step::ReadBack(number)),
                Phase::Claimed(..) => steps.push(Step::Put(number)),
                Phase::Sent(..) | Phase::Done => {}
            }
        }
        for flight in 0..state.in_flight.len() {
            steps.push(Step::Arrive(flight));
            if state.faults > 0 {
                steps.extend([Step::LandUnanswered(flight), Step::Lose(flight)]);
            }
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        let phase = |number: u8| last.processes[usize::from(number)].phase.clone();
        match step {
            Step::Acquire(number) => {
                state.tokens += 1;
                let process = &mut state.processes[usize::from(number)];
                (process.token, process.phase) = (state.tokens, Phase::Holding);
            }
            Step::Read(number) => self.decide(&mut state, number, last.object.clone()),
            Step::Send(number) => {
                let Phase::Ready(write, sends) = phase(number) else { return None };
                state.in_flight.push(write.clone());
                state.processes[usize::from(number)].phase = Phase::Sent(write, sends - 1);
            }
            Step::Arrive(flight) => self.arrive(&mut state, flight, true),
            Step::LandUnanswered(flight) => {
                state.faults -= 1;
                self.arrive(&mut state, flight, false);
            }
            Step::Lose(flight) => {
                state.faults -= 1;
                let write = state.in_flight.remove(flight);
                if let Phase::Sent(sent, sends) = phase(write.process)
                    && sent == write
                {
                    self.unclear(&mut state, write, sends);
                }
            }
            Step::TimeOut(number) => {
                state.faults -= 1;
                let Phase::Sent(write, sends) = phase(number) else { return None };
                self.unclear(&mut state, write, sends);
            }
            Step::ReadBack(number) => {
                let Phase::Unclear(write, sends) = phase(number) else { return None };
                self.read_back(&mut state, write, sends);
            }
            Step::Put(number) => {
                let Phase::Claimed(object) = phase(number) else { return None };
                let process = &mut state.processes[usize::from(number)];
                process.puts -= 1;
                let token = fencing_token(process.token);
                let metadata = next(Some(&object.metadata), token, write_id(state.tags));
                self.prepare(&mut state, number, Some(object), metadata, true);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "no write is applied after a later holder has claimed",
                |_, state: &State| !state.overwrote_claim,
            ),
            Property::always("no acknowledged write is lost", |_, state: &State| {
                state.acknowledged.iter().all(|tag| contains(state, *tag))
            }),
            Property::always(
                "a write reported refused is not in the object",
                |_, state: &State| !state.reported_refused.iter().any(|tag| contains(state, *tag)),
            ),
            Property::always("no write takes effect twice", |_, state: &State| {
                let content = state.object.iter().flat_map(|object| &object.content);
                let mut seen = BTreeSet::new();
                content.into_iter().all(|tag| seen.insert(*tag))
            }),
            Property::always("an object's token never decreases", |_, state: &State| {
                !state.token_fell
            }),
            Property::sometimes("a holder is fenced out", |_, state: &State| state.fenced),
            Property::sometimes("a write is superseded before its answer", |_, state: &State| {
                state.superseded
            }),
            Property::sometimes("two holders' writes are there", |_, state: &State| {
                state.object.as_ref().is_some_and(|object| object.content.len() > 1)
            }),
        ]
    }
}

/// Records a successful claim. The holder goes on to write if it has any writes left.
fn claimed(state: &mut State, number: u8, object: Object) {
    let process = &mut state.processes[usize::from(number)];
    state.highest_claimed = state.highest_claimed.max(process.token);
    process.phase = if process.puts == 0 { Phase::Done } else { Phase::Claimed(object) };
}

fn contains(state: &State, tag: Tag) -> bool {
    state.object.as_ref().is_some_and(|object| object.content.contains(&tag))
}

fn write_id(tag: Tag) -> WriteId {
    WriteId::from_random(u128::from(tag))
}

fn fencing_token(token: u8) -> FencingToken {
    FencingToken::new(u64::from(token)).expect("the model's numbers are small")
}
