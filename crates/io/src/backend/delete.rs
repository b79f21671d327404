//! Conditional delete, which [`ObjectStore`] doesn't provide.
//!
//! This file implements it for in-process stores and directories, and `cloud/delete.rs` implements
//! it for buckets. Both can be removed once `object_store` supports it.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::BoxStream;
use http::{Extensions, Uri};
#[cfg(unix)]
use leaselock_directory::DirectoryStore;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    UpdateVersion,
};
use tokio::sync::RwLock;

/// Conditional delete for stores that aren't accessed over HTTP.
#[async_trait]
pub trait ConditionalDelete: fmt::Debug + Send + Sync {
    /// Atomically deletes the object at `key` if it has this `version`.
    ///
    /// # Errors
    /// Returns `Precondition` if the object has a different version, and either `Precondition` or
    /// `NotFound` if it doesn't exist. After any other error, the delete may have been applied, or
    /// may be applied later.
    async fn delete_if(&self, key: &Path, version: &UpdateVersion) -> Result<()>;
}

/// Delete requests for a bucket.
#[async_trait]
pub trait HttpDelete: fmt::Debug + Send + Sync {
    /// Deletes the object at `key` unconditionally, using a plain `DELETE` rather than a batch
    /// request.
    async fn delete(&self, key: &Path) -> Result<()>;

    /// Like [`ConditionalDelete::delete_if`], for the object that was read from `address`.
    /// `extensions` are passed to our HTTP connector with the request.
    async fn delete_if(
        &self,
        address: &Uri,
        version: &UpdateVersion,
        extensions: Extensions,
    ) -> Result<()>;
}

/// How a store performs conditional deletes.
#[derive(Clone, Debug)]
pub enum Deleter {
    /// Deletes by key.
    ByKey(Arc<dyn ConditionalDelete>),
    /// Deletes by URL. `object_store` doesn't expose a key's URL, so we reuse the one from the
    /// read.
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    ByAddress(Arc<dyn HttpDelete>),
}

/// The version of an object to delete, as found by a read.
#[derive(Debug)]
pub struct DeleteTarget {
    /// The object's full key, including the store's prefix.
    pub key: Path,
    /// The version, in the form that the store expects in a condition.
    pub version: UpdateVersion,
    /// The URL that the object was read from, if the store is a bucket.
    pub address: Option<Uri>,
}

impl DeleteTarget {
    /// Returns a target with the same version, but for the record at `key`.
    ///
    /// `self` must be a scratch object. `key` must be directly under the store's prefix, and its
    /// name must not need URL encoding.
    pub fn redirected_to(&self, key: Path) -> Self {
        let address = self.address.as_ref().and_then(|address| {
            let address = address.to_string();
            let without_query = address.split('?').next()?;
            // Cut the URL at the scratch folder, `.leaselock`. Google's client percent-encodes the
            // dot.
            let (before, _) = without_query.rsplit_once("leaselock")?;
            let prefix = before.strip_suffix('.').or(before.strip_suffix("%2E"))?;
            format!("{prefix}{}", key.filename()?).parse().ok()
        });
        Self { key, version: self.version.clone(), address }
    }
}

impl Deleter {
    /// Sends the delete request once, without retrying.
    pub(crate) async fn send(&self, target: &DeleteTarget, extensions: Extensions) -> Result<()> {
        match (self, &target.address) {
            (Self::ByKey(store), _) => store.delete_if(&target.key, &target.version).await,
            (Self::ByAddress(bucket), Some(address)) => {
                bucket.delete_if(address, &target.version, extensions).await
            }
            (Self::ByAddress(_), None) => Err(unsupported("the object's URL is unknown")),
        }
    }
}

/// Builds the error for a request that we can't send.
pub(crate) fn unsupported(why: &'static str) -> Error {
    Error::NotSupported { source: why.into() }
}

/// Builds the error for an object that doesn't have the expected version.
pub fn not_current(key: &Path) -> Error {
    Error::Precondition { path: key.to_string(), source: "that version is not current".into() }
}

#[cfg(unix)]
#[async_trait]
impl ConditionalDelete for DirectoryStore {
    async fn delete_if(&self, key: &Path, version: &UpdateVersion) -> Result<()> {
        let e_tag = version.e_tag.as_deref().ok_or_else(|| unsupported("there is no ETag"))?;
        Self::delete_if(self, key, e_tag).await
    }
}

/// The store behind `memory://`. Adds conditional delete to `object_store`'s in-memory store.
#[derive(Debug, Default)]
pub struct MemoryStore {
    objects: InMemory,
    /// Writes hold this in shared mode. A conditional delete holds it exclusively, so that no write
    /// can come between its version check and the deletion.
    delete_lock: RwLock<()>,
}

#[async_trait]
impl ConditionalDelete for MemoryStore {
    async fn delete_if(&self, key: &Path, version: &UpdateVersion) -> Result<()> {
        let _alone = self.delete_lock.write().await;
        if self.objects.head(key).await?.e_tag != version.e_tag {
            return Err(not_current(key));
        }
        self.objects.delete(key).await
    }
}

#[async_trait]
impl ObjectStore for MemoryStore {
    async fn put_opts(
        &self,
        key: &Path,
        body: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let _shared = self.delete_lock.read().await;
        self.objects.put_opts(key, body, options).await
    }

    async fn get_opts(&self, key: &Path, options: GetOptions) -> Result<GetResult> {
        self.objects.get_opts(key, options).await
    }

    fn delete_stream(
        &self,
        keys: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.objects.delete_stream(keys)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.objects.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Err(unsupported("the library sends no multipart uploads"))
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(unsupported("the library copies no objects"))
    }
}

impl fmt::Display for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.objects, f)
    }
}
