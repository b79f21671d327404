//! The HTTP client that all clouds share. That of `object_store` hides whether a request was sent, and the store's date.
//!
//! Begin with [`connector`], which sends and observes each request to the store.
//!
//! - [`pool`] replaces connections that seem dead, and [`late_connections`] keeps those that were slow to open.
//! - [`clients`] makes the plain clients below it, with the store's [`options`], [`proxy`] and [`certificates`].
//! - [`quoted_secrets`] hides what a refusal quotes of its request.

pub(in crate::storage) mod certificates;
pub(super) mod clients;
pub(crate) mod connector;
mod late_connections;
pub(super) mod options;
mod pool;
mod proxy;
pub(super) mod quoted_secrets;
