//! Finds the directory of an object inside the root.

use std::fs;
use std::io;
use std::path::{Path as FilePath, PathBuf};

use object_store::path::Path;
use object_store::{Error, Result};

use crate::storage::directory::object::{OBJECT, RESERVED, create_directory, sync};
use crate::types::error::{Error as LockError, ErrorKind};

pub(super) const STORE: &str = "DirectoryStore";

/// The limit of nearly every file system, less the `#` of an object's directory.
const NAME_MAX: usize = 254;

/// A symbolic link leads out of the store's directory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path:?} is a symbolic link that leads out of the store's directory {root:?}")]
pub struct OutsideRoot {
    /// The link.
    pub path: PathBuf,
    /// The directory of the store.
    pub root: PathBuf,
}

/// The canonical path of the store's directory.
#[derive(Debug)]
pub(super) struct Root(PathBuf);

impl Root {
    /// The directory must exist.
    pub(super) fn open(path: &FilePath) -> Result<Self> {
        match fs::canonicalize(path) {
            Ok(real) if real.is_dir() => Ok(Self(real)),
            Ok(_) => Err(generic(format!("{path:?} is not a directory"))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let message = format!("there is no directory {}", path.display());
                let url = url::Url::from_file_path(path)
                    .map_or("URL".into(), |url| url.as_str().replace('\'', "%27"));
                let absent = LockError::new(ErrorKind::StoreAbsent, message).with_hint(format!(
                    "if it belongs to a share, mount that. To create it, run `leaselock --store '{url}' init`, or set \
                     the option create=true")
                );
                Err(Error::NotFound { path: path.display().to_string(), source: absent.into() })
            }
            Err(error) => Err(file_error(path, error)),
        }
    }

    /// Creates the directory and its parents if they are missing.
    pub(super) fn create(path: &FilePath) -> Result<Self> {
        if !path.exists() {
            create_root(path).map_err(|error| file_error(path, error))?;
        }
        Self::open(path)
    }

    pub(super) fn path(&self) -> &FilePath {
        &self.0
    }

    /// The directory of the object `location`. With `create`, missing parents are created.
    pub(super) fn locate(&self, location: &Path, create: bool) -> Result<PathBuf> {
        let (directory, name) = match location.as_ref().rsplit_once('/') {
            Some(split) => split,
            None => ("", location.as_ref()),
        };
        if name.is_empty() {
            return Err(illegal(location, "an object needs a name", create));
        }
        let directory = self.directory(location, directory, create)?;
        let object = directory.join(format!("{name}{OBJECT}"));
        match fs::symlink_metadata(&object) {
            Ok(meta) if meta.is_symlink() => Err(self.link_refused(&object)),
            Ok(meta) if !meta.is_dir() => Err(obstacle(&object, "not a directory")),
            Err(error) if error.kind() == io::ErrorKind::NotFound && create => {
                // The object would hide a file with the same name.
                match fs::symlink_metadata(directory.join(name)) {
                    Ok(meta) if !meta.is_dir() => {
                        Err(obstacle(&directory.join(name), "not an object of the store"))
                    }
                    _ => Ok(object),
                }
            }
            _ => Ok(object),
        }
    }

    /// The real path of `directory`, which is a parent of `location`.
    pub(super) fn directory(
        &self,
        location: &Path,
        directory: &str,
        create: bool,
    ) -> Result<PathBuf> {
        check_names(location, create)?;
        let mut real = self.0.clone();
        for name in directory.split('/').filter(|name| !name.is_empty()) {
            let next = real.join(name);
            let mut meta = fs::symlink_metadata(&next);
            if create && is_not_found(&meta) {
                match create_directory(&next) {
                    // The creator of an object in it makes it durable.
                    Ok(()) => {}
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                    Err(error) => return Err(file_error(&next, error)),
                }
                meta = fs::symlink_metadata(&next);
            }
            if is_not_found(&meta) && !create {
                return Err(not_found(location, format!("{next:?} does not exist")));
            }
            let meta = meta.map_err(|error| file_error(&next, error))?;
            real = if meta.is_symlink() {
                match fs::canonicalize(&next) {
                    Ok(inside) if inside.starts_with(&self.0) => inside,
                    _ => return Err(self.outside(next)),
                }
            } else {
                next
            };
            if !real.is_dir() {
                let reason = format!("{real:?} is not a directory, so nothing can be below it");
                return Err(illegal(location, &reason, create));
            }
        }
        Ok(real)
    }

    pub(super) fn link_refused(&self, path: &FilePath) -> Error {
        match fs::canonicalize(path) {
            Ok(real) if real.starts_with(&self.0) => Error::PermissionDenied {
                path: path.display().to_string(),
                source: "a symbolic link cannot be an object".into(),
            },
            _ => self.outside(path.to_owned()),
        }
    }

    fn outside(&self, path: PathBuf) -> Error {
        Error::PermissionDenied {
            path: path.display().to_string(),
            source: Box::new(OutsideRoot { path, root: self.0.clone() }),
        }
    }
}

/// A failed operation on a file.
#[derive(Debug, thiserror::Error)]
#[error("{path:?}: {source}")]
struct FileError {
    path: PathBuf,
    source: io::Error,
}

fn create_root(root: &FilePath) -> io::Result<()> {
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
            return Err(generic(format!(
                "a name of {} bytes in {location} exceeds the limit of {NAME_MAX}",
                name.len()
            )));
        }
    }
    Ok(())
}

/// The error for a file that blocks an object until a person removes it.
pub(super) fn obstacle(path: &FilePath, what: &str) -> Error {
    let message = format!("{path:?} is in the way: it is {what}");
    let error = LockError::new(ErrorKind::UnreadableRecord, message);
    Error::PermissionDenied {
        path: path.display().to_string(),
        source: error.with_hint("move it out of the store's directory").into(),
    }
}

/// The error for a path that no object can have: a write fails, and a read finds nothing.
fn illegal(location: &Path, reason: &str, write: bool) -> Error {
    if write { generic(format!("{location}: {reason}")) } else { not_found(location, reason) }
}

pub(super) fn not_found(
    location: &Path,
    source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> Error {
    Error::NotFound { path: location.to_string(), source: source.into() }
}

pub(super) fn generic(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic { store: STORE, source: source.into() }
}

pub(super) fn file_error(path: &FilePath, source: io::Error) -> Error {
    let kind = source.kind();
    if kind == io::ErrorKind::InvalidData {
        let message = format!("{path:?} must be repaired by hand: {source}");
        let error = LockError::new(ErrorKind::UnreadableRecord, message)
            .with_hint("stop all processes that use it before you change anything there");
        return Error::PermissionDenied { path: path.display().to_string(), source: error.into() };
    }
    let source = Box::new(FileError { path: path.to_owned(), source });
    match kind {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            Error::PermissionDenied { path: path.display().to_string(), source }
        }
        _ => Error::Generic { store: STORE, source },
    }
}

fn is_not_found(result: &io::Result<fs::Metadata>) -> bool {
    matches!(result, Err(error) if error.kind() == io::ErrorKind::NotFound)
}
