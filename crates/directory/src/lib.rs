#![doc = include_str!("../README.md")]
// Elsewhere the crate is empty, so that a portable program can depend on it and on its dependents.
#![cfg(unix)]

// Each module imports only those below it in this list, which a test of the repository checks:
//
// - this file: the `ObjectStore`, which hands each operation to a thread
// - `list`, `folders`: walks through the tree
// - `directory`: writing, reading and deleting an object by its key
// - `path`: from a key to a directory inside the root
// - `object`: the files of one object, and the renames that make an update atomic
// - `version`: the format of one such file
// - `threads`, `file_system`, `error`: what all of them use

mod directory;
mod error;
mod file_system;
mod folders;
#[cfg(test)]
mod interleaving_tests;
mod list;
mod object;
mod path;
#[cfg(test)]
mod pauses;
mod threads;
mod version;

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use chrono::{DateTime, Utc};
use futures::future;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    Attributes, CopyMode, CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    Result, UploadPart,
};

use crate::directory::Directory;
use crate::error::{STORE, file_error};
use crate::file_system::FileSystem;
use crate::list::Walk;
use crate::object::Staged;
use crate::path::Root;
use crate::threads::{IsAwaited, Threads};
use crate::version::last_modified;

pub use crate::error::DirectoryError;

/// How far the date of a new file may be behind the time.
///
/// Linux dates files by a clock that one processor advances in ticks of up to 10 ms. In a busy virtual
/// machine that processor can stall, and another steps in only after five more ticks (`MAX_STALLED_JIFFIES`
/// in `kernel/time/tick-sched.c`). That makes 60 ms, and the rest is a reserve.
const MAX_LAG: Duration = Duration::from_millis(100);
/// The lag on file systems without fractions of a second: 2 s on FAT, 1 s on many others.
const MAX_COARSE_LAG: Duration = Duration::from_secs(2);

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
/// - A successful write survives a power failure, if the disk honours `fsync`. So does the state on which it
///   depended. A *read* or a refusal may depend on a write that becomes durable some milliseconds later.
/// - `last_modified` is the file system's time when the body was written. It lies within the call, ± 100 ms,
///   or ± 2 s on file systems without sub-second timestamps.
/// - A read finds an object that another host has created, even if the client of a share has cached a
///   negative lookup. On NFS this relies on the default option `cto`.
/// - All users of the directory can use all objects in it, no matter who created them.
///
/// # Not guaranteed
///
/// - Anything on a bucket that is mounted as a directory. The store refuses the mounts that it knows by name.
/// - Objects whose names differ only by case, on case-insensitive file systems.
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
/// A running operation completes on one of the store's threads even if its future is dropped. So a dropped
/// write may take effect later, but never partially. An operation that still waits for a thread is
/// cancelled.
#[derive(Clone)]
pub struct DirectoryStore(Arc<Directory>);

impl fmt::Debug for DirectoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DirectoryStore").field("root", &self.0.root.0).finish_non_exhaustive()
    }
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

    /// The path of the directory, and the type and source of its mount. `None` if its file system is local.
    pub fn share(&self) -> Option<String> {
        let FileSystem { is_local, mount } = &self.0.file_system;
        (!is_local).then(|| format!("{} {mount}", self.0.root.0.display()))
    }

    /// How far [`store_time`](Self::store_time) and `last_modified` may be behind: 100 ms or 2 s. Before the
    /// first `store_time`, it may be 2 s on any file system.
    pub fn max_lag(&self) -> Duration {
        if self.0.has_fractions.load(Ordering::Relaxed) { MAX_LAG } else { MAX_COARSE_LAG }
    }

    /// The file system's current time, read from a temporary file.
    ///
    /// Compare it with the `last_modified` of objects, even if another machine keeps the time. Both may be up to
    /// [`max_lag`](Self::max_lag) behind.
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
    /// - [`Error::NotFound`]: not even the object's parent directory exists.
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

    /// Where the object at `location` is or would be stored, below the root. That differs from
    /// `location` only if one of its parent directories is a symbolic link.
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

    /// Removes the empty directories below `folder`, which a deletion leaves behind. With
    /// `unchanged_since`, it keeps those that have changed after that time. A write that races with the
    /// removal recreates its directory.
    ///
    /// # Errors
    ///
    /// - [`Error::PermissionDenied`]: this user cannot read a directory. One that cannot be removed is not an
    ///   error.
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

    /// Lists the objects below `folder` whose keys continue with `start` after that prefix and its
    /// slash. `start` is a part of one name, such as `19` for `payments/1999`, and may be empty.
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
        let directory = Arc::clone(&self.0);
        self.0.threads.run(move |_| directory.get(&location, &options)).await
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
