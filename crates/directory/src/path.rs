//! Maps an object's key to its directory, and makes sure that it stays inside the root.

use std::path::{Path as FilePath, PathBuf};
use std::{fs, io};

use object_store::path::Path;
use object_store::{Error, Result};

use crate::error::{DirectoryError, file_error, found, generic, not_found};
use crate::file_system::{FileSystem, is_mount_point};
use crate::object::{OBJECT, RESERVED, create_directory, sync};

/// The file name limit of nearly every file system, minus one byte for an object's `#` suffix.
pub(crate) const NAME_MAX: usize = 254;

/// The canonical path of the store's directory.
#[derive(Debug)]
pub(crate) struct Root(pub(crate) PathBuf);

impl Root {
    /// Canonicalises `path`, which must be an existing directory.
    pub(crate) fn open(path: &FilePath) -> Result<Self> {
        match found(fs::canonicalize(path)).map_err(|error| file_error(path, error))? {
            Some(real) if real.is_dir() => Ok(Self(real)),
            Some(_) => Err(generic(format!("{path:?} is not a directory"))),
            None => Err(DirectoryError::Absent(path.to_owned()).into()),
        }
    }

    /// Returns the directory of the object at `location`. If `create` is set, creates any missing
    /// parent directories.
    pub(crate) fn locate(
        &self,
        file_system: &FileSystem,
        location: &Path,
        create: bool,
    ) -> Result<PathBuf> {
        let (directory, name) =
            location.as_ref().rsplit_once('/').unwrap_or(("", location.as_ref()));
        if name.is_empty() {
            return Err(illegal(location, "the object's name is empty", create));
        }
        let directory = self.directory(file_system, location, directory, create)?;
        let object = directory.join(format!("{name}{OBJECT}"));
        let is_file = |path| fs::symlink_metadata(path).is_ok_and(|meta| !meta.is_dir());
        let obstacle = match file_system.look_up(&object).map_err(|it| file_error(&object, it))? {
            Some(meta) if meta.is_symlink() => self.follow(&object).map(|_| object)?,
            Some(meta) if !meta.is_dir() => object,
            Some(_) => return refuse_mount_point(&object).map(|()| object),
            // Don't create an object that would shadow a plain file of the same name.
            None if create && is_file(directory.join(name)) => directory.join(name),
            None => return Ok(object),
        };
        Err(DirectoryError::Obstacle(obstacle).into())
    }

    /// Returns the real path of `directory`, a parent of `location`, with links resolved.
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
                // No sync is needed yet. Creating an object in the directory syncs its ancestors.
                None if create => create_directory(file_system, &next).map_err(failed)?,
                None => return Err(not_found(location, format!("{next:?} does not exist"))),
            };
            real = if meta.is_symlink() { self.follow(&next)? } else { next };
            let is_directory = if meta.is_symlink() { real.is_dir() } else { meta.is_dir() };
            if !is_directory {
                let reason = format!("{real:?} is not a directory, so nothing can be below it");
                return Err(illegal(location, &reason, create));
            }
            // `follow` has already checked a link's target. That may be the root, which is allowed
            // to be a mount point.
            if !meta.is_symlink() {
                refuse_mount_point(&real)?;
            }
        }
        Ok(real)
    }

    /// Returns the path of `location` relative to the root, resolving links among its parent
    /// directories.
    pub(crate) fn resolve(&self, location: &Path) -> Result<PathBuf> {
        let mut real = self.0.clone();
        for part in location.parts() {
            // Resolve before pushing, so that we follow only parent directories, never the object
            // itself.
            if real.is_symlink() {
                real = self.follow(&real)?;
            }
            real.push(part.as_ref());
        }
        Ok(real.strip_prefix(&self.0).unwrap_or(&real).to_owned())
    }

    /// Returns a link's target. Fails if it's outside the root, or at or below a mount point inside
    /// it.
    fn follow(&self, link: &FilePath) -> Result<PathBuf> {
        let target = fs::canonicalize(link).ok().filter(|target| target.starts_with(&self.0));
        let target = target.ok_or_else(|| DirectoryError::OutsideRoot(link.to_owned()))?;
        target.ancestors().take_while(|path| *path != self.0).try_for_each(refuse_mount_point)?;
        Ok(target)
    }
}

/// Fails if `path` is a mount point. We refuse these for two reasons:
///
/// - What we know about the root's file system may not hold for the mounted one.
/// - Two stores that mounted the same directory would share some objects, but not the other objects
///   that those refer to.
fn refuse_mount_point(path: &FilePath) -> Result<()> {
    if is_mount_point(path) {
        return Err(DirectoryError::MountPoint(path.to_owned()).into());
    }
    Ok(())
}

/// Creates `root` and any missing parents, and syncs the new directory entries.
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

/// Returns the error for an invalid key: `IllegalKey` for a write, and `NotFound` otherwise.
fn illegal(location: &Path, reason: &str, write: bool) -> Error {
    if write {
        DirectoryError::IllegalKey(location.to_string(), reason.to_owned()).into()
    } else {
        not_found(location, reason)
    }
}
