//! Finds the directory of an object inside the root.

use std::fs;
use std::io;
use std::path::{Path as FilePath, PathBuf};

use object_store::path::Path;
use object_store::{Error, Result};

use crate::file_system::{FileSystem, is_mount_point};
use crate::object::{OBJECT, RESERVED, create_directory, sync};

pub(crate) const STORE: &str = "DirectoryStore";

/// The limit of nearly every file system, less the `#` of an object's directory.
pub(crate) const NAME_MAX: usize = 254;

/// A fault that needs a person, with the path concerned. It is the source of an [`object_store::Error`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DirectoryError {
    /// The store's directory does not exist.
    #[error("there is no directory {}", .0.display())]
    Absent(PathBuf),
    /// The store's directory is a bucket that this program has mounted.
    #[error("{0:?} is a bucket mounted by {1}, where several writers can win at once")]
    MountedBucket(PathBuf, &'static str),
    /// A symbolic link leads out of the store's directory.
    #[error("{0:?} is a symbolic link that leads out of the store's directory")]
    OutsideRoot(PathBuf),
    /// Something is mounted inside the store's directory.
    #[error("{0:?} is a mount point, and so leads out of the store's directory")]
    MountPoint(PathBuf),
    /// A file blocks an object until a person removes it.
    #[error("{0:?} is in the way: it is not an object of the store")]
    Obstacle(PathBuf),
    /// The files of an object are damaged in this way.
    #[error("{0:?} must be repaired by hand: {1}")]
    Damaged(PathBuf, String),
    /// No object can be kept under this key, for this reason.
    #[error("{0:?} cannot be stored in a directory: {1}")]
    IllegalKey(String, String),
}

impl From<DirectoryError> for Error {
    fn from(error: DirectoryError) -> Self {
        use DirectoryError::{
            Absent, Damaged, IllegalKey, MountPoint, MountedBucket, Obstacle, OutsideRoot,
        };
        let source = error.clone().into();
        match error {
            Absent(path) => Self::NotFound { path: path.display().to_string(), source },
            MountedBucket(..) => Self::NotSupported { source },
            IllegalKey(..) => Self::Generic { store: STORE, source },
            OutsideRoot(path) | MountPoint(path) | Obstacle(path) | Damaged(path, _) => {
                Self::PermissionDenied { path: path.display().to_string(), source }
            }
        }
    }
}

/// The canonical path of the store's directory.
#[derive(Debug)]
pub(crate) struct Root(pub(crate) PathBuf);

impl Root {
    /// The directory must exist.
    pub(crate) fn open(path: &FilePath) -> Result<Self> {
        match found(fs::canonicalize(path)).map_err(|error| file_error(path, error))? {
            Some(real) if real.is_dir() => Ok(Self(real)),
            Some(_) => Err(generic(format!("{path:?} is not a directory"))),
            None => Err(DirectoryError::Absent(path.to_owned()).into()),
        }
    }

    /// The directory of the object `location`. With `create`, missing parents are created.
    pub(crate) fn locate(
        &self,
        file_system: &FileSystem,
        location: &Path,
        create: bool,
    ) -> Result<PathBuf> {
        let (directory, name) =
            location.as_ref().rsplit_once('/').unwrap_or(("", location.as_ref()));
        if name.is_empty() {
            return Err(illegal(location, "an object needs a name", create));
        }
        let directory = self.directory(file_system, location, directory, create)?;
        let object = directory.join(format!("{name}{OBJECT}"));
        let is_file = |path| fs::symlink_metadata(path).is_ok_and(|meta| !meta.is_dir());
        let obstacle = match file_system.look_up(&object).map_err(|it| file_error(&object, it))? {
            Some(meta) if meta.is_symlink() => self.follow(&object).map(|_| object)?,
            Some(meta) if !meta.is_dir() => object,
            Some(_) => return refuse_mount_point(&object).map(|()| object),
            // The object would hide a file with the same name.
            None if create && is_file(directory.join(name)) => directory.join(name),
            None => return Ok(object),
        };
        Err(DirectoryError::Obstacle(obstacle).into())
    }

    /// The real path of `directory`, which is a parent of `location`.
    pub(crate) fn directory(
        &self,
        file_system: &FileSystem,
        location: &Path,
        directory: &str,
        create: bool,
    ) -> Result<PathBuf> {
        check_names(location, create)?;
        let mut real = self.0.clone();
        for name in directory.split('/').filter(|name| !name.is_empty()) {
            let next = real.join(name);
            let failed = |error| file_error(&next, error);
            let meta = match file_system.look_up(&next).map_err(failed)? {
                Some(meta) => meta,
                // The creator of an object in it makes it durable.
                None if create => create_directory(file_system, &next).map_err(failed)?,
                None => return Err(not_found(location, format!("{next:?} does not exist"))),
            };
            real = if meta.is_symlink() { self.follow(&next)? } else { next };
            let is_directory = if meta.is_symlink() { real.is_dir() } else { meta.is_dir() };
            if !is_directory {
                let reason = format!("{real:?} is not a directory, so nothing can be below it");
                return Err(illegal(location, &reason, create));
            }
            // `follow` has looked at the target of a link, which may be the root.
            if !meta.is_symlink() {
                refuse_mount_point(&real)?;
            }
        }
        Ok(real)
    }

    /// The path of `location` below the root, with its directories that are links replaced by their targets.
    pub(crate) fn resolve(&self, location: &Path) -> Result<PathBuf> {
        let mut real = self.0.clone();
        for part in location.parts() {
            // At this point, `real` is known to be a directory above the object.
            if real.is_symlink() {
                real = self.follow(&real)?;
            }
            real.push(part.as_ref());
        }
        Ok(real.strip_prefix(&self.0).unwrap_or(&real).to_owned())
    }

    /// The target of a link, which must be inside the root.
    fn follow(&self, link: &FilePath) -> Result<PathBuf> {
        let target = fs::canonicalize(link).ok().filter(|target| target.starts_with(&self.0));
        let target = target.ok_or_else(|| DirectoryError::OutsideRoot(link.to_owned()))?;
        target.ancestors().take_while(|path| *path != self.0).try_for_each(refuse_mount_point)?;
        Ok(target)
    }
}

/// What we know of the root's file system need not be true of another. And if two stores had the same folder
/// mounted, they would share some of their objects, but not others to which those refer.
fn refuse_mount_point(path: &FilePath) -> Result<()> {
    if is_mount_point(path) {
        return Err(DirectoryError::MountPoint(path.to_owned()).into());
    }
    Ok(())
}

/// A failed operation on a file.
#[derive(Debug, thiserror::Error)]
#[error("{path:?}: {source}")]
struct FileError {
    path: PathBuf,
    source: io::Error,
}

/// Creates the directory and its parents if they are missing.
pub(crate) fn create_root(root: &FilePath) -> io::Result<()> {
    let root = &std::path::absolute(root)?;
    let missing: Vec<_> = root.ancestors().take_while(|path| !path.exists()).collect();
    fs::create_dir_all(root)?;
    missing.iter().filter_map(|created| created.parent()).try_for_each(sync)
}

fn check_names(location: &Path, create: bool) -> Result<()> {
    let names: Vec<_> = location.as_ref().split('/').collect();
    for (at, name) in names.iter().enumerate() {
        if name.starts_with(RESERVED) || at + 1 < names.len() && name.ends_with(OBJECT) {
            let reason = format!(
                "names that begin with {RESERVED}, and directories that end with {OBJECT}, are reserved"
            );
            return Err(illegal(location, &reason, create));
        }
        if name.len() > NAME_MAX {
            let reason = format!("a name of {} bytes exceeds the limit of {NAME_MAX}", name.len());
            return Err(DirectoryError::IllegalKey(location.to_string(), reason).into());
        }
    }
    Ok(())
}

/// The error for a path that no object can have: a write fails, and a read finds nothing.
fn illegal(location: &Path, reason: &str, write: bool) -> Error {
    if write {
        DirectoryError::IllegalKey(location.to_string(), reason.to_owned()).into()
    } else {
        not_found(location, reason)
    }
}

pub(crate) fn not_found(location: &Path, reason: impl Into<String>) -> Error {
    Error::NotFound { path: location.to_string(), source: reason.into().into() }
}

pub(crate) fn generic(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic { store: STORE, source: source.into() }
}

pub(crate) fn file_error(path: &FilePath, source: io::Error) -> Error {
    let kind = source.kind();
    if kind == io::ErrorKind::InvalidData {
        return DirectoryError::Damaged(path.to_owned(), source.to_string()).into();
    }
    let source = Box::new(FileError { path: path.to_owned(), source });
    match kind {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            Error::PermissionDenied { path: path.display().to_string(), source }
        }
        _ => Error::Generic { store: STORE, source },
    }
}

/// Whether `error` comes from an operation that did not find its file or directory.
pub(crate) fn is_missing_file(error: &Error) -> bool {
    let Error::Generic { source, .. } = error else { return false };
    source.downcast_ref().is_some_and(|it: &FileError| it.source.kind() == io::ErrorKind::NotFound)
}

/// `None` if the operation did not find its file.
pub(crate) fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
