//! [`Lister`]: lists a batch's records, once for all workers of a [team](super::Team) that need a
//! listing at the same time.
//!
//! A worker uses a teammate's listing only as its first, or if it ended after the worker had asked
//! for one. Either way the listing was made during this call, and before the worker reads any
//! record for it, which is all that a [survey](super::survey) relies on (hazard H80).

use std::time::Duration;

use futures::TryStreamExt;
use proto::types::error::Result;

use crate::each::bulletin::{Bulletin, Turn};
use crate::each::items::Items;
use crate::each::segments::ListedRecord;
use crate::each::settings::Settings;
use crate::inspect::ListedName;

/// At S3's prices, one read costs about as much as listing this many names.
pub(super) const NAMES_PER_READ: usize = 64;

/// How long the other workers wait for a listing that makes no progress.
const TURN_TTL: Duration = Duration::from_secs(5);

/// How often a worker checks whether a teammate's listing has ended. This sends no request.
const WAIT_INTERVAL: Duration = Duration::from_millis(5);

/// The encoded length of [`Listed::names`] and [`Listed::has_versions`].
const HEADER_BYTES: usize = 9;

pub(super) struct Lister {
    settings: Settings,
    items: Items,
    has_listed: bool,
}

/// What a listing has shown.
pub(super) struct Listed {
    /// The number of names, including those that aren't items of this list.
    pub(super) names: usize,
    /// Whether all of `records` were listed with an ETag.
    pub(super) has_versions: bool,
    pub(super) records: Vec<ListedRecord>,
}

/// Returns how many words a team must share for the listings of a list with this many `items`.
#[doc(hidden)]
pub const fn words_for_listing(items: usize) -> usize {
    Bulletin::words_for(HEADER_BYTES + items * ListedRecord::BYTES)
}

impl Lister {
    pub(super) fn new(settings: &Settings, items: &Items) -> Self {
        Self { settings: settings.clone(), items: items.clone(), has_listed: false }
    }

    /// Whether reading the items is cheaper than listing this many `names`. Such a listing is
    /// abandoned, so its records are incomplete.
    pub(super) fn is_too_long(&self, names: usize) -> bool {
        names > NAMES_PER_READ * self.items.len()
    }

    /// Lists the records, or gets a listing from the team's bulletin.
    pub(super) async fn list(&mut self, shared: Option<Bulletin<'_>>) -> Result<Listed> {
        let Some(shared) = shared else { return self.list_here(None).await };
        let known = if self.has_listed { shared.edition() } else { 0 };
        self.has_listed = true;

        let mut turn = shared.try_take_turn(self.settings.now(), TURN_TTL);
        // Wait for one turn at most. If its listing fails, ours probably will too, and the workers
        // shouldn't find that out one after another.
        while turn.is_none()
            && shared.edition() == known
            && shared.is_being_fetched(self.settings.now())
        {
            self.settings.store.sleep(WAIT_INTERVAL).await?;
        }
        if let Some((_, bytes)) = shared.read_after(known) {
            return Ok(Listed::decode(&bytes));
        }

        let listed = self.list_here(turn.as_mut()).await?;
        shared.publish(&listed.encode());
        Ok(listed)
    }

    async fn list_here(&self, mut turn: Option<&mut Turn<'_>>) -> Result<Listed> {
        let folder = format!("{}/", self.settings.prefix);
        let mut listing = self.settings.store.listing(&folder).names();
        let records = Vec::with_capacity(self.items.len());
        let mut listed = Listed { names: 0, has_versions: true, records };

        while let Some(ListedName { name, etag, last_modified, .. }) = listing.try_next().await? {
            listed.names += 1;
            if self.is_too_long(listed.names) {
                break;
            }
            if let Some(turn) = &mut turn {
                turn.extend(self.settings.now().plus(TURN_TTL));
            }
            let index = name.strip_prefix(&folder).and_then(|escaped| self.items.find(escaped));
            let Some(index) = index else { continue };

            let etag = etag.unwrap_or_default();
            listed.has_versions &= !etag.is_empty();
            listed.records.push(ListedRecord::new(index, &name, &etag, last_modified));
        }
        Ok(listed)
    }
}

impl Listed {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::from((self.names as u64).to_ne_bytes());
        bytes.push(self.has_versions.into());
        bytes.extend(self.records.iter().flat_map(|record| record.to_bytes()));
        bytes
    }

    fn decode(bytes: &[u8]) -> Self {
        let (header, records) = bytes.split_first_chunk::<HEADER_BYTES>().expect("was encoded");
        let [names @ .., has_versions] = *header;
        Self {
            names: u64::from_ne_bytes(names) as usize,
            has_versions: has_versions != 0,
            records: records.as_chunks().0.iter().map(ListedRecord::from_bytes).collect(),
        }
    }
}
