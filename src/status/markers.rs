//! Reads the *markers*, which say that a key is a scheduled job.

use proto::types::error::{ErrorKind, Result};

use crate::lock::readable::inspect_readable;
use crate::once::InternalName;
use crate::store::Store;

pub(super) fn marker_of(name: &str) -> String {
    InternalName::Marker { job: name }.to_string()
}

/// Whether `name` is a scheduled job that hasn't been retired.
pub(super) async fn is_marked(store: &Store, name: &str) -> Result<bool> {
    match inspect_readable(&store.lock(marker_of(name))).await {
        Ok(marker) => Ok(marker.done.is_some()),
        // The name is too long to have a marker.
        Err(error) if error.kind() == ErrorKind::InvalidName => Ok(false),
        Err(error) => Err(error),
    }
}
