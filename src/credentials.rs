//! Types for supplying credentials from a custom source, such as a secrets manager. See
//! [`StoreBuilder::credentials`](crate::StoreBuilder::credentials).
//!
//! This module requires a cloud feature, such as `aws`, `azure` or `gcp`.

pub use leaselock_io::config::credentials::{CallbackError, Credentials, RefreshReason};
