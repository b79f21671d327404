//! Locks, and everything that is built on them.
//!
//! A primitive is a cheap handle with a name and options. It turns each method into an acquisition
//! or an update of a record, and leaves the requests, retries and renewals to the driver.
//!
//! - [`lock`], [`rwlock`], [`semaphore`] and [`election`] differ only in the access that they ask
//!   for.
//! - [`lock_all`] acquires several locks together.
//! - [`quorum`] is one lock over several stores.
//! - [`once`] is a lock whose last holder leaves a result.
//! - [`each`] shares a list of such keys among workers.
//! - [`detached`] passes a lease to another process.

pub(crate) mod detached;
pub mod each;
pub mod election;
pub(crate) mod lock;
pub(crate) mod lock_all;
mod methods;
pub mod once;
pub(crate) mod outage;
pub mod quorum;
pub(crate) mod rwlock;
pub(crate) mod semaphore;
