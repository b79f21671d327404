//! Breaks: an operator marks an entry, whose holder works on until it has stopped or its time is over.
//!
//! The holder has the slowest clock, and the contender the fastest. Sessions never end here. The operator may
//! pause for any time between its two writes. The shipped functions of `leaselock::protocol` make all decisions.

use std::time::Duration;

use leaselock::clock::{BootTime, ClockReading, WallTime};
use leaselock::protocol::expiry::{Evidence, LeaseVerdict, Observations, SessionStatus, remaining};
use leaselock::protocol::lock::{
    Acquire, AcquireDecision, HolderDecision, OwnEntry, Renewal, acquire, break_lease, release,
    renew,
};
use leaselock::protocol::queue::Share;
use leaselock::protocol::session::tell;
use leaselock::record::{BreakMark, Ended, Kind, Nonce, Record};
use leaselock::{FencingToken, HolderId, Owner};
use stateright::{Model, Property};

use crate::config::{FAST, SLOW};

/// One bounded world. At first, the holder has the lock.
#[derive(Clone, Debug)]
pub(crate) struct BreakWorld {
    pub(crate) under_session: bool,
    pub(crate) sabotage: Option<BreakSabotage>,
}

/// A mistake that is easy to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BreakSabotage {
    /// The break removes the entry.
    FreedAtOnce,
    /// The operator marks the entry before it tells the session.
    MarkedFirst,
    /// Renewals of the session move the deadline of a broken entry.
    DeadlineMoved,
}

/// Two ticks show a missing margin, as in [`first_lease`](crate::first_lease).
const TICK: Duration = Duration::from_millis(1425);
const TTL: Duration = Duration::from_secs(3);
/// The age in ticks at which every lease is over.
const OLD: u8 = 3;
const NOW: ClockReading = ClockReading {
    boot: BootTime::new(Duration::from_secs(100_000)),
    wall: WallTime::from_micros(1_795_000_000_000_000),
};
const NONCE: Nonce = Nonce::from_random(0);
/// Places in [`State::records`], and numbers of acquisitions.
const LOCK: usize = 0;
const SESSION: usize = 1;
const CONTENDER: usize = 2;

/// State of the world. Times are ages in ticks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    records: [Vec<u8>; 2],
    /// Since the last renewal that counts. `None` once the holder has stopped.
    works: Option<u8>,
    knows: bool,
    renewals_left: u8,
    /// A renewal on its way, and its age. Its record is `None` once it has landed.
    renewal: Option<(Option<Vec<u8>>, u8)>,
    told: bool,
    marked: bool,
    /// The count of renewals that the contender saw, and since when.
    seen: Option<(u64, u8)>,
}

/// One step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Renew,
    Land,
    Acknowledge,
    Release,
    Tell,
    Mark,
    Poll,
    Tick,
}

impl State {
    fn read(&self, place: usize) -> Record {
        Record::decode_of([Kind::Lock, Kind::Session][place], &self.records[place])
            .expect("is a record")
    }

    fn has_entered(&self) -> bool {
        self.read(LOCK).lease(id(CONTENDER)).is_some()
    }
}

impl BreakWorld {
    fn has(&self, sabotage: BreakSabotage) -> bool {
        self.sabotage == Some(sabotage)
    }

    fn renewed(&self) -> usize {
        if self.under_session { SESSION } else { LOCK }
    }

    fn write(&self, state: &mut State, place: usize, record: &Record) {
        state.records[place] = record.encode().expect("is small");
        state.renewal.take_if(|(record, _)| place == self.renewed() && record.is_some());
    }

    fn renew(&self, state: &mut State) {
        let found = state.read(self.renewed());
        state.knows |= found.break_of(id(LOCK)).is_some();
        let own = OwnEntry::on_record(&found, id(self.renewed()));
        if let HolderDecision::Write(record) =
            renew(&found, own, Renewal::default(), NONCE, NOW.wall)
        {
            state.renewal = Some((record.encode().ok(), 0));
        }
    }

    fn poll(&self, state: &mut State) {
        let (found, mut observations) = (state.read(LOCK), Observations::default());
        let renewals = found.holders.first().map_or(0, |lease| lease.renewals);
        let seen = state.seen.filter(|seen| seen.0 == renewals).unwrap_or((renewals, 0));
        state.seen = Some(seen);
        observations.note(&found, ago(seen.1, FAST));
        if let Some(record) = enter(Some(&found), &observations, Kind::Lock, CONTENDER, None) {
            self.write(state, LOCK, &record);
        }
    }

    fn after(&self, state: &State, steps: &[Step]) -> State {
        steps
            .iter()
            .fold(state.clone(), |state, step| self.next_state(&state, *step).unwrap_or(state))
    }
}

impl Model for BreakWorld {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let held = |kind, number, session| {
            let record = enter(None, &Observations::default(), kind, number, session);
            record.expect("is free").encode().expect("is small")
        };
        let session = self.under_session.then(|| id(SESSION));
        vec![State {
            records: [held(Kind::Lock, LOCK, session), held(Kind::Session, SESSION, None)],
            works: Some(0),
            knows: false,
            renewals_left: 2,
            renewal: None,
            told: !self.under_session,
            marked: false,
            seen: None,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        use Step::{Acknowledge, Land, Mark, Poll, Release, Renew, Tell, Tick};
        if !state.has_entered() {
            steps.extend([Renew, Land, Acknowledge, Release, Tell, Mark, Poll, Tick]);
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        let marks = [BreakMark { id: id(LOCK), by: None, reason: None }];
        match step {
            Step::Renew if state.renewal.is_none() && state.works.is_some() => {
                state.renewals_left = state.renewals_left.checked_sub(1)?;
                self.renew(&mut state);
            }
            Step::Land => state.records[self.renewed()] = state.renewal.as_mut()?.0.take()?,
            Step::Acknowledge => {
                let (_, age) = state.renewal.take_if(|(record, _)| record.is_none())?;
                if !state.knows || self.has(BreakSabotage::DeadlineMoved) {
                    state.works = state.works.and(Some(age));
                }
            }
            Step::Release => {
                state.works.take()?;
                let found = state.read(LOCK);
                let own = OwnEntry::on_record(&found, id(LOCK));
                if let HolderDecision::Write(record) = release(&found, own, None, NONCE, NOW.wall) {
                    self.write(&mut state, LOCK, &record);
                }
            }
            Step::Tell if !state.told => {
                state.told = true;
                self.write(&mut state, SESSION, &tell(&before.read(SESSION), &marks, NONCE)?);
            }
            Step::Mark if !state.marked && (state.told || self.has(BreakSabotage::MarkedFirst)) => {
                let (found, at_once) = (state.read(LOCK), self.has(BreakSabotage::FreedAtOnce));
                found.lease(id(LOCK))?;
                state.marked = true;
                self.write(
                    &mut state,
                    LOCK,
                    &break_lease(&found, &marks, |_| at_once, NONCE, NOW.wall),
                );
            }
            Step::Poll => self.poll(&mut state),
            Step::Tick => {
                let (renewal, seen) = (state.renewal.as_mut(), state.seen.as_mut());
                let ages =
                    [state.works.as_mut(), renewal.map(|it| &mut it.1), seen.map(|it| &mut it.1)];
                ages.into_iter().flatten().for_each(|age| *age = OLD.min(*age + 1));
                state.works.take_if(|age| {
                    remaining(TTL, ClockReading { boot: ago(*age, SLOW), ..NOW }, NOW).is_zero()
                });
            }
            Step::Renew | Step::Tell | Step::Mark => {}
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        use Step::{Poll, Tick};
        vec![
            Property::always("nobody enters beside a broken holder", |_, state: &State| {
                state.works.is_none() || !state.has_entered()
            }),
            Property::always(
                "a marked entry ends in time, as broken",
                |world: &Self, state: &State| {
                    let later = || world.after(state, &[Poll, Tick, Tick, Tick, Poll]).read(LOCK);
                    !state.marked
                        || later()
                            .tenure(id(LOCK))
                            .is_some_and(|tenure| tenure.ended == Ended::Broken)
                },
            ),
            Property::sometimes("a broken holder works on", |_, state: &State| {
                state.marked && state.knows && state.works.is_some()
            }),
        ]
    }
}

fn id(number: usize) -> HolderId {
    HolderId::from_random(number as u128 + 1)
}

fn ago(age: u8, rate: u32) -> BootTime {
    BootTime::new(NOW.boot.since_origin() - TICK * u32::from(age) * rate / 1_000_000)
}

/// The record with the acquisition `number` as its holder, if that may enter.
fn enter(
    found: Option<&Record>,
    observations: &Observations,
    kind: Kind,
    number: usize,
    session: Option<HolderId>,
) -> Option<Box<Record>> {
    let alive = SessionStatus::Open(LeaseVerdict::AliveUntil(NOW.boot.plus(TTL)));
    let sessions = &[(id(SESSION), alive)].into_iter().collect();
    let evidence = Evidence { now: NOW, observations, store: None, sessions };
    let intent = Acquire {
        kind,
        want: Share { session, ..Share::ALONE },
        id: id(number),
        ttl: TTL,
        owner: Owner::default(),
        identity: None,
        payload: None,
        nonce: NONCE,
        above: FencingToken::new(1)?,
        reserve: 0,
        renews_in: None,
    };
    match acquire(found, &evidence, &intent) {
        AcquireDecision::Write { record, .. } => Some(record),
        _ => None,
    }
}
