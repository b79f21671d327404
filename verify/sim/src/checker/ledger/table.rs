//! The checker's state for the fenced table.

use std::collections::BTreeSet;

pub(crate) type Row = u64;

/// The table's contents in the store, and what users have been told about their writes.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) rows: Vec<Row>,
    pub(crate) token: u64,
    /// The largest token of an acknowledged claim.
    pub(crate) relied_on: u64,
    pub(crate) acknowledged: BTreeSet<Row>,
    pub(crate) refused: BTreeSet<Row>,
    pub(crate) given: Row,
}
