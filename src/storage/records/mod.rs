//! Reads, writes, lists and deletes lock records and the tickets in their queues.
//!
//! Start with [`store`]. Most callers only need its `RecordStore`, which uses the other modules:
//!
//! - [`codec`] encodes and decodes records.
//! - [`hedged_write`] races a slow write against a copy.
//! - [`listing`] lists records, and [`tickets`] lists a lock's queue.
//! - [`check`], [`time`] and [`latency`] are its views of the store check, the store's clock and
//!   the store's latency.
//! - [`delete`] implements the requests used for pruning.

pub(crate) mod check;
pub(super) mod codec;
pub(crate) mod delete;
mod hedged_write;
mod latency;
pub(super) mod listing;
pub(super) mod store;
mod tickets;
mod time;
