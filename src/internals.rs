//! Exposes parts of `storage` to the project's own tests and verifiers.
//!
//! These enable the `__internals` feature to send raw requests or to simulate a cloud. Nothing in
//! this module is part of the public API, and it may change in any release.

use std::sync::Arc;

pub use leaselock_io::backend::delete::ConditionalDelete;
#[cfg(feature = "__http")]
pub use leaselock_io::cloud::http::connector::date_of;
use leaselock_io::runtime::variables::Variables;
use object_store::ObjectStore;
use object_store::path::Path;
use proto::types::error::Result;

use crate::storage::open;

/// Returns the client that the library would build from `url` and this process's environment, along
/// with the URL's prefix.
///
/// Tests use this to send raw requests to a real bucket, because plain `object_store` lacks some
/// authentication methods and URL forms. The client has no timeouts, and never retries a request
/// that got a response.
///
/// # Errors
/// Fails if the URL or one of its options is invalid.
pub fn raw_client(url: &str) -> Result<(Arc<dyn ObjectStore>, Path)> {
    let options = open::OpenOptions { variables: Variables::of_process(), ..Default::default() };
    let (store, _) = open::url(url, options)?;
    Ok((store.raw_client(), store.prefix.clone()))
}

/// Object keys for records and tickets.
pub mod key {
    pub use crate::storage::key::*;
}
