//! The deletion of one version of an object, which [`ObjectStore`](object_store::ObjectStore) lacks.

use std::fmt;

use async_trait::async_trait;
use object_store::UpdateVersion;
use object_store::path::Path;

/// The conditional delete of a store that is not reached over HTTP.
#[async_trait]
pub trait ConditionalDelete: fmt::Debug + Send + Sync {
    /// Deletes the object at `key` if it has this `version`, in one atomic step.
    ///
    /// # Errors
    /// `Precondition` if it has another version, and that or `NotFound` if it is absent. After any
    /// other error, the deletion may have been applied, or may still be.
    async fn delete_if(&self, key: &Path, version: &UpdateVersion) -> object_store::Result<()>;
}
