//! The store check, which detects servers that accept conditional writes but ignore the conditions.
//!
//! - Start with [`verifier`], which tracks whether the store has passed, and runs the check before
//!   the first lock.
//! - [`results`] is the verifier's state.
//! - [`cache`] saves the result in the store for other processes.
//! - [`claim`] picks one process to run the check when many need it at once.
//! - [`leftovers`] removes the scratch objects of interrupted checks.
//! - [`minio`] asks whether the server is a MinIO with several drives.
//! - [`own_client`] saves the result of the check's write races for a user-supplied client.
//! - [`proof`] records evidence that a store is unfit, which outweighs any number of later passes.
//! - [`replica`] warns if the bucket is a replica of another.
//! - [`diagnosis`] builds the full report for users. [`advice`] adds which features work, based on
//!   the results of the [`probes`](super::probes).

pub(super) mod advice;
mod cache;
mod claim;
pub mod diagnosis;
mod leftovers;
mod minio;
mod own_client;
mod proof;
pub(super) mod replica;
mod results;
pub(super) mod verifier;
