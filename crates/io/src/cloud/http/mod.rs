//! The HTTP client shared by all clouds. It replaces `object_store`'s client, which doesn't expose
//! the store's date or whether a request was sent.
//!
//! Start with [`connector`], which sends each request to the store and records what happened.
//!
//! - [`pool`] replaces connections that seem dead.
//! - [`late_connections`] keeps connections that were slow to open, for use by later requests.
//! - [`clients`] creates the underlying HTTP clients, with the store's [`options`], [`proxy`] and
//!   [`certificates`], which come from [`ca_files`].
//! - [`body`] reads a small response, up to a limit.
//! - [`compression`] gets the stored bytes of a compressed object.
//! - [`kms`] lets a write keep its object's encryption key.

pub(super) mod body;
pub(super) mod ca_files;
pub mod certificates;
pub(super) mod clients;
mod compression;
pub mod connector;
pub(super) mod kms;
mod late_connections;
pub(super) mod options;
pub mod pool;
mod proxy;
