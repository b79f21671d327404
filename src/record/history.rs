//! The history of a record.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

use crate::record::{MAX_TEXT, OwnerEntry, UnknownFields, rfc3339_or_null};
use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// A tenure that has ended.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct HistoryEntry {
    /// The identity of the acquisition.
    pub id: HolderId,
    /// Its fencing token.
    pub token: FencingToken,
    /// The holder's description.
    pub owner: OwnerEntry,
    /// The time of the acquisition by the holder's wall clock.
    pub from: WallTime,
    /// The time of the write that ended the tenure, by the writer's wall clock.
    pub to: WallTime,
    /// The way in which the tenure ended.
    pub ended: EndReason,
    /// The author of the break, if there was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The reason that the author of a break gave, or else the holder itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(flatten)]
    pub(super) unknown: UnknownFields,
}

/// The way in which a tenure ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum EndReason {
    /// The holder released it.
    Released,
    /// The lease expired, and another holder took over.
    Expired,
    /// An operator broke the lease.
    Broken,
    /// The work was done, and its result was recorded.
    Finished,
    /// The work of a run failed, so it may run again.
    Failed,
    /// An operator erased the result of this run. The line follows the one that says `Finished`.
    Forgotten,
    /// Its caller had stopped waiting, so no work has used the lock.
    Abandoned,
    /// A way that only a newer version knows.
    #[serde(untagged)]
    Other(String),
}

impl EndReason {
    /// The name in the record.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Broken => "broken",
            Self::Finished => "finished",
            Self::Failed => "failed",
            Self::Forgotten => "forgotten",
            Self::Abandoned => "abandoned",
            Self::Other(word) => word,
        }
    }
}

impl fmt::Display for EndReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// What a holder says about its own release, for the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Explanation {
    /// Whether its work has failed.
    pub failed: bool,
    /// Text for people, such as `exit 3`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl Explanation {
    pub(crate) fn released(reason: String) -> Self {
        Self { failed: false, reason: Some(cut_to_fit(reason)) }
    }

    pub(crate) fn failed(reason: Option<String>) -> Self {
        Self { failed: true, reason: reason.map(cut_to_fit) }
    }
}

/// Shortens free text to what a record may hold. An error would leave the lock held, or the success of work
/// unrecorded, only because of a remark.
pub(crate) fn cut_to_fit(mut text: String) -> String {
    while text.len() > MAX_TEXT {
        text.pop();
    }
    text
}

/// A past holder.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct PastHolder {
    /// The identity of the acquisition.
    pub id: HolderId,
    /// The fencing token.
    pub token: FencingToken,
    /// The owner.
    pub owner: Owner,
    /// The time of the acquisition, by the holder's wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub from: SystemTime,
    /// The time of the end, by the clock of the process that wrote it.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub to: SystemTime,
    /// How the hold ended.
    pub ended: EndReason,
    /// The name of the operator who broke the lease, or erased the result.
    pub by: Option<String>,
    /// The operator's reason, or else the holder's own, such as `exit 3`.
    pub reason: Option<String>,
}

impl PastHolder {
    pub(crate) fn from_history_entry(tenure: &HistoryEntry) -> Self {
        Self {
            id: tenure.id,
            token: tenure.token,
            owner: tenure.owner.known.clone(),
            from: tenure.from.into(),
            to: tenure.to.into(),
            ended: tenure.ended.clone(),
            by: tenure.by.clone(),
            reason: tenure.reason.clone(),
        }
    }
}

/// A tenure that has ended. It never changes, so records share it, and its JSON is made once. Otherwise a
/// lock with many short holds would spend most of its time on its history.
#[derive(Clone, Debug)]
pub struct SharedHistoryEntry(Arc<HistoryEntryJson>);

#[derive(Debug)]
struct HistoryEntryJson {
    tenure: HistoryEntry,
    json: OnceLock<Option<Box<RawValue>>>,
}

impl Serialize for SharedHistoryEntry {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0.json.get_or_init(|| to_raw_value(&self.0.tenure).ok()) {
            Some(json) => json.serialize(to),
            None => self.0.tenure.serialize(to),
        }
    }
}

impl From<HistoryEntry> for SharedHistoryEntry {
    fn from(tenure: HistoryEntry) -> Self {
        Self(Arc::new(HistoryEntryJson { tenure, json: OnceLock::new() }))
    }
}

impl Deref for SharedHistoryEntry {
    type Target = HistoryEntry;

    fn deref(&self) -> &HistoryEntry {
        &self.0.tenure
    }
}

impl PartialEq for SharedHistoryEntry {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

/// How long former holders held the lock, the shortest time first. A lease that was lost says nothing.
pub(crate) fn hold_times(history: &[SharedHistoryEntry]) -> Vec<Duration> {
    let done = |tenure: &&SharedHistoryEntry| {
        matches!(tenure.ended, EndReason::Released | EndReason::Finished | EndReason::Failed)
    };
    let mut times: Vec<_> =
        history.iter().filter(done).map(|tenure| tenure.to.since(tenure.from)).collect();
    times.sort_unstable();
    times
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{HolderEntry, Kind, Record};

    #[test]
    fn hold_times_are_sorted_and_come_from_the_whole_history() {
        let ms = |time: &u64| Duration::from_millis(*time);
        let of = |times: &[u64]| {
            let mut record = Record::free(Kind::Lock, 1, FencingToken::ZERO);
            let mut wall = WallTime::from_micros(0);
            for (number, time) in (1..).zip(times) {
                let (id, ttl) = (HolderId::from_random(number), Duration::from_secs(30));
                let lease = HolderEntry::acquired(id, record.token, ttl, wall, Owner::default());
                record.holders.push(lease);
                wall = wall.plus(ms(time));
                record.move_holder_to_history(id, EndReason::Released, wall);
            }
            hold_times(&record.history)
        };
        let all = |times: &[u64]| times.iter().map(ms).collect::<Vec<_>>();
        assert_eq!(of(&[]), all(&[]));
        assert_eq!(of(&[100, 500, 20, 900]), all(&[20, 100, 500, 900]));
        let many: Vec<_> = (1..=20).collect();
        assert_eq!(of(&many), all(&many[4..]));
    }
}
