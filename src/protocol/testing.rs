//! Values and shortcuts for unit tests. Acquisitions are known by small numbers, and time stands
//! still at [`NOW`] unless a test says otherwise.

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
        identity: None,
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
    let sessions = &Sessions::new();
    decide(current, &Evidence { now, observations, store: None, identity: None, sessions })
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
