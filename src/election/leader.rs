//! Derives the current leader from the election's record.

use std::time::SystemTime;

use proto::record::{Payload, rfc3339_or_null};
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;
use serde::Serialize;

use crate::inspect::{LockInfo, LockState, Owner};

/// An election's leader, according to the record.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's term, which is its fencing token.
    pub term: FencingToken,
    /// The id of the leader's acquisition.
    pub id: HolderId,
    /// The leader's label, host and process.
    pub owner: Owner,
    /// The data that the leader publishes for other processes.
    pub payload: Option<Payload>,
    /// When the leader was elected, by its own wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub since: SystemTime,
}

impl Leader {
    /// Returns the leader in `info`, unless the store's clock proves that its lease has expired.
    pub(super) fn of(info: LockInfo) -> Option<Self> {
        // A crashed leader's entry stays in the record until a successor replaces it.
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
