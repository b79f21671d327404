#![doc = include_str!("../README.md")]
// Elsewhere the crate is empty, so that a portable program can depend on it and on its dependents.
#![cfg(unix)]

mod file_system;
mod folders;
#[cfg(test)]
mod interleavings;
mod list;
mod object;
mod path;
mod threads;
mod version;

use std::collections::HashMap;
use std::fmt;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path as FilePath, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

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

use crate::file_system::FileSystem;
pub use crate::file_system::is_local;
use crate::list::Walk;
use crate::object::{DirectoryObject, ObservedObject, Staged};
pub use crate::path::DirectoryError;
use crate::path::{Root, STORE, file_error, generic, is_missing_file, not_found};
use crate::threads::{IsAwaited, Threads, abandoned};
use crate::version::{NewVersion, last_modified};

const SWEEP_EVERY_SECONDS: u64 = 60;
/// This only bounds the memory. A directory that we forget is swept once more.
const MAX_SWEPT_DIRECTORIES: usize = 1024;
/// How often a write makes its directories, if other processes keep removing them while they are empty.
const MAX_PUT_ATTEMPTS: u32 = 5;
/// The clock of local file systems advances at least this often.
const TICK: Duration = Duration::from_millis(10);
/// The tick of file systems without fractions of a second: 2 s on FAT, 1 s on many others.
const COARSE_TICK: Duration = Duration::from_secs(2);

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
/// - A read finds an object that another host has created, even if the client of a share remembers that its
///   name was missing. On NFS this relies on the default option `cto`.
/// - All users of the directory can use all objects in it, no matter who created them.
///
/// # Not promised
///
/// - Anything on a bucket that is mounted as a directory. The store refuses the mounts that it knows by name.
/// - Objects whose names differ only by case, on file systems that ignore case.
/// - Access to plain files: a file that you put there yourself is not an object.
///
/// # Symbolic links and mounts
///
/// Directories may be links that stay inside the root. Listings skip them. Other links to directories fail
/// with [`Error::PermissionDenied`]. Its source is [`DirectoryError::OutsideRoot`] if the link leads out of
/// the root. An object cannot be a link. A mount point inside the root is skipped and refused in the same way,
/// with [`DirectoryError::MountPoint`].
///
/// # Cancel safety
///
/// A running operation completes on a thread of the store even if its future is dropped. So a dropped write
/// may take effect later, but never in part. An operation that still waits for a thread is cancelled.
#[derive(Clone)]
pub struct DirectoryStore(Arc<Directory>);

impl fmt::Debug for DirectoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DirectoryStore").field("root", &self.0.root.0).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Directory {
    threads: Threads,
    root: Root,
    file_system: FileSystem,
    /// Whether the last timestamp had a fraction of a second.
    has_fractions: AtomicBool,
    /// The time of the last sweep of each directory, in seconds by the file system's clock.
    swept: Mutex<HashMap<PathBuf, i64>>,
}

impl DirectoryStore {
    /// Opens the store in `root`. Blocks for some file operations, and writes nothing.
    ///
    /// # Errors
    ///
    /// - [`Error::NotFound`]: there is no such directory. Perhaps a share is not mounted.
    /// - [`Error::NotSupported`]: the directory is a mounted bucket.
    /// - [`Error::PermissionDenied`]: this user cannot enter the directory.
    /// - [`Error::Generic`]: `root` is not a directory.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self> {
        let root = Root::open(&root.into())?;
        let failed = |error| file_error(&root.0, error);
        let meta = std::fs::metadata(&root.0).map_err(failed)?;
        let file_system = FileSystem::of(&root.0, &meta)?;
        // The client of a share may invent the time of a directory.
        let has_fractions = AtomicBool::new(file_system.is_local && meta.mtime_nsec() != 0);
        let (threads, swept) = (Threads::start().map_err(failed)?, Mutex::default());
        Ok(Self(Arc::new(Directory { threads, root, file_system, has_fractions, swept })))
    }

    /// Like [`open`](Self::open), but creates `root` if it is missing.
    ///
    /// # Errors
    ///
    /// Those of [`open`](Self::open). [`Error::PermissionDenied`] also if this user cannot create the
    /// directory.
    pub fn create(root: impl Into<PathBuf>) -> Result<Self> {
        let root = root.into();
        path::create_root(&root).map_err(|error| file_error(&root, error))?;
        Self::open(root)
    }

    /// The path of the directory, and the type and source of its mount. `None` if it [`is_local`].
    pub fn share(&self) -> Option<String> {
        let FileSystem { is_local, mount } = &self.0.file_system;
        (!is_local).then(|| format!("{} {mount}", self.0.root.0.display()))
    }

    /// How far [`store_time`](Self::store_time) and `last_modified` may be behind: 10 ms or 2 s. Before the
    /// first `store_time`, it may be 2 s on any file system.
    pub fn tick(&self) -> Duration {
        if self.0.has_fractions.load(Ordering::Relaxed) { TICK } else { COARSE_TICK }
    }

    /// The file system's present time, read from a temporary file.
    ///
    /// Compare it with the `last_modified` of objects, even if another machine keeps the time. Both may be a
    /// [`tick`](Self::tick) behind.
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
        self.run(|inner, _| {
            let failed = |error| file_error(&inner.root.0, error);
            let now = Staged::clock(&inner.root.0).map_err(failed)?;
            inner.has_fractions.store(now.mtime_nsec() != 0, Ordering::Relaxed);
            inner.try_sweep(&inner.root.0, &now);
            Ok(last_modified(&now))
        })
        .await
    }

    /// Deletes the object at `location` if it has this `e_tag`. Of a deletion and updates that expect the
    /// same version, only one succeeds.
    ///
    /// # Errors
    ///
    /// - [`Error::Precondition`]: the object has another version, or does not exist. Nothing was deleted.
    /// - [`Error::NotFound`]: not even the object's folder exists.
    /// - [`Error::PermissionDenied`]: this user cannot change the object.
    /// - [`Error::Generic`]: any other failure of the file system. The object may be deleted or not.
    ///
    /// # Cancel safety
    ///
    /// A dropped deletion may take effect later, but only on that version.
    pub async fn delete_if(&self, location: &Path, e_tag: &str) -> Result<()> {
        let location = location.clone();
        let e_tag = e_tag.to_owned();
        self.run(move |inner, _| inner.delete_if(&location, &e_tag)).await
    }

    /// Where the object at `location` is or would be kept, below the root. That differs from `location`
    /// only if one of its folders is a link.
    ///
    /// # Errors
    ///
    /// [`Error::PermissionDenied`]: a link leads out of the root.
    ///
    /// # Cancel safety
    ///
    /// Changes nothing.
    pub async fn resolve(&self, location: &Path) -> Result<PathBuf> {
        let location = location.clone();
        self.run(move |inner, _| inner.root.resolve(&location)).await
    }

    /// Removes the directories below `folder` that have nothing in them, which a deletion leaves behind.
    /// With `unchanged_since`, it keeps those that have changed after that time. A write that meets the
    /// removal creates its directory again.
    ///
    /// # Errors
    ///
    /// - [`Error::PermissionDenied`]: this user cannot read a directory. One that cannot be removed is no error.
    /// - [`Error::Generic`]: any other failure of the file system.
    ///
    /// # Cancel safety
    ///
    /// Changes no object, and stops soon after its future is dropped.
    pub async fn remove_empty_folders(
        &self,
        folder: &Path,
        unchanged_since: Option<SystemTime>,
    ) -> Result<()> {
        let folder = folder.clone();
        self.run(move |inner, is_awaited| {
            match inner.root.directory(&inner.file_system, &folder, folder.as_ref(), false) {
                Ok(path) => folders::remove_empty(&path, unchanged_since, is_awaited)
                    .map_err(|error| file_error(&path, error)),
                Err(Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Lists the objects below `folder` whose keys continue with `start` after the folder's slash.
    /// `start` is a part of one name, such as `19` for `payments/1999`, and may be empty.
    ///
    /// Each page takes a few file operations, however large the tree is, so a caller can tell a
    /// file system that hangs from a long listing. A page may therefore be empty. Nothing is read
    /// ahead of the caller, and the memory does not grow with the number of objects.
    ///
    /// The objects are sorted by key if no directory has more than 1,024 entries. An object that is
    /// created or deleted during the listing may be missing, and one that is deleted and created
    /// again may appear twice. All others appear once.
    ///
    /// # Errors
    ///
    /// An error is the last item.
    ///
    /// - [`Error::PermissionDenied`]: this user cannot read a directory, or an object is damaged.
    /// - [`Error::Generic`]: any other failure of the file system.
    pub fn list_pages(
        &self,
        folder: &Path,
        start: &str,
    ) -> BoxStream<'static, Result<Vec<ObjectMeta>>> {
        let folder = folder.clone();
        let start = start.to_owned();
        let begun = self.run(move |inner, _| Walk::begin(inner, folder, start));

        let store = self.clone();
        let pages = async move {
            Ok::<_, Error>(stream::try_unfold(begun.await?, move |walk| {
                store.clone().next_page(walk)
            }))
        };
        stream::once(pages).try_flatten().boxed()
    }

    /// The next page, and the rest of the `walk`. `None` after the last page.
    async fn next_page(self, mut walk: Walk) -> Result<Option<(Vec<ObjectMeta>, Walk)>> {
        if walk.is_finished() {
            return Ok(None);
        }
        self.run(move |inner, _| {
            let page = walk.next_page(inner)?;
            Ok(Some((page, walk)))
        })
        .await
    }

    /// Runs `work` on a thread of this directory.
    fn run<T, W>(&self, work: W) -> impl Future<Output = Result<T>> + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce(&Directory, IsAwaited<'_>) -> Result<T> + Send + 'static,
    {
        let (store, inner) = (self.clone(), Arc::clone(&self.0));
        async move { store.0.threads.run(move |is_awaited| work(&inner, is_awaited)).await }
    }
}

impl fmt::Display for DirectoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{STORE}({})", self.0.root.0.display())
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
        self.run(move |inner, is_awaited| inner.put(&location, payload, &options, is_awaited)).await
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
        self.run(move |inner, _| inner.get(&location, &options)).await
    }

    /// Yields [`Error::NotFound`] for an object that does not exist.
    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = move |location: Result<Path>| {
            store.run(|inner, is_awaited| inner.delete(location?, is_awaited))
        };
        locations.map(delete).buffered(10).boxed()
    }

    /// See [`list_pages`](Self::list_pages) for the order.
    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let pages = self.list_pages(&prefix.cloned().unwrap_or_default(), "");
        pages.map_ok(|objects| stream::iter(objects).map(Ok)).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let prefix = prefix.cloned().unwrap_or_default();
        self.run(move |inner, _| inner.list_level(prefix)).await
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

impl Directory {
    fn put(
        &self,
        location: &Path,
        payload: PutPayload,
        options: &PutOptions,
        is_awaited: IsAwaited<'_>,
    ) -> Result<PutResult> {
        let new = NewVersion::new(payload, &options.attributes)?;
        for _ in 1..MAX_PUT_ATTEMPTS {
            match self.try_put(location, &new, options, is_awaited) {
                // Another process has removed an empty directory that we were about to use.
                Err(error) if is_missing_file(&error) => {}
                result => return result,
            }
        }
        self.try_put(location, &new, options, is_awaited)
    }

    fn try_put(
        &self,
        location: &Path,
        new: &NewVersion,
        options: &PutOptions,
        is_awaited: IsAwaited<'_>,
    ) -> Result<PutResult> {
        let object = self.object(location, true)?;
        let failed = |error| file_error(&object.path, error);
        while is_awaited() {
            let observed = object.observe().map_err(failed)?;
            // This saves a write that is certain to fail. The rename decides the others.
            check_mode(location, &options.mode, observed.as_ref())?;
            let written = match observed.as_ref().filter(|observed| !observed.is_empty()) {
                Some(observed) => object.replace(observed, new),
                None => object.create(new, &self.root.0),
            };
            if let Some(tag) = written.map_err(failed)? {
                if observed.is_none() {
                    self.sweep_beside(&object);
                }
                let e_tag = Some(tag.e_tag());
                return Ok(PutResult { e_tag, version: None, extensions: Default::default() });
            }
        }
        Err(abandoned())
    }

    fn get(&self, location: &Path, options: &GetOptions) -> Result<GetResult> {
        let object = self.object(location, false)?;
        let failed = |error| file_error(&object.path, error);
        let Some((tag, version)) = object.current().map_err(failed)? else {
            return Err(not_found(location, format!("{:?} holds no object", object.path)));
        };
        let meta = version.object_meta(location.clone(), tag);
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

    fn delete(&self, location: Path, is_awaited: IsAwaited<'_>) -> Result<Path> {
        let object = self.object(&location, false)?;
        let failed = |error| file_error(&object.path, error);
        while is_awaited() {
            let observed = object.observe().map_err(failed)?.filter(|it| it.current().is_some());
            let observed = observed.ok_or_else(|| not_found(&location, "there is no object"))?;
            if object.delete(&observed).map_err(failed)? {
                return Ok(location);
            }
        }
        Err(abandoned())
    }

    fn delete_if(&self, location: &Path, e_tag: &str) -> Result<()> {
        let object = self.object(location, false)?;
        let failed = |error| file_error(&object.path, error);

        // A frozen creator could otherwise publish its version after the deletion, with the time at
        // which it wrote it. Readers could then not tell that the creation has arrived late.
        let parent = object.path.parent().unwrap_or(&self.root.0);
        let now = Staged::clock(parent).map_err(failed)?;
        self.sweep(parent, &now).map_err(failed)?;

        // The deletion renames the reference of the observed version, and fails if a writer was faster.
        if let Some(observed) = object.observe().map_err(failed)?
            && observed.current().is_some_and(|tag| tag.e_tag() == e_tag)
            && object.delete(&observed).map_err(failed)?
        {
            return Ok(());
        }
        let source = "that version is not current".into();
        Err(Error::Precondition { path: location.to_string(), source })
    }

    fn object(&self, location: &Path, create: bool) -> Result<DirectoryObject<'_>> {
        let path = self.root.locate(&self.file_system, location, create)?;
        Ok(DirectoryObject { path, file_system: &self.file_system })
    }

    fn sweep_beside(&self, object: &DirectoryObject<'_>) {
        if let (Some(parent), Ok(meta)) = (object.path.parent(), object.path.metadata()) {
            self.try_sweep(parent, &meta);
        }
    }

    /// As `sweep`, for callers that do not depend on its success.
    fn try_sweep(&self, directory: &FilePath, now: &Metadata) {
        if let Err(error) = self.sweep(directory, now) {
            tracing::debug!(directory = %directory.display(), %error, "sweep failed");
        }
    }

    /// Removes leftovers of killed and frozen processes, if the last sweep was long enough ago.
    fn sweep(&self, directory: &FilePath, now: &Metadata) -> std::io::Result<()> {
        let now = now.mtime();
        let swept = || self.swept.lock().unwrap_or_else(PoisonError::into_inner);
        if swept().get(directory).is_some_and(|last| now.abs_diff(*last) < SWEEP_EVERY_SECONDS) {
            return Ok(());
        }
        object::sweep(directory, now)?;

        // We note the sweep only now, or a deletion in another thread could overtake it.
        let mut swept = swept();
        if swept.len() >= MAX_SWEPT_DIRECTORIES {
            swept.clear();
        }
        swept.insert(directory.to_owned(), now);
        Ok(())
    }
}

/// Refuses a write that `mode` does not allow over the `observed` object.
fn check_mode(location: &Path, mode: &PutMode, observed: Option<&ObservedObject>) -> Result<()> {
    let current = observed.and_then(ObservedObject::current).map(|tag| tag.e_tag());
    let path = location.to_string();
    match (mode, current) {
        (PutMode::Overwrite, _) | (PutMode::Create, None) => Ok(()),
        (PutMode::Create, Some(_)) => {
            Err(Error::AlreadyExists { path, source: "the object exists".into() })
        }
        (PutMode::Update(expected), _) if expected.e_tag.is_none() => {
            Err(generic(format!("updating {location} requires an ETag")))
        }
        (PutMode::Update(expected), current) if expected.e_tag == current => Ok(()),
        (PutMode::Update(_), _) => {
            Err(Error::Precondition { path, source: "that version is not current".into() })
        }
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
