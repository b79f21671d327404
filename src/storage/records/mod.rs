//! Reads, writes, lists and deletes lock records and the tickets in their queues.
//!
//! Start with [`store`]. Most callers only need its `RecordStore`, which uses the other modules:
//!
//! - [`codec`] encodes and decodes records.
//! - [`hedged_write`] races a slow write against a copy.
//! - [`listing`] lists records, and [`tickets`] lists a lock's queue.
//! - [`delete`] implements the requests used for pruning.

pub(super) mod codec;
pub(crate) mod delete;
mod hedged_write;
pub(super) mod listing;
pub(super) mod store;
mod tickets;
