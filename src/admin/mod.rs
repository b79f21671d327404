//! Operations that operators and supervisors perform on records they don't hold.
//!
//! - [`break_lease`] and [`expire`] end another process's lease.
//! - [`forget`] erases the result of run-once work.
//! - [`prune`] deletes records that are no longer needed.
//! - [`listing`] lists the records under a prefix, and [`waiters`] lists the queues. Both are
//!   read-only.

pub(crate) mod break_lease;
pub(crate) mod expire;
pub(crate) mod forget;
pub(crate) mod listing;
pub mod prune;
pub(crate) mod waiters;
