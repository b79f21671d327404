//! The store's error type, and conversions from I/O errors to `object_store` errors.

use std::io;
use std::path::{Path as FilePath, PathBuf};

use object_store::Error;
use object_store::path::Path;

pub(crate) const STORE: &str = "DirectoryStore";

/// An error that needs manual intervention.
///
/// Each variant includes the affected path. This type is returned as the source of an
/// [`object_store::Error`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DirectoryError {
    /// The store's directory does not exist.
    #[error("there is no directory {}", .0.display())]
    Absent(PathBuf),
    /// The store's directory is a mounted bucket. The second field names the program that mounted
    /// it.
    #[error("{0:?} is a bucket mounted by {1}, where several concurrent writers can win")]
    MountedBucket(PathBuf, &'static str),
    /// The directory of a new store is on a FUSE mount that names no program, and whose source, the
    /// second field, looks like a bucket's name.
    #[error("{0:?} seems to be the mounted bucket {1:?}, where several concurrent writers can win")]
    ProbablyBucket(PathBuf, String),
    /// The directory of a new store is the mount point of a network share.
    #[error(
        "{0:?} is the mount point of a network share, so a host that failed to mount the share \
         would use its own disk"
    )]
    ShareMountPoint(PathBuf),
    /// The directory of a new store belongs on a network share that isn't mounted.
    #[error("/etc/fstab lists a network share at {mount_point:?}, but it is not mounted")]
    ShareNotMounted {
        /// The store's directory, which is `mount_point` or a directory below it.
        root: PathBuf,
        /// Where the share should be mounted.
        mount_point: PathBuf,
    },
    /// A symbolic link points outside the store's directory.
    #[error("{0:?} is a symbolic link that leads out of the store's directory")]
    OutsideRoot(PathBuf),
    /// There is a mount point inside the store's directory.
    #[error("{0:?} is a mount point, and so leads out of the store's directory")]
    MountPoint(PathBuf),
    /// A file is in the way of an object, and must be removed by hand.
    #[error("{0:?} is in the way: it is not an object of the store")]
    Obstacle(PathBuf),
    /// An object's files are damaged. The second field describes how.
    #[error("{0:?} must be repaired by hand: {1}")]
    Damaged(PathBuf, String),
    /// The key can't be used for an object. The second field gives the reason.
    #[error("{0:?} cannot be stored in a directory: {1}")]
    IllegalKey(String, String),
    /// The file system ignores case, and the key leads to the object of another key, which is the
    /// second field.
    #[error("{0:?} and {1:?} differ only in case, which this file system ignores")]
    OtherCase(String, String),
}

impl From<DirectoryError> for Error {
    fn from(error: DirectoryError) -> Self {
        use DirectoryError::{
            Absent, Damaged, IllegalKey, MountPoint, MountedBucket, Obstacle, OtherCase,
            OutsideRoot, ProbablyBucket, ShareMountPoint, ShareNotMounted,
        };
        let source = error.clone().into();
        match error {
            Absent(path) | ShareNotMounted { root: path, .. } => {
                Self::NotFound { path: path.display().to_string(), source }
            }
            MountedBucket(..) | ProbablyBucket(..) | ShareMountPoint(_) => {
                Self::NotSupported { source }
            }
            IllegalKey(..) | OtherCase(..) => Self::Generic { store: STORE, source },
            OutsideRoot(path) | MountPoint(path) | Obstacle(path) | Damaged(path, _) => {
                Self::PermissionDenied { path: path.display().to_string(), source }
            }
        }
    }
}

/// An I/O error, with the path that it occurred on.
#[derive(Debug, thiserror::Error)]
#[error("{path:?}: {source}")]
struct FileError {
    path: PathBuf,
    source: io::Error,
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

/// Returns whether `error` was caused by a missing file or directory.
pub(crate) fn is_missing_file(error: &Error) -> bool {
    let Error::Generic { source, .. } = error else { return false };
    source.downcast_ref().is_some_and(|it: &FileError| it.source.kind() == io::ErrorKind::NotFound)
}

/// Converts a "not found" error into `Ok(None)`.
pub(crate) fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
