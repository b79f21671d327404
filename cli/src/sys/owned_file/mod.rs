//! Reads and writes files that other users of the host must not be able to tamper with.
//!
//! A config file selects the store, and a handle file says which lock to release there. Anyone who
//! can write such a file can make us lock in the wrong place, so we check its owner and mode before
//! trusting it.

mod error;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::fmt::Display;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

#[cfg(unix)]
use self::unix as system;
#[cfg(windows)]
use self::windows as system;
pub(crate) use error::OpenError;
pub(crate) use system::{is_readable_by_others, open_own, open_own_or_roots};

/// Replaces the file at `path` with `text` and a newline. On Unix, only its owner can then read it.
///
/// Writes to `temporary` and renames it, so a reader sees either the old text or the new.
/// `temporary` must be in the same directory, because a rename can't cross file systems.
pub(crate) fn replace(path: &Path, temporary: &Path, text: impl Display) -> io::Result<()> {
    // An interrupted call may have left this file behind, which would make every later call fail.
    let _ = fs::remove_file(temporary);

    // Close the file before renaming it, or a Windows network share might refuse the rename.
    system::create_private(temporary)?.write_all(format!("{text}\n").as_bytes())?;
    fs::rename(temporary, path)
}
