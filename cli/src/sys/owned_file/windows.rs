//! The Windows implementation. Files have access control lists (ACLs) instead of modes. We neither
//! read nor set them, so a file is only as safe as the directory whose ACL it inherits. By default,
//! other users can't access the directories in a user's profile.

use std::fs::{File, Metadata};
use std::io;
use std::path::Path;

use super::error::OpenError;

/// Opens a file for reading, without checking its owner.
pub(crate) fn open_own(path: &Path) -> Result<File, OpenError> {
    File::open(path).map_err(OpenError::of_lookup)
}

pub(crate) use open_own as open_own_or_roots;

/// Always returns false: we don't read ACLs, so we give no warning.
pub(crate) fn is_readable_by_others(_metadata: &Metadata) -> bool {
    false
}

/// Creates a file that inherits its directory's ACL. Fails if `path` exists, even as a symlink,
/// which could make us overwrite some other file.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    File::create_new(path)
}
