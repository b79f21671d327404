//! The combined history of many locks and keys, as returned by
//! [`Listing::history`](crate::Listing::history).

use std::collections::{BTreeMap, HashSet};
use std::time::SystemTime;

use futures::{Stream, TryStreamExt};
use proto::record::rfc3339_or_null;
use proto::types::error::Result;
use serde::Serialize;

use crate::each::{Each, Part};
use crate::inspect::{EndReason, HolderInfo, Kind, LockInfo, LockState, PastHolder};
use crate::once::is_internal_name;
use crate::store::Store;

/// If a folder has more keys than this, we check whether it's a batch. The listing can miss a
/// running batch's own record, which may have been written before the requested time range.
const FEW_KEYS: usize = 16;

/// The histories of many locks and keys, merged into one.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct History {
    /// The start of the requested time range, or `None` for all the history that the records keep.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub since: Option<SystemTime>,
    /// The holds that ended in the time range, sorted by start time.
    pub ended: Vec<EndedHold>,
    /// The holds that haven't ended, sorted by start time. A crashed holder is included until
    /// another process takes over.
    pub current: Vec<CurrentHold>,
    /// The records that may be missing holds from the time range, sorted by name.
    pub incomplete: Vec<Gap>,
    /// The [`each`](crate::each) batches, sorted by prefix. The other lists omit a batch's own
    /// record and its items' successes.
    pub batches: Vec<BatchHistory>,
}

/// A summary of one batch's activity in the requested time range.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct BatchHistory {
    /// The name of the batch. [`Each::inspect`] returns its current status.
    pub prefix: String,
    /// When the batch's first hold in the time range started.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub from: SystemTime,
    /// When the batch's last hold in the time range ended.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub to: SystemTime,
    /// The number of items that succeeded in the time range.
    pub succeeded: usize,
}

/// An entry in the history of one lock or key.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct EndedHold {
    /// The name of the lock or key.
    pub name: String,
    /// The kind of the record.
    pub kind: Kind,
    /// The holder, and how its hold ended.
    pub hold: PastHolder,
    /// The item as it appeared in the list, if the key belongs to a batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item: Option<String>,
}

/// A current holder of one lock or key.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct CurrentHold {
    /// The name of the lock or key.
    pub name: String,
    /// The kind of the record.
    pub kind: Kind,
    /// [`Held`](LockState::Held), or [`Expired`](LockState::Expired) after a crash.
    pub state: LockState,
    /// The current holder.
    pub holder: HolderInfo,
    /// The item as it appeared in the list, if the key belongs to a batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item: Option<String>,
}

/// A record that is unreadable, or whose history doesn't cover the whole time range.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Gap {
    /// The name of the lock or key.
    pub name: String,
    /// The time from which the history is complete. Of the holds before then, the record keeps only
    /// its last failure and last success. `None` if the record is unreadable.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub complete_since: Option<SystemTime>,
    /// Why the record is unreadable.
    pub problem: Option<String>,
}

/// Merges the histories of `records`, starting at `since`.
pub(crate) async fn collect(
    store: Store,
    mut records: impl Stream<Item = Result<LockInfo>> + Unpin,
    since: Option<SystemTime>,
) -> Result<History> {
    let mut history = History { since, ..History::default() };
    let mut batch_prefixes = HashSet::new();
    let mut keys_in: BTreeMap<String, usize> = BTreeMap::new();
    while let Some(info) = records.try_next().await? {
        match Part::of(&info.name) {
            Some((prefix, Part::Batch)) => {
                batch_prefixes.insert(prefix.to_owned());
            }
            // Skip scheduled jobs' markers, which would otherwise look like the items of a batch.
            _ if is_internal_name(&info.name) => {}
            Some((prefix, Part::Item(_))) if info.kind == Some(Kind::Once) => {
                *keys_in.entry(prefix.to_owned()).or_default() += 1;
            }
            _ => {}
        }
        history.add(info);
    }

    for (prefix, keys) in keys_in {
        // If we can't read the plan, show the keys individually.
        if keys > FEW_KEYS
            && !batch_prefixes.contains(&prefix)
            && let Ok(Some(_)) = Each::new(store.clone(), prefix.clone()).plan().await
        {
            batch_prefixes.insert(prefix);
        }
    }
    history.fold_batches(&batch_prefixes);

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
            self.ended.push(EndedHold { name: name.clone(), kind, hold: hold.clone(), item: None });
        }
        for holder in info.holders {
            let state = info.state;
            self.current.push(CurrentHold { name: name.clone(), kind, state, holder, item: None });
        }
    }

    /// Folds each batch's successes, and the holds of its own record, into a single entry.
    fn fold_batches(&mut self, prefixes: &HashSet<String>) {
        let mut batches = BTreeMap::new();
        let ended = self.ended.iter().map(|it| (folder_of(&it.name, it.kind), it.hold.from));
        let current =
            self.current.iter().map(|it| (folder_of(&it.name, it.kind), it.holder.acquired_at));
        for (folder, start) in ended.chain(current) {
            if !prefixes.contains(folder) {
                continue;
            }
            let batch = batches.entry(folder.to_owned()).or_insert_with(|| BatchHistory {
                prefix: folder.to_owned(),
                from: start,
                to: start,
                succeeded: 0,
            });
            batch.from = batch.from.min(start);
        }

        for mut ended in std::mem::take(&mut self.ended) {
            let mut is_folded = is_internal_name(&ended.name);
            if let Some(batch) = batches.get_mut(folder_of(&ended.name, ended.kind)) {
                batch.to = batch.to.max(ended.hold.to);
                ended.item = item_of(&ended.name);
                if !is_folded && ended.hold.ended.is_success_of(ended.kind) {
                    batch.succeeded += 1;
                    is_folded = true;
                }
                // Hide abandoned holds. A worker that takes over after a crash often leaves the
                // next attempt to another worker.
                is_folded |= ended.hold.ended == EndReason::Abandoned;
            }
            if !is_folded {
                self.ended.push(ended);
            }
        }

        for mut current in std::mem::take(&mut self.current) {
            if batches.contains_key(folder_of(&current.name, current.kind)) {
                current.item = item_of(&current.name);
            }
            if !is_internal_name(&current.name) {
                self.current.push(current);
            }
        }

        self.incomplete.retain(|gap| gap.problem.is_some() || !is_internal_name(&gap.name));
        self.batches = batches.into_values().collect();
    }
}

/// Returns the prefix of the batch that this record could belong to, or an empty string.
fn folder_of(name: &str, kind: Kind) -> &str {
    match name.rsplit_once('/') {
        Some((folder, _)) if kind == Kind::Once => folder,
        _ => "",
    }
}

fn item_of(name: &str) -> Option<String> {
    match Part::of(name)? {
        (_, Part::Item(item)) => Some(item),
        _ => None,
    }
}
