//! Files that other users cannot tamper with.

use std::fmt::Display;
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::unistd::Uid;

#[derive(Debug)]
pub(crate) enum OpenError {
    Absent,
    Unreadable(io::Error),
    /// Another user may have written the file; the text says how.
    Untrusted(String),
}

/// The group may write: it is often the user's own, or shares a project.
const WRITABLE_BY_OTHERS: u32 = 0o002;

/// Opens a file that only `owners` and its group can have written.
pub(crate) fn open(path: &Path, owners: &[Uid]) -> Result<File, OpenError> {
    let link = match fs::symlink_metadata(path) {
        Err(error) if proves_absence(&error) => return Err(OpenError::Absent),
        found => found.map_err(OpenError::Unreadable)?,
    };
    // The owner of a link chooses the file.
    if link.is_symlink() {
        check(&link, owners, 0)?;
    }
    // By now the file may be a pipe, which would block.
    let nonblocking = OFlag::O_NONBLOCK.bits();
    let file = File::options()
        .read(true)
        .custom_flags(nonblocking)
        .open(path)
        .map_err(OpenError::Unreadable)?;
    // Of the open file: by now the path may lead to another one.
    let metadata = file.metadata().map_err(OpenError::Unreadable)?;
    check(&metadata, owners, WRITABLE_BY_OTHERS)?;
    if !metadata.is_file() {
        return Err(OpenError::Unreadable(io::Error::other("it is not a file")));
    }
    Ok(file)
}

/// Whether the error proves that there is no file. `ENOTDIR` does: services often have HOME=/dev/null.
fn proves_absence(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn check(metadata: &Metadata, owners: &[Uid], forbidden: u32) -> Result<(), OpenError> {
    if !owners.contains(&Uid::from_raw(metadata.uid())) {
        let fault = format!("it belongs to another user (uid {})", metadata.uid());
        return Err(OpenError::Untrusted(fault));
    }
    match metadata.mode() & forbidden {
        0 => Ok(()),
        _ => Err(OpenError::Untrusted("every user can write to it".to_owned())),
    }
}

/// Replaces a file atomically: a reader sees the old text or the new one. Only its owner can read it. `draft`
/// is a path in the same directory.
pub(crate) fn replace(path: &Path, draft: &Path, text: impl Display) -> io::Result<()> {
    // An interrupted call may have left a draft.
    let _ = fs::remove_file(draft);
    // `create_new` refuses links too.
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(draft)?;
    file.write_all(format!("{text}\n").as_bytes())?;
    fs::rename(draft, path)
}
