//! What can be done with a batch without working on it: a dry run, and `forget`.

use futures::{StreamExt, TryStreamExt, stream};
use leaselock::inspect::{Kind, LockState};
use leaselock::once::{Forget, JOB_MARKER};
use leaselock::{Error, ErrorKind, Result};

use crate::recipes::each::groups::Layout;
use crate::recipes::each::items::{Index, Items};
use crate::recipes::each::names::Part;
use crate::recipes::each::record::{BatchRecord, summary_in};
use crate::recipes::each::report::Summary;
use crate::recipes::each::settings::{CONCURRENT_READS, Settings};
use crate::recipes::each::survey::{is_certainly_done, read_keys};
use crate::recipes::output::{self, Output};
use crate::recipes::readable::inspect_readable;

/// The items that are neither done nor given up, in the order of the list.
pub(super) async fn pending(settings: &Settings, items: &Items) -> Result<Vec<Index>> {
    let record = BatchRecord::new(settings);
    let info = record.read().await?;
    let now = settings.store.clock().now().wall;
    // A worker that holds the record has found its plan valid.
    let is_valid = info.state == LockState::Held || is_certainly_done(&info, now);
    let layout = match &info.done {
        Some(done) if is_valid => record.plan_in(done)?.layout(&settings.prefix, items)?,
        _ => None,
    };

    let (mut pending, with_keys) = match layout {
        Some(layout) => read_groups(settings, &layout).await?,
        None if settings.is_in_groups => (items.indices().collect(), Vec::new()),
        None => (Vec::new(), items.indices().collect()),
    };

    let mut records = read_keys(settings, items, with_keys.into_iter());
    while let Some((index, info)) = records.try_next().await? {
        let is_given_up = settings.max_attempts.is_some_and(|limit| info.attempts >= limit);
        if !is_given_up && !is_certainly_done(&info, now) {
            pending.push(index);
        }
    }
    pending.sort_unstable();
    Ok(pending)
}

/// The items that are open in their groups, and those that have moved to keys.
async fn read_groups(settings: &Settings, layout: &Layout) -> Result<(Vec<Index>, Vec<Index>)> {
    let locks: Vec<_> =
        layout.groups().map(|it| (it, settings.store.lock(layout.key(it)))).collect();
    let read = |(group, lock)| async move { inspect_readable(&lock).await.map(|it| (group, it)) };
    let mut records = stream::iter(locks).map(read).buffer_unordered(CONCURRENT_READS).boxed();

    let (mut open, mut moved) = (Vec::new(), Vec::new());
    while let Some((group, info)) = records.try_next().await? {
        let checkpoint = layout.checkpoint(group, &info)?;
        open.extend(layout.open_members(group, &checkpoint));
        moved.extend(layout.members_among(group, &checkpoint.moved));
    }
    Ok((open, moved))
}

/// Erases all that the batch has recorded, and returns how it stood.
pub(super) async fn forget(settings: &Settings, order: Forget) -> Result<Summary> {
    let record = BatchRecord::new(settings);
    let Some(summary) = summary_in(&settings.prefix, &record.read().await?) else {
        let message = format!("there is no batch {:?} to forget", settings.prefix);
        return Err(Error::new(ErrorKind::NotHeld, message));
    };

    let store = settings.store.clone();
    let erasing = order.clone();
    let forget_key = move |key: String| {
        let (once, order) = (store.once(key), erasing.clone());
        async move { once.forget(order).await.map(drop) }
    };
    let Recorded { keys, keys_with_output } = list_recorded(settings).await?;
    let keys = stream::iter(keys);
    keys.map(forget_key).buffer_unordered(CONCURRENT_READS).boxed().try_collect::<()>().await?;

    let store = settings.store.clone();
    let erase_output = move |key: String| {
        let output = Output::new(store.clone(), key);
        async move { output.erase().await.map(drop) }
    };
    let keys = stream::iter(keys_with_output);
    keys.map(erase_output).buffer_unordered(CONCURRENT_READS).boxed().try_collect::<()>().await?;

    // This comes last, so that a call that has failed half-way can be repeated.
    record.forget(order).await?;
    Ok(summary)
}

/// What there is to erase.
#[derive(Default)]
struct Recorded {
    /// The items and groups that have a result or failed attempts.
    keys: Vec<String>,
    keys_with_output: Vec<String>,
}

/// Finds all that the items and groups have recorded.
///
/// # Errors
/// [`Busy`](ErrorKind::Busy) if a worker is running.
async fn list_recorded(settings: &Settings) -> Result<Recorded> {
    let prefix = &settings.prefix;
    let is_below = |name: &str| name.rsplit_once('/').is_some_and(|(parent, _)| parent == prefix);

    let mut records = settings.store.listing(format!("{prefix}/")).records();
    let mut recorded = Recorded::default();
    while let Some(info) = records.try_next().await? {
        if let Some(key) = info.name.strip_suffix(output::SUFFIX)
            && is_below(key)
        {
            recorded.keys_with_output.push(key.to_owned());
        }
        if !is_below(&info.name) || info.kind != Some(Kind::Once) {
            continue;
        }
        if let (LockState::Held, Some(holder)) = (info.state, info.holders.first()) {
            let message = format!("{} is working on the batch {prefix:?}", holder.owner);
            return Err(Error::new(ErrorKind::Busy, message)
                .with_hint("nothing was changed; stop its workers first"));
        }
        // A run that has crashed cannot be forgotten, but the next worker takes it over.
        let is_recorded = (info.done.is_some() || info.attempts > 0) && info.run().is_none();
        // The marker belongs to a scheduled job that has the name of this batch.
        let is_marker = info.name == format!("{prefix}/{JOB_MARKER}");
        if is_recorded && !is_marker && !matches!(Part::of(&info.name), Some((_, Part::Batch))) {
            recorded.keys.push(info.name);
        }
    }
    Ok(recorded)
}
