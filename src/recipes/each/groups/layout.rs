//! Which items belong to which group, and what a group's record says about them.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use leaselock::inspect::LockInfo;
use leaselock::{Error, ErrorKind, Payload, Result};
use serde::{Deserialize, Serialize};

use crate::recipes::each::items::{Digest, Index, Items};
use crate::recipes::each::names::group_key;

/// How many items a group can remember. A digest takes 16 of the 16,384 bytes of a payload.
const CAPACITY: usize = 1000;

/// The mean size of the groups of a long list, which leaves room for one that is twice as long.
const USUAL_SIZE: usize = 400;

/// A group runs on one worker, and with fewer than eight for each, workers wait long for the last
/// ones. This is enough for 32 workers. It also lets a list that begins short grow to 200,000 items.
const FEWEST_GROUPS: usize = 256;

/// The number of groups for a batch whose first list has this many items.
pub(in crate::recipes::each) fn group_count(items: usize) -> usize {
    items.div_ceil(USUAL_SIZE).max(FEWEST_GROUPS)
}

/// One list, divided into the groups of its batch.
#[derive(Clone, Debug)]
pub(in crate::recipes::each) struct Layout {
    prefix: String,
    items: Items,
    count: usize,
}

/// The items of a group that need not run in it any more, whichever list they came from.
#[derive(Debug, Default)]
pub(in crate::recipes::each) struct Checkpoint {
    pub(in crate::recipes::each) done: BTreeSet<Digest>,
    /// These have keys of their own, because an attempt has gone wrong.
    pub(in crate::recipes::each) moved: BTreeSet<Digest>,
    /// The item that a careful holder is running.
    pub(super) current: Option<Digest>,
}

/// The payload of a group. Each field has its digests one after the other, in base64.
#[derive(Default, Serialize, Deserialize)]
struct StoredCheckpoint {
    done: String,
    moved: String,
    current: String,
}

impl Layout {
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if the items do not fit into `count` groups.
    pub(in crate::recipes::each) fn new(prefix: &str, items: &Items, count: usize) -> Result<Self> {
        let layout = Self { prefix: prefix.to_owned(), items: items.clone(), count };
        let largest = (0..count).map(|group| layout.members(group).len()).max();
        if largest.unwrap_or(usize::MAX) > CAPACITY {
            return Err(layout.overflow());
        }
        Ok(layout)
    }

    /// The groups that have items of this list.
    pub(in crate::recipes::each) fn groups(&self) -> impl Iterator<Item = usize> {
        (0..self.count).filter(|&group| !self.members(group).is_empty())
    }

    pub(in crate::recipes::each) fn key(&self, group: usize) -> String {
        group_key(&self.prefix, group)
    }

    /// The items of a group, in the order in which every worker runs them.
    pub(in crate::recipes::each) fn members(&self, group: usize) -> &[Index] {
        let sorted = self.items.sorted();
        let start_of = |group| sorted.partition_point(|&index| self.group_of(index) < group);
        &sorted[start_of(group)..start_of(group + 1)]
    }

    /// What `info`, the record of `group`, remembers.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if the items of earlier lists leave no room for ours.
    pub(in crate::recipes::each) fn checkpoint(
        &self,
        group: usize,
        info: &LockInfo,
    ) -> Result<Checkpoint> {
        let checkpoint = Checkpoint::of(info);
        let open = self.open_members(group, &checkpoint).count();
        if checkpoint.done.len() + checkpoint.moved.len() + open > CAPACITY {
            return Err(self.overflow());
        }
        Ok(checkpoint)
    }

    /// The items that still have to run in `group`.
    pub(in crate::recipes::each) fn open_members(
        &self,
        group: usize,
        checkpoint: &Checkpoint,
    ) -> impl Iterator<Item = Index> {
        self.members(group).iter().copied().filter(|&index| {
            let digest = self.items.digest(index);
            !checkpoint.done.contains(&digest) && !checkpoint.moved.contains(&digest)
        })
    }

    /// The items of `group` that are among `digests`.
    pub(in crate::recipes::each) fn members_among(
        &self,
        group: usize,
        digests: &BTreeSet<Digest>,
    ) -> impl Iterator<Item = Index> {
        let members = self.members(group).iter().copied();
        members.filter(|&index| digests.contains(&self.items.digest(index)))
    }

    /// Each group has an equal range of digests, so its items are neighbours in the sorted list.
    fn group_of(&self, index: Index) -> usize {
        let [a, b, c, d, ..] = self.items.digest(index);
        ((u64::from(u32::from_be_bytes([a, b, c, d])) * self.count as u64) >> 32) as usize
    }

    fn overflow(&self) -> Error {
        let Self { prefix, count, items, .. } = self;
        let message = format!(
            "a list of {} items does not fit into the batch {prefix:?}: its {count} groups were \
             chosen for its first list, and have room for about {} items of all its lists together",
            items.len(),
            count * 2 * USUAL_SIZE
        );
        Error::new(ErrorKind::InvalidOptions, message)
            .with_hint("what is done stays done; run the new items under another prefix")
    }
}

impl Checkpoint {
    /// What the record of a group remembers. That is nothing if its payload is not ours.
    pub(in crate::recipes::each) fn of(info: &LockInfo) -> Self {
        let stored = info.payload.as_ref().and_then(|payload| payload.deserialize().ok());
        let StoredCheckpoint { done, moved, current } = stored.unwrap_or_default();
        Self { done: decode(&done), moved: decode(&moved), current: decode(&current).pop_first() }
    }

    pub(super) fn to_payload(&self) -> Result<Payload> {
        Payload::from_serialize(&StoredCheckpoint {
            done: encode(&self.done),
            moved: encode(&self.moved),
            current: encode(&self.current),
        })
    }
}

fn encode<'a>(digests: impl IntoIterator<Item = &'a Digest>) -> String {
    digests.into_iter().map(|digest| STANDARD.encode(digest)).collect()
}

fn decode(text: &str) -> BTreeSet<Digest> {
    let bytes = STANDARD.decode(text).unwrap_or_default();
    bytes.chunks_exact(size_of::<Digest>()).filter_map(|chunk| chunk.try_into().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_group_fits_into_a_payload() {
        let items = Items::new((0..CAPACITY).map(|number| number.to_string())).unwrap();
        let mut done: BTreeSet<_> = items.indices().map(|index| items.digest(index)).collect();
        let moved = done.split_off(&[200; 12]);
        let checkpoint = Checkpoint { done, moved, current: Some([0; 12]) };

        let mut info = LockInfo::default();
        info.payload = Some(checkpoint.to_payload().unwrap());
        let layout = Layout::new("x", &items, 1).unwrap();
        let read = layout.checkpoint(0, &info).unwrap();
        assert_eq!((read.done, read.moved), (checkpoint.done, checkpoint.moved));
        assert_eq!(read.current, checkpoint.current);
    }
}
