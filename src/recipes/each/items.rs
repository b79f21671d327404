//! The list of a batch, with the key of each item.

use std::collections::HashSet;

use leaselock::inspect::Kind;
use leaselock::{Error, ErrorKind, Result, Store, escape};

/// The different items in the caller's order. Everything else refers to an item by its index here.
#[derive(Debug)]
pub(super) struct Items {
    /// The batch's prefix and a slash.
    pub(super) folder: String,
    pub(super) list: Vec<Item>,
}

#[derive(Debug)]
pub(super) struct Item {
    pub(super) text: String,
    pub(super) key: String,
}

impl Items {
    /// Checks all keys now, so that a bad item does not end the batch after hours of work.
    pub(super) fn new(
        store: &Store,
        prefix: &str,
        texts: impl Iterator<Item = String>,
    ) -> Result<Self> {
        // This refuses a bad prefix even on a day on which the list is empty.
        store.validate_name(Kind::Once, prefix)?;
        let folder = format!("{prefix}/");

        let mut keys = HashSet::new();
        let mut list = Vec::new();
        for (index, text) in texts.enumerate() {
            if text.is_empty() {
                let message = format!("item {} of the batch {prefix:?} is empty", index + 1);
                return Err(Error::new(ErrorKind::InvalidName, message)
                    .with_hint("leave empty lines and missing values out of the list"));
            }
            let key = format!("{folder}{}", escape(&text)?);
            store.validate_name(Kind::Once, &key)?;
            if keys.insert(key.clone()) {
                list.push(Item { text, key });
            }
        }
        Ok(Self { folder, list })
    }
}
