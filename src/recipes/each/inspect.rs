//! What the records of a batch tell somebody who does not work on it: a count, and a dry run.

use std::future::ready;
use std::time::SystemTime;

use futures::{StreamExt, TryStreamExt};
use leaselock::Result;
use leaselock::clock::WallTime;
use leaselock::inspect::{EndReason, ListedName, LockInfo, Owner};
use serde::Serialize;

use crate::recipes::each::items::{Index, Items};
use crate::recipes::each::names::Part;
use crate::recipes::each::record::{BatchRecord, Plan};
use crate::recipes::each::report::{Failure, last_reason};
use crate::recipes::each::settings::{CONCURRENT_READS, Settings};
use crate::recipes::each::survey::{Survey, done_until, read_items};
use crate::recipes::json::rfc3339_or_null;

/// The status of a batch, counted from its records: see [`Each::inspect`](super::Each::inspect).
///
/// An item that nobody has begun has no record, so this cannot tell whether a list is complete.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct BatchInfo {
    /// The name of the batch.
    pub prefix: String,
    /// The number of different items in the list of its first call. Later lists may have others.
    pub first_list_length: usize,
    /// The number of items that have a valid success, whichever list they came from.
    pub succeeded: usize,
    /// The items that are running, sorted by item. A dead worker's item is among them until its lease
    /// [seems expired](LockInfo::seems_expired).
    pub running: Vec<RunningItem>,
    /// The items whose last attempt has failed or crashed, sorted by item. They may get another.
    pub failures: Vec<Failure>,
    /// The same for those whose last attempt was stopped from outside, for example by Ctrl-C.
    pub interrupted: Vec<Failure>,
    /// When the record of an item was last written, by the store's clock, or else that of the batch.
    /// `None` if the store does not timestamp its objects.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub changed_at: Option<SystemTime>,
}

/// An item that a worker is running.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct RunningItem {
    /// The item. A long one is truncated, and ends with `…`.
    pub item: String,
    /// The worker, with its host.
    pub owner: Owner,
}

/// Counts the items of the batch. `None` if it has not begun.
pub(super) async fn count(settings: &Settings) -> Result<Option<BatchInfo>> {
    let own_record = BatchRecord::new(settings).read().await?;
    let Some(plan) = Plan::of(&own_record)? else { return Ok(None) };
    let now = WallTime::from(settings.store.time_of_read(&own_record).await?);

    let Settings { store, prefix, .. } = settings.clone();
    let folder = format!("{prefix}/");
    let names = store.listing(&folder).names().try_filter(|listed| {
        ready(listed.name != own_record.name && !listed.name[folder.len()..].contains('/'))
    });
    let read = |listed: ListedName| {
        let lock = store.lock(listed.name);
        async move { lock.inspect().await }
    };
    let mut records = names.map_ok(read).try_buffer_unordered(CONCURRENT_READS).boxed();

    let mut succeeded = 0;
    let mut running = Vec::new();
    let mut failures = Vec::new();
    let mut interrupted = Vec::new();
    let mut changed_at = None;
    while let Some(info) = records.try_next().await? {
        changed_at = changed_at.max(info.last_modified);
        let last_part = &info.name[folder.len()..];
        let holder = if info.seems_expired(now.into()) { None } else { info.holders.first() };
        let item = match Part::of(&info.name) {
            Some((_, Part::Item(item))) => item,
            _ => last_part.to_owned(),
        };

        if done_until(&info, now).is_some() {
            succeeded += 1;
        } else if let Some(run) = holder.filter(|holder| holder.is_run) {
            running.push(RunningItem { item, owner: run.owner.clone() });
        } else if was_interrupted(&info) {
            interrupted.extend(failure_in(info, item));
        } else {
            failures.extend(failure_in(info, item));
        }
    }

    failures.sort_by(|a, b| a.item.cmp(&b.item));
    interrupted.sort_by(|a, b| a.item.cmp(&b.item));
    running.sort_by(|a, b| a.item.cmp(&b.item));
    let changed_at = changed_at.or(own_record.last_modified);
    Ok(Some(BatchInfo {
        prefix,
        first_list_length: plan.first_list_length,
        succeeded,
        running,
        failures,
        interrupted,
        changed_at,
    }))
}

/// Whether the last attempt was interrupted. A run that is still in the record is a later one, and has crashed.
fn was_interrupted(info: &LockInfo) -> bool {
    info.run().is_none() && info.last_failure().is_some_and(|it| it.ended == EndReason::Interrupted)
}

/// What has gone wrong with `item`, whose record `info` has neither a success nor a live run.
fn failure_in(info: LockInfo, item: String) -> Option<Failure> {
    let (attempts, reason) = match &info.problem {
        Some(problem) => (0, format!("its record is unreadable: {problem}")),
        // The record counts a crash only when another worker takes over.
        None if info.run().is_some() => (info.attempts.saturating_add(1), "expired".to_owned()),
        None if info.attempts > 0 => (info.attempts, last_reason(&info)),
        None => return None,
    };
    Some(Failure { item, key: info.name, attempts, reason })
}

/// The items that are neither done nor given up, in the order of the list.
pub(super) async fn pending(settings: &Settings, items: &Items) -> Result<Vec<Index>> {
    // A real call would fail if it could not read the batch's record.
    let own_record = BatchRecord::new(settings).read().await?;
    let is_done = Survey::new(settings, items).known_done(&own_record).await?;
    let unknown = items.indices().filter(|&index| !is_done[index as usize]).collect();

    let now = settings.store.clock().now().wall;
    let mut pending = Vec::new();
    let mut records = read_items(settings, items, unknown);
    while let Some((index, info)) = records.try_next().await? {
        let is_given_up = settings.max_attempts.is_some_and(|limit| info.attempts >= limit);
        if !is_given_up && done_until(&info, now).is_none() {
            pending.push(index);
        }
    }
    pending.sort_unstable();
    Ok(pending)
}
