//! The world of a plain lock: its steps, time, and the promises.

use std::sync::Arc;

use stateright::{Model, Property};

use crate::config::Config;
use crate::coverage::{Coverage, Event};
use crate::decisions::Decision;
use crate::process::AfterReadBack;
use crate::state::{
    Age, ContenderActivity, Contending, HolderActivity, Holding, PastEvents, Process, RecordCache,
    Role, Stage, State, Violation,
};

/// A possible next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    /// A process begins an acquisition with a read.
    Begin(usize),
    /// A process begins an acquisition from its cached record.
    BeginFromCache(usize),
    /// The store answers a read.
    ServeRead(usize),
    /// The answer to a read arrives.
    ReceiveRead(usize),
    /// A contender polls the record.
    Poll(usize),
    /// A contender acts on what it has read.
    Act(usize),
    /// A contender gives up.
    GiveUp(usize),
    /// A holder renews its lease.
    Renew(usize),
    /// A lease is handed on to another task of its process.
    HandOff(usize),
    /// A holder leaves its lease to another process of its machine.
    Leave(usize),
    /// A process takes a lease that another one has left.
    Take(usize),
    /// A holder renews its lease and reserves tokens for hand-offs.
    Reserve(usize),
    /// A holder releases its lock. Work that runs once has failed.
    Release(usize),
    /// A run records its result.
    Finish(usize),
    /// The answer to a write arrives, or the sender times out.
    Receive(usize),
    /// A process reads its write back.
    ReadBack(usize, AfterReadBack),
    /// A process fails to read its write back.
    ReadBackFails(usize),
    /// A process undoes an abandoned acquisition.
    Undo(usize),
    /// A write reaches the store and is answered.
    Land(usize),
    /// A write reaches the store, but its answer is lost or wrong.
    LandUnclear(usize),
    /// A write reaches the store twice.
    LandTwice(usize),
    /// The store refuses a write although its condition holds, or the write is lost: 409, 429, 503.
    Refuse(usize),
    /// A write certainly has no effect, because its connection failed.
    Deny(usize),
    /// A process crashes and restarts without its memory.
    Crash(usize),
    /// A watchdog frees the lease of its crashed holder.
    Expire,
    /// An operator breaks the lease.
    Break,
    /// A person deletes the record.
    Delete,
    /// Time passes.
    Tick,
}

/// One bounded world.
#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) config: Config,
    pub(crate) coverage: Arc<Coverage>,
    saturated: Age,
}

impl World {
    /// The world of this configuration.
    pub(crate) fn new(config: Config) -> Self {
        let saturated = config.saturated();
        Self { config, coverage: Arc::default(), saturated }
    }

    fn crash(&self, state: &mut State, process: usize) {
        self.coverage.note(Event::Crashed);
        state.crashes -= 1;
        let this = &mut state.processes[process];
        if let Role::Holding(held) = &this.role
            && self.config.rules.crash
        {
            state.past.crashed.insert(held.id);
        }
        if let Role::Holding(held) = &this.role
            && self.config.witness
        {
            state.past.witnessed = Some(held.id);
        }
        this.role = Role::Idle;
        this.cache = RecordCache::default();
    }

    fn tick(&self, state: &mut State) {
        let older = |age: &mut Age| *age = (*age + 1).min(self.saturated);
        let stamps = self.config.rules.store_clock;
        if let Some(object) = &mut state.object
            && stamps
        {
            older(&mut object.age);
        }
        if let Some(left) = &mut state.left {
            older(&mut left.age);
        }
        for number in 0..state.processes.len() {
            let process = &mut state.processes[number];
            if let Some(seen) = &mut process.cache.seen {
                older(&mut seen.age);
            }
            match &mut process.role {
                Role::Contending(this) => {
                    this.first_write.iter_mut().for_each(older);
                    match &mut this.activity {
                        ContenderActivity::ReadSent { since }
                        | ContenderActivity::ReadAnswered { since, .. } => older(since),
                        ContenderActivity::Deciding(observed) if stamps && observed.stamped => {
                            older(&mut observed.age)
                        }
                        ContenderActivity::Deciding(_) => {}
                        ContenderActivity::Writing(write) => older(&mut write.age),
                    }
                }
                Role::Holding(this) => {
                    older(&mut this.age);
                    if let HolderActivity::Renewing(write) = &mut this.activity {
                        older(&mut write.age);
                    }
                }
                Role::Undoing(_) | Role::Idle => {}
            }
            self.apply_clock(state, number);
        }
    }

    fn process_steps(&self, state: &State, number: usize, steps: &mut Vec<Step>) {
        let this = &state.processes[number];
        if this.role != Role::Idle && state.crashes > 0 {
            steps.push(Step::Crash(number));
        }
        self.handoff_steps(state, number, steps);
        self.host_steps(state, number, steps);
        if let Some(write) = this.waiting_for() {
            if write.stage != Stage::ReadingBack {
                return steps.push(Step::Receive(number));
            }
            steps.push(Step::ReadBack(number, AfterReadBack::Stop));
            if self.may_send_again(state, number) {
                steps.push(Step::ReadBack(number, AfterReadBack::Retry));
            }
            return steps.push(Step::ReadBackFails(number));
        }
        match &this.role {
            Role::Idle if this.acquisitions > 0 => {
                steps.push(Step::Begin(number));
                if this.cache.freed.is_some() {
                    steps.push(Step::BeginFromCache(number));
                }
            }
            Role::Idle => {}
            Role::Contending(Contending { activity, .. }) => match activity {
                ContenderActivity::ReadSent { .. } => steps.push(Step::ServeRead(number)),
                ContenderActivity::ReadAnswered { .. } => steps.push(Step::ReceiveRead(number)),
                ContenderActivity::Deciding(observed) => {
                    steps.push(Step::GiveUp(number));
                    let known = observed.found.map(|rec| self.version(&rec));
                    if known != state.object.map(|object| self.version(&object.rec)) {
                        steps.push(Step::Poll(number));
                    }
                    match self.decide(state, number) {
                        Some(Decision::AlreadyHeld | Decision::Done(_)) => {
                            steps.push(Step::Act(number))
                        }
                        Some(Decision::Write { .. }) if this.writes > 0 => {
                            steps.push(Step::Act(number));
                        }
                        _ => {}
                    }
                }
                ContenderActivity::Writing(_) => {}
            },
            Role::Holding(Holding { live: true, activity: HolderActivity::Idle, .. })
                if this.writes > 0 =>
            {
                steps.push(Step::Renew(number));
                steps.push(Step::Release(number));
                if self.config.once.is_some() {
                    steps.push(Step::Finish(number));
                }
            }
            Role::Holding(_) => {}
            Role::Undoing(_) => steps.push(Step::Undo(number)),
        }
    }

    /// Number of holders that trust their lease, except those whose lease was broken or deleted.
    fn trusted_holders(&self, state: &State) -> usize {
        (0..state.processes.len())
            .filter(|number| match &state.processes[*number].role {
                Role::Holding(this) => {
                    !state.past.overridden.has(this.id) && self.trusts_lease(state, *number)
                }
                _ => false,
            })
            .count()
    }

    /// Whether a waiter waits forever. No message is on its way, all ages are saturated, and the
    /// waiter has no next step.
    fn is_stuck(&self, state: &State) -> bool {
        let waits = |number: &usize| {
            let this = &state.processes[*number];
            let waiting = matches!(
                this.role,
                Role::Contending(Contending { activity: ContenderActivity::Deciding(_), .. })
            );
            waiting && this.writes > 0
        };
        let Some(waiting) = (0..state.processes.len()).find(waits) else { return false };
        if !state.network.is_empty() || state.processes.iter().any(|p| p.waiting_for().is_some()) {
            return false;
        }
        let mut later = state.clone();
        for _ in 0..self.saturated {
            self.tick(&mut later);
        }
        if later != *state {
            return false;
        }
        let mut steps = Vec::new();
        self.process_steps(state, waiting, &mut steps);
        !steps.iter().any(|step| matches!(step, Step::Act(_) | Step::Poll(_)))
    }
}

impl Model for World {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let process = Process {
            role: Role::Idle,
            acquisitions: self.config.acquisitions,
            writes: self.config.writes,
            begun: 0,
            written: 0,
            cache: RecordCache::default(),
        };
        vec![State {
            object: None,
            network: Vec::new(),
            processes: vec![process; self.config.rates.len()],
            left: None,
            crashes: self.config.crashes,
            breaks: self.config.breaks,
            deletions: self.config.deletions,
            duplicates: self.config.duplicates,
            past: PastEvents::default(),
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.past.violation.is_some() {
            return;
        }
        for number in 0..state.processes.len() {
            self.process_steps(state, number, steps);
        }
        for (number, request) in state.network.iter().enumerate() {
            // Two copies of one request are equivalent.
            if number > 0 && state.network[number - 1] == *request {
                continue;
            }
            steps.push(Step::Land(number));
            let write = state.processes[request.process].waiting_for();
            let waited_for = write.filter(|write| {
                write.put.rec.serial == request.put.rec.serial && write.stage == Stage::Waiting
            });
            if let Some(write) = waited_for {
                steps.push(Step::LandUnclear(number));
                steps.push(Step::Refuse(number));
                if write.sent == 1 && !write.landed {
                    steps.push(Step::Deny(number));
                }
                if state.duplicates > 0 {
                    steps.push(Step::LandTwice(number));
                }
            }
        }
        let held = state.object.is_some_and(|object| object.rec.entry.is_some());
        if state.breaks > 0 && held {
            steps.push(Step::Break);
        }
        if state.deletions > 0 && state.object.is_some() && !self.creates_under_way(state) {
            steps.push(Step::Delete);
        }
        if state.past.witnessed.is_some() {
            steps.push(Step::Expire);
        }
        steps.push(Step::Tick);
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Begin(process) => self.begin(&mut state, process, false),
            Step::BeginFromCache(process) => self.begin(&mut state, process, true),
            Step::ServeRead(process) => self.answer_read(&mut state, process),
            Step::ReceiveRead(process) => self.receive_read(&mut state, process),
            Step::Poll(process) => self.read_record(&mut state, process),
            Step::Act(process) => self.act(&mut state, process),
            Step::GiveUp(process) => self.give_up(&mut state, process),
            Step::Renew(process) => self.renew(&mut state, process, 0),
            Step::HandOff(process) => self.hand_off(&mut state, process),
            Step::Leave(process) => self.leave(&mut state, process),
            Step::Take(process) => self.take(&mut state, process),
            Step::Reserve(process) => self.reserve(&mut state, process),
            Step::Release(process) => self.release(&mut state, process),
            Step::Finish(process) => self.finish(&mut state, process),
            Step::Receive(process) => self.receive(&mut state, process),
            Step::ReadBack(process, then) => self.read_back(&mut state, process, then),
            Step::ReadBackFails(process) => self.read_back_fails(&mut state, process),
            Step::Undo(process) => self.undo(&mut state, process),
            Step::Land(number) => self.land(&mut state, number, Stage::Acknowledged, false),
            Step::LandUnclear(number) => self.land(&mut state, number, Stage::Unclear, false),
            Step::LandTwice(number) => {
                state.duplicates -= 1;
                self.land(&mut state, number, Stage::Waiting, true);
            }
            Step::Refuse(number) => self.refuse(&mut state, number, Stage::Unclear),
            Step::Deny(number) => self.refuse(&mut state, number, Stage::NotApplied),
            Step::Crash(process) => self.crash(&mut state, process),
            Step::Break => self.break_lease(&mut state),
            Step::Delete => self.delete(&mut state),
            Step::Expire => self.expire(&mut state),
            Step::Tick => self.tick(&mut state),
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("one holder at a time", |world: &World, state: &State| {
                world.trusted_holders(state) <= 1
            }),
            Property::always("tokens rise", |_, state: &State| {
                state.past.violation != Some(Violation::TokenDidNotRise)
            }),
            Property::always("an entry that left never returns", |_, state: &State| {
                state.past.violation != Some(Violation::LeftAndReturned)
            }),
            Property::always("an abandoned acquisition never gets the lock", |_, state: &State| {
                state.past.violation != Some(Violation::AbandonedEntered)
            }),
            Property::always("no process takes its own write for a rival's", |_, state: &State| {
                state.past.violation != Some(Violation::TookOwnWriteForRival)
            }),
            Property::always("a process recognises its own writes", |_, state: &State| {
                state.past.violation != Some(Violation::UnexplainedEntry)
            }),
            Property::always(
                "no holder continues after another",
                |world: &World, state: &State| {
                    !(0..state.processes.len()).any(|number| match &state.processes[number].role {
                        Role::Holding(Holding { id, .. }) => {
                            let has_left =
                                state.past.left.has(*id) && !state.past.overridden.has(*id);
                            world.config.late_renewals
                                && has_left
                                && world.trusts_lease(state, number)
                        }
                        _ => false,
                    })
                },
            ),
            Property::always("a lost lease stays lost", |world: &World, state: &State| {
                !(0..state.processes.len()).any(|number| match &state.processes[number].role {
                    Role::Holding(this) => {
                        state.past.lost.has(this.id) && world.trusts_lease(state, number)
                    }
                    _ => false,
                })
            }),
            Property::always("no process waits forever", |world: &World, state: &State| {
                !world.is_stuck(state)
            }),
        ];
        if self.config.once.is_some() {
            properties.extend(results());
        }
        properties
    }
}

/// Promises about work that runs once.
fn results() -> [Property<World>; 7] {
    [
        Property::always("at most one result is recorded", |world: &World, state: &State| {
            let kept = world.config.once.is_some_and(|once| once.retention.is_none());
            !kept || state.past.recorded.len() <= 1
        }),
        Property::always("a result stays on record", |_, state: &State| {
            state.past.violation != Some(Violation::ResultRemovedEarly)
        }),
        Property::always("only the run on record records a result", |_, state: &State| {
            state.past.violation != Some(Violation::ResultOfAnother)
        }),
        Property::always("a result reported recorded is on record", |_, state: &State| {
            state.past.violation != Some(Violation::ResultMissing)
        }),
        Property::always("a result reported refused is never recorded", |_, state: &State| {
            !state.past.refused.intersects(state.past.recorded)
        }),
        Property::always("a reported result is the one on record", |_, state: &State| {
            state.past.violation != Some(Violation::WrongResultReported)
        }),
        Property::always("no process runs finished work", |world: &World, state: &State| {
            let done = state.object.is_some_and(|object| object.rec.done.is_some());
            !done || world.trusted_holders(state) == 0
        }),
    ]
}
