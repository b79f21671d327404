//! The Unix implementation, which checks a file's owner and mode.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::unistd::{Uid, geteuid};

use super::error::OpenError;

/// The world-writable mode bit. Group-writable files are allowed, because the group is often the
/// user's own or a shared project's.
const WRITABLE_BY_OTHERS: u32 = 0o002;

/// Opens a file owned by the current user for reading, with the checks of [`open`].
pub(crate) fn open_own(path: &Path) -> Result<File, OpenError> {
    open(path, &[geteuid()])
}

/// Like [`open_own`], but the file may also belong to root.
pub(crate) fn open_own_or_roots(path: &Path) -> Result<File, OpenError> {
    open(path, &[Uid::from_raw(0), geteuid()])
}

/// Returns whether the file is group-readable or world-readable.
pub(crate) fn is_readable_by_others(metadata: &Metadata) -> bool {
    metadata.mode() & 0o044 != 0
}

/// Opens a regular file for reading, provided that only `owners` and the file's group can have
/// written it. Checks the file and, if `path` is a symlink, the link too. Doesn't check parent
/// directories.
fn open(path: &Path, owners: &[Uid]) -> Result<File, OpenError> {
    let entry = fs::symlink_metadata(path).map_err(OpenError::of_lookup)?;
    // A symlink's owner controls which file we read, and could point it at another of our files. A
    // symlink's mode is meaningless. The owner of the file itself is checked below.
    if entry.is_symlink() {
        check_owner(&entry, owners)?;
    }

    // Use `O_NONBLOCK` in case this is a named pipe. Opening one would block until it has a writer.
    let file = File::options()
        .read(true)
        .custom_flags(OFlag::O_NONBLOCK.bits())
        .open(path)
        .map_err(OpenError::Unreadable)?;

    // Check the open file rather than the path, which could be redirected after the check.
    let metadata = file.metadata().map_err(OpenError::Unreadable)?;
    check_owner(&metadata, owners)?;
    // The right owner proves nothing if anyone can change the contents.
    if metadata.mode() & WRITABLE_BY_OTHERS != 0 {
        return Err(OpenError::Untrusted("it is world-writable".to_owned()));
    }
    // A pipe or device could appear empty or never reach EOF, and a directory can't be read.
    if !metadata.is_file() {
        return Err(OpenError::Unreadable(io::Error::other("it is not a file")));
    }
    Ok(file)
}

/// Rejects a file or symlink that doesn't belong to one of `owners`, since its owner controls what
/// we would read.
fn check_owner(metadata: &Metadata, owners: &[Uid]) -> Result<(), OpenError> {
    let uid = metadata.uid();
    if owners.contains(&Uid::from_raw(uid)) {
        Ok(())
    } else {
        Err(OpenError::Untrusted(format!("it belongs to another user (uid {uid})")))
    }
}

/// Creates a file that only its owner can read. Fails if `path` exists, even as a symlink, which
/// could make us overwrite some other file.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::sys::owned_file::replace;

    #[test]
    fn replaced_file_is_private_and_trusted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let temporary = directory.path().join("file.new");
        fs::write(&temporary, "left by a crash").unwrap();

        replace(&path, &temporary, "text").unwrap();

        let file = open(&path, &[geteuid()]).unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o077, 0);
        assert_eq!(io::read_to_string(file).unwrap(), "text\n");
    }

    #[test]
    fn file_that_others_may_have_written_is_untrusted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let someone_else = Uid::from_raw(geteuid().as_raw() + 1);
        assert_matches!(open(file.path(), &[someone_else]), Err(OpenError::Untrusted(_)));

        fs::set_permissions(file.path(), fs::Permissions::from_mode(0o666)).unwrap();
        assert_matches!(open(file.path(), &[geteuid()]), Err(OpenError::Untrusted(_)));
    }

    #[test]
    fn file_below_dev_null_is_absent() {
        let opened = open(Path::new("/dev/null/leaselock.toml"), &[geteuid()]);

        assert_matches!(opened, Err(OpenError::Absent));
    }
}
