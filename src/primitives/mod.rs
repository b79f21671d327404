//! Locks, and the tools that need their inside.
//!
//! A primitive is a cheap handle with a name and options. It turns each method into an acquisition
//! or an update of a record, and leaves the requests, retries and renewals to the driver.
//!
//! - [`lock`], [`rwlock`] and [`semaphore`] differ only in the access that they ask for.
//! - [`lock_all`] acquires several locks together.
//! - [`quorum`] is one lock over several stores.
//! - [`once`] is a lock whose last holder leaves a result.
//! - [`detached`] passes a lease to another process.
//! - [`observe`] follows who holds a lock.

pub(crate) mod detached;
pub(crate) mod lock;
pub(crate) mod lock_all;
mod methods;
mod observe;
pub mod once;
mod outage;
pub mod quorum;
pub(crate) mod rwlock;
pub(crate) mod semaphore;
