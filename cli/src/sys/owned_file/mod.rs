//! Reads and writes files that other users of the host must not be able to tamper with.
//!
//! A configuration file chooses the store, and a handle file says which lock to release there.
//! Whoever can write such a file can make us lock in the wrong place, so we check its owner and its
//! mode before we believe it.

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

/// Replaces a file by `text` and a newline. On Unix, only its owner can then read it.
///
/// We write to `temporary` and rename that, so a reader sees either the old text or the new one.
/// `temporary` must be in the same directory, because a rename cannot cross file systems.
pub(crate) fn replace(path: &Path, temporary: &Path, text: impl Display) -> io::Result<()> {
    // An interrupted call may have left it behind, and every later call would then fail.
    let _ = fs::remove_file(temporary);

    // The file is closed before the rename, which a share of Windows might otherwise refuse.
    system::create_private(temporary)?.write_all(format!("{text}\n").as_bytes())?;
    fs::rename(temporary, path)
}
