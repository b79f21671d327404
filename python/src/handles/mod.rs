//! The library's objects, as the package's Python classes hold them.
//!
//! Those classes have the docstrings and check the arguments, as `leaselock/_guard.py` does for `guard.rs`.
//! A method that waits returns a `Call`.

mod any_guard;
mod credentials;
pub(crate) mod each;
pub(crate) mod fence;
pub(crate) mod guard;
pub(crate) mod items;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod objects;
pub(crate) mod once;
pub(crate) mod options;
pub(crate) mod prune;
pub(crate) mod run;
pub(crate) mod store;
pub(crate) mod testing;
pub(crate) mod thread;
