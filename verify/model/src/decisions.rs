//! Calls the shipped decisions in terms of the model. This module decides nothing.
//!
//! All clocks show the same reading now. Only the ages of events differ.

use std::sync::OnceLock;
use std::time::Duration;

use leaselock::clock::{BootTime, ClockReading, WallTime};
use leaselock::protocol::expiry::{
    Evidence, Observations, Rule, Sessions, StoreTime, contender_wait, remaining,
};
use leaselock::protocol::handoff::{HandoffBatch, HandoffDecision};
use leaselock::protocol::lock::{
    self, Acquire, AcquireDecision, Gone, HolderDecision, OwnEntry, Renewal,
};
use leaselock::protocol::once::{self, Finish};
use leaselock::protocol::queue::Share;
use leaselock::record::Nonce;
use leaselock::record::{BreakMark, Kind, Record};
use leaselock::{FencingToken, HolderId, Owner, Payload};

use crate::config::{Config, Sabotage, TTL};
use crate::state::{
    Age, Entry, Holding, Id, Ids, ObservedRecord, Rec, RecordCache, SeenEntry, Token,
};

/// The current reading of every clock.
const NOW: BootTime = BootTime::new(Duration::from_secs(100_000));
const WALL: WallTime = WallTime::from_micros(1_795_000_000_000_000);
/// Largest error of the time stamps of a store with whole seconds and several front ends. It is the
/// library's `RESOLUTION + TOLERANCE`.
const STORE_MARGIN: Duration = Duration::from_secs(3);

/// The longest wait of any rule.
pub(crate) fn longest_wait() -> Duration {
    contender_wait(TTL) + STORE_MARGIN
}

/// Next action of a contender.
pub(crate) enum Decision {
    Write {
        rec: Rec,
        /// The rule that allows it to remove another holder.
        takeover: Option<Rule>,
    },
    AlreadyHeld,
    /// The work is done, and this run's result is on record.
    Done(Id),
    Wait,
}

/// What a contender knows.
pub(crate) struct Known<'a> {
    pub(crate) observed: &'a ObservedRecord,
    pub(crate) cache: &'a RecordCache,
    /// Holders that have certainly crashed.
    pub(crate) crashed: Ids,
}

/// Calls [`lock::acquire`].
pub(crate) fn acquire(
    config: &Config,
    process: usize,
    id: Id,
    Known { observed, cache, crashed }: &Known<'_>,
    start: Token,
    nonce: crate::state::Nonce,
) -> Decision {
    let mut now = ClockReading { boot: NOW, wall: WALL };
    if config.has(Sabotage::NoContenderMargin) {
        now.boot = now.boot.plus(contender_wait(TTL) - TTL);
    }
    let mut observations = match cache.seen {
        Some(seen) if config.rules.observation => observations(config, process, seen),
        _ => Observations::default(),
    };
    if let Some(entry) = observed.found.and_then(|found| found.entry) {
        observations.note_crashes(&containing(entry), |_| crashed.has(entry.id));
    }
    let store = (config.rules.store_clock && observed.stamped)
        .then(|| store_time(config, process, observed));
    let sessions = &Sessions::NONE;
    let evidence = Evidence { now, observations: &observations, store, sessions };
    let above = match observed.found {
        Some(_) => cache.highest,
        None if config.has(Sabotage::TokenReset) => cache.highest,
        None => cache.highest.max(start),
    };
    let intent = Acquire {
        kind: if config.once.is_some() { Kind::Once } else { Kind::Lock },
        want: Share::ALONE,
        id: holder(id),
        ttl: TTL,
        owner: Owner::default(),
        identity: None,
        payload: None,
        nonce: Nonce::from_random(u128::from(nonce)),
        above: token(above),
        reserve: config
            .local_handoff
            .map_or(0, |reservation| u64::from(reservation.reserved_by_acquisition)),
        renews_in: None,
    };
    let mut found = observed.found.map(record);
    if let Some(found) = &mut found {
        found.kind = intent.kind;
        found.done = found.done.take().filter(|_| !config.has(Sabotage::ResultIgnored));
        if let Some(done) = &mut found.done {
            done.retention = config.once.and_then(|once| once.retention);
        }
    }
    match lock::acquire(found.as_ref(), &evidence, &intent) {
        AcquireDecision::Write { record, takeover } => {
            Decision::Write { rec: rec(&record, nonce, &[id]), takeover }
        }
        AcquireDecision::AlreadyHeld => Decision::AlreadyHeld,
        AcquireDecision::Done => {
            Decision::Done(observed.found.and_then(|rec| rec.done).expect("a result is there"))
        }
        AcquireDecision::HeldUntil(_) => Decision::Wait,
        other => unreachable!("these worlds have no queues and sessions: {other:?}"),
    }
}

/// The worst time stamps of a store. The record seems older than it is by almost the whole margin.
fn store_time(config: &Config, process: usize, observed: &ObservedRecord) -> StoreTime {
    let exaggerated = STORE_MARGIN - Duration::from_micros(1);
    let done = observed.found.is_some_and(|rec| rec.done.is_some());
    let trusted = config.has(Sabotage::NoStoreClockMargin)
        || (done && config.has(Sabotage::NoRetentionMargin));
    let margin = if trusted { Duration::ZERO } else { STORE_MARGIN };
    StoreTime {
        at_least: WALL.plus(config.tick * u32::from(observed.stamp) + exaggerated),
        at: ago(config, process, observed.age),
        // The worst case: this clock agrees with any age.
        wall: WallTime::from_micros(i64::MAX),
        last_modified: WALL,
        margin,
    }
}

fn ago(config: &Config, process: usize, age: Age) -> BootTime {
    BootTime::new(NOW.since_origin() - config.elapsed(process, age))
}

fn observations(config: &Config, process: usize, seen: SeenEntry) -> Observations {
    let mut observations = Observations::default();
    observations.note(&containing(seen.entry), ago(config, process, seen.age));
    observations
}

/// Calls [`Observations::note`] after a read of `found`.
pub(crate) fn note(
    config: &Config,
    process: usize,
    seen: Option<SeenEntry>,
    found: Rec,
) -> Option<SeenEntry> {
    let entry = found.entry?;
    let Some(seen) = seen else { return Some(SeenEntry { entry, age: 0 }) };
    if config.has(Sabotage::TimerNotReset) && seen.entry.id == entry.id {
        return Some(SeenEntry { entry, age: seen.age });
    }
    let mut observations = observations(config, process, seen);
    let found = record(found);
    observations.note(&found, NOW);
    let since = observations.since(&found.holders[0]);
    let age = if since == Some(ago(config, process, seen.age)) { seen.age } else { 0 };
    Some(SeenEntry { entry, age })
}

/// Calls [`remaining`] for a lease whose write was decided at this age.
pub(crate) fn is_alive(config: &Config, process: usize, age: Age) -> bool {
    let mut sent = ago(config, process, age);
    if config.has(Sabotage::NoHolderMargin) {
        sent = sent.plus(TTL / 10).min(NOW);
    }
    let moment = |boot| ClockReading { boot, wall: WALL };
    !remaining(TTL, moment(sent), moment(NOW)).is_zero()
}

/// State of the holder's entry in the record that it reads.
pub(crate) enum HolderOutcome {
    Write(Rec),
    Gone,
    /// Its result is on record.
    Finished,
    /// It takes its own renewals for another process's.
    Cloned,
}

/// Calls [`lock::renew`] and reserves `reserve` tokens.
pub(crate) fn renew(holding: &Holding, reserve: u8, nonce: crate::state::Nonce) -> HolderOutcome {
    let own = own(holding);
    let nonce_of = Nonce::from_random(u128::from(nonce));
    let with = Renewal { reserve: u64::from(reserve), ..Renewal::default() };
    outcome(lock::renew(&record(holding.rec), own, with, nonce_of, WALL), nonce, holding.id)
}

/// Next action of a process whose holder is done while other tasks wait.
pub(crate) enum NextHandoff {
    /// The lease is handed on with this token.
    To(Token),
    /// The process must reserve more tokens first.
    Reserve,
}

/// Calls [`HandoffBatch::next`] at the beginning of a batch. The process may release the lease at
/// any time instead.
pub(crate) fn next_handoff(holding: &Holding) -> NextHandoff {
    let (first, reserved) = (token(holding.token), token(holding.reserved));
    let mut batch = HandoffBatch::new(first, reserved, false, NOW, Duration::ZERO);
    match batch.next(NOW) {
        HandoffDecision::HandOff(token) => NextHandoff::To(small(token.get())),
        HandoffDecision::Reserve(_) => NextHandoff::Reserve,
        HandoffDecision::Release => unreachable!("the batch has just begun"),
    }
}

/// Calls [`lock::release`].
pub(crate) fn release(holding: &Holding, nonce: crate::state::Nonce) -> HolderOutcome {
    let own = own(holding);
    let nonce_of = Nonce::from_random(u128::from(nonce));
    outcome(lock::release(&record(holding.rec), own, None, nonce_of, WALL), nonce, holding.id)
}

/// Calls [`once::finish`]. `recorded` tells whether the history contains the result of this run.
pub(crate) fn finish(
    config: &Config,
    holding: &Holding,
    recorded: bool,
    nonce: crate::state::Nonce,
) -> HolderOutcome {
    let mut own = own(holding);
    if let Some(entry) = holding.rec.entry
        && config.has(Sabotage::ResultOfAnotherRun)
    {
        own.id = holder(entry.id);
        own.renewals = u64::from(entry.renewals);
    }
    let mut record = record(holding.rec);
    if recorded {
        record.history.clone_from(&finished().history);
        let mut tenure = (*record.history[0]).clone();
        tenure.id = holder(holding.id);
        record.history[0] = tenure.into();
    }
    let retention = config.once.and_then(|once| once.retention);
    let finish = Finish { result: result(holding.id), retention };
    let nonce_of = Nonce::from_random(u128::from(nonce));
    outcome(once::finish(&record, own, &finish, nonce_of, WALL), nonce, holding.id)
}

/// The result of a run: its id.
fn result(id: Id) -> Payload {
    Payload::from_json_str(&id.to_string()).expect("a number is JSON")
}

fn own(holding: &Holding) -> OwnEntry {
    OwnEntry {
        id: holder(holding.id),
        renewals: u64::from(holding.renewals),
        unresolved: holding.unresolved,
    }
}

fn outcome(decision: HolderDecision, nonce: crate::state::Nonce, id: Id) -> HolderOutcome {
    match decision {
        HolderDecision::Write(record) => HolderOutcome::Write(rec(&record, nonce, &[id])),
        HolderDecision::Gone(Gone::Cloned) => HolderOutcome::Cloned,
        HolderDecision::Gone(Gone::Finished) => HolderOutcome::Finished,
        HolderDecision::Gone(_) => HolderOutcome::Gone,
    }
}

/// Calls [`lock::void_entry`].
pub(crate) fn void_entry(found: Rec, id: Id, nonce: crate::state::Nonce) -> Rec {
    let nonce_of = Nonce::from_random(u128::from(nonce));
    let others = found.entry.map(|entry| entry.id);
    let shut = lock::void_entry(&record(found), holder(id), nonce_of, WALL);
    rec(&shut, nonce, others.as_slice())
}

/// Calls [`lock::break_lease`] for a break that frees the lock at once.
pub(crate) fn break_lease(found: Rec, nonce: crate::state::Nonce) -> Rec {
    let nonce_of = Nonce::from_random(u128::from(nonce));
    let found = record(found);
    let marks =
        found.holders.iter().map(|lease| BreakMark { id: lease.id, by: None, reason: None });
    rec(&lock::break_lease(&found, &Vec::from_iter(marks), |_| true, nonce_of, WALL), nonce, &[])
}

/// Calls [`lock::expire`] for the holder.
pub(crate) fn expire(found: Rec, nonce: crate::state::Nonce) -> Rec {
    let (found, nonce_of) = (record(found), Nonce::from_random(u128::from(nonce)));
    rec(&lock::expire(&found, found.holders[0].id, nonce_of, WALL), nonce, &[])
}

/// Converts a record for the protocol.
fn record(rec: Rec) -> Record {
    let mut record = match rec.entry {
        Some(entry) => containing(entry),
        None => Record::free(token(rec.token), Nonce::from_random(0)),
    };
    record.done = rec.done.map(|id| {
        let mut done = finished().done.clone().expect("a run has finished");
        done.result = result(id);
        done
    });
    record.token = token(rec.token);
    record.nonce = Nonce::from_random(u128::from(rec.nonce));
    record
}

/// A record with this entry, made by the protocol itself.
fn containing(entry: Entry) -> Record {
    static TEMPLATE: OnceLock<Record> = OnceLock::new();
    let template = TEMPLATE.get_or_init(|| {
        let observations = Observations::default();
        let now = ClockReading { boot: NOW, wall: WALL };
        let (store, sessions) = (None, &Sessions::NONE);
        let evidence = Evidence { now, observations: &observations, store, sessions };
        let intent = Acquire {
            kind: Kind::Lock,
            want: Share::ALONE,
            id: holder(0),
            ttl: TTL,
            owner: Owner::default(),
            identity: None,
            payload: None,
            nonce: Nonce::from_random(0),
            above: token(0),
            reserve: 0,
            renews_in: None,
        };
        match lock::acquire(None, &evidence, &intent) {
            AcquireDecision::Write { record, .. } => *record,
            other => unreachable!("an absent record is free: {other:?}"),
        }
    });
    let mut record = template.clone();
    record.holders[0].id = holder(entry.id);
    record.holders[0].token = token(entry.token);
    record.holders[0].renewals = u64::from(entry.renewals);
    record
}

/// A record with a result, made by the protocol itself.
fn finished() -> &'static Record {
    static TEMPLATE: OnceLock<Record> = OnceLock::new();
    TEMPLATE.get_or_init(|| {
        let running = containing(Entry { id: 0, token: 1, renewals: 0 });
        let own = OwnEntry { id: holder(0), renewals: 0, unresolved: false };
        let finish = Finish { result: result(0), retention: None };
        match once::finish(&running, own, &finish, Nonce::from_random(0), WALL) {
            HolderDecision::Write(record) => *record,
            HolderDecision::Gone(gone) => unreachable!("it holds the record: {gone:?}"),
        }
    })
}

/// Converts a record of the protocol. Its entry has one of `ids`.
fn rec(record: &Record, nonce: crate::state::Nonce, ids: &[Id]) -> Rec {
    let entry = record.holders.first().map(|lease| Entry {
        id: *ids
            .iter()
            .find(|id| holder(**id) == lease.id)
            .expect("only these processes are on record"),
        token: small(lease.token.get()),
        renewals: small(lease.renewals),
    });
    let done = record.done.as_ref();
    let done = done.map(|done| done.result.deserialize().expect("a result contains its run's id"));
    assert_eq!(record.nonce, Nonce::from_random(u128::from(nonce)), "every write has its nonce");
    Rec { token: small(record.token.get()), nonce, serial: nonce, entry, done }
}

fn small(number: u64) -> u8 {
    u8::try_from(number).expect("the model's numbers are small")
}

fn holder(id: Id) -> HolderId {
    HolderId::from_random(u128::from(id) + 1)
}

fn token(value: Token) -> FencingToken {
    FencingToken::new(u64::from(value)).expect("the model's numbers are small")
}
