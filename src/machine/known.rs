//! What the store has last said of a record.

use std::sync::Arc;
use std::time::Duration;

use crate::machine::OpId;
use crate::protocol::expiry::{Evidence, Observations, Sessions, StoreTime, takeover_delay};
use crate::record::{HolderEntry, Record, RecordError, SalvagedFields};
use crate::storage::{Read, StoreTimeBounds, Version};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

/// The stamp of a record that the store has not shown yet. It proves no age, so only stamps in entries count.
pub(super) const UNSTAMPED: WallTime = WallTime::from_micros(i64::MAX);

/// One version of a record. Losing it costs requests and waiting, never safety.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// `None` if it is absent or damaged.
    pub record: Option<Arc<Record>>,
    pub(crate) corruption: Option<Box<(RecordError, SalvagedFields)>>,
    pub(crate) version: Option<Version>,
    pub(crate) last_modified: Option<WallTime>,
    pub(crate) store_time: Option<StoreTimeBounds>,
    pub(crate) observations: Observations,
    /// The largest token of this version and of all that were seen before.
    pub(crate) max_token: Option<FencingToken>,
    /// When this version was first seen, and when last.
    pub(crate) first_seen: BootTime,
    pub(crate) last_seen: BootTime,
    /// The last number before its request began. Only those up to it can take it for an answer.
    pub(super) answers: OpId,
    /// The last number before it arrived. Those up to it try a write without another read.
    pub(super) seen_by: OpId,
    /// Whether this process wrote it, and has not read it since.
    pub(super) is_own: bool,
    /// Where tokens start if the record is absent.
    pub(super) first_token: Option<FencingToken>,
    pub(super) has_asked_time: bool,
}

impl Snapshot {
    /// What is known after this read.
    pub(crate) fn after_read(self, read: Read) -> Self {
        if read.is_unchanged {
            return Self {
                store_time: read.now,
                last_seen: read.received,
                has_asked_time: false,
                ..self
            };
        }
        let Read { record, corruption: damage, version, last_modified, .. } = read;
        // Equal damage has an equal version, so its stamp counts too.
        let is_same = self.has_version(version.as_ref()) && self.last_modified == last_modified;
        let since = if is_same { self.first_seen } else { read.received };
        let next = self.followed_by(record, version, read.received);
        Self { corruption: damage, last_modified, store_time: read.now, first_seen: since, ..next }
    }

    /// What is known after this write has landed.
    pub(super) fn after_write(self, record: Arc<Record>, version: Version, now: BootTime) -> Self {
        let store_now = self.store_time;
        Self {
            store_time: store_now,
            is_own: true,
            ..self.followed_by(Some(record), Some(version), now)
        }
    }

    fn followed_by(
        self,
        record: Option<Arc<Record>>,
        version: Option<Version>,
        received: BootTime,
    ) -> Self {
        let Self { mut observations, max_token: mut highest, .. } = self;
        if let Some(record) = &record {
            observations.observe(record, received);
            highest = highest.max(Some(record.token));
        }
        Self {
            record,
            version,
            observations,
            max_token: highest,
            first_seen: received,
            last_seen: received,
            ..Self::default()
        }
    }

    /// Forgets all but the largest token.
    pub(super) fn forget(&mut self) {
        *self = Self { max_token: self.max_token, ..Self::default() };
    }

    /// Whether the store has said nothing yet.
    pub(crate) fn is_unknown(&self) -> bool {
        self.seen_by == 0
    }

    /// Whether a write that expects `version` would land on this one.
    pub(crate) fn has_version(&self, version: Option<&Version>) -> bool {
        match (&self.version, version) {
            (Some(own), Some(other)) => own.is(other),
            (own, other) => own.is_none() && other.is_none(),
        }
    }

    /// The record, if there is one. An error calls it `name`.
    ///
    /// # Errors
    /// It is damaged, and counts as held (hazard H10).
    pub(crate) fn readable(&self, name: &str) -> Result<Option<&Record>> {
        match &self.corruption {
            Some(damage) => Err(unreadable(name, damage.0.clone())),
            None => Ok(self.record.as_deref()),
        }
    }

    /// The oldest entry.
    pub(crate) fn holder(&self) -> Option<&HolderEntry> {
        self.record.as_ref()?.holders.first()
    }

    /// A token that the next one must exceed (hazard H9).
    pub fn token_floor(&self) -> FencingToken {
        self.max_token.max(self.first_token).unwrap_or(FencingToken::ZERO)
    }

    /// The facts by which to judge its entries. The store's clock counts only with the `margin` of its stamps.
    pub fn evidence<'a>(
        &'a self,
        now: ClockReading,
        margin: Option<Duration>,
        sessions: &'a Sessions,
    ) -> Evidence<'a> {
        let store =
            self.store_time.zip(margin).map(|(StoreTimeBounds { at_least, at, .. }, margin)| {
                let wall = now.wall.minus(now.boot.since(at));
                let last_modified = self.last_modified.unwrap_or(UNSTAMPED);
                StoreTime { at_least, at, wall, last_modified, margin }
            });
        Evidence { now, observations: &self.observations, store, identity: None, sessions }
    }

    /// Whether the store's time is worth its requests: a lease or a result has expired by this wall clock.
    pub(crate) fn needs_store_time(&self, now: WallTime, margin: Duration) -> bool {
        let Some(record) = &self.record else { return false };
        let stamp = self.last_modified.unwrap_or(UNSTAMPED);
        let end =
            |lease: &HolderEntry| Some(lease.stamp(stamp).plus(takeover_delay(lease.own_ttl()?)));
        let result = record.done.as_ref().and_then(|done| Some(stamp.plus(done.retention?)));
        let mut ends = record.holders.iter().filter_map(end).chain(result);
        self.store_time.is_none() && !self.has_asked_time && ends.any(|end| now >= end.plus(margin))
    }
}

pub(crate) fn unreadable(name: &str, error: RecordError) -> Error {
    let message = format!("the record of {name:?} cannot be understood; it is left untouched");
    Error::new(ErrorKind::UnreadableRecord, message).caused_by(error)
}
