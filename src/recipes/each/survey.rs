//! [`Survey`]: finds out which of the listed items are done, without reading what an earlier survey has read.
//!
//! A worker cuts its listing into [segments](super::segments). If the notes in the [record of the batch](super::record)
//! have a [`Summary`] with the digest of a segment, no record in it has been written since that summary was made.
//! The worker reads the records of the other segments. If they are many, it holds the batch's record meanwhile, so that other
//! workers wait instead of reading the same, and then adds its own summaries to the notes.
//!
//! Workers that list while items are running get different listings, so each would need a survey of
//! its own, one after another. A worker therefore lists again if the survey that it waited for
//! didn't cover its listing. Once the work has ended, all listings agree and one survey serves
//! every worker.
//!
//! A listing also has the records of all items that have left the list, of which there can be millions. Once it has
//! cost as much as a read of each item would, the worker abandons it, and reads its items in place of every listing.
//!
//! *Invariant:* an item is only skipped without a read if it was once read as done, this call's latest listing
//! shows the version that was listed then, and its retention cannot have ended (hazard H80).

use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use leaselock::clock::WallTime;
use leaselock::inspect::{ListedName, LockInfo, LockState};
use leaselock::{FencingToken, LockGuard, Payload, Result};

use crate::recipes::each::agenda::{FEW, Found, ListedWrite};
use crate::recipes::each::items::{Index, Items};
use crate::recipes::each::record::{BatchRecord, Notes};
use crate::recipes::each::segments::{ListedRecord, Listing, Segment};
use crate::recipes::each::settings::{CONCURRENT_READS, Settings};
use crate::recipes::each::summary::{self, NEVER, Summary};

/// At S3's prices, one read costs about as much as listing this many names.
const NAMES_PER_READ: usize = 64;

pub(super) struct Survey {
    settings: Settings,
    items: Items,
    last_listing: LastListing,
    /// The encoded summaries in the notes when the current wait began. `None` unless the last poll
    /// returned [`Polled::Wait`].
    summaries_before_wait: Option<String>,
    /// Whether the worker has tried to start an item. In a rerun with nothing new, it never does.
    has_tried_item: bool,
}

/// The outcome of [`Survey::poll`].
pub(super) enum Polled {
    /// For each item, whether it is known to be done.
    Known(Vec<bool>),
    /// Many records are left to read, and another worker is making a survey.
    Wait,
    /// The survey that we waited for didn't cover our listing, which is probably out of date.
    ListAgain,
}

/// Summaries are made and looked up by the segments of a [`Listing`], so we keep one only if it has versions.
/// Without them a changed record has the same digest, and a summary would hide a `forget` for good (hazard H80).
enum LastListing {
    WithVersions(Listing),
    /// It had no ETags, or there has been none yet.
    WithoutVersions,
    /// It was too long. The worker lists no more in this call, because the next one would be no shorter.
    Abandoned,
}

/// What a survey knows about the segments of its listing.
struct SurveyResult<'a> {
    /// For each item, whether it is known to be done.
    is_done: Vec<bool>,
    summaries: Vec<Summary>,
    /// The segments that have no summary yet.
    unread: Vec<Segment<'a>>,
}

impl Survey {
    pub(super) fn new(settings: &Settings, items: &Items) -> Self {
        Self {
            settings: settings.clone(),
            items: items.clone(),
            last_listing: LastListing::WithoutVersions,
            summaries_before_wait: None,
            has_tried_item: false,
        }
    }

    pub(super) fn on_item_tried(&mut self) {
        self.has_tried_item = true;
    }

    /// Lists the batch. Returns what that shows of each item, and the number of all names in it, or
    /// `None` if it has abandoned the listing.
    pub(super) async fn list(&mut self) -> Result<Option<(Vec<Option<ListedWrite>>, usize)>> {
        let folder = format!("{}/", self.settings.prefix);
        let mut listing = self.settings.store.listing(&folder).names();
        let mut writes = vec![None; self.items.len()];
        let mut records = Vec::with_capacity(self.items.len());
        let mut names = 0;
        let mut has_versions = true;

        while let Some(ListedName { name, etag, last_modified, .. }) = listing.try_next().await? {
            names += 1;
            if names > NAMES_PER_READ * self.items.len() {
                self.last_listing = LastListing::Abandoned;
                return Ok(None);
            }
            let index = name.strip_prefix(&folder).and_then(|escaped| self.items.find(escaped));
            let Some(index) = index else { continue };

            let etag = etag.unwrap_or_default();
            has_versions &= !etag.is_empty();
            let record = ListedRecord::new(index, &name, &etag, last_modified);
            writes[index as usize] = Some(listed_write(record.hash));
            records.push(record);
        }

        self.last_listing = if has_versions {
            // During a first run, each worker lists another number of names. They still cut alike if
            // they count the items that have no record yet.
            LastListing::WithVersions(Listing::new(records, names.max(self.items.len())))
        } else {
            LastListing::WithoutVersions
        };
        Ok(Some((writes, names)))
    }

    pub(super) fn has_abandoned_listing(&self) -> bool {
        matches!(self.last_listing, LastListing::Abandoned)
    }

    /// Reads the records of these items, and tells for each item of the list what was found.
    ///
    /// It leaves no summaries for other workers, because a summary is only valid for the versions in a listing.
    pub(super) async fn read(&self, indices: Vec<Index>) -> Result<Vec<Option<Found>>> {
        let mut found = vec![None; self.items.len()];
        let mut reads = read_items(&self.settings, &self.items, indices);
        while let Some((index, info)) = reads.try_next().await? {
            found[index as usize] = Some(if info.state == LockState::Absent {
                Found::NoRecord
            } else if done_until(&info, self.now()).is_some() {
                Found::Done
            } else {
                Found::Begun(listed_write(info.token.map_or(0, FencingToken::get)))
            });
        }
        Ok(found)
    }

    /// Tells for each item whether it is known to be done. `open` has those that the worker needs to know about.
    ///
    /// `waited` is how long the worker has been waiting for other workers' surveys.
    pub(super) async fn poll(
        &mut self,
        record: &BatchRecord,
        open: Vec<Index>,
        waited: Duration,
    ) -> Result<Polled> {
        let summaries_before_wait = self.summaries_before_wait.take();
        let LastListing::WithVersions(listing) = &self.last_listing else {
            let found = self.read(open).await?;
            let is_done = found.into_iter().map(|it| it == Some(Found::Done));
            return Ok(Polled::Known(is_done.collect()));
        };
        let info = record.read().await?;
        let now = self.latest_time(&info).await?;

        let notes = Notes::of(&info);
        let mut result = self.look_up(listing, &notes, now);
        let to_read: usize = result.unread.iter().map(|segment| segment.records.len()).sum();
        // Don't wait for another worker's survey if our reads cost no more than listing our items.
        let is_worth_waiting = to_read > FEW + self.items.len() / NAMES_PER_READ;

        // A surveyor that has died is still a holder, so its survey doesn't count as ended.
        if let Some(before) = &summaries_before_wait
            && info.holders.is_empty()
            && is_worth_waiting
            && self.may_be_out_of_date(listing, *before != notes.summaries)
        {
            return Ok(Polled::ListAgain);
        }

        // For a few reads, it is not worth the three writes that sharing them takes.
        if to_read > FEW {
            // If the store does not tell its time, only attempts to acquire show that a holder is dead.
            let is_busy = info.state == LockState::Held
                && info.holders.iter().any(|holder| waited < holder.ttl);
            if !is_busy && let Some(guard) = record.try_hold().await? {
                // A survey may have ended between our read and our acquisition.
                let notes = Notes::of(&record.last_seen());
                return self.read_and_share(listing, guard, notes, now).await.map(Polled::Known);
            }
            if is_worth_waiting {
                self.summaries_before_wait = summaries_before_wait.or(Some(notes.summaries));
                return Ok(Polled::Wait);
            }
        }
        self.read_rest(&mut result).await?;
        Ok(Polled::Known(result.is_done))
    }

    /// Returns whether an out-of-date `listing` is the likely reason why another worker's survey
    /// didn't cover it. The survey may instead have been of another list, such as a shard, or have
    /// been interrupted before it left summaries. Listing again would then gain nothing.
    fn may_be_out_of_date(&self, listing: &Listing, has_new_summaries: bool) -> bool {
        let foreign_names = listing.batch_size() - self.items.len();
        if self.has_tried_item {
            foreign_names <= self.items.len()
        } else {
            // This may be a rerun with nothing new, which must list only once. So allow no sign of
            // either other reason. The one foreign name is the batch's own record.
            has_new_summaries && foreign_names <= 1
        }
    }

    /// Tells for each item whether a worker would skip it without a read. `info` is the batch's record.
    /// It writes nothing.
    pub(super) async fn known_done(mut self, info: &LockInfo) -> Result<Vec<bool>> {
        let notes = Notes::of(info);
        let is_worth_listing = self.items.len() > FEW && !notes.summaries.is_empty();
        if is_worth_listing && let Err(error) = self.list().await {
            tracing::debug!(%error, "the keys of a batch cannot be listed, so each one is read");
        }

        let LastListing::WithVersions(listing) = &self.last_listing else {
            return Ok(vec![false; self.items.len()]);
        };
        Ok(self.look_up(listing, &notes, self.latest_time(info).await?).is_done)
    }

    async fn read_and_share(
        &self,
        listing: &Listing,
        guard: LockGuard,
        mut notes: Notes,
        now: WallTime,
    ) -> Result<Vec<bool>> {
        let mut result = self.look_up(listing, &notes, now);
        if !result.unread.is_empty() {
            self.read_rest(&mut result).await?;

            // Calls with other lists may need the older summaries, so they stay as far as there is room.
            let mut older = summary::decode(&notes.summaries);
            older.retain(|old| result.summaries.iter().all(|own| own.digest != old.digest));
            notes.summaries = summary::encode(&[result.summaries, older].concat());

            // What we have read is true even if we cannot share it. Another worker then reads it again.
            if let Err(error) = guard.set_payload(Payload::from_serialize(&notes)?).await {
                tracing::debug!(%error, "the survey of a batch was not shared");
            }
        }
        // If the release fails, the lease expires, and the notes can be read meanwhile.
        let _ = guard.release().await;
        Ok(result.is_done)
    }

    /// What the `notes` say about our `listing`.
    fn look_up<'a>(&self, listing: &'a Listing, notes: &Notes, now: WallTime) -> SurveyResult<'a> {
        let mut stored = summary::decode(&notes.summaries);
        stored.retain(|summary| !summary.has_expired(now));

        let is_done = vec![false; self.items.len()];
        let mut result = SurveyResult { is_done, summaries: Vec::new(), unread: Vec::new() };
        for segment in listing.segments() {
            let Some(summary) = stored.iter().find(|it| it.digest == segment.digest) else {
                result.unread.push(segment);
                continue;
            };
            for (position, record) in segment.records.iter().enumerate() {
                result.is_done[record.index as usize] = summary.is_done(position);
            }
            result.summaries.push(*summary);
        }
        result
    }

    /// Reads the records of the unread segments, and adds what they say to `result`.
    async fn read_rest(&self, result: &mut SurveyResult<'_>) -> Result<()> {
        let segments = &std::mem::take(&mut result.unread);
        let mut summaries: Vec<_> = segments.iter().map(|it| Summary::new(it.digest)).collect();

        // The reads of all segments form one stream, or each segment would wait for its slowest read.
        let places = (0..segments.len()).flat_map(|number| {
            (0..segments[number].records.len()).map(move |position| (number, position))
        });
        let read = |(number, position): (usize, usize)| async move {
            let index = segments[number].records[position].index;
            let read = read_item(&self.settings, &self.items, index).await;
            read.map(|info| (number, position, info))
        };
        let mut reads = stream::iter(places).map(read).buffer_unordered(CONCURRENT_READS).boxed();

        while let Some((number, position, info)) = reads.try_next().await? {
            let listed = segments[number].records[position];
            // A stale read says nothing about the listed version. If that is the write of a `forget`, our
            // summary would let all later calls skip the item (hazard H80).
            let is_stale = info.last_modified.is_some_and(|time| listed.is_newer_than(time));
            let until = if is_stale { None } else { done_until(&info, self.now()) };

            result.is_done[listed.index as usize] = until.is_some();
            summaries[number].on_read(position, until);
        }
        result.summaries.extend(summaries);
        Ok(())
    }

    /// The later of our time and the store's, which has come with `info`. If our clock is behind, another
    /// host may already be repeating an item whose retention has ended.
    async fn latest_time(&self, info: &LockInfo) -> Result<WallTime> {
        let store_time = self.settings.store.time_of_read(info).await?;
        Ok(self.now().max(store_time.into()))
    }

    fn now(&self) -> WallTime {
        self.settings.store.clock().now().wall
    }
}

/// The records of these items, in the order in which they arrive.
pub(super) fn read_items<'a>(
    settings: &'a Settings,
    items: &'a Items,
    indices: Vec<Index>,
) -> BoxStream<'a, Result<(Index, LockInfo)>> {
    let read = move |index| read_item(settings, items, index).map_ok(move |info| (index, info));
    stream::iter(indices).map(read).buffer_unordered(CONCURRENT_READS).boxed()
}

async fn read_item(settings: &Settings, items: &Items, index: Index) -> Result<LockInfo> {
    settings.store.once(items.key(&settings.prefix, index)).inspect().await
}

/// `number` is one that changes when the record is written, such as a hash of its version.
fn listed_write(number: u64) -> ListedWrite {
    ListedWrite::new(number as u32).unwrap_or(ListedWrite::MIN)
}

/// Until when `once` would certainly find the result in this record valid. `None` if there is none, or if it may
/// have expired.
///
/// On some stores a read does not tell the store's time, so the state cannot show that a retention has ended. We
/// therefore also compare with `now`: `once` never lets a result expire before the caller's own clock agrees.
pub(super) fn done_until(info: &LockInfo, now: WallTime) -> Option<WallTime> {
    let done = info.done.as_ref()?;
    // The state is `Free` if the result has expired. A plain hold changes the state, but not the result.
    if info.state == LockState::Free {
        return None;
    }
    let Some(retention) = done.retention else { return Some(NEVER) };

    let succeeded_at = info.last_success().map_or(done.at, |success| success.ended_at());
    let expires_at = WallTime::from(succeeded_at + retention);
    if now < expires_at { Some(expires_at) } else { None }
}
