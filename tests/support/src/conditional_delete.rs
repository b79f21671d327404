//! Implements conditional deletes for [`Bucket`], so that the library can prune it.
//!
//! This lives outside the `bucket` module because it needs the library's internals, which that
//! module must not use.

use async_trait::async_trait;
use leaselock::internals::ConditionalDelete;
use object_store::path::Path;
use object_store::{Result, UpdateVersion};

use crate::bucket::Bucket;

#[async_trait]
impl ConditionalDelete for Bucket {
    async fn delete_if(&self, key: &Path, version: &UpdateVersion) -> Result<()> {
        Self::delete_if(self, key, version).await
    }
}
