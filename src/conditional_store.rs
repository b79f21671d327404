//! A minimal trait for plugging in stores that `object_store` doesn't support.
//!
//! The library talks to every store through [`ObjectStore`], but that trait is large and locks need
//! only a small part of it. You can implement the four methods of [`ConditionalStore`] instead. The
//! library wraps them in an `ObjectStore` that rejects every other operation.

use std::any::type_name;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use leaselock_io::backend::BoxError;
use object_store::path::Path;
use object_store::{
    Attribute, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};

/// An object read from a [`ConditionalStore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredObject {
    /// The object's full content.
    pub body: Bytes,
    /// The metadata stored by the write that produced this content. Only fences need it, and they
    /// reject a store that doesn't keep metadata.
    pub metadata: HashMap<String, String>,
    /// Identifies the write that produced this content, for example by its ETag. Every write has a
    /// different version.
    pub version: String,
    /// The time of that write, according to the store's clock and never the writer's. Use
    /// [`UNIX_EPOCH`] if the store doesn't report it. Such a store can't hold new locks.
    pub last_modified: SystemTime,
}

/// A custom storage backend, such as OpenDAL, another version of `object_store` or a key-value
/// store.
///
/// Call [`into_object_store`](Self::into_object_store) and pass the result to
/// [`Store::from_object_store`](crate::Store::from_object_store). See the `conditional_store`
/// example for an implementation.
///
/// The backend must timestamp each write with its own clock, because a lock's first token comes
/// from that timestamp. As far as we know, this rules out DynamoDB.
///
/// Keys have no leading slash. The library treats any error as an unknown outcome, and reads the
/// object back to find out what happened.
pub trait ConditionalStore: Send + Sync + 'static {
    /// Reads the latest version of an object, or returns `None` if it doesn't exist.
    ///
    /// **All fields must come from a single response, or a lock can end up with two holders that
    /// have the same token.** If you read the body and then fetch the version, another process can
    /// write in between. The library would then pair the old body with the new version, and
    /// overwrite that process's entry. The store check doesn't detect this mistake.
    ///
    /// If your backend needs two requests:
    ///
    /// 1. Fetch the version.
    /// 2. Read the body on the condition that it still has that version, for example with
    ///    `if_match`.
    /// 3. If the version has changed, start over.
    fn read(
        &self,
        key: &str,
    ) -> impl Future<Output = Result<Option<StoredObject>, BoxError>> + Send;

    /// Writes an object if its version is still `expected`.
    ///
    /// If `expected` is `None`, the condition is that the object doesn't exist. Checking the
    /// condition and writing must be one atomic step.
    ///
    /// Returns the new version, or `None` if the condition fails. S3 reports a failed condition as
    /// status 412, but also as 404 after a deletion and as 409 in a race.
    fn write(
        &self,
        key: &str,
        expected: Option<&str>,
        body: Bytes,
        metadata: HashMap<String, String>,
    ) -> impl Future<Output = Result<Option<String>, BoxError>> + Send;

    /// Deletes an object. Succeeds even if the object doesn't exist.
    fn delete(&self, key: &str) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Lists all keys that start with `prefix`.
    fn list(&self, prefix: &str) -> impl Future<Output = Result<Vec<String>, BoxError>> + Send;

    /// Wraps this store in an `ObjectStore` that the library can use.
    fn into_object_store(self) -> Arc<dyn ObjectStore>
    where
        Self: Sized,
    {
        Arc::new(Adapter { store: Arc::new(self) })
    }
}

/// Adapts a [`ConditionalStore`] to [`ObjectStore`], passing the user's versions as ETags.
struct Adapter<S> {
    /// In an `Arc` because the list and delete streams outlive the call that creates them.
    store: Arc<S>,
}

impl<S> fmt::Debug for Adapter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(type_name::<S>())
    }
}

impl<S> fmt::Display for Adapter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Wraps an error from the user's store. We know nothing about its cause, so it must become a
/// generic error, which tells the transport that a write may have been applied.
fn failed(source: BoxError) -> Error {
    Error::Generic { store: "ConditionalStore", source }
}

/// Rejects an operation that the trait can't provide and that locks don't need. The transport
/// treats this error as permanent, and as proof that nothing was written.
fn unsupported<T>(operation: &str) -> Result<T> {
    Err(Error::NotImplemented {
        operation: operation.to_owned(),
        implementer: "ConditionalStore".to_owned(),
    })
}

/// Builds an object's `ObjectMeta`. The user's version goes in the ETag, where `put_opts` and
/// conditional reads look for it. The `version` field stays empty.
fn meta(location: Path, size: usize, e_tag: Option<String>, written: SystemTime) -> ObjectMeta {
    ObjectMeta { location, last_modified: written.into(), size: size as u64, e_tag, version: None }
}

#[async_trait]
impl<S: ConditionalStore> ObjectStore for Adapter<S> {
    /// Forwards a create or a conditional update to the user's `write`, and maps a `None` result to
    /// a precondition error.
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let expected = match options.mode {
            PutMode::Create => None,
            // Our versions always have an ETag. If one is missing anyway, expect the empty version,
            // because `None` would turn the update into a create.
            PutMode::Update(version) => Some(version.e_tag.unwrap_or_default()),
            // The trait can't express an unconditional write, and the library never sends one.
            PutMode::Overwrite => return unsupported("an unconditional write"),
        };

        // The trait supports only metadata, so drop other attributes such as the content type.
        let mut metadata = HashMap::new();
        for (attribute, value) in options.attributes.iter() {
            if let Attribute::Metadata(name) = attribute {
                metadata.insert(name.to_string(), value.to_string());
            }
        }

        let write =
            self.store.write(location.as_ref(), expected.as_deref(), payload.into(), metadata);
        // `None` means that the condition failed. Reporting it as a generic error would make every
        // conflict look like an outage.
        let Some(e_tag) = write.await.map_err(failed)? else {
            let source = "the object has another version".into();
            return Err(Error::Precondition { path: location.to_string(), source });
        };
        Ok(PutResult { e_tag: Some(e_tag), version: None, extensions: Default::default() })
    }

    /// Reads the whole object from the user's store, even for a conditional read that results in
    /// "not modified".
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        // The library only reads whole objects. Reject ranges rather than ignoring them, or another
        // caller would mistake the whole body for the range it asked for.
        if options.range.is_some() {
            return unsupported("a range read");
        }

        let found = self.store.read(location.as_ref()).await.map_err(failed)?;
        let StoredObject { body, metadata, version, last_modified } = found.ok_or_else(|| {
            Error::NotFound { path: location.to_string(), source: "there is no object".into() }
        })?;

        // The trait has no conditional reads, so evaluate `If-None-Match` here.
        let meta = meta(location.clone(), body.len(), Some(version), last_modified);
        options.check_preconditions(&meta)?;

        let attribute = |(name, value): (String, _)| (Attribute::Metadata(name.into()), value);
        Ok(GetResult {
            range: 0..meta.size,
            meta,
            payload: GetResultPayload::Stream(stream::iter([Ok(body)]).boxed()),
            attributes: metadata.into_iter().map(attribute).collect(),
            extensions: Default::default(),
        })
    }

    /// Deletes objects one at a time as the stream is polled, yielding each path or its error.
    /// `object_store` also uses this method to delete a single object.
    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = Arc::clone(&self.store);
        let delete = move |location: Path| {
            let store = Arc::clone(&store);
            async move {
                store.delete(location.as_ref()).await.map_err(failed)?;
                Ok(location)
            }
        };
        locations.and_then(delete).boxed()
    }

    /// Lists the objects in the folder `prefix`, or all objects if it is `None`. The user's `list`
    /// isn't called until the stream is first polled.
    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let store = Arc::clone(&self.store);
        let prefix = prefix.cloned().unwrap_or_default();
        let list = async move {
            let keys = store.list(prefix.as_ref()).await.map_err(failed)?;
            let objects = keys.into_iter().filter_map(move |key| match Path::parse(key) {
                // The trait lists only keys, so the size, version and time are unknown.
                Ok(path) if path.prefix_matches(&prefix) => {
                    Some(Ok(meta(path, 0, None, UNIX_EPOCH)))
                }
                // The user's store matches prefixes by character, but `ObjectStore` matches whole
                // segments: `jobs-old/x` isn't under `jobs`.
                Ok(_) => None,
                // The key isn't a valid path. Fail rather than skip it, so that the listing doesn't
                // look complete when it isn't.
                Err(error) => Some(Err(Error::from(error))),
            });
            Ok::<_, Error>(stream::iter(objects))
        };
        stream::once(list).try_flatten().boxed()
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unsupported("a multipart upload")
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        unsupported("a listing with a delimiter")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unsupported("a copy")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use leaselock_io::backend::{Backend, OpenedStore};
    use leaselock_io::runtime::clock::SystemClock;
    use leaselock_io::transport::Transport;
    use proto::types::error::ErrorKind;
    use proto::types::rng::SeededRandomness;

    use super::*;

    /// A store whose deletes fail with this message. No other method may be called.
    struct FailsToDelete(&'static str);

    impl ConditionalStore for FailsToDelete {
        async fn delete(&self, _: &str) -> Result<(), BoxError> {
            Err(self.0.into())
        }

        async fn read(&self, _: &str) -> Result<Option<StoredObject>, BoxError> {
            unreachable!()
        }

        async fn write(
            &self,
            _: &str,
            _: Option<&str>,
            _: Bytes,
            _: HashMap<String, String>,
        ) -> Result<Option<String>, BoxError> {
            unreachable!()
        }

        async fn list(&self, _: &str) -> Result<Vec<String>, BoxError> {
            unreachable!()
        }
    }

    #[tokio::test]
    async fn failed_deletion_is_not_blamed_on_credentials() {
        for (answer, kind, message) in [
            ("status code: 500 Internal Server Error", ErrorKind::Unavailable, "no clear response"),
            ("failed for key x (code: AccessDenied)", ErrorKind::PermissionDenied, "denied access"),
        ] {
            let opened = OpenedStore {
                backend: Backend::Cloud { has_digest_etags: true },
                ..OpenedStore::custom(FailsToDelete(answer).into_object_store(), Path::default())
            };
            let transport =
                Transport::new(opened, Arc::new(SystemClock), Arc::new(SeededRandomness::new(1)));

            let error =
                transport.delete(&Path::from("x"), Duration::from_secs(5)).await.unwrap_err();

            assert_eq!(error.kind(), kind, "{error:?}");
            assert!(error.message().contains(message), "{error:?}");
        }
    }
}
