//! The lock protocol of [leaselock](https://docs.rs/leaselock), without any I/O.
//!
//! **Depend on `leaselock` instead.** This crate is a part of it, and any release may change what
//! `leaselock` does not re-export.
//!
//! Nothing here sends a request, reads a clock, draws a random number or starts a task. The caller
//! supplies all of that, which lets a model checker explore the code that ships. Each module imports
//! only those below it:
//!
//! | module | has |
//! | --- | --- |
//! | [`machine`] | what one process does next with one record |
//! | [`inspect`] | what readers see of a record |
//! | [`lease`] | the options, operations and losses of a lease |
//! | [`storage`] | a store's responses |
//! | [`protocol`] | the rules, as pure functions from a record to a record |
//! | [`record`] | the format of records and tickets |
//! | [`types`] | errors, ids, tokens, times and backoff |
//!
//! `leaselock` re-exports some of these types, such as [`Error`]. Their methods that are only meant
//! for `leaselock` itself are hidden from the documentation.

pub mod inspect;
pub mod lease;
pub mod machine;
pub mod protocol;
pub mod record;
pub mod storage;
pub mod types;

// The examples of these types run here, and have to read as they do in `leaselock`.
pub use record::Payload;
pub use types::error::{Error, ErrorKind};
