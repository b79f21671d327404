//! Lets the library prune a [`Bucket`]. This needs the library's internals, which the bucket's own
//! files must not use.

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
