//! What readers see of a lock, or of work that runs once.

use std::fmt;
use std::time::{Duration, SystemTime};

use serde::Serialize;

use crate::protocol::expiry::{StoreTime, is_result_expired};
use crate::record::{
    self, Kind, Mode, PastHolder, Payload, Record, StoredResult, ms, rfc3339_or_null,
    to_pretty_json,
};
use crate::runtime::clock::WallTime;
use crate::storage::{RecordStore, StoreTimeBounds};
use crate::types::error::{Error, ErrorKind};
use crate::types::holder::{HolderId, Owner};
use crate::types::token::FencingToken;

/// The record of a lock, or of work that runs once, at the time of a read.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct LockInfo {
    /// The lock's name, or the work's key.
    pub name: String,
    /// The kind; `None` without a readable record.
    pub kind: Option<Kind>,
    /// The state.
    pub state: LockState,
    /// The highest token ever issued.
    pub token: Option<FencingToken>,
    /// The holders.
    pub holders: Vec<HolderInfo>,
    /// The number of permits of a semaphore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The waiters in the queue, in its order.
    pub waiters: Vec<WaiterInfo>,
    /// The payload that a holder has set last.
    pub payload: Option<Payload>,
    /// The result of work that runs once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub done: Option<Completed>,
    /// The last 16 holders, oldest first.
    pub history: Vec<PastHolder>,
    /// The time of the last write, by the store's clock, if the store reports it.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub last_modified: Option<SystemTime>,
    /// Why the record is unreadable.
    pub problem: Option<String>,
}

/// The state of a lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LockState {
    /// There is no record: the lock was never used, or its record was deleted.
    #[default]
    Absent,
    /// The lock has no holder.
    Free,
    /// The lock has a holder.
    Held,
    /// By the store's clock, the lease has expired: any process may take the lock over.
    Expired,
    /// Work that runs once is done, and its result is valid.
    Done,
    /// The record is unreadable. The lock counts as held.
    Unreadable,
}

impl LockState {
    /// The name in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Free => "free",
            Self::Held => "held",
            Self::Expired => "expired",
            Self::Done => "done",
            Self::Unreadable => "unreadable",
        }
    }
}

impl fmt::Display for LockState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A holder's entry in the record.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct HolderInfo {
    /// The identity of the acquisition.
    pub id: HolderId,
    /// The fencing token.
    pub token: FencingToken,
    /// Exclusive or shared.
    pub mode: Mode,
    /// The number of permits of a semaphore; otherwise 1.
    pub permits: u32,
    /// The session of the lease, if there is one. The session renews the lease; the times below are those of
    /// the acquisition.
    pub session: Option<HolderId>,
    /// The length of the lease after each renewal.
    #[serde(rename = "ttl_ms", serialize_with = "ms")]
    pub ttl: Duration,
    /// The number of renewals.
    pub renewals: u64,
    /// The time of the acquisition, by the holder's wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub acquired_at: SystemTime,
    /// The time of the last renewal, by the holder's wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub renewed_at: SystemTime,
    /// The end of the lease, by the holder's wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub expires_at: SystemTime,
    /// The time of the release, if the entry only stays for the rest of its minimum hold.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub released_at: Option<SystemTime>,
    /// Whether the lease is renewed automatically, or was renewed by hand. Otherwise a break ends it at once.
    pub renewing: bool,
    /// Whether an operator has broken the lease. The entry stays until its release or its end.
    pub broken: bool,
    /// The estimated time to the end of the lease, by the store's clock, if that is known.
    #[serde(rename = "remaining_ms", serialize_with = "ms")]
    pub remaining: Option<Duration>,
    /// The name from [`identity`](crate::Lock::identity).
    pub identity: Option<String>,
    /// The owner. It has no `pid` if another process of its host may have the lease by a
    /// [hand-off between processes](crate::StoreBuilder::host_handoff), which is off by default.
    pub owner: Owner,
}

/// A waiter's ticket in the record.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct WaiterInfo {
    /// The identity of the future acquisition.
    pub id: HolderId,
    /// The session that keeps the ticket valid.
    pub session: HolderId,
    /// Exclusive or shared.
    pub mode: Mode,
    /// The requested number of permits of a semaphore; otherwise 1.
    pub permits: u32,
    /// The start of the wait, by the waiter's wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub since: SystemTime,
    /// The owner.
    pub owner: Owner,
}

/// The result of work that runs once.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Completed {
    /// The result. `None` if the work was done, but its result could not be stored.
    pub result: Option<Payload>,
    /// Why the result could not be stored, if it is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result_missing: Option<String>,
    /// The SHA-256 digest of the run's [fingerprint](crate::Once::fingerprint) in hexadecimal, if it had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The time of the result, by the runner's wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub at: SystemTime,
    /// The fencing token of the run.
    pub token: FencingToken,
    /// How long the result is valid; `None` means forever.
    #[serde(rename = "retention_ms", serialize_with = "ms")]
    pub retention: Option<Duration>,
    /// The owner that did the work.
    pub owner: Owner,
}

impl LockInfo {
    pub(crate) fn absent(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// As [`of_record`](Self::of_record), but the store's clock decides whether leases and results have expired.
    pub(crate) fn judged(
        name: &str,
        record: &Record,
        last_modified: Option<WallTime>,
        now: Option<StoreTimeBounds>,
        store: &RecordStore,
    ) -> Self {
        let (mut info, own) =
            (Self::of_record(name, record, last_modified, now), store.clock.now());
        let time =
            now.zip(last_modified).map(|(StoreTimeBounds { at_least, at, .. }, last_modified)| {
                let wall = own.wall.minus(own.boot.since(at));
                StoreTime { at_least, at, wall, last_modified, margin: store.time_margin() }
            });
        // A lease under a session does not age with this record.
        let ended = |lease: &record::HolderEntry| {
            lease.own_ttl().and(time).is_some_and(|time| time.end_of(lease) == Some(time.at))
        };
        if info.state == LockState::Held && record.holders.iter().all(ended) {
            info.state = LockState::Expired;
        }
        if record.done.as_ref().is_some_and(|done| is_result_expired(done, time)) {
            info.state = LockState::Free;
        }
        info
    }

    pub(crate) fn of_record(
        name: &str,
        record: &Record,
        last_modified: Option<WallTime>,
        now: Option<StoreTimeBounds>,
    ) -> Self {
        let age =
            |lease: &record::HolderEntry| Some(now?.at_least.since(lease.stamp(last_modified?)));
        let state = match (record.holders.is_empty(), &record.done) {
            (false, _) => LockState::Held,
            (true, Some(_)) => LockState::Done,
            (true, None) => LockState::Free,
        };
        Self {
            kind: Some(record.kind),
            state,
            token: Some(record.token),
            holders: record.holders.iter().map(|lease| holder(record, lease, age(lease))).collect(),
            limit: (record.kind == Kind::Semaphore).then_some(record.limit),
            waiters: record.waiters.iter().map(waiter).collect(),
            payload: record.payload.clone(),
            done: record.done.clone().map(Into::into),
            history: record
                .history
                .iter()
                .map(|tenure| PastHolder::from_history_entry(tenure))
                .collect(),
            last_modified: last_modified.map(Into::into),
            ..Self::absent(name)
        }
    }

    /// The fields as indented JSON. Times are in RFC 3339, and durations are in milliseconds. `limit` is only
    /// there for a semaphore, and `done` only with a result.
    pub fn to_json(&self) -> String {
        to_pretty_json(self)
    }
}

impl Error {
    /// The error of a call that has stopped waiting for this lock.
    pub(crate) fn busy(info: LockInfo) -> Self {
        let name = &info.name;
        let message = match info.holders.as_slice() {
            [] => format!("{name:?} is busy: other callers came first"),
            [holder] if holder.released_at.is_some() => {
                format!("{name:?} stays taken for the minimum hold of {}", holder.owner)
            }
            [holder] if info.kind == Some(Kind::Once) => {
                format!("{name:?} is being run by {}", holder.owner)
            }
            [holder] => format!("{name:?} is held by {}", holder.owner),
            [first, others @ ..] => {
                format!("{name:?} is held by {} and {} more", first.owner, others.len())
            }
        };
        Self::new(ErrorKind::Busy, message).with_detail(info)
    }

    /// Who holds the lock, if this error is [`Busy`](ErrorKind::Busy). Of several holders, this is the one that
    /// came first.
    ///
    /// A lock can be busy without a holder, for example while earlier waiters are about to enter.
    pub fn holder(&self) -> Option<&HolderInfo> {
        self.lock_info()?.holders.first()
    }

    /// The record of the lock as the call last saw it, if this error is [`Busy`](ErrorKind::Busy).
    pub fn lock_info(&self) -> Option<&LockInfo> {
        self.detail()
    }
}

impl From<record::OnceResult> for Completed {
    fn from(done: record::OnceResult) -> Self {
        let (result, result_missing) = match done.result {
            StoredResult::Value(value) => (Some(value), None),
            StoredResult::Missing(why) => (None, Some(why)),
        };
        Self {
            result,
            result_missing,
            fingerprint: done.fingerprint,
            at: done.at.into(),
            token: done.token,
            owner: done.owner.known,
            retention: done.retention,
        }
    }
}

fn holder(record: &Record, lease: &record::HolderEntry, age: Option<Duration>) -> HolderInfo {
    HolderInfo {
        id: lease.id,
        token: lease.token,
        mode: lease.mode,
        permits: lease.permits,
        session: lease.session,
        ttl: lease.ttl,
        renewals: lease.renewals,
        acquired_at: lease.acquired_at.into(),
        renewed_at: lease.renewed_at.into(),
        expires_at: lease.expires_at.into(),
        released_at: lease.released_at.map(Into::into),
        owner: lease.owner.known.clone(),
        identity: lease.identity.as_ref().map(|identity| identity.name.clone()),
        renewing: lease.is_renewed(),
        broken: record.break_of(lease.id).is_some(),
        remaining: lease.own_ttl().zip(age).map(|(ttl, age)| ttl.saturating_sub(age)),
    }
}

fn waiter(ticket: &record::Ticket) -> WaiterInfo {
    WaiterInfo {
        id: ticket.id,
        session: ticket.session,
        mode: ticket.mode,
        permits: ticket.permits,
        since: ticket.since.into(),
        owner: ticket.owner.known.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::clock::BootTime;

    #[test]
    fn json_has_rfc3339_times_and_milliseconds() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/golden/held.json");
        let body = std::fs::read(path).expect("is a record");
        let record = Record::decode_of(Kind::Lock, &body).expect("is a lock");
        let stored: serde_json::Value = serde_json::from_slice(&body).expect("is JSON");
        let now = record.holders[0].renewed_at;
        let read = StoreTimeBounds { at_least: now, at_most: now, at: BootTime::default() };
        let info = LockInfo::of_record("a", &record, Some(now), Some(read)).to_json();
        let mut info: serde_json::Value = serde_json::from_str(&info).expect("is JSON");
        let holder = info["holders"][0].as_object_mut().expect("is there");
        assert_eq!(holder.remove("remaining_ms"), Some(30_000.into()));
        assert_eq!(holder.remove("released_at"), Some(serde_json::Value::Null));
        assert_eq!(holder.remove("session"), Some(serde_json::Value::Null));
        assert_eq!(holder.remove("identity"), Some(serde_json::Value::Null));
        assert_eq!(holder.remove("renewing"), Some(true.into()));
        assert_eq!(holder.remove("broken"), Some(false.into()));
        assert_eq!(info["holders"], stored["holders"]);
        assert_eq!(info["last_modified"], stored["holders"][0]["renewed_at"]);
        assert_eq!(info.get("limit").or(info.get("done")), None);
    }
}
