//! [`Items`]: the list of a batch, in a form that its workers can share.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use leaselock::{Error, ErrorKind, Result, escape};
use sha2::{Digest as _, Sha256};

/// The place of an item in the caller's order, by which everything else refers to it. It is short
/// because each worker keeps a few for every item.
pub(super) type Index = u32;

/// The beginning of the SHA-256 digest of an escaped item. The chance that two of a million items
/// have the same one is below 10⁻¹⁷.
pub(super) type Digest = [u8; 12];

/// A list that is ready for [`Each::start_in`](super::Each::start_in). Cheap to clone.
///
/// It never changes, so processes that are forked after it was made share its memory.
#[derive(Clone)]
pub struct Items(Arc<List>);

#[derive(Default)]
struct List {
    /// The different items, one after the other.
    texts: String,
    /// Where each of them ends.
    ends: Vec<usize>,
    digests: Vec<Digest>,
    /// The items in the order of their digests, which does not depend on the caller's order.
    sorted: Vec<Index>,
    /// The digest of the whole list, in hexadecimal.
    id: String,
}

impl fmt::Debug for Items {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Items").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl Items {
    /// An item is any text that is not empty, and equal items count once.
    ///
    /// # Errors
    /// [`InvalidName`](ErrorKind::InvalidName): an item is empty.
    ///
    /// # Panics
    /// If there are more than 2³² different items.
    pub fn new(items: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self> {
        let mut list = List::default();
        let mut seen = HashSet::new();
        for (position, text) in items.into_iter().enumerate() {
            let text = text.as_ref();
            if text.is_empty() {
                let message = format!("item {} of the batch is empty", position + 1);
                return Err(Error::new(ErrorKind::InvalidName, message)
                    .with_hint("leave empty lines and missing values out of the list"));
            }
            let whole: [u8; 32] = Sha256::digest(escape(text)?).into();
            if seen.insert(whole) {
                list.texts.push_str(text);
                list.ends.push(list.texts.len());
                list.digests.push(shorten(whole));
            }
        }

        let count = Index::try_from(list.ends.len()).expect("a batch has fewer than 2^32 items");
        list.sorted = (0..count).collect();
        list.sorted.sort_unstable_by_key(|&index| list.digests[index as usize]);

        let mut id = Sha256::new();
        for &index in &list.sorted {
            id.update(list.digests[index as usize]);
        }
        list.id = id.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(Self(Arc::new(list)))
    }

    /// The number of different items.
    pub fn len(&self) -> usize {
        self.0.ends.len()
    }

    /// Whether there is no item.
    pub fn is_empty(&self) -> bool {
        self.0.ends.is_empty()
    }

    /// All items, in the caller's order.
    pub(super) fn indices(&self) -> std::ops::Range<Index> {
        0..self.len() as Index
    }

    pub(super) fn text(&self, index: Index) -> &str {
        let index = index as usize;
        let start = if index == 0 { 0 } else { self.0.ends[index - 1] };
        &self.0.texts[start..self.0.ends[index]]
    }

    pub(super) fn key(&self, prefix: &str, index: Index) -> String {
        format!("{prefix}/{}", escape(self.text(index)).expect("no item is empty"))
    }

    pub(super) fn digest(&self, index: Index) -> Digest {
        self.0.digests[index as usize]
    }

    /// All items, in the order of their digests.
    pub(super) fn sorted(&self) -> &[Index] {
        &self.0.sorted
    }

    /// The place of an item among the [`sorted`](Self::sorted).
    pub(super) fn rank(&self, index: Index) -> usize {
        self.0.sorted.partition_point(|&other| self.digest(other) < self.digest(index))
    }

    /// The item whose key ends with `escaped`.
    pub(super) fn find(&self, escaped: &str) -> Option<Index> {
        let digest = shorten(Sha256::digest(escaped).into());
        let rank = self.0.sorted.binary_search_by_key(&digest, |&index| self.digest(index)).ok()?;
        Some(self.0.sorted[rank])
    }

    /// A text that is equal for lists with the same items, in whichever order.
    pub(super) fn id(&self) -> &str {
        &self.0.id
    }
}

fn shorten(whole: [u8; 32]) -> Digest {
    *whole.first_chunk().expect("is longer")
}
