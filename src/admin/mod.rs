//! What operators and supervisors do to records that they do not hold.
//!
//! - [`break_lease`] and [`expire`] end the lease of another process.
//! - [`forget`] erases the result of work that runs once.
//! - [`prune`] deletes the records that nobody needs any more.
//! - [`listing`] finds the records below a prefix, and changes nothing. Neither does [`waiters`],
//!   which lists the queues.

pub(crate) mod break_lease;
pub(crate) mod expire;
pub(crate) mod forget;
pub(crate) mod listing;
pub mod prune;
pub(crate) mod waiters;
