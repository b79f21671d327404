//! Calls the shipped decisions in terms of this world. This module decides nothing.

use std::sync::OnceLock;
use std::time::Duration;

use leaselock::clock::{BootTime, ClockReading, WallTime};
use leaselock::protocol::expiry::{Evidence, Observations, Sessions, contender_wait};
use leaselock::protocol::lock::{self, Acquire, AcquireDecision, void_entry};
use leaselock::protocol::queue::Share;
use leaselock::protocol::quorum;
use leaselock::record::Nonce;
use leaselock::record::{Kind, Record};
use leaselock::{FencingToken, HolderId, Owner};

use super::state::{Entry, Member, PendingWrite, Rec, Token};
use super::{QuorumSabotage, QuorumWorld};
use crate::config::TTL;

/// The current reading of every clock.
const NOW: ClockReading = ClockReading {
    boot: BootTime::new(Duration::from_secs(100_000)),
    wall: WallTime::from_micros(0),
};
/// The library uses a new nonce for each write. This world distinguishes versions in another way.
const NONCE: Nonce = Nonce::from_random(0);

impl Member {
    /// Calls [`lock::acquire`] for a new acquisition of a contender.
    pub(super) fn acquire(&self, contender: usize, above: Token) -> AcquireDecision {
        self.ask(false, |found, evidence| lock::acquire(found, evidence, &intent(contender, above)))
    }

    /// Calls [`quorum::join`].
    pub(super) fn join(&self, contender: usize, with: Token) -> AcquireDecision {
        self.ask(false, |found, evidence| {
            quorum::join(found, evidence, &intent(contender, 0), token(with))
        })
    }

    /// Runs a decision on the current record. The entry's lease has expired if it is orphaned, or
    /// if `all` leases have.
    fn ask(
        &self,
        all: bool,
        decide: impl FnOnce(Option<&Record>, &Evidence<'_>) -> AcquireDecision,
    ) -> AcquireDecision {
        let found = self.rec.map(record);
        let mut observations = Observations::default();
        let has_ended = self.rec.and_then(|rec| rec.entry).is_some_and(|entry| entry.orphaned);
        if let Some(found) = found.as_ref().filter(|_| has_ended || all) {
            let seen = NOW.boot.since_origin() - contender_wait(TTL);
            observations.note(found, BootTime::new(seen));
        }
        let evidence = Evidence {
            now: NOW,
            observations: &observations,
            store: None,
            sessions: &Sessions::NONE,
        };
        decide(found.as_ref(), &evidence)
    }

    /// The record after a write lands. The decision is repeated, because the version is still the
    /// same. An expired lease stays expired.
    pub(super) fn landed(&self, world: &QuorumWorld, pending: &PendingWrite) -> Rec {
        let PendingWrite { by, token: with, joins, .. } = *pending;
        let contender = usize::from(by);
        let removes_holder = world.has(QuorumSabotage::RepairRemovesHolder);
        let issues = world.has(QuorumSabotage::RepairIssuesToken);
        let decision = match joins {
            true if issues => self.acquire(contender, 0),
            true => self.ask(removes_holder, |found, evidence| {
                quorum::join(found, evidence, &intent(contender, 0), token(with))
            }),
            false => self.acquire(contender, with - 1),
        };
        let AcquireDecision::Write { record, .. } = decision else {
            unreachable!("the same decision allowed the write")
        };
        let lease = record.holders.first().expect("it enters");
        let issued = small(lease.token.get());
        let counts_issued = world.has(QuorumSabotage::IssuedTokenCounts) && !joins;
        let token = if counts_issued { with } else { issued };
        let entry = Entry { of: by, orphaned: false, token };
        let entry = if pending.orphaned { Entry::ORPHANED } else { entry };
        let mut rec = Rec { token: small(record.token.get()), entry: Some(entry) };
        if world.has(QuorumSabotage::RepairLowersCounter) && joins {
            rec.token = with;
        }
        rec
    }

    /// Calls [`void_entry`].
    pub(super) fn with_orphans_voided(&self) -> Rec {
        let Some(rec) = self.rec else {
            // Without a record, the process creates an empty one.
            return Rec { token: 0, entry: None };
        };
        let written = void_entry(&record(rec), on_its_way(0), NONCE, NOW.wall);
        Rec { token: small(written.token.get()), entry: rec.entry }
    }
}

/// Converts a record for the protocol.
fn record(rec: Rec) -> Record {
    static TEMPLATE: OnceLock<Record> = OnceLock::new();
    let template = TEMPLATE.get_or_init(|| {
        let nothing = Member { rec: None, up: true, votes: Vec::new(), in_flight: Vec::new() };
        match nothing.acquire(0, 0) {
            AcquireDecision::Write { record, .. } => *record,
            other => unreachable!("an absent record is free: {other:?}"),
        }
    });
    let mut record = template.clone();
    record.token = token(rec.token);
    match rec.entry {
        Some(entry) => {
            record.holders[0].id = on_record(entry.of);
            record.holders[0].token = token(entry.token);
        }
        None => record.holders.clear(),
    }
    record
}

fn intent(contender: usize, above: Token) -> Acquire {
    Acquire {
        kind: Kind::Lock,
        want: Share::ALONE,
        id: on_its_way(small(contender)),
        ttl: TTL,
        owner: Owner::default(),
        identity: None,
        payload: None,
        nonce: NONCE,
        above: token(above),
        reserve: 0,
        renews_in: None,
    }
}

/// Id of an entry on record. Each new acquisition has another id.
fn on_record(of: u8) -> HolderId {
    HolderId::from_random(2 * u128::from(of) + 1)
}

fn on_its_way(of: u8) -> HolderId {
    HolderId::from_random(2 * u128::from(of) + 2)
}

pub(super) fn token(value: Token) -> FencingToken {
    FencingToken::new(u64::from(value)).expect("the model's numbers are small")
}

pub(super) fn small(number: impl TryInto<u8>) -> u8 {
    number.try_into().ok().expect("the model's numbers are small")
}
