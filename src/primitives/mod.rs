//! Locks, and everything that is built on them.

pub(crate) mod break_lease;
pub(crate) mod detached;
pub mod election;
pub(crate) mod forget;
pub(crate) mod latch;
pub(crate) mod lock;
pub(crate) mod lock_all;
pub(crate) mod methods;
pub mod once;
pub(crate) mod outage;
pub(crate) mod rwlock;
pub(crate) mod semaphore;
pub(crate) mod session;
pub(crate) mod shards;
