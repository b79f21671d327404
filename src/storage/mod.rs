//! Everything that is sent to a store. This directory never decides who holds a lock.
//!
//! Begin with [`RecordStore`] in `records/store.rs`, through which the rest of the library reads and writes.
//! Each of these layers imports only those below it:
//!
//! | layer | what it is for |
//! | --- | --- |
//! | `internals` | hooks for the simulation and the verifiers |
//! | [`open`] | from a URL to a `RecordStore` |
//! | [`probes`] | trying what plain locks do not need, for a diagnosis and before pruning |
//! | [`records`] | records and tickets |
//! | [`objects`] | the users' own objects |
//! | [`write`](mod@write) | a conditional write with a definite outcome |
//! | [`check`] | whether the store honours conditions |
//! | `cloud` | the clients for S3, Azure and GCS |
//! | [`time`] | the store's clock |
//! | [`transport`] | one request, its timeout, and the meaning of its error |
//! | [`config`] | what the user says about a store |
//! | [`backend`] | an opened client, and what we may assume of it |
//! | [`key`] | names and keys |
//!
//! Three things that one might expect here are in `crates/proto`: the backoff (`types/backoff.rs`), the default timeout
//! of a request (`lease/config.rs`), and the size limit of a record (`record/kind.rs`).

pub(crate) mod backend;
pub(crate) mod check;
#[cfg(feature = "__http")]
pub(crate) mod cloud;
pub(crate) mod config;
#[cfg(feature = "__internals")]
pub(crate) mod internals;
pub(crate) mod key;
pub(crate) mod objects;
pub(crate) mod open;
pub(crate) mod probes;
pub(crate) mod records;
mod time;
mod transport;
mod write;

pub(crate) use crate::storage::backend::limit::Priority;
pub(crate) use crate::storage::backend::version::{last_modified, to_condition};
pub(crate) use crate::storage::check::verifier::Purpose;
pub(crate) use crate::storage::records::codec::check_counter;
pub(crate) use crate::storage::records::listing::ListedRecord;
pub(crate) use crate::storage::records::store::RecordStore;
pub(crate) use crate::storage::transport::error::{OnAbsence, may_lack_permission};
pub(crate) use crate::storage::transport::retry::OnOutage;
pub(crate) use crate::storage::transport::transfers::Transfers;
