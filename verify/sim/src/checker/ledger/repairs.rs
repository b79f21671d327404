//! What an operator has asked of a repair.
//!
//! The `redo` flag and the record's cursor are under test, so the checker goes by this order, which
//! the operator passes as the repair's reason.

use std::fmt;

use proto::record::Record;

/// What an operator has asked a repair to do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RepairOrder {
    /// Whether the repair's plan showed a success.
    pub(crate) has_seen_success: bool,
    /// The next cursor that the plan showed, or 0 for none.
    pub(crate) seen_cursor: u64,
    /// Whether the operator named the key's folder instead of the key.
    pub(crate) names_folder: bool,
    /// The cursor to set. 0 clears it.
    pub(crate) cursor: Option<u64>,
}

impl RepairOrder {
    /// Returns the order behind the last entry in the history of `record`, if a repair wrote that.
    pub(crate) fn last_in(record: &Record) -> Option<Self> {
        Self::parse(record.history.last()?.reason.as_deref()?)
    }

    pub(crate) fn parse(reason: &str) -> Option<Self> {
        let mut words = reason.strip_prefix("repair ")?.split(' ');
        Some(Self {
            has_seen_success: words.next()?.parse().ok()?,
            seen_cursor: words.next()?.parse().ok()?,
            names_folder: words.next()?.parse().ok()?,
            cursor: words.next()?.parse().ok(),
        })
    }
}

impl fmt::Display for RepairOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { has_seen_success, seen_cursor, names_folder, cursor } = self;
        let cursor = cursor.map_or_else(|| "-".to_owned(), |cursor| cursor.to_string());
        write!(f, "repair {has_seen_success} {seen_cursor} {names_folder} {cursor}")
    }
}
