//! Turns a record into the [`LockInfo`] that readers see.

// `LockInfo` is a type of its own so that the format of records can grow without changing the API.
// Its field names are part of the `--json` output.
//
// A reader sees a record only once, so it cannot time a lease as a waiter does. It can only tell
// the age of a lease by comparing the store's current time with the record's Last-Modified time.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, SystemTime};

use serde::Serialize;

use crate::protocol::admission::queue::Listing;
use crate::protocol::expiry::{StoreTime, is_result_expired};
use crate::record::{
    self, HolderEntry, MAX_HISTORY, Payload, Record, StoredResult, counts_for, is_zero, ms,
    rfc3339_or_null,
};
use crate::record::{Kind, Mode, PastHolder};
use crate::storage::StoreTimeBounds;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::holder::Owner;
use crate::types::time::{ClockReading, WallTime};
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
    /// The waiters in the queue, in its order. A process usually appears once, however many of its
    /// tasks wait, and a waiter that only polls does not appear.
    ///
    /// The queue is only listed if the record shows that somebody waits, so the first one may be
    /// missing for a moment. This is empty without list permission, and in a
    /// [`Busy`](crate::ErrorKind::Busy) error.
    pub waiters: Vec<WaiterInfo>,
    /// The payload that a holder last set.
    pub payload: Option<Payload>,
    /// The result of work that runs once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub done: Option<Completed>,
    /// How many attempts at work that runs once have gone wrong since its last success or
    /// `forget`. A crash counts once somebody has taken the key over.
    #[serde(skip_serializing_if = "is_zero")]
    pub attempts: u32,
    /// The time until `retry_after` allows the next attempt. Only a
    /// [`Busy`](crate::ErrorKind::Busy) error for that reason has it.
    #[serde(skip)]
    pub retry_in: Option<Duration>,
    /// The start, in RFC 3339, of the period for which the work was not run because that period is
    /// over. Only a [`Busy`](crate::ErrorKind::Busy) error for that reason has it.
    #[serde(skip)]
    pub ended_period: Option<String>,
    /// Of work with a schedule: the latest period in which it was called. The state, the result and
    /// the attempts are those of this period, even if it is over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub period: Option<PeriodInfo>,
    /// Up to 16 past holds, oldest first. The [last failure](Self::last_failure) and the
    /// [last success](Self::last_success) stay however old they are, so holds may be missing after
    /// them. The others are the latest.
    pub history: Vec<PastHolder>,
    /// The time of the last write, by the store's clock, if the store reports it.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub last_modified: Option<SystemTime>,
    /// Why the record is unreadable.
    pub problem: Option<String>,
    /// What to do about that [`problem`](Self::problem).
    #[serde(skip)]
    #[doc(hidden)]
    pub problem_hint: Option<&'static str>,
    /// If the [history](Self::history) is full: the time from which no hold is missing in it, by the
    /// store's clock if that is known. `None` if it has every hold since the record was created.
    #[serde(skip)]
    pub complete_since: Option<SystemTime>,
    /// The store's time of the read, if that came at no cost.
    #[serde(skip)]
    #[doc(hidden)]
    pub read_at: Option<WallTime>,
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
    /// The lock has a holder. A key that is [held as a plain lock](HolderInfo::is_run) keeps its result
    /// and its attempts meanwhile.
    Held,
    /// By the store's clock, the lease has expired: any process may take the lock over.
    ///
    /// The reader's clock has to agree, in case the store's is wrong. So this state can come late if the
    /// reader's clock is behind, or the holder's was ahead.
    Expired,
    /// Work that runs once is done, and its result is valid.
    Done,
    /// Work that runs once has no holder and no result, and has failed
    /// [attempts](LockInfo::attempts). It runs again unless the caller's limit is reached.
    Failed,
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
            Self::Failed => "failed",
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
    /// The id of the acquisition.
    pub id: HolderId,
    /// The fencing token.
    pub token: FencingToken,
    /// Exclusive or shared.
    pub mode: Mode,
    /// The number of permits of a semaphore; otherwise 1.
    pub permits: u32,
    /// Whether it is running the work of a key. Any other holder of a key has it
    /// as a plain lock, which only keeps that work from running.
    #[serde(rename = "run", skip_serializing_if = "std::ops::Not::not")]
    pub is_run: bool,
    /// The id of the ticket with which the holder has waited, if that is still renewed in place of the
    /// lease. The times below are then those of the acquisition.
    pub ticket: Option<HolderId>,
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
    /// Whether the lease is renewed automatically, or was renewed by hand. Otherwise a break ends
    /// it immediately.
    pub renewing: bool,
    /// Whether an operator has broken the lease. The entry stays until its release or its end.
    pub broken: bool,
    /// The estimated time to the end of the lease, by the store's clock, if that is known.
    #[serde(rename = "remaining_ms", serialize_with = "ms")]
    pub remaining: Option<Duration>,
    /// Who holds the lease.
    pub owner: Owner,
}

/// A waiter's ticket in the queue of a lock.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct WaiterInfo {
    /// The id of the ticket. The holder's id will begin like it.
    pub id: HolderId,
    /// Exclusive or shared.
    pub mode: Mode,
    /// The requested number of permits of a semaphore; otherwise 1.
    pub permits: u32,
    /// The start of the wait, by the waiter's wall clock. A waiter whose clock is far off corrects
    /// it by the store's.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub since: SystemTime,
    /// The owner. A string that did not fit into the ticket's name is truncated, and ends with `…`.
    pub owner: Owner,
}

/// A period of work that runs once in each period of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PeriodInfo {
    /// The firing time with which the period begins.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub start: SystemTime,
    /// The next firing time.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub end: SystemTime,
    /// The schedule, followed by its time zone unless that is UTC.
    pub schedule: String,
    /// How many consecutive periods had no success just before this one.
    pub missed: u32,
    /// The offsets from UTC of `start` and `end`, in seconds, if the record has them.
    #[serde(skip)]
    #[doc(hidden)]
    pub offsets: Option<(i32, i32)>,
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
    /// The SHA-256 digest of the run's fingerprint in hexadecimal, if
    /// it had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The schedule of the run, if it had one. A call with [another](PeriodInfo::schedule) may have begun
    /// its period.
    #[serde(skip)]
    pub schedule: Option<String>,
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
    /// The holder that is [running the work](HolderInfo::is_run) of this key, if there is one. After a
    /// crash it stays until somebody takes over, so look at the [state](Self::state) too.
    pub fn run(&self) -> Option<&HolderInfo> {
        self.holders.iter().find(|holder| holder.is_run)
    }

    /// Whether the holder appears to have died or lost its connection, at the time `now`.
    ///
    /// This is true if the state is [`Expired`](LockState::Expired), which needs the store's clock. Without
    /// that clock, this uses the holder's own timestamps. They prove nothing, so never take a lock based on
    /// this.
    pub fn seems_expired(&self, now: SystemTime) -> bool {
        /// How far the clocks of two hosts may differ without one being wrong.
        const USUAL_SKEW: Duration = Duration::from_secs(10);

        match self.holders.as_slice() {
            _ if self.state == LockState::Expired => true,
            [holder] if holder.remaining.is_none() && holder.ticket.is_none() => {
                now.duration_since(holder.expires_at).is_ok_and(|time| time > USUAL_SKEW)
            }
            _ => false,
        }
    }

    /// The last hold that [went wrong](record::EndReason::may_be_half_done), also if others have succeeded
    /// since. Of a key, only [runs](PastHolder::is_run) count.
    pub fn last_failure(&self) -> Option<&PastHolder> {
        let kind = self.kind?;
        self.history.iter().rfind(|hold| hold.counts_for(kind) && hold.ended.may_be_half_done())
    }

    /// The last hold that succeeded, also if others have failed since,
    /// or its result was erased.
    pub fn last_success(&self) -> Option<&PastHolder> {
        let kind = self.kind?;
        self.history.iter().rfind(|hold| hold.ended.is_success_of(kind))
    }

    /// The failed attempts as a phrase, such as `2 attempts went wrong (the last: failed, exit 3)`.
    fn describe_attempts(&self) -> String {
        let count = match self.attempts {
            1 => "1 attempt".to_owned(),
            several => format!("{several} attempts"),
        };
        let Some(last) = self.last_failure() else { return format!("{count} went wrong") };
        let reason = last.reason.as_ref().map(|reason| format!(", {reason}")).unwrap_or_default();
        format!("{count} went wrong (the last: {}{reason})", last.ended)
    }

    /// Describes a lock that has no record.
    #[doc(hidden)]
    pub fn absent(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Describes a lock whose record cannot be read because of `error`.
    #[doc(hidden)]
    pub fn unreadable(name: &str, error: &record::RecordError) -> Self {
        Self {
            state: LockState::Unreadable,
            problem: Some(error.to_string()),
            problem_hint: Some(error.hint()),
            ..Self::absent(name)
        }
    }

    /// Describes a record without checking for expiry, so every holder counts as alive.
    ///
    /// `last_modified` and `store_time` are only used to estimate the time that each lease has
    /// left.
    #[doc(hidden)]
    pub fn from_record(
        name: &str,
        record: &Record,
        last_modified: Option<WallTime>,
        store_time: Option<StoreTimeBounds>,
    ) -> Self {
        let state = if !record.holders.is_empty() {
            LockState::Held
        } else if record.done.is_some() {
            LockState::Done
        } else if record.attempts > 0 {
            LockState::Failed
        } else {
            LockState::Free
        };

        let holders = record.holders.iter().map(|entry| {
            let remaining = estimate_remaining(entry, last_modified, store_time);
            HolderInfo::from_entry(record, entry, remaining)
        });
        // Every record has a limit, but for the other kinds it says nothing.
        let limit = if record.kind == Kind::Semaphore { Some(record.limit) } else { None };
        let complete_since = match record.recent_history().first() {
            Some(oldest) if record.history.len() >= MAX_HISTORY => {
                Some(oldest.stamped_at.unwrap_or(oldest.to).into())
            }
            _ => None,
        };

        Self {
            name: name.to_owned(),
            kind: Some(record.kind),
            state,
            token: Some(record.token),
            holders: holders.collect(),
            limit,
            waiters: Vec::new(),
            payload: record.payload.clone(),
            done: record.done.as_deref().cloned().map(Completed::from),
            attempts: record.attempts,
            retry_in: None,
            ended_period: None,
            period: record.period.as_deref().map(PeriodInfo::from_entry),
            history: record
                .history
                .iter()
                .map(|hold| PastHolder::from_history_entry(hold))
                .collect(),
            last_modified: last_modified.map(SystemTime::from),
            problem: None,
            problem_hint: None,
            complete_since,
            read_at: None,
        }
    }

    /// As [`from_record`](Self::from_record), but also checks by the store's clock whether the
    /// leases or the result have expired. Nothing counts as expired unless both times are known.
    /// `margin` is the error of the store's dates.
    #[doc(hidden)]
    pub fn with_expiry_checked(
        name: &str,
        record: &Record,
        last_modified: Option<WallTime>,
        store_time: Option<StoreTimeBounds>,
        now: ClockReading,
        margin: Duration,
    ) -> Self {
        let mut info = Self::from_record(name, record, last_modified, store_time);
        let evidence = expiry_evidence(last_modified, store_time, now, margin);

        // A single live holder keeps the lock held. We check the state first because `all` is also
        // true for a record without holders.
        if info.state == LockState::Held
            && let Some(evidence) = evidence
            && record.holders.iter().all(|entry| has_expired(entry, evidence))
        {
            info.state = LockState::Expired;
        }

        // A result stays in the record after its retention, but the next caller runs the work
        // again.
        if info.state == LockState::Done
            && record.done.as_ref().is_some_and(|done| is_result_expired(done, evidence))
        {
            info.state = LockState::Free;
        }
        info
    }

    /// The holds in the [history](Self::history) that have ended at `since` or later.
    ///
    /// It goes by [the store's clock](PastHolder::to_by_store), because a host whose clock is behind
    /// would hide its failures.
    #[doc(hidden)]
    pub fn history_since(&self, since: SystemTime) -> &[PastHolder] {
        // The history is in order, so all holds after the first recent one count, whatever their dates.
        let first = self.history.iter().take_while(|hold| hold.ended_at() < since).count();
        &self.history[first..]
    }

    /// Adds what a `listing` of the queue shows beside `record`: the waiters, and whether the holders
    /// have stopped renewing their tickets.
    #[doc(hidden)]
    pub fn add_queue(&mut self, record: &Record, listing: &Listing) {
        let waiting = listing.waiting().iter().filter(|listed| !listed.ticket.has_priority());
        self.waiters = waiting.map(|listed| WaiterInfo::from_ticket(&listed.ticket)).collect();

        let expired = listing.all().filter(|listed| listed.looks_dead(record));
        let expired: BTreeSet<_> = expired.map(|listed| listed.ticket.id).collect();
        let has_expired =
            |entry: &HolderEntry| entry.ticket_id().is_some_and(|id| expired.contains(&id));
        if self.state == LockState::Held && record.holders.iter().all(has_expired) {
            self.state = LockState::Expired;
        }
    }
}

/// Collects what the protocol needs to check for expiry by the store's clock. `None` if the store
/// has not told us both its time and when the record was written.
fn expiry_evidence(
    last_modified: Option<WallTime>,
    store_time: Option<StoreTimeBounds>,
    now: ClockReading,
    margin: Duration,
) -> Option<StoreTime> {
    let StoreTimeBounds { at_least, at, .. } = store_time?;
    let last_modified = last_modified?;

    // Our wall clock has to agree with the store's, in case that is wrong (hazard H44). The two are
    // compared for the moment `at`, when we learned the store's time, so we calculate back to it.
    let wall = now.wall.minus(now.boot.since(at));
    Some(StoreTime { at_least, at, wall, last_modified, margin })
}

/// Whether the lease of `entry` had already expired when we learned the store's time.
fn has_expired(entry: &HolderEntry, evidence: StoreTime) -> bool {
    // An entry that only its ticket keeps alive is never rewritten, so its age says nothing.
    if entry.own_ttl().is_none() {
        return false;
    }

    // `end_of` adds the time that was left to `at`, so the two are equal if none was left.
    evidence.end_of(entry) == Some(evidence.at)
}

/// Estimates the time until the TTL of `entry` has passed, by the store's clock. `None` if a time
/// is unknown, or if the entry lasts as long as a ticket, whose record we have not read.
fn estimate_remaining(
    entry: &HolderEntry,
    last_modified: Option<WallTime>,
    store_time: Option<StoreTimeBounds>,
) -> Option<Duration> {
    // Others may have rewritten the record since the last renewal, for example to say that they
    // wait. The entry then remembers the earlier Last-Modified time, and that one counts (hazard
    // H45).
    let renewed = entry.written_by_store(last_modified?);
    let age = store_time?.at_least.since(renewed);
    Some(entry.own_ttl()?.saturating_sub(age))
}

// This is here because `Error` belongs to a lower layer, which does not know `LockInfo`.
impl Error {
    /// The error of an acquisition that has stopped waiting. Its message says who was in the way.
    #[doc(hidden)]
    pub fn busy(info: LockInfo) -> Self {
        let name = &info.name;
        let mut message = match info.holders.as_slice() {
            _ if info.retry_in.is_some() => {
                let seconds = info.retry_in.unwrap_or_default().as_secs_f64().ceil();
                let attempts = info.describe_attempts();
                format!("{name:?} may be retried in {seconds} s: {attempts}")
            }
            [] if info.ended_period.is_some() && info.attempts > 0 => {
                format!("{name:?} has failed: {}", info.describe_attempts())
            }
            [] if info.ended_period.is_some() => format!("{name:?} was not acquired in time"),
            [] => format!("{name:?} is busy: other callers came first"),
            [holder] if holder.is_run => {
                format!("{name:?} is being run by {}", holder.owner)
            }
            [holder] => format!("{name:?} is held by {}", holder.owner),
            [first, others @ ..] => {
                format!("{name:?} is held by {} and {} more", first.owner, others.len())
            }
        };
        if let Some(period) = &info.ended_period {
            message = format!("not run, because the period of {period} is over: {message}");
            if let Some(note) = info.holders.first().and_then(|holder| holder.owner.note.as_ref()) {
                message = format!("{message}, with the note {note:?}");
            }
        }
        Self::new(ErrorKind::Busy, message).with_detail(info)
    }

    /// The error for a key whose attempts have reached the caller's limit.
    #[doc(hidden)]
    pub fn gave_up(info: LockInfo) -> Self {
        let message = format!("{:?} is given up: {}", info.name, info.describe_attempts());
        Self::new(ErrorKind::GaveUp, message)
            .with_hint("to try again, `forget` the key or allow more attempts")
            .with_detail(info)
    }

    /// Who holds the lock, if this error is [`Busy`](ErrorKind::Busy). Of several holders, this is
    /// the one that came first.
    ///
    /// A lock can be busy without a holder, for example while earlier waiters are about to acquire
    /// it.
    pub fn holder(&self) -> Option<&HolderInfo> {
        if self.kind() != ErrorKind::Busy {
            return None;
        }
        self.lock_info()?.holders.first()
    }

    /// The record of the lock as the acquisition last saw it, if this error is
    /// [`Busy`](ErrorKind::Busy) or [`GaveUp`](ErrorKind::GaveUp).
    pub fn lock_info(&self) -> Option<&LockInfo> {
        self.detail()
    }
}

impl Completed {
    /// The result of the work with this key.
    ///
    /// # Errors
    /// [`ResultMissing`](ErrorKind::ResultMissing): the work is done, but its result could not be
    /// stored.
    #[doc(hidden)]
    pub fn require_result(&self, key: &str) -> Result<&Payload> {
        let why = self.result_missing.as_deref().unwrap_or_default();
        self.result.as_ref().ok_or_else(|| result_missing(key, why))
    }
}

/// The error for work that is done, but whose result was not stored for the reason `why`.
pub fn result_missing(key: &str, why: &str) -> Error {
    let message = format!(
        "the work of {key:?} is done and will not run again, but its result was not stored: {why}"
    );
    Error::new(ErrorKind::ResultMissing, message)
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
            schedule: done.schedule,
            at: done.at.into(),
            token: done.token,
            owner: done.owner.known,
            retention: done.retention,
        }
    }
}

impl HolderInfo {
    /// Whether this hold says how the job of a record of this `kind` is doing: see
    /// [`PastHolder::counts_for`].
    #[doc(hidden)]
    pub fn counts_for(&self, kind: Kind) -> bool {
        counts_for(kind, self.is_run)
    }

    /// Describes `entry`, which is one of the holders of `record`.
    #[doc(hidden)]
    pub fn from_entry(record: &Record, entry: &HolderEntry, remaining: Option<Duration>) -> Self {
        Self {
            id: entry.id,
            token: entry.token,
            mode: entry.mode,
            permits: entry.permits,
            is_run: entry.is_run,
            ticket: entry.ticket_id(),
            ttl: entry.ttl,
            renewals: entry.renewals,
            acquired_at: entry.acquired_at.into(),
            renewed_at: entry.renewed_at.into(),
            expires_at: entry.expires_at.into(),
            renewing: entry.is_renewed(),
            broken: record.break_of(entry.id).is_some(),
            remaining,
            owner: entry.owner.known.clone(),
        }
    }
}

impl PeriodInfo {
    /// Describes the field `period` of a record.
    #[doc(hidden)]
    pub fn from_entry(period: &record::PeriodEntry) -> Self {
        Self {
            start: period.start.into(),
            end: period.end.into(),
            schedule: period.schedule.clone(),
            missed: period.missed,
            offsets: period.start_offset.zip(period.end_offset),
        }
    }
}

impl WaiterInfo {
    fn from_ticket(ticket: &record::Ticket) -> Self {
        Self {
            id: ticket.id,
            mode: ticket.mode,
            permits: ticket.permits,
            since: ticket.since.into(),
            owner: ticket.owner(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::time::BootTime;

    /// A lock with one holder, whose TTL is 30 s.
    fn held_json() -> Vec<u8> {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/it/format/golden/held.json");
        std::fs::read(path).expect("is a record")
    }

    fn held_record() -> Record {
        Record::decode_of(Kind::Lock, &held_json()).expect("is a lock")
    }

    /// Describes the record as a reader sees it `age` after the last renewal.
    fn read_after(record: &Record, age: Duration) -> LockInfo {
        let written = record.holders[0].renewed_at;
        let now = written.plus(age);
        let store_time = StoreTimeBounds { at_least: now, at_most: now, at: BootTime::default() };
        LockInfo::from_record("a", record, Some(written), Some(store_time))
    }

    #[test]
    fn remaining_time_is_estimated_by_the_clock_of_the_store() {
        let info = read_after(&held_record(), Duration::from_secs(10));

        assert_eq!(info.holders[0].remaining, Some(Duration::from_secs(20)));
    }

    #[test]
    fn entry_under_a_ticket_has_no_remaining_time() {
        let mut record = held_record();
        record.holders[0].ticket = Some(crate::protocol::testing::writer(1));

        assert_eq!(read_after(&record, Duration::from_secs(10)).holders[0].remaining, None);
    }

    #[test]
    fn busy_error_names_the_holder() {
        let error = Error::busy(read_after(&held_record(), Duration::ZERO));

        let owner = &error.holder().expect("has a holder").owner;
        assert_eq!(error.to_string(), format!("\"a\" is held by {owner}"));
    }

    #[test]
    fn json_has_rfc3339_times_and_milliseconds() {
        let stored: serde_json::Value = serde_json::from_slice(&held_json()).expect("is JSON");
        let mut info = serde_json::json!(read_after(&held_record(), Duration::ZERO));

        // Apart from these fields, a holder looks exactly as it does in the record.
        let holder = info["holders"][0].as_object_mut().expect("is there");
        assert_eq!(holder.remove("remaining_ms"), Some(30_000.into()));
        assert_eq!(holder.remove("ticket"), Some(serde_json::Value::Null));
        assert_eq!(holder.remove("renewing"), Some(true.into()));
        assert_eq!(holder.remove("broken"), Some(false.into()));
        assert_eq!(info["holders"], stored["holders"]);

        assert_eq!(info["last_modified"], stored["holders"][0]["renewed_at"]);
        assert_eq!(info.get("limit").or(info.get("done")), None);
    }
}
