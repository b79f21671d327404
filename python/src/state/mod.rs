//! The library's values behind the Python classes. No class is defined here.
//!
//! The library relies on Rust's ownership: `release` consumes a guard, so nothing can use it
//! afterwards. A Python object is shared by all threads, outlives its release, and is copied by a
//! fork. Each type here owns one value of the library and bridges that difference.

pub(crate) mod any_guard;
pub(crate) mod credentials;
pub(crate) mod guard_slot;
pub(crate) mod held_locks;
pub(crate) mod lease_view;
pub(crate) mod lock_spec;
pub(crate) mod recordings;
pub(crate) mod shared_store;
