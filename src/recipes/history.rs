//! What ran and what failed across many locks: the result of
//! [`Listing::history`](crate::Listing::history).

use std::time::SystemTime;

use futures::{Stream, TryStreamExt};
use leaselock::Result;
use leaselock::inspect::{HolderInfo, Kind, LockInfo, LockState, PastHolder};
use serde::Serialize;

use crate::recipes::json::rfc3339_or_null;

/// The histories of many locks and keys, merged into one.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct History {
    /// The start of the time that was asked for. `None` means all that the records remember.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub since: Option<SystemTime>,
    /// The holds that have ended in that time, in the order in which they began.
    pub ended: Vec<EndedHold>,
    /// The holds that have not ended, in the same order. That includes those of holders that have
    /// crashed, until somebody takes over.
    pub current: Vec<CurrentHold>,
    /// The records that may lack holds of that time, sorted by name.
    pub incomplete: Vec<Gap>,
}

/// A line of the history of one lock or key.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct EndedHold {
    /// The lock's name, or the work's key.
    pub name: String,
    /// The kind of the record.
    pub kind: Kind,
    /// Who held it, and how that ended.
    pub hold: PastHolder,
}

/// A present holder of one lock or key.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct CurrentHold {
    /// The lock's name, or the work's key.
    pub name: String,
    /// The kind of the record.
    pub kind: Kind,
    /// [`Held`](LockState::Held), or [`Expired`](LockState::Expired) after a crash.
    pub state: LockState,
    /// Who holds it.
    pub holder: HolderInfo,
}

/// A record whose history does not reach back far enough, or that is unreadable.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Gap {
    /// The lock's name, or the work's key.
    pub name: String,
    /// From this time on, no hold is missing. Of the earlier ones, the record only keeps its last
    /// failure and its last success. `None` if it is unreadable.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub complete_since: Option<SystemTime>,
    /// Why the record is unreadable.
    pub problem: Option<String>,
}

/// Merges what the `records` say about the time from `since` on.
pub(crate) async fn collect(
    mut records: impl Stream<Item = Result<LockInfo>> + Unpin,
    since: Option<SystemTime>,
) -> Result<History> {
    let mut history = History { since, ..History::default() };
    while let Some(info) = records.try_next().await? {
        history.add(info);
    }

    history.ended.sort_by(|a, b| (a.hold.from, &a.name).cmp(&(b.hold.from, &b.name)));
    history.current.sort_by_key(|current| current.holder.acquired_at);
    history.incomplete.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(history)
}

impl History {
    fn add(&mut self, info: LockInfo) {
        let name = &info.name;
        let Some(kind) = info.kind else {
            let gap = Gap { name: name.clone(), complete_since: None, problem: info.problem };
            self.incomplete.push(gap);
            return;
        };

        let recent = match self.since {
            Some(since) => info.history_since(since),
            None => &info.history[..],
        };
        let complete_since = info.complete_since;
        if complete_since.is_some() && complete_since >= self.since {
            self.incomplete.push(Gap { name: name.clone(), complete_since, problem: None });
        }

        for hold in recent {
            self.ended.push(EndedHold { name: name.clone(), kind, hold: hold.clone() });
        }
        for holder in info.holders {
            self.current.push(CurrentHold { name: name.clone(), kind, state: info.state, holder });
        }
    }
}
