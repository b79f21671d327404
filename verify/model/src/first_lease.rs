//! First leases: a release grants the lock to a waiter, whose entry ends by time until the waiter renews it.
//!
//! Sessions never end here. So an entry leaves the record by its own process, or by a takeover after its first
//! lease. Every first lease has the shortest duration, however long its holder has waited: the wall clocks from
//! which a release computes it may differ. [`session_locks`] explores the rest.
//!
//! The shipped functions of `leaselock::protocol` make all decisions.
//!
//! [`session_locks`]: crate::session_locks

use std::sync::OnceLock;
use std::time::Duration;

use leaselock::clock::{BootTime, ClockReading, WallTime};
use leaselock::protocol::expiry::{
    Evidence, LeaseVerdict, Observations, SessionStatus, StoreTime, contender_wait, remaining,
};
use leaselock::protocol::lock::{
    Acquire, AcquireDecision, HolderDecision, OwnEntry, Renewal, acquire, release, renew,
    void_entry,
};
use leaselock::protocol::queue::Share;
use leaselock::record::{Kind, Nonce, Record};
use leaselock::{FencingToken, HolderId, Owner};
use stateright::{Model, Property};

/// One bounded world. At first, the first process holds the lock.
#[derive(Clone, Debug)]
pub(crate) struct FirstLeaseWorld {
    /// The rate of each process's clock, in parts per million of the true rate.
    pub(crate) rates: &'static [u32],
    /// How often each process wants the lock.
    pub(crate) rounds: &'static [u8],
    /// Whether contenders know the store's time, as exactly as that of a directory.
    pub(crate) store_clock: bool,
    /// Writes of all processes whose sender times out.
    pub(crate) faults: u8,
    pub(crate) crashes: u8,
    /// The deliberate mistake.
    pub(crate) sabotage: Option<FirstLeaseSabotage>,
}

/// A mistake that is easy to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstLeaseSabotage {
    /// A holder counts its first lease from the read that showed the entry.
    CountedFromRead,
    /// A holder relies on its session, and does not renew its entry.
    SessionTrusted,
    /// A contender takes over by the first lease that it saw, although the entry was renewed since.
    RenewalIgnored,
    /// A renewal does not end the first lease.
    FirstTtlKept,
    /// A process leaves its entry on record after it has lost the lock.
    LostEntryKept,
}

/// Two ticks show a missing margin. A slow holder still trusts its first lease then (2.68 s of 2.7 s). A fast
/// contender would take over without its margin (3.02 s of 3 s).
const TICK: Duration = Duration::from_millis(1425);
const FIRST_TTL: Duration = Duration::from_secs(3);
const TTL: Duration = Duration::from_secs(30);
/// The current reading of every clock. Only the ages of events differ.
const NOW: ClockReading = ClockReading {
    boot: BootTime::new(Duration::from_secs(100_000)),
    wall: WallTime::from_micros(1_795_000_000_000_000),
};
/// The library uses a new nonce for each write. This world distinguishes versions in another way.
const NONCE: Nonce = Nonce::from_random(0);

/// An acquisition: its process, and its number there.
type Id = u8;
/// Ticks since an event.
type Age = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Entry {
    id: Id,
    token: u8,
    renewals: u8,
    /// Whether it is on its first lease.
    first: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Rec {
    token: u8,
    holder: Option<Entry>,
    waiters: Vec<Id>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Idle,
    /// Polls the record.
    Contends,
    /// Waits for the answer to a write.
    Writes,
    Holds {
        first: bool,
        renewing: bool,
    },
    /// Holds the lock no more, but its entry may be on record.
    Leaves,
    Crashed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Process {
    phase: Phase,
    round: u8,
    /// Since the first write of this acquisition.
    sent: Option<Age>,
    /// Whether a write of this acquisition has landed.
    landed: bool,
    /// The holder's entry, and since when it was seen unchanged.
    seen: Option<(Entry, Age)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Purpose {
    Queue,
    Enter,
    Renew,
    Release,
}

/// A write on its way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingWrite {
    by: usize,
    purpose: Purpose,
    rec: Rec,
    /// Whether the record is still the one that was read.
    present: bool,
    /// Whether its sender waits for the answer.
    awaited: bool,
}

/// State of the world.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    rec: Rec,
    processes: Vec<Process>,
    in_flight: Vec<PendingWrite>,
    /// Since the last write of the record, if contenders know the store's time.
    modified: Age,
    faults: u8,
    crashes: u8,
    token_repeated: bool,
}

/// One step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Begin(usize),
    /// A process reads the record and acts on it.
    Poll(usize),
    /// It renews its entry, which ends the first lease.
    Renew(usize),
    Release(usize),
    /// It removes an entry that it no longer uses.
    Clear(usize),
    Crash(usize),
    /// A write reaches the store. A waiting sender gets the answer.
    Land(usize),
    /// A sender times out. Its write may land at any time, or never.
    TimeOut(usize),
    Tick,
}

impl Process {
    fn id(&self, number: usize) -> Id {
        number as Id * 8 + self.round
    }

    fn over(&mut self, rounds: u8) {
        self.round = (self.round + 1).min(rounds);
        (self.phase, self.sent, self.landed) = (Phase::Idle, None, false);
    }
}

impl Rec {
    fn names(&self, id: Id) -> bool {
        self.entry(id).is_some() || self.waiters.contains(&id)
    }

    fn entry(&self, id: Id) -> Option<Entry> {
        self.holder.filter(|entry| entry.id == id)
    }
}

impl FirstLeaseWorld {
    fn has(&self, sabotage: FirstLeaseSabotage) -> bool {
        self.sabotage == Some(sabotage)
    }

    fn ago(&self, process: usize, age: Age) -> BootTime {
        let elapsed = TICK * u32::from(age) * self.rates[process] / 1_000_000;
        BootTime::new(NOW.boot.since_origin() - elapsed)
    }

    /// The age that no longer changes a decision when it grows.
    fn saturated(&self) -> Age {
        let slowest = self.rates.iter().min().copied().unwrap_or(1_000_000);
        let ticks = contender_wait(FIRST_TTL).as_millis();
        let ticks = ticks.div_ceil((TICK * slowest / 1_000_000).as_millis());
        Age::try_from(ticks).unwrap_or(Age::MAX)
    }

    /// Whether a first lease is over for its holder.
    fn is_over(&self, number: usize, process: &Process) -> bool {
        let boot = self.ago(number, process.sent.unwrap_or_default());
        remaining(FIRST_TTL, ClockReading { boot, wall: NOW.wall }, NOW).is_zero()
    }

    fn send(&self, state: &mut State, by: usize, purpose: Purpose, rec: Rec) {
        state.in_flight.push(PendingWrite { by, purpose, rec, present: true, awaited: true });
    }

    /// The record as a contender sees it, and since when it has seen the holder's entry unchanged.
    fn observe(&self, state: &mut State, number: usize) -> (Rec, Observations) {
        let (mut found, mut observations) = (state.rec.clone(), Observations::default());
        let seen = &mut state.processes[number].seen;
        if let Some((entry, age)) = *seen {
            let renewed = found.entry(entry.id).is_some_and(|found| entry.first && !found.first);
            if renewed && self.has(FirstLeaseSabotage::RenewalIgnored) {
                found.holder = Some(entry);
            }
            let before = Rec { holder: Some(entry), ..found.clone() };
            observations.note(&record(&before), self.ago(number, age));
        }
        let shown = record(&found);
        observations.note(&shown, NOW.boot);
        let since = shown.holders.first().and_then(|lease| observations.since(lease));
        let age = seen.map_or(0, |(_, age)| age);
        let age = if since == Some(NOW.boot) { 0 } else { age };
        *seen = found.holder.map(|entry| (entry, age));
        (found, observations)
    }

    fn poll(&self, state: &mut State, number: usize) {
        let id = state.processes[number].id(number);
        let may_land = |write: &PendingWrite| write.by == number && write.present;
        let may_land = state.in_flight.iter().any(may_land);
        let process = &mut state.processes[number];
        if process.sent.is_some() && !state.rec.names(id) && !may_land {
            // Its entry was removed, or no write has landed.
            if process.landed {
                return process.over(self.rounds[number]);
            }
            process.sent = None;
        }
        let (found, observations) = self.observe(state, number);
        let alive = SessionStatus::Open(LeaseVerdict::AliveUntil(NOW.boot.plus(TTL)));
        let sessions = (0..self.rates.len()).map(|of| (session(of), alive)).collect();
        let evidence = Evidence {
            now: NOW,
            observations: &observations,
            store: self.store_clock.then(|| StoreTime {
                at_least: NOW.wall.plus(TICK * u32::from(state.modified)),
                at: NOW.boot,
                // The worst case: this clock agrees with any age.
                wall: WallTime::from_micros(i64::MAX),
                last_modified: NOW.wall,
                margin: Duration::ZERO,
            }),
            sessions: &sessions,
        };
        let want = Share { session: Some(session(number)), queue: true, ..Share::ALONE };
        let intent = Acquire {
            kind: Kind::Lock,
            want,
            id: holder(id),
            ttl: TTL,
            owner: Owner::default(),
            identity: None,
            payload: None,
            nonce: NONCE,
            above: token(0),
            reserve: 0,
            renews_in: None,
        };
        let (purpose, after) = match acquire(Some(&record(&found)), &evidence, &intent) {
            AcquireDecision::Write { record, .. } => (Purpose::Enter, rec(&record)),
            AcquireDecision::Queue(record) => (Purpose::Queue, rec(&record)),
            AcquireDecision::AlreadyHeld => return self.enter(state, number),
            AcquireDecision::HeldUntil(_) => return,
            other => unreachable!("all sessions are alive: {other:?}"),
        };
        let process = &mut state.processes[number];
        process.sent.get_or_insert(0);
        process.phase = Phase::Writes;
        self.send(state, number, purpose, after);
    }

    /// A contender has found itself to be the holder on record.
    fn enter(&self, state: &mut State, number: usize) {
        let process = &mut state.processes[number];
        let entry = state.rec.entry(process.id(number));
        let first = entry.is_some_and(|entry| entry.first);
        if self.has(FirstLeaseSabotage::CountedFromRead) {
            process.sent = Some(0);
        }
        let trusts_session = self.has(FirstLeaseSabotage::SessionTrusted);
        if first && !trusts_session && self.is_over(number, process) {
            process.phase = Phase::Writes;
            return self.renew(state, number);
        }
        process.phase = Phase::Holds { first: first && !trusts_session, renewing: false };
    }

    fn renew(&self, state: &mut State, number: usize) {
        let (found, id) = (record(&state.rec), holder(state.processes[number].id(number)));
        let own = OwnEntry::on_record(&found, id);
        match renew(&found, own, Renewal::default(), NONCE, NOW.wall) {
            HolderDecision::Write(mut record) => {
                if self.has(FirstLeaseSabotage::FirstTtlKept) {
                    record.holders[0].first_ttl = found.holders[0].first_ttl;
                }
                self.send(state, number, Purpose::Renew, rec(&record));
            }
            HolderDecision::Gone(_) => state.processes[number].phase = Phase::Leaves,
        }
    }

    fn release(&self, state: &mut State, number: usize) {
        let (found, id) = (record(&state.rec), holder(state.processes[number].id(number)));
        let process = &mut state.processes[number];
        match release(&found, OwnEntry::on_record(&found, id), None, NONCE, NOW.wall) {
            HolderDecision::Write(record) => {
                process.phase = Phase::Writes;
                self.send(state, number, Purpose::Release, rec(&record));
            }
            HolderDecision::Gone(_) => process.over(self.rounds[number]),
        }
    }

    fn clear(&self, state: &mut State, number: usize) {
        let id = state.processes[number].id(number);
        if state.rec.names(id) {
            let without = void_entry(&record(&state.rec), holder(id), NONCE, NOW.wall);
            self.written(state, rec(&without));
        }
        state.processes[number].over(self.rounds[number]);
    }

    /// A write of the record lands.
    fn written(&self, state: &mut State, after: Rec) {
        for pending in &mut state.in_flight {
            pending.present = false;
        }
        state.modified = 0;
        let before = std::mem::replace(&mut state.rec, after);
        let rec = &state.rec;
        let enters = rec.holder.filter(|entry| before.entry(entry.id).is_none());
        state.token_repeated |=
            rec.token < before.token || enters.is_some_and(|entry| entry.token <= before.token);
        for (number, process) in state.processes.iter_mut().enumerate() {
            process.landed |= rec.names(process.id(number));
        }
    }

    fn land(&self, state: &mut State, write: usize) {
        let PendingWrite { by, purpose, rec, present, awaited } = state.in_flight.remove(write);
        if present {
            self.written(state, rec);
        }
        if !awaited {
            return;
        }
        let process = &mut state.processes[by];
        process.phase = match (purpose, process.phase) {
            (Purpose::Release, _) if present => return process.over(self.rounds[by]),
            (Purpose::Release, _) => Phase::Leaves,
            (Purpose::Renew, Phase::Holds { first, .. }) => {
                Phase::Holds { first: first && !present, renewing: false }
            }
            (Purpose::Enter | Purpose::Renew, _) if present => {
                Phase::Holds { first: false, renewing: false }
            }
            _ => Phase::Contends,
        };
    }

    fn time_out(&self, state: &mut State, write: usize) {
        state.faults -= 1;
        let pending = &mut state.in_flight[write];
        pending.awaited = false;
        let process = &mut state.processes[pending.by];
        process.phase = match (pending.purpose, process.phase) {
            (Purpose::Release, _) => Phase::Leaves,
            (_, Phase::Holds { first, .. }) => Phase::Holds { first, renewing: false },
            _ => Phase::Contends,
        };
    }

    fn tick(&self, state: &mut State) {
        let most = self.saturated();
        let older = |age: &mut Age| *age = (*age + 1).min(most);
        if self.store_clock {
            older(&mut state.modified);
        }
        for number in 0..state.processes.len() {
            let process = &mut state.processes[number];
            process.sent.iter_mut().for_each(older);
            process.seen.iter_mut().for_each(|(_, age)| older(age));
            let on_first = matches!(process.phase, Phase::Holds { first: true, .. });
            if on_first && self.is_over(number, process) {
                process.phase = Phase::Leaves;
                if self.has(FirstLeaseSabotage::LostEntryKept) {
                    process.over(self.rounds[number]);
                }
                let own = state.in_flight.iter_mut().filter(|write| write.by == number);
                own.for_each(|write| write.awaited = false);
            }
        }
    }

    /// Drops details that no longer matter.
    fn normalise(&self, state: &mut State) {
        state.in_flight.retain(|write| write.awaited || write.present);
        for (number, process) in state.processes.iter_mut().enumerate() {
            let contends = matches!(process.phase, Phase::Contends | Phase::Writes);
            if !contends && !matches!(process.phase, Phase::Holds { first: true, .. }) {
                process.sent = None;
            }
            let done = process.phase == Phase::Idle && process.round == self.rounds[number];
            let waits = !done && process.phase != Phase::Crashed;
            process.seen = process.seen.filter(|(entry, _)| {
                waits && state.rec.entry(entry.id).is_some() && entry.id != process.id(number)
            });
        }
    }

    /// Whether the contenders wait forever, or longer than a first lease, although nobody holds the lock. Only a
    /// dead process with a ticket, or with a renewed entry, may delay them until its session ends.
    fn is_stuck(&self, state: &State) -> bool {
        let phase_of = |id: Id| state.processes[usize::from(id / 8)].phase;
        let dead = |id: &Id| phase_of(*id) == Phase::Crashed;
        let by_session = state.rec.holder.is_some_and(|entry| dead(&entry.id) && !entry.first)
            || state.rec.waiters.iter().any(dead);
        let idle = |process: &Process| matches!(process.phase, Phase::Idle | Phase::Crashed);
        let contends = |process: &Process| process.phase == Phase::Contends;
        let all_wait = state.processes.iter().all(|process| idle(process) || contends(process));
        if by_session || !all_wait || !state.processes.iter().any(contends) {
            return false;
        }
        let mut later = State { in_flight: Vec::new(), ..state.clone() };
        for _ in 0..=self.saturated() {
            for number in 0..later.processes.len() {
                // Enough steps to join the queue, and to enter.
                for _ in 0..3 {
                    if later.processes[number].phase == Phase::Contends {
                        self.poll(&mut later, number);
                    }
                    while !later.in_flight.is_empty() {
                        self.land(&mut later, 0);
                    }
                    if matches!(later.processes[number].phase, Phase::Holds { .. }) {
                        return false;
                    }
                }
            }
            self.tick(&mut later);
        }
        later.processes.iter().any(contends)
    }
}

impl Model for FirstLeaseWorld {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let process = |number| {
            let holds = Phase::Holds { first: false, renewing: false };
            let phase = if number == 0 { holds } else { Phase::Idle };
            Process { phase, round: 0, sent: None, landed: number == 0, seen: None }
        };
        let entry = Entry { id: 0, token: 1, renewals: 0, first: false };
        vec![State {
            rec: Rec { token: 1, holder: Some(entry), waiters: Vec::new() },
            processes: (0..self.rates.len()).map(process).collect(),
            in_flight: Vec::new(),
            modified: 0,
            faults: self.faults,
            crashes: self.crashes,
            token_repeated: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (number, process) in state.processes.iter().enumerate() {
            match process.phase {
                Phase::Idle if process.round < self.rounds[number] => {
                    steps.push(Step::Begin(number));
                }
                Phase::Contends => steps.push(Step::Poll(number)),
                Phase::Holds { first, renewing: false } => {
                    steps.push(Step::Release(number));
                    steps.extend(first.then_some(Step::Renew(number)));
                }
                Phase::Leaves => steps.push(Step::Clear(number)),
                Phase::Idle | Phase::Writes | Phase::Holds { .. } | Phase::Crashed => {}
            }
            if state.crashes > 0 && !matches!(process.phase, Phase::Idle | Phase::Crashed) {
                steps.push(Step::Crash(number));
            }
        }
        for (number, write) in state.in_flight.iter().enumerate() {
            steps.push(Step::Land(number));
            if write.awaited && state.faults > 0 {
                steps.push(Step::TimeOut(number));
            }
        }
        steps.push(Step::Tick);
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Begin(number) => state.processes[number].phase = Phase::Contends,
            Step::Poll(number) => self.poll(&mut state, number),
            Step::Renew(number) => {
                state.processes[number].phase = Phase::Holds { first: true, renewing: true };
                self.renew(&mut state, number);
            }
            Step::Release(number) => self.release(&mut state, number),
            Step::Clear(number) => self.clear(&mut state, number),
            Step::Crash(number) => {
                state.crashes -= 1;
                state.processes[number].phase = Phase::Crashed;
                let own = state.in_flight.iter_mut().filter(|write| write.by == number);
                own.for_each(|write| write.awaited = false);
            }
            Step::Land(write) => self.land(&mut state, write),
            Step::TimeOut(write) => self.time_out(&mut state, write),
            Step::Tick => self.tick(&mut state),
        }
        self.normalise(&mut state);
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a holder on a first lease is alone", |_, state: &State| {
                let holds = |process: &&Process| matches!(process.phase, Phase::Holds { .. });
                state.processes.iter().filter(holds).count() <= 1
            }),
            Property::always("tokens rise through first leases", |_, state: &State| {
                !state.token_repeated
            }),
            Property::always(
                "an unused entry is gone after a first lease",
                |world: &Self, state| !world.is_stuck(state),
            ),
            Property::sometimes("a first lease is taken over", |_, state: &State| {
                let first = state.rec.holder.is_some_and(|entry| entry.first);
                let enters = |write: &PendingWrite| write.purpose == Purpose::Enter;
                first && state.in_flight.iter().any(|write| write.present && enters(write))
            }),
            Property::sometimes("a waiter renews before it enters", |_, state: &State| {
                state.in_flight.iter().any(|write| {
                    write.purpose == Purpose::Renew
                        && state.processes[write.by].phase == Phase::Writes
                })
            }),
            Property::sometimes("a lost entry was renewed", |_, state: &State| {
                state.processes.iter().enumerate().any(|(number, process)| {
                    let entry = state.rec.entry(process.id(number));
                    process.phase == Phase::Leaves && entry.is_some_and(|entry| entry.renewals > 0)
                })
            }),
        ]
    }
}

fn holder(id: Id) -> HolderId {
    HolderId::from_random(u128::from(id) + 1)
}

fn session(process: usize) -> HolderId {
    HolderId::from_random(process as u128 + 1_000)
}

fn token(value: u8) -> FencingToken {
    FencingToken::new(u64::from(value)).expect("the model's numbers are small")
}

/// Converts a record for the protocol.
fn record(rec: &Rec) -> Record {
    static TEMPLATE: OnceLock<Record> = OnceLock::new();
    let template = TEMPLATE.get_or_init(|| {
        let share = r#""mode":"exclusive","permits":1,"ttl_ms":30000,"owner":{"label":"","host":""}"#;
        let (id, session, at) = (holder(0), session(0), "2026-11-21T03:10:02Z");
        let lease = format!(
            r#"{{"id":"{id}","token":1,"session":"{session}","renewals":0,"acquired_at":"{at}","renewed_at":"{at}","expires_at":"{at}",{share}}}"#
        );
        let ticket = format!(r#"{{"id":"{session}","session":"{session}","since":"{at}",{share}}}"#);
        let text = format!(
            r#"{{"format":1,"kind":"lock","token":1,"nonce":"{NONCE}","holders":[{lease}],"limit":1,"payload":null,"waiters":[{ticket}],"history":[{{"id":"{id}","token":1,"from":"{at}","to":"{at}","ended":"released","owner":{{"label":"","host":""}}}}]}}"#
        );
        Record::decode(text.as_bytes()).expect("is a record")
    });
    let mut record = template.clone();
    let (lease, ticket) = (record.holders.remove(0), record.waiters.remove(0));
    record.token = token(rec.token);
    record.holders = Vec::from_iter(rec.holder.map(|entry| {
        let mut lease = lease;
        (lease.id, lease.token) = (holder(entry.id), token(entry.token));
        lease.session = Some(session(usize::from(entry.id / 8)));
        lease.renewals = u64::from(entry.renewals);
        lease.first_ttl = entry.first.then_some(FIRST_TTL);
        lease
    }));
    let waiters = rec.waiters.iter().map(|id| {
        let mut ticket = ticket.clone();
        (ticket.id, ticket.session) = (holder(*id), session(usize::from(id / 8)));
        (ticket.since, ticket.first_lease) = (NOW.wall, true);
        ticket
    });
    record.waiters = waiters.collect();
    record
}

/// Converts a record of the protocol.
fn rec(record: &Record) -> Rec {
    let small = |number: u64| u8::try_from(number).expect("the model's numbers are small");
    let id_of = |id: HolderId| {
        (0..64).find(|number| holder(*number) == id).expect("the model has few acquisitions")
    };
    Rec {
        token: small(record.token.get()),
        holder: record.holders.first().map(|lease| {
            assert!(lease.first_ttl.is_none_or(|ttl| ttl == FIRST_TTL), "{lease:?}");
            Entry {
                id: id_of(lease.id),
                token: small(lease.token.get()),
                renewals: small(lease.renewals),
                first: lease.first_ttl.is_some(),
            }
        }),
        waiters: record.waiters.iter().map(|ticket| id_of(ticket.id)).collect(),
    }
}
