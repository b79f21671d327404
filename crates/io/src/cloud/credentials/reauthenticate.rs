//! Retries a request with new credentials if the store rejects the old ones.
//!
//! Credentials can stop working earlier than expected: a user logs in again, a key is rotated, or a
//! serverless function is frozen for an hour. The first sign is a rejection from the store. We have
//! to report that to the cache, or we'd keep signing with the old credentials even though the
//! source has new ones.
//!
//! Retrying a write is safe, because the retry has the same precondition, and the connector counts
//! both sends in the request's `Exchange`. The transport then treats it like any other duplicate
//! (hazard H1).

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    CopyOptions, CredentialProvider, GetOptions, GetResult, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};
use proto::types::error::{Error, chain};

use crate::backend::Bucket;
use crate::cloud::credentials::cache::CachedCredentials;
use crate::transport::error_parsing::ErrorResponse;

/// Error codes that mean the credentials themselves are invalid. Missing permissions are left out:
/// they're common (for deletes, for example), and new credentials wouldn't fix them.
const REFUSALS: [&str; 7] = [
    // Azure, for a key or a shared access signature.
    "AuthenticationFailed",
    // S3 and MinIO.
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidToken",
    "InvalidTokenId",
    "SignatureDoesNotMatch",
    "TokenRefreshRequired",
];

/// A store wrapper that tells the credential cache when the store rejects its credentials.
pub(in crate::cloud) struct Reauthenticating<C> {
    store: Arc<dyn Bucket>,
    /// The store used for writes. Same as `store`, unless writes need extra headers.
    writer: Arc<dyn Bucket>,
    credentials: Arc<CachedCredentials<C>>,
}

impl<C: PartialEq + Send + Sync + 'static> Reauthenticating<C> {
    /// `store` must sign its requests with `credentials`.
    pub(in crate::cloud) fn new(
        store: impl Bucket,
        credentials: Arc<CachedCredentials<C>>,
    ) -> Self {
        let store: Arc<dyn Bucket> = Arc::new(store);
        Self { writer: Arc::clone(&store), store, credentials }
    }

    /// Routes all writes through a second store, which `build` creates from our credential cache.
    #[cfg(feature = "aws-base")]
    pub(in crate::cloud) fn write_through<S: Bucket>(
        &mut self,
        build: impl FnOnce(Arc<CachedCredentials<C>>) -> Result<S>,
    ) -> Result<()> {
        self.writer = Arc::new(build(Arc::clone(&self.credentials))?);
        Ok(())
    }

    /// Returns the current credentials, for signing a request.
    pub(in crate::cloud) async fn credential(&self) -> Result<Arc<C>> {
        self.credentials.get_credential().await
    }

    /// Sends the request. Retries once if the credentials were rejected and new ones are available.
    pub(in crate::cloud) async fn send<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let generation = self.credentials.generation();
        let refusal = match request().await {
            Err(error) if is_refusal(&error) => error,
            result => return result,
        };
        if self.credentials.replace(generation).await? { request().await } else { Err(refusal) }
    }

    /// Starts a listing, and restarts it if the credentials are rejected on the first page. A
    /// rejection on a later page fails the listing, because that page can't be retried on its own.
    fn send_listing(
        &self,
        list: impl Fn(&dyn ObjectStore) -> Listing + Send + Sync + 'static,
    ) -> Listing {
        let this = self.clone();
        let begun = async move {
            let begin = || async {
                let mut rest = list(&*this.store);
                let first = rest.try_next().await?;
                Ok(match first {
                    Some(first) => stream::iter([Ok(first)]).chain(rest).boxed(),
                    None => stream::empty().boxed(),
                })
            };
            this.send(begin).await
        };
        stream::once(begun).try_flatten().boxed()
    }
}

type Listing = BoxStream<'static, Result<ObjectMeta>>;

#[async_trait]
impl<C: PartialEq + Send + Sync + 'static> ObjectStore for Reauthenticating<C> {
    async fn put_opts(
        &self,
        key: &Path,
        body: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.send(|| self.writer.put_opts(key, body.clone(), options.clone())).await
    }

    async fn put_multipart_opts(
        &self,
        key: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.send(|| self.writer.put_multipart_opts(key, options.clone())).await
    }

    async fn get_opts(&self, key: &Path, options: GetOptions) -> Result<GetResult> {
        self.send(|| self.store.get_opts(key, options.clone())).await
    }

    /// Deletes the objects one at a time. The transport never passes more than one anyway.
    fn delete_stream(
        &self,
        keys: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let delete = move |key: Path| {
            let this = this.clone();
            async move {
                this.send(|| this.store.delete(&key)).await?;
                Ok(key)
            }
        };
        keys.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> Listing {
        let prefix = prefix.cloned();
        self.send_listing(move |store| store.list(prefix.as_ref()))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.send(|| self.store.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.send(|| self.store.copy_opts(from, to, options.clone())).await
    }
}

#[async_trait]
impl<C: PartialEq + Send + Sync + 'static> PaginatedListStore for Reauthenticating<C> {
    async fn list_paginated(
        &self,
        prefix: Option<&str>,
        options: PaginatedListOptions,
    ) -> Result<PaginatedListResult> {
        self.send(|| self.store.list_paginated(prefix, options.clone())).await
    }
}

// Deriving these traits would require `C` to implement them too.
impl<C> Clone for Reauthenticating<C> {
    fn clone(&self) -> Self {
        Self {
            store: Arc::clone(&self.store),
            writer: Arc::clone(&self.writer),
            credentials: Arc::clone(&self.credentials),
        }
    }
}

impl<C> fmt::Debug for Reauthenticating<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.store, f)
    }
}

impl<C> fmt::Display for Reauthenticating<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.store, f)
    }
}

fn is_refusal(error: &object_store::Error) -> bool {
    use object_store::Error::{Generic, PermissionDenied, Unauthenticated};

    // The other variants are routine, such as a write conflict.
    if !matches!(error, Generic { .. } | PermissionDenied { .. } | Unauthenticated { .. }) {
        return false;
    }
    // If one of our own errors is in the chain, it came from the credential source, not the store.
    // Immediately resending a secret that a token service rejected would only count as another
    // failed login.
    if chain(error).any(|cause| cause.is::<Error>()) {
        return false;
    }
    // Google and Azure reject a bearer token with 401.
    let ErrorResponse { status, code, .. } = ErrorResponse::of(error);
    status == Some(401) || code.is_some_and(|code| REFUSALS.contains(&code.as_str()))
}
