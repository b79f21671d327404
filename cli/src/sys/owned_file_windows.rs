//! Takes the place of `owned_file.rs` on Windows, where files have access control lists instead of
//! modes. We neither read nor set those, so a file is as safe as the folder from which it inherits
//! its list. By default, other users cannot reach into the folders of a user's profile.

use std::fmt::Display;
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::path::Path;

#[derive(Debug)]
pub(crate) enum OpenError {
    /// There certainly is no such file.
    Absent,
    /// There may be one, so the caller must not carry on as if there were none.
    Unreadable(io::Error),
    /// Only Unix reports this.
    Untrusted(String),
}

/// Opens a file for reading, whoever owns it.
pub(crate) fn open_own(path: &Path) -> Result<File, OpenError> {
    File::open(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => OpenError::Absent,
        _ => OpenError::Unreadable(error),
    })
}

/// The same as [`open_own`].
pub(crate) fn open_own_or_roots(path: &Path) -> Result<File, OpenError> {
    open_own(path)
}

/// We cannot tell, and so give no warning.
pub(crate) fn is_readable_by_others(_metadata: &Metadata) -> bool {
    false
}

/// Replaces a file by `text` and a newline.
///
/// We write to `temporary` and rename that, so a reader sees either the old text or the new one.
/// `temporary` must be in the same directory, because a rename cannot cross file systems.
pub(crate) fn replace(path: &Path, temporary: &Path, text: impl Display) -> io::Result<()> {
    // An interrupted call may have left it behind, and every later call would then fail.
    let _ = fs::remove_file(temporary);

    // Unlike `fs::write`, this refuses a link, through which we would overwrite some other file.
    File::create_new(temporary)?.write_all(format!("{text}\n").as_bytes())?;
    fs::rename(temporary, path)
}
