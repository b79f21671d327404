//! The checks of a store, because some servers accept conditions and ignore them.
//!
//! - [`verdict`] knows whether the store has passed, and runs the check before the first lock.
//! - [`cache`] leaves the result in the store for other processes, [`claim`] lets one process of a
//!   crowd do the check, and [`leftovers`] removes the objects of checks that were cut short.
//! - [`own_client`] saves the result of the races for a client that the user has built.
//! - [`proof`] is the result that keeps a store refused, however many later checks pass.
//! - [`deletion_check`] tests conditional deletes, before anything is pruned.
//! - [`diagnosis`] is the full report for people. For it, [`trials`] sends the requests that plain
//!   locks do without, and [`advice`] concludes what works.
//! - [`providers`] has what is known about particular stores.

mod advice;
pub(super) mod cache;
pub(super) mod claim;
pub(crate) mod deletion_check;
pub mod diagnosis;
pub(super) mod leftovers;
mod own_client;
mod proof;
pub(super) mod providers;
mod trials;
pub(super) mod verdict;
