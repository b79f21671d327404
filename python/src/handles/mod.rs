//! Handles through which the package's Python classes hold the library's objects.
//!
//! Docstrings and argument checks live in the Python classes: for example, `leaselock/_guard.py`
//! wraps `guard.rs`. Any method that has to wait returns a `Call`.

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
