//! A small trait for stores that `object_store` does not support, and its adapter to [`ObjectStore`].

use std::any::type_name;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    Attribute, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};

use crate::storage::requests::failure::BoxError;

/// An object as a [`ConditionalStore`] returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredObject {
    /// The whole content.
    pub body: Bytes,
    /// The metadata of the same write. Only fences need it: they refuse a store that does not keep it.
    pub metadata: HashMap<String, String>,
    /// The write that made the content, for example an ETag. Each write has another version.
    pub version: String,
    /// The time of that write by the store's clock, never by the writer's. [`UNIX_EPOCH`] if the store does
    /// not say; then it cannot hold new locks.
    pub last_modified: SystemTime,
}

/// A store of your own: OpenDAL, another version of `object_store`, a key-value store.
///
/// [`into_object_store`](Self::into_object_store) makes it a store for [`LeaseStore`](crate::LeaseStore) and
/// for [`Store::from_object_store`](crate::Store::from_object_store).
///
/// Keys have no leading slash. An error means that the outcome is unknown: the library reads the object back.
/// The example `conditional_store` implements the trait.
pub trait ConditionalStore: Send + Sync + 'static {
    /// Reads an object as its last write left it. Returns `None` if there is no object.
    fn read(
        &self,
        key: &str,
    ) -> impl Future<Output = Result<Option<StoredObject>, BoxError>> + Send;

    /// Writes an object if it still has the `expected` version, or does not exist if that is `None`. The
    /// check and the write must be atomic. Returns the new version, or `None` if the condition does not hold.
    /// On S3, that is status 412, but also 404 after a deletion and 409 in a race.
    fn write(
        &self,
        key: &str,
        expected: Option<&str>,
        body: Bytes,
        metadata: HashMap<String, String>,
    ) -> impl Future<Output = Result<Option<String>, BoxError>> + Send;

    /// Deletes an object. An absent object is no error.
    fn delete(&self, key: &str) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Lists all keys that start with `prefix`.
    fn list(&self, prefix: &str) -> impl Future<Output = Result<Vec<String>, BoxError>> + Send;

    /// This store as the library takes it.
    fn into_object_store(self) -> Arc<dyn ObjectStore>
    where
        Self: Sized,
    {
        Arc::new(Adapter(Arc::new(self)))
    }
}

struct Adapter<S>(Arc<S>);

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

fn failed(source: BoxError) -> Error {
    Error::Generic { store: "ConditionalStore", source }
}

fn unsupported<T>(operation: &str) -> Result<T> {
    let (operation, implementer) = (operation.to_owned(), "ConditionalStore".to_owned());
    Err(Error::NotImplemented { operation, implementer })
}

fn meta(location: Path, size: usize, e_tag: Option<String>, written: SystemTime) -> ObjectMeta {
    ObjectMeta { location, last_modified: written.into(), size: size as u64, e_tag, version: None }
}

#[async_trait]
impl<S: ConditionalStore> ObjectStore for Adapter<S> {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let expected = match options.mode {
            PutMode::Create => None,
            PutMode::Update(version) => Some(version.e_tag.unwrap_or_default()),
            PutMode::Overwrite => return unsupported("an unconditional write"),
        };
        let metadata = options.attributes.iter().filter_map(|(attribute, value)| match attribute {
            Attribute::Metadata(name) => Some((name.to_string(), value.to_string())),
            _ => None,
        });
        let (body, metadata) = (payload.into(), metadata.collect());
        let written = self.0.write(location.as_ref(), expected.as_deref(), body, metadata).await;
        let e_tag = written.map_err(failed)?.ok_or_else(|| {
            let source = "the object has another version".into();
            Error::Precondition { path: location.to_string(), source }
        })?;
        Ok(PutResult { e_tag: Some(e_tag), version: None, extensions: Default::default() })
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        if options.range.is_some() {
            return unsupported("a read of a range");
        }
        let found = self.0.read(location.as_ref()).await.map_err(failed)?;
        let StoredObject { body, metadata, version, last_modified } = found.ok_or_else(|| {
            Error::NotFound { path: location.to_string(), source: "there is no object".into() }
        })?;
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

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = Arc::clone(&self.0);
        let delete = move |location: Path| {
            let store = Arc::clone(&store);
            async move { store.delete(location.as_ref()).await.map(|()| location).map_err(failed) }
        };
        locations.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (store, prefix) = (Arc::clone(&self.0), prefix.cloned().unwrap_or_default());
        let list = async move {
            let keys = store.list(prefix.as_ref()).await.map_err(failed)?;
            let paths = keys.into_iter().map(|key| Ok(Path::parse(key)?));
            // An object store lists by whole segments.
            let below = paths.filter(move |path: &Result<Path>| {
                path.as_ref().map_or(true, |path| path.prefix_matches(&prefix))
            });
            Ok::<_, Error>(stream::iter(below.map(|path| Ok(meta(path?, 0, None, UNIX_EPOCH)))))
        };
        stream::once(list).try_flatten().boxed()
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unsupported("a write in parts")
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        unsupported("a list of folders")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unsupported("a copy")
    }
}
