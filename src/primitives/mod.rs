//! Locks, and everything that is built on them.
//!
//! A primitive is a cheap handle with a name and options. It turns each method into an acquisition
//! or an update of a record, and leaves the requests, retries and renewals to the driver.
//!
//! - [`lock`], [`rwlock`], [`semaphore`] and [`election`] differ only in the access that they ask
//!   for.
//! - [`session`] puts many locks under one lease, and [`lock_all`] acquires several locks together.
//! - [`once`] is a lock whose last holder leaves a result, which [`forget`] erases.
//! - [`latch`] counts the objects of its members, and needs no lease.
//! - [`shards`] spreads numbered parts of some work over the holders of a semaphore.
//! - [`detached`] passes a lease to another process, and [`break_lease`] and [`expire`] end the
//!   lease of another process.
//! - [`prune`] deletes the records that nobody needs any more.
//! - [`listing`] finds the records below a prefix, and changes nothing.

pub(crate) mod break_lease;
pub(crate) mod detached;
pub mod election;
mod expire;
pub(crate) mod forget;
pub mod latch;
pub(crate) mod listing;
pub(crate) mod lock;
pub(crate) mod lock_all;
mod methods;
pub mod once;
pub(crate) mod outage;
pub mod prune;
pub(crate) mod rwlock;
pub(crate) mod semaphore;
pub(crate) mod session;
pub mod shards;
