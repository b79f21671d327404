//! Unix, where a file has an owner and a mode.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::unistd::{Uid, geteuid};

use super::error::OpenError;

/// The bit of a mode that lets every user write. We allow the group to write, because it is often
/// the user's own, or shares a project.
const WRITABLE_BY_OTHERS: u32 = 0o002;

/// Opens a file of this user for reading, with the checks of [`open`].
pub(crate) fn open_own(path: &Path) -> Result<File, OpenError> {
    open(path, &[geteuid()])
}

/// Like [`open_own`], but the file may also belong to root.
pub(crate) fn open_own_or_roots(path: &Path) -> Result<File, OpenError> {
    open(path, &[Uid::from_raw(0), geteuid()])
}

/// Whether the file's group or all other users may read it.
pub(crate) fn is_readable_by_others(metadata: &Metadata) -> bool {
    metadata.mode() & 0o044 != 0
}

/// Opens a regular file for reading, if only `owners` and its group can have written it. We check
/// the file and, if `path` is one, the link to it, but not the directories above them.
fn open(path: &Path, owners: &[Uid]) -> Result<File, OpenError> {
    let entry = fs::symlink_metadata(path).map_err(OpenError::of_lookup)?;
    // Whoever owns a link chooses which file we read, and could choose another one of ours. The
    // mode of a link means nothing. A file that is no link has its owner checked below.
    if entry.is_symlink() {
        check_owner(&entry, owners)?;
    }

    // The path may lead to a named pipe, and opening that would block until it has a writer.
    let file = File::options()
        .read(true)
        .custom_flags(OFlag::O_NONBLOCK.bits())
        .open(path)
        .map_err(OpenError::Unreadable)?;

    // We check the open file and not the path, which someone could redirect after the check.
    let metadata = file.metadata().map_err(OpenError::Unreadable)?;
    check_owner(&metadata, owners)?;
    // The right owner proves nothing if anyone can change the contents.
    if metadata.mode() & WRITABLE_BY_OTHERS != 0 {
        return Err(OpenError::Untrusted("it is world-writable".to_owned()));
    }
    // A pipe or a device could look empty, or never end, and a directory cannot be read.
    if !metadata.is_file() {
        return Err(OpenError::Unreadable(io::Error::other("it is not a file")));
    }
    Ok(file)
}

/// Refuses a file or link of anyone but `owners`, since its owner decides what we would read.
fn check_owner(metadata: &Metadata, owners: &[Uid]) -> Result<(), OpenError> {
    let uid = metadata.uid();
    if owners.contains(&Uid::from_raw(uid)) {
        Ok(())
    } else {
        Err(OpenError::Untrusted(format!("it belongs to another user (uid {uid})")))
    }
}

/// Creates a file that only its owner can read. It fails if `path` exists, even as a link, through
/// which we would overwrite some other file.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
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
        assert!(matches!(open(file.path(), &[someone_else]), Err(OpenError::Untrusted(_))));

        fs::set_permissions(file.path(), fs::Permissions::from_mode(0o666)).unwrap();
        assert!(matches!(open(file.path(), &[geteuid()]), Err(OpenError::Untrusted(_))));
    }

    #[test]
    fn file_below_dev_null_is_absent() {
        let opened = open(Path::new("/dev/null/leaselock.toml"), &[geteuid()]);

        assert!(matches!(opened, Err(OpenError::Absent)));
    }
}
