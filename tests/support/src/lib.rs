//! Shared helpers for leaselock's tests: stores to test against, a bucket and a proxy with fault
//! injection, a [`world`] in virtual time, and a mutual exclusion checker.

pub mod bucket;
pub mod busy;
pub mod clock;
mod conditional_delete;
#[cfg(unix)]
pub mod directory_object;
pub mod emulators;
pub mod exclusion;
pub mod imports;
pub mod loss;
pub mod permissions;
pub mod proxy;
pub mod record;
pub mod recorder;
pub mod relay;
pub mod test_store;
pub mod timing;
pub mod users;
pub mod world;
