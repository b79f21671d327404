//! Values and functions for the unit tests of this folder.

use std::time::Duration;

use crate::protocol::admission::Access;
use crate::protocol::expiry::{Evidence, Observations, Sessions};
use crate::protocol::lock::{
    AcquireDecision, AcquireParams, EntryLost, OwnEntry, Renewal, release, renew,
};
use crate::record::{Kind, Record};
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

pub(crate) fn own(number: u128) -> OwnEntry {
    OwnEntry { id: id(number), renewals: 0, has_ambiguous_renewal: false }
}

pub(crate) fn wall(seconds: i64) -> WallTime {
    WallTime::from_micros(seconds * 1_000_000)
}

/// An acquisition of the whole lock, with a token larger than `above`.
pub(crate) fn intent(kind: Kind, number: u128, above: u64) -> AcquireParams {
    AcquireParams {
        kind,
        access: Access::EXCLUSIVE,
        id: id(number),
        ttl: TTL,
        owner: Owner { label: number.to_string(), note: Some("n".into()), ..Owner::default() },
        identity: None,
        payload: None,
        token_floor: token(above),
        reserve: 0,
        renews_in: None,
    }
}

/// Decides by the contender's own observation alone: it read `found` at [`NOW`] and decides `watched` later.
pub(crate) fn decide_after<T>(
    found: Option<&Record>,
    watched: Duration,
    decide: impl FnOnce(Option<&Record>, &Evidence<'_>) -> T,
) -> T {
    let observations = &mut Observations::default();
    if let Some(found) = found {
        observations.observe(found, NOW.boot);
    }
    let now = ClockReading { boot: NOW.boot.plus(watched), ..NOW };
    let sessions = &Sessions::new();
    decide(found, &Evidence { now, observations, store: None, identity: None, sessions })
}

/// The record that makes a contender the holder.
#[track_caller]
pub(crate) fn acquired(decision: AcquireDecision) -> Record {
    match decision {
        AcquireDecision::Write { record, .. } => *record,
        other => panic!("{other:?}"),
    }
}

/// The record after a holder has released it.
#[track_caller]
pub(crate) fn released(found: &Record, number: u128) -> Record {
    release(found, own(number), None, NOW.wall).unwrap()
}

/// The decision about a renewal that changes nothing else.
pub(crate) fn renewal(found: &Record, own: OwnEntry) -> Result<Record, EntryLost> {
    renew(found, own, Renewal::default(), NOW.wall)
}
