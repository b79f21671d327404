//! The lock protocol behind [leaselock](https://docs.rs/leaselock), without any I/O.
//!
//! **This is an internal crate, so depend on `leaselock` instead.** Anything that `leaselock`
//! doesn't re-export may change in any release.
//!
//! This crate never sends a request, reads a clock, generates a random number or spawns a task. The
//! caller does all of that, which lets a model checker explore the same code that runs in
//! production.
//!
//! A lock's state is stored in one JSON object, its *record*. Each module below imports only those
//! listed after it:
//!
//! | module | contents |
//! | --- | --- |
//! | [`machine`] | the state machine that decides what a process does next with one record |
//! | [`inspect`] | read-only views of a record |
//! | [`lease`] | lease options, operations on a lease, and reasons for losing one |
//! | [`storage`] | the types of a store's responses |
//! | [`protocol`] | the protocol's rules, as pure functions from one record to the next |
//! | [`record`] | the stored format of records, and of the tickets that waiters queue with |
//! | [`types`] | errors, ids, tokens, times and backoff |
//!
//! `leaselock` re-exports some of these types, such as [`Error`]. Methods on them that are meant
//! only for `leaselock` itself are hidden from the documentation.

pub mod inspect;
pub mod lease;
pub mod machine;
pub mod protocol;
pub mod record;
pub mod storage;
pub mod types;

// These types' doctests run in this crate, and must use the same paths as in `leaselock`.
pub use record::Payload;
pub use types::error::{Error, ErrorKind};
