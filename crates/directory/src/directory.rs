//! Blocking implementations of put, get and delete, which `DirectoryStore` runs on its thread pool.
//!
//! These operations also *sweep* directories: they remove the temporary files that killed or frozen
//! processes have left behind.

use std::collections::HashMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path as FilePath, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::future::{self, FutureExt};
use futures::stream::{self, StreamExt};
use object_store::path::Path;
use object_store::{
    Error, GetOptions, GetResult, GetResultPayload, PutMode, PutOptions, PutPayload, PutResult,
    Result,
};

use crate::durable::DurableFolders;
use crate::error::{DirectoryError, file_error, generic, is_missing_file, not_found};
use crate::file_system::FileSystem;
use crate::object::{self, DirectoryObject, ObservedObject, Staged};
use crate::path::Root;
use crate::spelling;
use crate::threads::{IsAwaited, Threads, abandoned};
use crate::version::{NewVersion, StoredVersion, Tag};

const SWEEP_EVERY_SECONDS: u64 = 60;
/// Bounds the memory used by `swept`. Forgetting a directory only costs an extra sweep.
const MAX_SWEPT_DIRECTORIES: usize = 1024;
/// Maximum number of attempts for a write whose parent directories other processes keep removing
/// while they're still empty.
const MAX_PUT_ATTEMPTS: u32 = 5;
/// Bodies up to this size are read immediately, which saves a second trip to the thread pool.
/// Larger ones are read on demand, so that the caller can reject a huge object based on its size.
const MAX_EAGER_BYTES: u64 = 1 << 20;

/// An extension for [`GetOptions`]. If the read finds a plain file instead of an object, it fails
/// with [`DirectoryError::Obstacle`] rather than [`Error::NotFound`].
///
/// This costs one more lookup when there is no object.
#[derive(Clone, Copy, Debug)]
pub struct ReportPlainFile;

#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) threads: Threads,
    pub(crate) root: Root,
    pub(crate) file_system: FileSystem,
    /// Whether the last timestamp we saw had sub-second precision.
    pub(crate) has_subsecond_times: AtomicBool,
    /// When each directory was last swept, in seconds by the file system's clock.
    pub(crate) swept: Mutex<HashMap<PathBuf, i64>>,
    pub(crate) durable: DurableFolders,
}

impl Directory {
    pub(crate) fn put(
        &self,
        location: &Path,
        payload: PutPayload,
        options: &PutOptions,
        is_awaited: IsAwaited<'_>,
    ) -> Result<PutResult> {
        let new = NewVersion::new(location.as_ref(), payload, &options.attributes)?;
        for _ in 1..MAX_PUT_ATTEMPTS {
            match self.try_put(location, &new, options, is_awaited) {
                // Another process removed an empty directory that we were about to use. Retry.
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
            // Check the spelling. An update doesn't have to, because its ETag comes from a read.
            if observed.is_some() && !matches!(options.mode, PutMode::Update(_)) {
                current_version(&object, location)?;
            }
            // Fail early if the condition is already false. Otherwise the rename decides who wins.
            check_mode(location, &options.mode, observed.as_ref())?;
            let written = match observed.as_ref().filter(|observed| !observed.is_empty()) {
                Some(observed) => object.replace(observed, new),
                None => object.create(new, &self.root.0, &self.durable),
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

    pub(crate) fn get(
        self: &Arc<Self>,
        location: &Path,
        options: &GetOptions,
    ) -> Result<GetResult> {
        let result = self.get_object(location, options);
        if let Err(Error::NotFound { .. }) = result
            && options.extensions.get::<ReportPlainFile>().is_some()
        {
            let file = self.root.0.join(location.as_ref());
            if self.file_system.look_up(&file).ok().flatten().is_some_and(|meta| !meta.is_dir()) {
                return Err(DirectoryError::Obstacle(file).into());
            }
        }
        result
    }

    fn get_object(self: &Arc<Self>, location: &Path, options: &GetOptions) -> Result<GetResult> {
        let object = self.object(location, false)?;
        let failed = |error| file_error(&object.path, error);
        let Some((tag, version)) = current_version(&object, location)? else {
            return Err(not_found(location, format!("{:?} holds no object", object.path)));
        };
        let meta = version.object_meta(location.clone(), tag);
        options.check_preconditions(&meta)?;
        let range = match &options.range {
            Some(range) => range.as_range(meta.size).map_err(generic)?,
            None => 0..meta.size,
        };
        let attributes = version.attributes();

        let body = if options.head {
            future::ok(Bytes::new()).boxed()
        } else if range.end - range.start <= MAX_EAGER_BYTES {
            future::ok(version.body(range.clone()).map_err(failed)?).boxed()
        } else {
            // `version` keeps the file open, so we can't end up reading a later version's body.
            let directory = Arc::clone(self);
            let path = object.path;
            let range = range.clone();
            let read = move || version.body(range).map_err(|error| file_error(&path, error));
            async move { directory.threads.run(|_| read()).await }.boxed()
        };
        Ok(GetResult {
            payload: GetResultPayload::Stream(stream::once(body).boxed()),
            attributes,
            meta,
            range,
            extensions: Default::default(),
        })
    }

    pub(crate) fn delete(&self, location: Path, is_awaited: IsAwaited<'_>) -> Result<Path> {
        let object = self.object(&location, false)?;
        let failed = |error| file_error(&object.path, error);
        while is_awaited() {
            let observed = object.observe().map_err(failed)?.filter(|it| it.current().is_some());
            let observed = observed.ok_or_else(|| not_found(&location, "there is no object"))?;
            // Check the spelling.
            current_version(&object, &location)?;
            if object.delete(&observed).map_err(failed)? {
                return Ok(location);
            }
        }
        Err(abandoned())
    }

    pub(crate) fn delete_if(&self, location: &Path, e_tag: &str) -> Result<()> {
        let object = self.object(location, false)?;
        let failed = |error| file_error(&object.path, error);

        // Sweep first, to remove old versions that frozen creators have staged. Otherwise a creator
        // could publish its version after the deletion. The version would keep its old timestamp,
        // so readers couldn't tell that the creation was applied late.
        let parent = object.path.parent().unwrap_or(&self.root.0);
        let now = Staged::clock(parent).map_err(failed)?;
        self.sweep(parent, &now).map_err(failed)?;

        // Deleting renames the observed version's reference, so it fails if a writer got there
        // first.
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

    /// Like `sweep`, but only logs a failure. For callers that don't rely on the sweep.
    pub(crate) fn try_sweep(&self, directory: &FilePath, now: &Metadata) {
        if let Err(error) = self.sweep(directory, now) {
            tracing::debug!(directory = %directory.display(), %error, "sweep failed");
        }
    }

    /// Removes the leftovers of killed or frozen processes, unless `directory` was swept recently.
    fn sweep(&self, directory: &FilePath, now: &Metadata) -> std::io::Result<()> {
        let now = now.mtime();
        let swept = || self.swept.lock().unwrap_or_else(PoisonError::into_inner);
        if swept().get(directory).is_some_and(|last| now.abs_diff(*last) < SWEEP_EVERY_SECONDS) {
            return Ok(());
        }
        object::sweep(directory, now)?;

        // Record the sweep only after it has finished. Otherwise a deletion on another thread could
        // skip its own sweep and go ahead while ours is still running.
        let mut swept = swept();
        if swept.len() >= MAX_SWEPT_DIRECTORIES {
            swept.clear();
        }
        swept.insert(directory.to_owned(), now);
        Ok(())
    }
}

/// Opens the current version of `object`, or returns `None` if there is none.
///
/// # Errors
///
/// Fails if the object belongs to a key that differs from `location` only in case.
fn current_version(
    object: &DirectoryObject<'_>,
    location: &Path,
) -> Result<Option<(Tag, StoredVersion)>> {
    let failed = |error| file_error(&object.path, error);
    let Some((tag, version)) = object.current().map_err(failed)? else { return Ok(None) };

    let recorded = match version.key() {
        Some(key) => Some(key.to_owned()),
        None => spelling::other_name_on_disk(&object.path).map_err(failed)?,
    };
    match recorded.and_then(|recorded| spelling::respelled(location.as_ref(), &recorded)) {
        Some(other) => Err(DirectoryError::OtherCase(location.to_string(), other).into()),
        None => Ok(Some((tag, version))),
    }
}

/// Fails if `mode` doesn't allow a write, given the `observed` state of the object.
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
