//! The items of a batch, and the names of its records.

use std::sync::LazyLock;

pub(crate) const PREFIX: &str = "import";
pub(crate) const BATCH_RECORD: &str = "import/=batch";
pub(super) const MOST_ITEMS: usize = 48;
/// Of the list lengths that we draw, the shortest for which a survey is worthwhile.
pub(super) const LONG_LIST: usize = 24;

/// All possible items. A run uses the first few, and identifies them by index.
pub(crate) static ITEMS: LazyLock<Vec<Item>> =
    LazyLock::new(|| (0..MOST_ITEMS).map(Item::new).collect());

#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) text: String,
    pub(crate) key: String,
}

impl Item {
    fn new(number: usize) -> Self {
        let text = format!("file {number}");
        let escaped = leaselock::escape(&text).expect("is not empty");
        Self { text, key: format!("{PREFIX}/{escaped}") }
    }
}

pub(crate) fn index_of(text: &str) -> usize {
    ITEMS.iter().position(|item| item.text == text).expect("the library invents no items")
}

/// Returns the name of the record at `key`, if it belongs to the batch.
pub(crate) fn record_at(key: &str) -> Option<&str> {
    key.strip_suffix(".lock").filter(|name| name.starts_with(PREFIX))
}

/// Returns the names of all the records that a batch with this many `items` can have.
pub(super) fn records(items: usize) -> Vec<&'static str> {
    let keys = ITEMS[..items].iter().map(|item| item.key.as_str());
    [BATCH_RECORD].into_iter().chain(keys).collect()
}
