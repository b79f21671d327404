//! The history of a record: its last holds, and how each of them ended.
//!
//! A *hold* is the time from an acquisition to the removal of its entry. The history serves people
//! who ask what happened, but the protocol uses it too. A former holder learns from it whether its
//! own release was applied or somebody took over, the next holder learns whether its predecessor
//! crashed or failed, and waiters estimate from it when the lock will be free.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::record::fields::{Decoded, Fields, from_word};
use crate::record::json::{UnknownFields, rfc3339_or_null};
use crate::record::kind::Kind;
use crate::record::limits::MAX_TEXT;
use crate::record::owner::OwnerEntry;
use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// A hold that has ended, as it is stored in the record.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct HistoryEntry {
    /// The id of the acquisition.
    pub id: HolderId,
    /// Its fencing token.
    pub token: FencingToken,
    /// The holder's description.
    pub owner: OwnerEntry,
    /// The time of the acquisition by the holder's wall clock.
    pub from: WallTime,
    /// The time of the write that ended the hold, by the wall clock of its writer.
    pub to: WallTime,
    /// That time by the store's clock. The next process that reads the record adds it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stamped_at: Option<WallTime>,
    /// How the hold ended.
    pub ended: EndReason,
    /// Whether this is about the work of a key, and not about a plain hold.
    #[serde(rename = "run", skip_serializing_if = "std::ops::Not::not")]
    pub is_run: bool,
    /// The operator who broke the lease or erased the result, if one did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The reason that the operator gave, or else the holder itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(flatten)]
    pub(super) unknown: UnknownFields,
}

impl HistoryEntry {
    /// Whether work may have run under this hold. An abandoned acquisition never began any, and a
    /// reset only stands for an operator's request.
    pub(super) fn may_have_been_used(&self) -> bool {
        !matches!(self.ended, EndReason::Abandoned | EndReason::Reset)
    }

    /// Whether the next plain holder hears of this hold, if it is the last. The line that `forget` adds
    /// only concerns runs. It would hide that the holder before it has crashed.
    pub(super) fn concerns_next_holder(&self) -> bool {
        self.may_have_been_used() && self.ended != EndReason::Forgotten
    }

    /// Whether this hold says how the job of a record of this `kind` is doing.
    pub(super) fn counts_for(&self, kind: Kind) -> bool {
        counts_for(kind, self.is_run)
    }

    /// Takes over what the holder has said about its work.
    pub fn explain(&mut self, explanation: Explanation) {
        self.ended = explanation.ended;
        self.reason = Some(explanation.reason).filter(|reason| !reason.is_empty());
    }

    /// Reads one element of `history`.
    pub(super) fn decode(mut fields: Fields) -> Decoded<Self> {
        Ok(Self {
            id: fields.id("id")?,
            token: fields.token("token")?,
            owner: OwnerEntry::decode(&mut fields)?,
            from: fields.time("from")?,
            to: fields.time("to")?,
            stamped_at: fields.optional("stamped_at", Fields::time)?,
            is_run: fields.lenient("run", Value::as_bool).unwrap_or(false),
            ended: from_word(&fields.word("ended")?).expect("an unknown word becomes `Other`"),
            by: fields.optional("by", Fields::free_text)?,
            reason: fields.optional("reason", Fields::free_text)?,
            unknown: fields.into_unknown(),
        })
    }
}

/// A [`HistoryEntry`] that is cheap to clone and to encode.
///
/// Every write clones and encodes the whole record, most of which is history. A write leaves the
/// earlier entries as they are, so its versions of a record share them, and their JSON is made only
/// once. Otherwise a lock with many short holds would spend most of its time on its history.
#[derive(Clone, Debug)]
pub struct SharedHistoryEntry {
    shared: Arc<EntryWithJson>,
}

#[derive(Debug)]
struct EntryWithJson {
    entry: HistoryEntry,
    /// Set at the first encoding. It is `None` if that failed.
    json: OnceLock<Option<Box<RawValue>>>,
}

impl Serialize for SharedHistoryEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let EntryWithJson { entry, json } = &*self.shared;
        match json.get_or_init(|| to_raw_value(entry).ok()) {
            Some(json) => json.serialize(serializer),
            // Encoding it again reports the failure as an error of the caller's serializer.
            None => entry.serialize(serializer),
        }
    }
}

impl From<HistoryEntry> for SharedHistoryEntry {
    fn from(entry: HistoryEntry) -> Self {
        Self { shared: Arc::new(EntryWithJson { entry, json: OnceLock::new() }) }
    }
}

impl Deref for SharedHistoryEntry {
    type Target = HistoryEntry;

    fn deref(&self) -> &HistoryEntry {
        &self.shared.entry
    }
}

impl PartialEq for SharedHistoryEntry {
    fn eq(&self, other: &Self) -> bool {
        self.shared.entry == other.shared.entry
    }
}

/// How a past holder lost or gave up its lock.
///
/// If its work [may be half done](Self::may_be_half_done), the next holder should check what it
/// finds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum EndReason {
    /// The holder released the lock, and reported no trouble.
    Released,
    /// The holder stopped renewing its lease, for example because it crashed, and another process
    /// removed it.
    Expired,
    /// An operator broke the lease.
    Broken,
    /// Work that runs once was done, and its success was recorded.
    Finished,
    /// The holder released the lock after its work had failed.
    /// Work that runs once may run again.
    Failed,
    /// The holder released the lock after its work was
    /// stopped before its end.
    Interrupted,
    /// An operator erased the result of work that runs once. The run itself has an earlier entry
    /// that says [`Finished`](Self::Finished).
    Forgotten,
    /// An operator reset the count of failed attempts at work that runs once. The last of them has
    /// an earlier entry with the same token.
    Reset,
    /// No work ran under this hold, because its caller had stopped waiting, or was not allowed
    /// another attempt.
    Abandoned,
    /// A reason that a newer version of the library has written, with its name.
    #[serde(untagged)]
    Other(String),
}

impl EndReason {
    /// The reason's name as it is stored and displayed, such as `released`.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Broken => "broken",
            Self::Finished => "finished",
            Self::Failed => "failed",
            Self::Interrupted => "interrupted",
            Self::Forgotten => "forgotten",
            Self::Reset => "reset",
            Self::Abandoned => "abandoned",
            Self::Other(word) => word,
        }
    }

    /// Whether the holder may have stopped in the middle of its work: after `Expired`, `Broken`,
    /// `Failed` and `Interrupted`, and after a reason that this version does not know.
    pub fn may_be_half_done(&self) -> bool {
        !matches!(
            self,
            Self::Released | Self::Finished | Self::Forgotten | Self::Reset | Self::Abandoned
        )
    }

    /// Whether a hold of this `kind` has succeeded if it has ended so: `Finished` for work that runs
    /// once, and `Released` for all others.
    #[doc(hidden)]
    pub fn is_success_of(&self, kind: Kind) -> bool {
        *self == if kind == Kind::Once { Self::Finished } else { Self::Released }
    }
}

impl fmt::Display for EndReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// What a holder says, when it releases, about work that did not end well.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// `Failed` or `Interrupted`.
    pub ended: EndReason,
    /// Text for people, such as `exit 3`.
    pub reason: String,
}

impl Explanation {
    /// The work has ended with an error.
    pub fn failed(reason: impl Into<String>) -> Self {
        Self { ended: EndReason::Failed, reason: cut_to_fit(reason.into()) }
    }

    /// The work was stopped before its end.
    pub fn interrupted(reason: impl Into<String>) -> Self {
        Self { ended: EndReason::Interrupted, reason: cut_to_fit(reason.into()) }
    }

    /// The lease ended before its holder had released it.
    pub fn lease_lost() -> Self {
        Self::interrupted("the lease was lost")
    }
}

/// Whether a hold says how the job of a record of this `kind` is doing. The plain hold of a key does
/// not: it is no attempt at the work, however it ends.
pub(crate) fn counts_for(kind: Kind, is_run: bool) -> bool {
    is_run || kind != Kind::Once
}

/// Whether an operator has erased the success with this token. `holds` has the token and the end of
/// each hold in the history.
pub(super) fn is_forgotten<'a>(
    success: FencingToken,
    mut holds: impl Iterator<Item = (FencingToken, &'a EndReason)>,
) -> bool {
    holds.any(|(token, ended)| token == success && *ended == EndReason::Forgotten)
}

/// Shortens free text to what a record may hold, without splitting a character.
///
/// We do not refuse long text, because that error would leave the lock held, or the success of work
/// unrecorded, only because of a remark.
pub fn cut_to_fit(mut text: String) -> String {
    while text.len() > MAX_TEXT {
        text.pop();
    }
    text
}

/// Somebody who held a lock before, and how that hold ended.
///
/// A lock remembers 16 holds: its last failure, its last success, and the latest others. The two
/// times can come from the clocks of different hosts, so order holds by their tokens and not by their
/// times.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct PastHolder {
    /// The id of the acquisition.
    pub id: HolderId,
    /// The fencing token of the acquisition.
    pub token: FencingToken,
    /// The holder's description of itself, without its note.
    pub owner: Owner,
    /// The time of the acquisition, by the holder's wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub from: SystemTime,
    /// The time at which the end was recorded, by the wall clock of the process that recorded it.
    /// After a crash, this can be long after the holder stopped.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub to: SystemTime,
    /// That time by the store's clock, which is comparable with the times of other hosts. It is as
    /// exact as the store's timestamps, and `None` if the store has none or this process has only just
    /// written it.
    #[serde(skip)]
    pub to_by_store: Option<SystemTime>,
    /// How the hold ended.
    pub ended: EndReason,
    /// Whether this is about the work of a key. Any other hold of a key was a
    /// plain one, which is neither an attempt nor a success.
    #[serde(rename = "run", skip_serializing_if = "std::ops::Not::not")]
    pub is_run: bool,
    /// The name of the operator who broke the lease or forgot the key, if one did.
    pub by: Option<String>,
    /// The operator's reason, or else the holder's own, such as `exit 3`.
    pub reason: Option<String>,
}

impl PastHolder {
    /// When the hold ended: [by the store's clock](Self::to_by_store) if that is known, and otherwise
    /// [by that of a host](Self::to).
    pub fn ended_at(&self) -> SystemTime {
        self.to_by_store.unwrap_or(self.to)
    }

    /// Whether this hold says how the job of a record of this `kind` is doing. Every hold does, except
    /// the plain hold of a key: that is no attempt at the work, however it ends.
    #[doc(hidden)]
    pub fn counts_for(&self, kind: Kind) -> bool {
        counts_for(kind, self.is_run)
    }

    #[doc(hidden)]
    pub fn from_history_entry(entry: &HistoryEntry) -> Self {
        Self {
            id: entry.id,
            token: entry.token,
            owner: entry.owner.known.clone(),
            from: entry.from.into(),
            to: entry.to.into(),
            to_by_store: entry.stamped_at.map(SystemTime::from),
            ended: entry.ended.clone(),
            is_run: entry.is_run,
            by: entry.by.clone(),
            reason: entry.reason.clone(),
        }
    }
}

/// How long past holders needed the lock, sorted from the shortest time to the longest.
///
/// Only holds that their own holder ended after its work count. The length of an expired, broken,
/// interrupted or abandoned hold says nothing about how long the work takes.
pub fn hold_times(history: &[SharedHistoryEntry]) -> Vec<Duration> {
    let mut times: Vec<_> = history
        .iter()
        .filter(|hold| {
            matches!(hold.ended, EndReason::Released | EndReason::Finished | EndReason::Failed)
        })
        .map(|hold| hold.to.since(hold.from))
        .collect();
    times.sort_unstable();
    times
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hold(millis: u64, ended: EndReason) -> SharedHistoryEntry {
        let from = WallTime::from_micros(0);
        SharedHistoryEntry::from(HistoryEntry {
            id: HolderId::from_random(1),
            token: FencingToken::ZERO,
            owner: OwnerEntry::new(Owner::default()),
            from,
            to: from.plus(Duration::from_millis(millis)),
            stamped_at: None,
            ended,
            is_run: false,
            by: None,
            reason: None,
            unknown: UnknownFields::new(),
        })
    }

    #[test]
    fn hold_times_are_sorted_and_leave_out_lost_leases() {
        let history = [
            hold(500, EndReason::Released),
            hold(30_000, EndReason::Expired),
            hold(20, EndReason::Failed),
            hold(1, EndReason::Abandoned),
            hold(100, EndReason::Finished),
        ];
        assert_eq!(hold_times(&history), [20, 100, 500].map(Duration::from_millis));
        assert!(hold_times(&[]).is_empty());
    }

    #[test]
    fn long_remark_is_cut_between_characters() {
        assert_eq!(cut_to_fit("日".repeat(400)), "日".repeat(MAX_TEXT / 3));
    }
}
