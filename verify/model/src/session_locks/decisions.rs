//! Calls the shipped decisions in terms of this world. This module decides nothing.
//!
//! All clocks show the same reading now. Only the ages of events differ.

use std::sync::OnceLock;
use std::time::Duration;

use leaselock::clock::{BootTime, ClockReading, WallTime};
use leaselock::protocol::expiry::{
    Evidence, LeaseVerdict, Observations, SessionStatus, Sessions, contender_wait, remaining,
};
use leaselock::protocol::lock::{
    self, Acquire, AcquireDecision, HolderDecision, OwnEntry, Renewal,
};
use leaselock::protocol::queue::Share;
use leaselock::protocol::session;
use leaselock::record::Nonce;
use leaselock::record::{Kind, Lease, Mode, Record};
use leaselock::{FencingToken, HolderId, Owner};

use super::state::{
    Age, Entry, Id, Known, Process, Rec, Session, SessionRecord, Token, id as id_of, process_of,
};
use super::{SessionLockSabotage, SessionLockWorld};
use crate::config::TTL;

/// The current reading of every clock.
const NOW: ClockReading = ClockReading {
    boot: BootTime::new(Duration::from_secs(100_000)),
    wall: WallTime::from_micros(1_795_000_000_000_000),
};
/// The library uses a new nonce for each write. This world distinguishes versions in another way.
const NONCE: Nonce = Nonce::from_random(0);

/// Next action of a contender.
pub(crate) enum Decision {
    Enter(Rec),
    Enqueue(Rec),
    AlreadyHeld,
    Wait,
    /// To read the session of this process.
    ReadSession(usize),
    /// To end the session of this process.
    EndSession(usize),
}

impl SessionLockWorld {
    /// Time that passes on a process's clock during this many ticks.
    fn elapsed(&self, process: usize, ticks: Age) -> Duration {
        (self.tick * u32::from(ticks)) * self.processes[process].rate / 1_000_000
    }

    fn ago(&self, process: usize, age: Age) -> BootTime {
        BootTime::new(NOW.boot.since_origin() - self.elapsed(process, age))
    }

    /// The age that no longer changes a decision when it grows.
    pub(super) fn saturated(&self) -> Age {
        let slowest = self
            .processes
            .iter()
            .map(|process_config| process_config.rate)
            .min()
            .unwrap_or(1_000_000);
        let tick = self.tick * slowest / 1_000_000;
        let ticks = contender_wait(TTL).as_millis().div_ceil(tick.as_millis());
        Age::try_from(ticks).unwrap_or(Age::MAX)
    }

    /// Calls [`remaining`] for a lease whose write was decided at this age.
    pub(super) fn is_alive(&self, process: usize, age: Age) -> bool {
        let sent = ClockReading { boot: self.ago(process, age), wall: NOW.wall };
        !remaining(TTL, sent, NOW).is_zero()
    }

    /// Calls [`lock::acquire`].
    pub(super) fn acquire(&self, rec: &Rec, process: usize, id: Id, known: &[Known]) -> Decision {
        let mut found = self.record(rec);
        if self.has(SessionLockSabotage::ReaderPasses) && self.processes[process].shared {
            found.waiters.retain(|ticket| ticket.id == holder(id));
        }
        if self.has(SessionLockSabotage::OnePermitEach) {
            found.holders.iter_mut().for_each(|lease| lease.permits = 1);
        }
        if self.has(SessionLockSabotage::TicketWithoutLease) {
            for ticket in &mut found.waiters {
                ticket.session = immortal(ticket.session);
            }
        }
        let sessions = self.session_statuses(process, known);
        let evidence = Evidence {
            now: NOW,
            observations: &Observations::default(),
            store: None,
            sessions: &sessions,
        };
        let decision = lock::acquire(Some(&found), &evidence, &self.intent(process, id));
        let rec = |record: &Record| {
            let mut new = self.rec(record);
            if self.has(SessionLockSabotage::ReaderPasses) && self.processes[process].shared {
                new.waiters = rec.waiters.iter().copied().filter(|other| *other != id).collect();
                new.waiters.extend(record.ticket(holder(id)).map(|_| id));
            }
            new
        };
        match decision {
            AcquireDecision::Write { record, .. } => Decision::Enter(rec(&record)),
            AcquireDecision::Queue(record) => Decision::Enqueue(rec(&record)),
            AcquireDecision::AlreadyHeld => Decision::AlreadyHeld,
            AcquireDecision::HeldUntil(_) => Decision::Wait,
            AcquireDecision::CheckSession(asked) => Decision::ReadSession(self.owner_of(asked)),
            AcquireDecision::EndSession(ended) => Decision::EndSession(self.owner_of(ended)),
            other => unreachable!("nothing else is under this name: {other:?}"),
        }
    }

    /// Calls [`session::status`] for all sessions that the process has read.
    fn session_statuses(&self, process: usize, known: &[Known]) -> Sessions {
        let looked_at = known.iter().enumerate().filter_map(|(of, known)| {
            let status = match known {
                Known::Nothing => return None,
                Known::Ended => SessionStatus::Ended,
                Known::Seen { renewals, age } => self.session_status(process, of, *renewals, *age),
            };
            Some((session_of(of), status))
        });
        let far = SessionStatus::Open(LeaseVerdict::AliveUntil(NOW.boot.plus(TTL)));
        let immortal = (0..known.len()).map(|of| (immortal(session_of(of)), far));
        looked_at.chain(immortal).collect()
    }

    fn session_status(&self, process: usize, of: usize, renewals: u8, age: Age) -> SessionStatus {
        let record = session_record(of, SessionRecord::Held { renewals });
        let mut observations = Observations::default();
        observations.note(&record, self.ago(process, age));
        let evidence = Evidence {
            now: NOW,
            observations: &observations,
            store: None,
            sessions: &Sessions::NONE,
        };
        match session::status(Some(&record), &evidence) {
            SessionStatus::Open(LeaseVerdict::Expired(_))
                if self.has(SessionLockSabotage::SessionNotEnded) =>
            {
                SessionStatus::Ended
            }
            status => status,
        }
    }

    fn intent(&self, process: usize, id: Id) -> Acquire {
        let process_config = &self.processes[process];
        let want = Share {
            mode: mode(process_config.shared),
            permits: process_config.permits,
            limit: self.limit,
            session: Some(session_of(process)),
            queue: true,
        };
        Acquire {
            kind: self.kind,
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
        }
    }

    /// Calls [`lock::release`]. Returns `None` if there is nothing to release.
    pub(super) fn released(&self, rec: &Rec, id: Id) -> Option<Rec> {
        let written = written(lock::release(&self.record(rec), own(id), None, NONCE, NOW.wall))?;
        let mut new = self.rec(&written);
        if self.has(SessionLockSabotage::ReleasedWithoutToken) {
            new.token = rec.token;
            for entry in new.holders.iter_mut().filter(|entry| rec.entry(entry.id).is_none()) {
                entry.token = rec.token;
            }
        }
        Some(new)
    }

    /// Calls [`lock::downgrade`].
    pub(super) fn downgraded(&self, rec: &Rec, id: Id) -> Option<Rec> {
        let written = written(lock::downgrade(&self.record(rec), own(id), NONCE, NOW.wall))?;
        Some(self.rec(&written))
    }

    /// Calls [`lock::void_entry`].
    pub(super) fn without(&self, rec: &Rec, id: Id) -> Rec {
        self.rec(&lock::void_entry(&self.record(rec), holder(id), NONCE, NOW.wall))
    }

    /// Converts a record for the protocol.
    fn record(&self, rec: &Rec) -> Record {
        let mut record = self.template().clone();
        record.token = token(rec.token);
        let (lease, ticket) = (record.holders.remove(0), record.waiters.remove(0));
        let leases = rec.holders.iter().map(|entry| {
            let mut lease = lease.clone();
            (lease.id, lease.token) = (holder(entry.id), token(entry.token));
            lease.mode = mode(entry.shared);
            lease.permits = self.processes[process_of(entry.id)].permits;
            lease.session = Some(session_of(process_of(entry.id)));
            lease
        });
        record.holders = leases.collect();
        let waiters = rec.waiters.iter().map(|id| {
            let (process_config, mut ticket) = (&self.processes[process_of(*id)], ticket.clone());
            (ticket.id, ticket.session) = (holder(*id), session_of(process_of(*id)));
            (ticket.mode, ticket.permits) = (mode(process_config.shared), process_config.permits);
            ticket
        });
        record.waiters = waiters.collect();
        record
    }

    /// A record with an entry and a ticket, made by the protocol itself.
    fn template(&self) -> &Record {
        self.template.get_or_init(|| {
            let sessions = [0, 1].map(|of| {
                let alive = LeaseVerdict::AliveUntil(NOW.boot.plus(TTL));
                (session_of(of), SessionStatus::Open(alive))
            });
            let evidence = Evidence {
                now: NOW,
                observations: &Observations::default(),
                store: None,
                sessions: &sessions.into_iter().collect(),
            };
            let intent = |process: usize| {
                let mut intent = self.intent(process, id_of(process, 0));
                intent.want.mode = Mode::Exclusive;
                intent.want.permits = intent.want.limit;
                intent
            };
            let held = match lock::acquire(None, &evidence, &intent(0)) {
                AcquireDecision::Write { record, .. } => record,
                other => unreachable!("an absent record is free: {other:?}"),
            };
            match lock::acquire(Some(&held), &evidence, &intent(1)) {
                AcquireDecision::Queue(record) => *record,
                other => unreachable!("a live process holds it: {other:?}"),
            }
        })
    }

    /// Converts a record of the protocol.
    fn rec(&self, record: &Record) -> Rec {
        let entry = |lease: &Lease| Entry {
            id: self.id_of(lease.id),
            token: small(lease.token.get()),
            shared: lease.mode == Mode::Shared,
        };
        Rec {
            token: small(record.token.get()),
            holders: record.holders.iter().map(entry).collect(),
            waiters: record.waiters.iter().map(|ticket| self.id_of(ticket.id)).collect(),
        }
    }

    fn id_of(&self, holder_id: HolderId) -> Id {
        let ids = (0..self.processes.len())
            .flat_map(|process| (0..self.acquisitions).map(move |number| id_of(process, number)));
        ids.into_iter()
            .find(|id| holder(*id) == holder_id)
            .expect("only these processes are on record")
    }

    fn owner_of(&self, session: HolderId) -> usize {
        let mut all = 0..self.processes.len();
        all.find(|process| session_of(*process) == session).expect("there are no other sessions")
    }
}

/// Calls [`lock::renew`] for a process's own session. Returns its new number of renewals, or `None`
/// if it has ended.
pub(super) fn renew(process: usize, session: &Session, found: SessionRecord) -> Option<u8> {
    let own = OwnEntry {
        id: session_of(process),
        renewals: u64::from(session.renewals),
        unresolved: session.unresolved,
    };
    let found = session_record(process, found);
    let written = written(lock::renew(&found, own, Renewal::default(), NONCE, NOW.wall))?;
    Some(small(written.holders[0].renewals))
}

/// Calls [`session::end`].
pub(super) fn end(process: usize, found: SessionRecord) -> SessionRecord {
    match session::end(&session_record(process, found), NONCE, NOW.wall).holders.first() {
        Some(lease) => SessionRecord::Held { renewals: small(lease.renewals) },
        None => SessionRecord::Ended,
    }
}

/// Notes a session's record after a read, as [`Observations::note`] does.
pub(super) fn note(process: &mut Process, of: usize, found: SessionRecord) {
    let known = &mut process.known[of];
    *known = match (found, *known) {
        (SessionRecord::Ended, _) => Known::Ended,
        (SessionRecord::Held { renewals }, Known::Seen { renewals: seen, .. })
            if seen == renewals =>
        {
            *known
        }
        (SessionRecord::Held { renewals }, _) => Known::Seen { renewals, age: 0 },
    };
}

/// The record of a session, made by the protocol itself.
fn session_record(process: usize, found: SessionRecord) -> Record {
    static TEMPLATE: OnceLock<Record> = OnceLock::new();
    let template = TEMPLATE.get_or_init(|| {
        let evidence = Evidence {
            now: NOW,
            observations: &Observations::default(),
            store: None,
            sessions: &Sessions::NONE,
        };
        let intent = Acquire {
            kind: Kind::Session,
            want: Share::ALONE,
            id: session_of(0),
            ttl: TTL,
            owner: Owner::default(),
            identity: None,
            payload: None,
            nonce: NONCE,
            above: token(0),
            reserve: 0,
            renews_in: None,
        };
        match lock::acquire(None, &evidence, &intent) {
            AcquireDecision::Write { record, .. } => *record,
            other => unreachable!("its name is new: {other:?}"),
        }
    });
    let mut record = template.clone();
    match found {
        SessionRecord::Held { renewals } => {
            record.holders[0].id = session_of(process);
            record.holders[0].renewals = u64::from(renewals);
        }
        SessionRecord::Ended => record.holders.clear(),
    }
    record
}

fn written(decision: HolderDecision) -> Option<Record> {
    match decision {
        HolderDecision::Write(record) => Some(*record),
        HolderDecision::Gone(_) => None,
    }
}

fn own(id: Id) -> OwnEntry {
    OwnEntry { id: holder(id), renewals: 0, unresolved: false }
}

const fn mode(shared: bool) -> Mode {
    if shared { Mode::Shared } else { Mode::Exclusive }
}

fn small(number: u64) -> u8 {
    u8::try_from(number).expect("the model's numbers are small")
}

fn token(value: Token) -> FencingToken {
    FencingToken::new(u64::from(value)).expect("the model's numbers are small")
}

fn holder(id: Id) -> HolderId {
    HolderId::from_random(u128::from(id) + 1)
}

fn session_of(process: usize) -> HolderId {
    HolderId::from_random(process as u128 + 1_000)
}

/// A session that never expires, for the sabotage [`SessionLockSabotage::TicketWithoutLease`].
fn immortal(session: HolderId) -> HolderId {
    let of = (0..8).find(|process| session_of(*process) == session).unwrap_or_default();
    HolderId::from_random(of as u128 + 2_000)
}
