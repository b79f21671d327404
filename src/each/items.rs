//! [`Items`]: a batch's list of items, in a form that workers can share.

use std::fmt;
use std::sync::Arc;

use proto::types::error::{Error, ErrorKind, Result};
use sha2::{Digest as _, Sha256};

use crate::each::report::Failure;
use crate::storage::key::escape::escape;

/// An item's position in the caller's order. The other modules identify items by this index. It's a
/// small type because each worker stores several per item.
pub(super) type Index = u32;

/// The first bytes of an escaped item's SHA-256 digest. The chance of a collision among a million
/// items is below 10⁻¹⁷.
type Digest = [u8; 12];

/// A prepared list of items for [`Each::start_many`](super::Each::start_many). Cheap to clone.
///
/// The list is immutable, so processes forked after its creation share its memory.
#[derive(Clone)]
#[doc(hidden)]
pub struct Items(Arc<List>);

struct List {
    /// The text of all items, concatenated.
    texts: String,
    /// The distinct items, in the caller's order.
    entries: Vec<Entry>,
    /// The items sorted by digest, for lookups. This is independent of the caller's order.
    sorted: Vec<Index>,
    /// The digest of the whole list, in hexadecimal.
    id: String,
}

struct Entry {
    digest: Digest,
    /// The item's byte offset in [`List::texts`].
    start: usize,
    length: u32,
}

impl Entry {
    fn text_in<'a>(&self, texts: &'a str) -> &'a str {
        &texts[self.start..self.start + self.length as usize]
    }
}

impl fmt::Debug for Items {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Items").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl Items {
    /// The most items in a list, counting duplicates, so that an endless source is refused.
    pub const MAX_COUNT: usize = 5_000_000;
    /// The most bytes in all items together, counting duplicates.
    pub const MAX_TOTAL_BYTES: usize = 256 << 20;
    /// The most bytes in one item.
    pub const MAX_ITEM_BYTES: usize = 1 << 20;

    /// Prepares a list. An item can be any non-empty string, and duplicates count once.
    ///
    /// # Errors
    /// - [`InvalidName`](ErrorKind::InvalidName): an item is empty or too long.
    /// - Any error from [`check_size`](Self::check_size).
    pub fn new(items: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self> {
        Self::try_new(items.into_iter().map(Ok))
    }

    /// Like [`new`](Self::new), but for a source that can fail.
    ///
    /// # Errors
    /// The source's first error, or any error from [`new`](Self::new).
    pub fn try_new<E: From<Error>>(
        items: impl IntoIterator<Item = Result<impl AsRef<str>, E>>,
    ) -> Result<Self, E> {
        let mut texts = String::new();
        let mut entries = Vec::new();
        for text in items {
            let text = text?;
            let text = text.as_ref();
            let number = entries.len() + 1;
            check_item(text, number)?;
            Self::check_size(number, texts.len() + text.len())?;

            // The digests are computed later, so that a list over the limits is refused quickly.
            entries.push(Entry { digest: [0; 12], start: texts.len(), length: text.len() as u32 });
            texts.push_str(text);
        }
        Ok(Self::from_entries(texts, entries))
    }

    /// Checks that a list may have `count` items with a total of `bytes`.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions): either is over its limit.
    pub fn check_size(count: usize, bytes: usize) -> Result<()> {
        let message = if count > Self::MAX_COUNT {
            format!("the list has more than {} items", Self::MAX_COUNT)
        } else if bytes > Self::MAX_TOTAL_BYTES {
            format!("the list is larger than {} MiB", Self::MAX_TOTAL_BYTES >> 20)
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::InvalidOptions, message)
            .with_hint("check that the list ends, or split it among several prefixes"))
    }

    /// The non-generic part of [`new`](Self::new), split out so that it isn't compiled in the
    /// user's crate.
    fn from_entries(mut texts: String, mut entries: Vec<Entry>) -> Self {
        // Growing by doubling may have reserved twice the memory that the list needs.
        texts.shrink_to_fit();
        entries.shrink_to_fit();
        for entry in &mut entries {
            entry.digest = digest_of(&escape(entry.text_in(&texts)).expect("no item is empty"));
        }

        // Deduplicate by sorting in place. A set of the items would use more memory than the list.
        entries.sort_unstable_by_key(|entry| (entry.digest, entry.start));
        entries.dedup_by(|later, first| later.text_in(&texts) == first.text_in(&texts));
        let mut id = Sha256::new();
        for entry in &entries {
            id.update(entry.digest);
        }
        let id = id.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
        entries.sort_unstable_by_key(|entry| entry.start);

        let count = Index::try_from(entries.len()).expect("a batch has fewer than 2^32 items");
        let mut sorted: Vec<Index> = (0..count).collect();
        sorted.sort_unstable_by_key(|&index| entries[index as usize].digest);
        Self(Arc::new(List { texts, entries, sorted, id }))
    }

    /// Returns the number of distinct items.
    pub fn len(&self) -> usize {
        self.0.entries.len()
    }

    /// Returns whether the list is empty.
    pub fn is_empty(&self) -> bool {
        self.0.entries.is_empty()
    }

    /// Returns the index of every item, in the caller's order.
    pub(super) fn indices(&self) -> std::ops::Range<Index> {
        0..self.len() as Index
    }

    pub(super) fn text(&self, index: Index) -> &str {
        self.0.entries[index as usize].text_in(&self.0.texts)
    }

    pub(super) fn key(&self, prefix: &str, index: Index) -> String {
        format!("{prefix}/{}", escape(self.text(index)).expect("no item is empty"))
    }

    pub(super) fn failure(
        &self,
        prefix: &str,
        index: Index,
        attempts: u32,
        reason: String,
    ) -> Failure {
        let (item, key) = (self.text(index).to_owned(), self.key(prefix, index));
        Failure { item, key, attempts, reason, is_permanent: false, last_line: None }
    }

    fn digest(&self, index: Index) -> Digest {
        self.0.entries[index as usize].digest
    }

    /// Looks up an item by its `escaped` text, which is the last part of its key.
    pub(super) fn find(&self, escaped: &str) -> Option<Index> {
        let digest = digest_of(escaped);
        let rank = self.0.sorted.binary_search_by_key(&digest, |&index| self.digest(index)).ok()?;
        Some(self.0.sorted[rank])
    }

    /// Returns an id that is the same for all lists with the same items, in any order.
    pub(super) fn id(&self) -> &str {
        &self.0.id
    }
}

/// Validates the item at the 1-based position `number`.
fn check_item(text: &str, number: usize) -> Result<()> {
    if text.is_empty() {
        let message = format!("item {number} of the batch is empty");
        return Err(Error::new(ErrorKind::InvalidName, message)
            .with_hint("leave empty lines and missing values out of the list"));
    }
    if text.len() > Items::MAX_ITEM_BYTES {
        let limit = Items::MAX_ITEM_BYTES >> 20;
        let message = format!("item {number} of the batch is larger than {limit} MiB");
        return Err(Error::new(ErrorKind::InvalidName, message)
            .with_hint("list the ids of your items, and look them up in the work"));
    }
    Ok(())
}

fn digest_of(escaped: &str) -> Digest {
    let whole: [u8; 32] = Sha256::digest(escaped).into();
    *whole.first_chunk().expect("is longer")
}
