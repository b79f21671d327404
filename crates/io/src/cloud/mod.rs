//! Opens buckets on AWS, Azure and Google Cloud.
//!
//! `object_store` implements their protocols, but its defaults are tuned for bulk data rather than
//! leases. Start reading at `open` in `aws/`, `azure/` or `gcp/`. Each follows the same steps:
//!
//! 1. [`settings`] collects and validates the environment variables and store options.
//! 2. [`location`] resolves them to a server, bucket and prefix, so that all spellings of a store
//!    reach the same records.
//! 3. [`build`] creates the client, with `object_store`'s own retries and timeouts disabled. The
//!    client uses our [`http`] connector, which observes each request and replaces dead
//!    connections, and [`credentials`] that survive a short outage of their source.
//! 4. [`delete`] adds the delete operations that `object_store` lacks.

#[cfg(feature = "aws-base")]
pub mod aws;
#[cfg(feature = "azure-base")]
pub mod azure;
mod build;
mod credentials;
mod delete;
#[cfg(feature = "gcp-base")]
pub mod gcp;
pub mod http;
mod location;
mod settings;
