//! An object store in a directory, which any number of processes can share.

mod file_system;
#[cfg(test)]
mod interleavings;
mod list;
mod object;
mod path;
mod threads;
mod version;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use chrono::{DateTime, Utc};
use futures::future;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    Attributes, CopyMode, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result, UploadPart,
};

pub use crate::storage::directory::path::OutsideRoot;

use crate::runtime::mutex::Mutex;
use crate::storage::directory::file_system::FileSystem;
pub(crate) use crate::storage::directory::file_system::is_local;
use crate::storage::directory::list::{last_modified, object_meta};
use crate::storage::directory::object::{DirectoryObject, ObservedObject, Reference, Staged};
use crate::storage::directory::path::{Root, STORE, file_error, generic, not_found};
use crate::storage::directory::threads::{Caller, Threads, abandoned};

const SWEEP_EVERY_SECONDS: u64 = 60;

/// An [`ObjectStore`] over a directory, with atomic create and conditional update.
///
/// Both are atomic among all processes and threads that use the directory through this type.
///
/// The object `etl/nightly.lock` is the directory `etl/nightly.lock#`. In it, the name of the file `now.E`
/// refers to the current version `v.E`: a line about the object, then its body. An update renames `now.E`,
/// and only one writer can do that.
///
/// # Guarantees
///
/// - Body, attributes and `ETag` change together. A process killed at any moment leaves the complete old or
///   new object.
/// - Every write has its own random `ETag`, even if the bodies are equal.
/// - No process waits for another, even if that one is stopped or dead.
/// - A successful write survives a power failure, if the disk keeps its promises. So does the state on which
///   it depended. A *read* or a refusal may depend on a write that becomes durable some milliseconds later.
/// - `last_modified` is the file system's time when the body was written. It lies within the call, ± 10 ms,
///   or ± 2 s on file systems without fractions of a second.
/// - All users of the directory can use all objects in it, no matter who created them.
///
/// # Not promised
///
/// - Anything on a bucket that is mounted as a directory. The store refuses the mounts that it knows by name.
/// - Objects whose names differ only by case, on file systems that ignore case.
/// - Access to plain files: a file that you put there yourself is not an object.
///
/// # Symbolic links
///
/// Directories may be links that stay inside the root. Listings skip them. Other links to directories fail
/// with [`Error::PermissionDenied`]. Its source is [`OutsideRoot`] if the link leads out of the root. An
/// object cannot be a link.
///
/// # Cancel safety
///
/// A running operation completes on a thread of the store even if its future is dropped. So a dropped write
/// may take effect later, but never in part. An operation that still waits for a thread is cancelled.
#[derive(Debug, Clone)]
pub struct DirectoryStore {
    inner: Arc<DirectoryInner>,
    threads: Arc<Threads>,
}

#[derive(Debug)]
struct DirectoryInner {
    root: Root,
    file_system: FileSystem,
    /// The time of the last sweep of each directory, in seconds by the file system's clock.
    swept: Mutex<HashMap<PathBuf, i64>>,
}

impl DirectoryStore {
    /// Opens the store in `root`. Blocks for some file operations.
    ///
    /// # Errors
    ///
    /// - [`Error::NotFound`]: there is no such directory. Perhaps a share is not mounted.
    /// - [`Error::NotSupported`]: the directory is a mounted bucket.
    /// - [`Error::PermissionDenied`]: this user cannot enter the directory.
    /// - [`Error::Generic`]: `root` is not a directory.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self> {
        Self::open_root(Root::open(&root.into())?)
    }

    /// Like [`open`](Self::open), but creates `root` if it is missing.
    ///
    /// # Errors
    ///
    /// Those of [`open`](Self::open). [`Error::PermissionDenied`] also if this user cannot create the
    /// directory.
    pub fn create(root: impl Into<PathBuf>) -> Result<Self> {
        Self::open_root(Root::create(&root.into())?)
    }

    fn open_root(root: Root) -> Result<Self> {
        let failed = |error| file_error(root.path(), error);
        let meta = std::fs::metadata(root.path()).map_err(failed)?;
        let clock = Staged::clock_and_fractions(root.path());
        let fractions = clock.as_ref().is_ok_and(|(_, fractions)| *fractions);
        let file_system = FileSystem::of(root.path(), &meta, fractions)
            .map_err(|error| Error::NotSupported { source: error.into() })?;
        let threads = Threads::start().map_err(failed)?;
        let inner = DirectoryInner { root, file_system, swept: Mutex::default() };
        match clock {
            Ok((now, _)) => inner.sweep(inner.root.path(), &now),
            // Without write permission, the store is still useful for reads.
            Err(error) => {
                tracing::debug!(root = %inner.root.path().display(), %error, "cannot sweep");
            }
        }
        Ok(Self { inner: Arc::new(inner), threads: Arc::new(threads) })
    }

    /// Whether the file system is local to this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.inner.file_system.is_local
    }

    /// The path of the directory, and the type and source of its mount. Blocks for some file operations.
    pub(crate) fn place(&self) -> String {
        let root = self.inner.root.path();
        let mount = |meta| file_system::kind(&meta).unwrap_or_else(|| meta.dev().to_string());
        let mount = std::fs::metadata(root).map(mount).unwrap_or_default();
        // The options come last, and differ between clients.
        format!("{} {}", root.display(), mount.rsplit_once(' ').map_or(&*mount, |(it, _)| it))
    }

    /// How far [`store_time`](Self::store_time) and `last_modified` may be behind.
    pub(crate) fn tick(&self) -> Duration {
        self.inner.file_system.tick
    }

    /// The file system's present time, read from a temporary file.
    ///
    /// Compare it with the `last_modified` of objects, even if another machine keeps the time. Both may be up
    /// to 10 ms behind, or 2 s on file systems without fractions of a second.
    ///
    /// # Errors
    ///
    /// - [`Error::PermissionDenied`]: this user cannot write to the directory.
    /// - [`Error::Generic`]: any other failure of the file system.
    ///
    /// # Cancel safety
    ///
    /// Changes no object.
    pub async fn store_time(&self) -> Result<DateTime<Utc>> {
        self.run_blocking(|inner, _| {
            let failed = |error| file_error(inner.root.path(), error);
            let now = Staged::clock(inner.root.path()).map_err(failed)?;
            Ok(last_modified(&now))
        })
        .await
    }

    /// Runs `work` on a thread of this directory.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&DirectoryInner, &Caller) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let inner = Arc::clone(&self.inner);
        self.threads.run(move |caller| work(&inner, caller)).await
    }
}

impl fmt::Display for DirectoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{STORE}({})", self.inner.root.path().display())
    }
}

/// Ignores tags, as the trait requires of stores that do not support them.
#[async_trait]
impl ObjectStore for DirectoryStore {
    /// # Errors
    ///
    /// After [`Error::AlreadyExists`] and [`Error::Precondition`], nothing was written. After
    /// [`Error::Generic`] with an I/O error as its source, such as a failed disk, the object may be the old
    /// or the new one.
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let location = location.clone();
        self.run_blocking(move |inner, caller| {
            inner.put(&location, &payload, &options.mode, &options.attributes, caller)
        })
        .await
    }

    /// Keeps the parts in memory, and writes the object on completion.
    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Ok(Box::new(Upload {
            store: self.clone(),
            location: location.clone(),
            attributes: options.attributes,
            parts: Vec::new(),
        }))
    }

    /// # Errors
    ///
    /// [`Error::NotFound`], also for directories and the store's own files.
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let location = location.clone();
        self.run_blocking(move |inner, _| inner.get(&location, &options)).await
    }

    /// Yields [`Error::NotFound`] for an object that does not exist.
    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        locations
            .map(move |location| {
                let store = store.clone();
                async move {
                    let location = location?;
                    store
                        .run_blocking(move |inner, caller| {
                            inner.delete(&location, caller).map(|()| location)
                        })
                        .await
                }
            })
            .buffered(10)
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let store = self.clone();
        let prefix = prefix.cloned().unwrap_or_default();
        stream::once(async move {
            let listed = store
                .run_blocking(move |inner, _| list::all(&inner.root, inner.file_system, &prefix))
                .await?;
            Ok::<_, Error>(stream::iter(listed.into_iter().map(Ok)))
        })
        .try_flatten()
        .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let prefix = prefix.cloned().unwrap_or_default();
        self.run_blocking(move |inner, _| list::level(&inner.root, inner.file_system, &prefix))
            .await
    }

    /// Copies the attributes, too.
    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let source = self.get_opts(from, GetOptions::default()).await?;
        let options = PutOptions {
            mode: match options.mode {
                CopyMode::Overwrite => PutMode::Overwrite,
                CopyMode::Create => PutMode::Create,
            },
            attributes: source.attributes.clone(),
            ..PutOptions::default()
        };
        self.put_opts(to, source.bytes().await?.into(), options).await?;
        Ok(())
    }
}

impl DirectoryInner {
    fn put(
        &self,
        location: &Path,
        payload: &PutPayload,
        mode: &PutMode,
        attributes: &Attributes,
        caller: &Caller,
    ) -> Result<PutResult> {
        let attributes = encode(attributes)?;
        let object = self.object(location, true)?;
        let failed = |error| file_error(object.path(), error);
        while caller.is_waiting() {
            let observed = object.observe().map_err(failed)?;
            // This saves a write that is certain to fail. The rename decides the others.
            check_mode(location, mode, observed.as_ref())?;
            let written = match observed.as_ref().filter(|observed| !observed.is_empty()) {
                Some(observed) => object.replace(observed, payload, &attributes),
                None => object.create(payload, &attributes, self.root.path()),
            };
            if let Some(tag) = written.map_err(failed)? {
                if observed.is_none() {
                    self.sweep_beside(&object);
                }
                return Ok(PutResult {
                    e_tag: Some(tag.e_tag()),
                    version: None,
                    extensions: Default::default(),
                });
            }
        }
        Err(abandoned())
    }

    fn get(&self, location: &Path, options: &GetOptions) -> Result<GetResult> {
        let object = self.object(location, false)?;
        let failed = |error| file_error(object.path(), error);
        let Some((tag, version)) = object.current().map_err(failed)? else {
            return Err(not_found(location, format!("{:?} holds no object", object.path())));
        };
        let meta = object_meta(location.clone(), tag, &version);
        options.check_preconditions(&meta)?;
        let range = match &options.range {
            Some(range) => range.as_range(meta.size).map_err(generic)?,
            None => 0..meta.size,
        };
        let body = if options.head {
            Bytes::new()
        } else {
            version.body(range.clone()).map_err(failed)?
        };
        Ok(GetResult {
            payload: GetResultPayload::Stream(stream::once(future::ready(Ok(body))).boxed()),
            attributes: version.attributes(),
            meta,
            range,
            extensions: Default::default(),
        })
    }

    fn delete(&self, location: &Path, caller: &Caller) -> Result<()> {
        let object = self.object(location, false)?;
        let failed = |error| file_error(object.path(), error);
        while caller.is_waiting() {
            match object.observe().map_err(failed)? {
                Some(observed @ ObservedObject { reference: Some(Reference::Now(_)), .. }) => {
                    if object.delete(&observed).map_err(failed)? {
                        return Ok(());
                    }
                }
                _ => return Err(not_found(location, "there is no object")),
            }
        }
        Err(abandoned())
    }

    fn object(&self, location: &Path, create: bool) -> Result<DirectoryObject> {
        Ok(DirectoryObject::at(self.root.locate(location, create)?, self.file_system))
    }

    fn sweep_beside(&self, object: &DirectoryObject) {
        if let (Some(parent), Ok(meta)) = (object.path().parent(), object.path().metadata()) {
            self.sweep(parent, &meta);
        }
    }

    /// Removes leftovers of killed processes, if the last sweep was long enough ago. Nothing depends on its
    /// success.
    fn sweep(&self, directory: &FilePath, now: &Metadata) {
        let now = now.mtime();
        let due = {
            let mut swept = self.swept.lock();
            let last = swept.get(directory).copied();
            let due = last.is_none_or(|last| now.abs_diff(last) >= SWEEP_EVERY_SECONDS);
            if due {
                swept.insert(directory.to_owned(), now);
            }
            due
        };
        if !due {
            return;
        }
        if let Err(error) = object::sweep(directory, now) {
            tracing::debug!(directory = %directory.display(), %error, "sweep failed");
        }
    }
}

/// Refuses a write that `mode` does not allow over the `observed` object.
fn check_mode(location: &Path, mode: &PutMode, observed: Option<&ObservedObject>) -> Result<()> {
    let current = match observed.and_then(|observed| observed.reference) {
        Some(Reference::Now(tag)) => Some(tag.e_tag()),
        _ => None,
    };
    let path = location.to_string();
    match (mode, current) {
        (PutMode::Overwrite, _) | (PutMode::Create, None) => Ok(()),
        (PutMode::Create, Some(_)) => {
            Err(Error::AlreadyExists { path, source: "the object exists".into() })
        }
        (PutMode::Update(version), current) => match (&version.e_tag, current) {
            (None, _) => Err(generic(format!("updating {location} requires an ETag"))),
            (Some(expected), Some(current)) if *expected == current => Ok(()),
            (Some(expected), Some(current)) => {
                let source = format!("the object's ETag is {current}, not {expected}").into();
                Err(Error::Precondition { path, source })
            }
            (Some(_), None) => {
                Err(Error::Precondition { path, source: "there is no object".into() })
            }
        },
    }
}

/// A multipart upload in memory.
#[derive(Debug)]
struct Upload {
    store: DirectoryStore,
    location: Path,
    attributes: Attributes,
    parts: Vec<Bytes>,
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        self.parts.extend(data);
        Box::pin(future::ready(Ok(())))
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let payload = std::mem::take(&mut self.parts).into_iter().collect();
        let attributes = self.attributes.clone();
        self.store.put_opts(&self.location, payload, attributes.into()).await
    }

    async fn abort(&mut self) -> Result<()> {
        self.parts.clear();
        Ok(())
    }
}

fn encode(attributes: &Attributes) -> Result<BTreeMap<String, String>> {
    version::encode_attributes(attributes).map_err(|attribute| Error::NotSupported {
        source: format!("{STORE} cannot keep the attribute {attribute:?}").into(),
    })
}
