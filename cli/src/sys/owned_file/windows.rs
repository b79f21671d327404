//! Windows, where files have access control lists instead of modes. We neither read nor set those,
//! so a file is as safe as the folder from which it inherits its list. By default, other users
//! cannot reach into the folders of a user's profile.

use std::fs::{File, Metadata};
use std::io;
use std::path::Path;

use super::error::OpenError;

/// Opens a file for reading, whoever owns it.
pub(crate) fn open_own(path: &Path) -> Result<File, OpenError> {
    File::open(path).map_err(OpenError::of_lookup)
}

pub(crate) use open_own as open_own_or_roots;

/// We cannot tell, and so give no warning.
pub(crate) fn is_readable_by_others(_metadata: &Metadata) -> bool {
    false
}

/// Creates a file with the access control list of its folder. It fails if `path` exists, even as a
/// link, through which we would overwrite some other file.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    File::create_new(path)
}
