//! Who leads, according to the election's record.

use std::time::SystemTime;

use leaselock::inspect::{LockInfo, LockState, Owner};
use leaselock::{FencingToken, HolderId, Payload};
use serde::Serialize;

use crate::recipes::json::rfc3339_or_null;

/// The leader, as the record shows it.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Leader {
    /// Its term: the fencing token of its acquisition.
    pub term: FencingToken,
    /// The id of its acquisition.
    pub id: HolderId,
    /// The owner: label, host and process.
    pub owner: Owner,
    /// Its data for others to read.
    pub payload: Option<Payload>,
    /// The time of its election, by its own wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub since: SystemTime,
}

impl Leader {
    /// The leader that `info` shows, unless the store's clock proves that its lease has expired.
    pub(super) fn of(info: LockInfo) -> Option<Self> {
        // The entry of a crashed leader stays in the record until it has a successor.
        if info.state != LockState::Held {
            return None;
        }
        let holder = info.holders.into_iter().next()?;
        Some(Self {
            term: holder.token,
            id: holder.id,
            owner: holder.owner,
            payload: info.payload,
            since: holder.acquired_at,
        })
    }
}
