//! Locks, and the other primitives that need access to lock internals.
//!
//! A primitive is a cheap handle that holds a name and options. Its methods translate into
//! acquisitions or record updates, and the driver handles the requests, retries and renewals.
//!
//! - [`lock`], [`rwlock`] and [`semaphore`] differ only in the access that they request.
//! - [`lock_all`] acquires several locks together.
//! - [`quorum`] is a single lock across several stores.
//! - [`once`] is a lock whose last holder stores a result.
//! - [`detached`] passes a lease to another process.
//! - [`observe`] tracks who holds a lock.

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
