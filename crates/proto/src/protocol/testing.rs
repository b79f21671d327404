//! Values and shortcuts for unit tests. Acquisitions are known by small numbers, and time stands
//! still at [`NOW`] unless a test says otherwise.

use std::time::Duration;

use crate::protocol::admission::Access;
use crate::protocol::admission::queue::{ListedTicket, Listing, admit_waiters};
use crate::protocol::expiry::{Evidence, Observations, TicketStatuses};
use crate::protocol::lock::{
    AcquireDecision, AcquireParams, EntryLost, OwnEntry, Renewal, release, renew,
};
use crate::record::{Kind, Mode, Record, Ticket};
use crate::types::holder::{HolderId, Owner};
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

pub(crate) const TTL: Duration = Duration::from_secs(30);
pub(crate) const NOW: ClockReading = ClockReading {
    boot: BootTime::new(Duration::from_secs(9)),
    wall: WallTime::from_micros(5_000_000),
};

pub(crate) fn token(value: u64) -> FencingToken {
    FencingToken::new(value).unwrap()
}

pub(crate) fn id(number: u128) -> HolderId {
    HolderId::from_random(number)
}

/// What the acquisition `number` knows about its entry before its first renewal.
pub(crate) fn own(number: u128) -> OwnEntry {
    OwnEntry { id: id(number), renewals: 0, has_ambiguous_renewal: false }
}

pub(crate) fn wall(seconds: i64) -> WallTime {
    WallTime::from_micros(seconds * 1_000_000)
}

/// An acquisition of the whole lock, with a token larger than `token_floor`.
pub(crate) fn intent(kind: Kind, number: u128, token_floor: u64) -> AcquireParams {
    AcquireParams {
        kind,
        access: Access::EXCLUSIVE,
        id: id(number),
        ttl: TTL,
        owner: Owner { label: number.to_string(), note: Some("n".into()), ..Owner::default() },
        payload: None,
        token_floor: token(token_floor),
        reserve: 0,
        renews_in: None,
    }
}

/// Decides by the contender's own observation alone. It has read `current` at [`NOW`], and decides
/// after the time `watched`.
pub(crate) fn decide_after<T>(
    current: Option<&Record>,
    watched: Duration,
    decide: impl FnOnce(Option<&Record>, &Evidence<'_>) -> T,
) -> T {
    let observations = &mut Observations::default();
    if let Some(current) = current {
        observations.observe(current, NOW.boot);
    }
    let now = ClockReading { boot: NOW.boot.plus(watched), ..NOW };
    let tickets = &TicketStatuses::new();
    decide(current, &Evidence { now, observations, store: None, tickets })
}

/// The record that makes a contender the holder. Panics at any other decision.
#[track_caller]
pub(crate) fn acquired(decision: AcquireDecision) -> Record {
    match decision {
        AcquireDecision::Write { record, .. } => *record,
        other => panic!("{other:?}"),
    }
}

/// The record after the holder `number`, which has never renewed, has released it.
#[track_caller]
pub(crate) fn released(current: &Record, number: u128) -> Record {
    release(current, own(number), None, NOW.wall).unwrap()
}

/// The decision about a renewal that changes nothing else.
pub(crate) fn renewal(current: &Record, own: OwnEntry) -> Result<Record, EntryLost> {
    renew(current, own, Renewal::default(), NOW.wall)
}

/// The ticket of the process `number`, which has waited since that many seconds after 1970.
pub(crate) fn ticket(number: u32, mode: Mode, permits: u32) -> Ticket {
    // The id of an entry differs from its ticket's in the low bits, so the number is kept above
    // them.
    let id = HolderId::from_random(u128::from(number) << 96);
    let owner = Owner { pid: Some(number), ..Owner::default() };
    Ticket::new(wall(number.into()), id, TTL, mode, permits, &owner)
}

pub(crate) fn writer(number: u32) -> Ticket {
    ticket(number, Mode::Exclusive, 1)
}

pub(crate) fn reader(number: u32) -> Ticket {
    ticket(number, Mode::Shared, 1)
}

/// These tickets as a listing shows them right after their renewal.
pub(crate) fn listed(tickets: &[Ticket]) -> Vec<ListedTicket> {
    let just_renewed =
        |ticket: &Ticket| ListedTicket { ticket: ticket.clone(), age: Some(Duration::ZERO) };
    tickets.iter().map(just_renewed).collect()
}

/// The record after a writer has listed `tickets`, and has admitted those whose turn it is.
pub(crate) fn admitted(current: &Record, tickets: &[Ticket]) -> Record {
    let mut record = current.clone();
    admit_waiters(&mut record, &Listing::new(listed(tickets), current.token), None, NOW.wall);
    record
}

/// The record after its oldest holder has released it.
pub(crate) fn without_first_holder(current: &Record) -> Record {
    let own = OwnEntry::from_record(current, current.holders[0].id);
    release(current, own, None, NOW.wall).unwrap()
}
