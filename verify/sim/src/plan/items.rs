//! The items of a batch, and the names of its records.
//!
//! A batch has at least 256 groups, so the items of a short list would hardly ever share one. We
//! therefore search for texts whose digests fall into the first three.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

pub(crate) const PREFIX: &str = "import";
pub(crate) const BATCH_RECORD: &str = "import/=batch";
pub(crate) const GROUPS: [&str; 3] = ["import/=group-0", "import/=group-1", "import/=group-2"];
pub(super) const MOST_ITEMS: usize = 24;

/// All items. A run uses the first few, and knows them by their index.
pub(crate) static ITEMS: LazyLock<Vec<Item>> = LazyLock::new(|| {
    let mut candidates = (0..).map(Item::new);
    let mut items = Vec::new();
    for group in [0, 0, 1, 0, 1, 2].into_iter().cycle().take(MOST_ITEMS) {
        items.extend(candidates.find(|item| item.group == group));
    }
    items
});

#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) text: String,
    pub(crate) key: String,
    pub(crate) group: usize,
    /// What stands for it in the checkpoint of its group.
    pub(crate) digest: String,
}

impl Item {
    fn new(number: u32) -> Self {
        let text = format!("file {number}");
        let escaped = leaselock::escape(&text).expect("is not empty");
        let digest = Sha256::digest(&escaped);
        Self {
            text,
            key: format!("{PREFIX}/{escaped}"),
            group: digest[0].into(),
            digest: STANDARD.encode(&digest[..12]),
        }
    }
}

pub(crate) fn index_of(text: &str) -> usize {
    ITEMS.iter().position(|item| item.text == text).expect("the library invents no items")
}

/// The name of the record at `key`, if that belongs to the batch.
pub(crate) fn record_at(key: &str) -> Option<&str> {
    key.strip_suffix(".lock").filter(|name| name.starts_with(PREFIX))
}

/// The names of all records that a batch with this number of `items` can have.
pub(super) fn records(items: usize) -> Vec<&'static str> {
    let keys = ITEMS[..items].iter().map(|item| item.key.as_str());
    [BATCH_RECORD].into_iter().chain(GROUPS).chain(keys).collect()
}
