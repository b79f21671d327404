//! Tests whether a store supports and permits the requests that plain locks don't need.
//!
//! Start with [`features`], which does this for `leaselock doctor`. [`delete`] tests conditional
//! deletes before pruning. The store check, which every lock depends on, is in
//! [`check`](super::check).

pub(crate) mod delete;
mod features;
