//! The runtime directory: a private folder in which the processes of one user and one host meet.
//!
//! It holds the wake-up pipes. Processes open and remove what they find there, so the folder is only
//! used if no other user can reach into it, and if it is on a local file system that other hosts do
//! not see.

use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use leaselock_directory::is_local;

const ROOT: u32 = 0;
const WRITABLE_BY_OTHERS: u32 = 0o022;
const ACCESSIBLE_BY_OTHERS: u32 = 0o077;
/// In a folder with this bit, such as `/tmp`, users can only rename or remove what they own.
const STICKY: u32 = 0o1000;

/// Where the directory is. It may not exist, and must not be trusted unless it [`is_usable`].
pub(super) fn path() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| {
        let parent = match std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from) {
            // A relative path would differ between processes, which would then not meet. And `sudo`
            // or `su` can keep the variable of another user, whose folder we must not trust.
            Some(parent) if parent.is_absolute() && is_safe_parent(&parent) => parent,
            // The variable is not set, or is unfit. `is_usable` checks this parent before any use.
            _ => std::env::temp_dir(),
        };
        parent.join(format!("leaselock-{}", user()))
    })
}

/// Whether the directory is safe to use: we are on Linux, and it is private and on a local file
/// system. The first call creates it, and the answer holds for the life of the process.
pub(super) fn is_usable() -> bool {
    static IS_USABLE: OnceLock<bool> = OnceLock::new();
    *IS_USABLE.get_or_init(|| {
        // The pipes rely on Linux's behaviour. The parent may be the temporary folder, which nobody
        // has checked yet.
        if !cfg!(target_os = "linux") || !path().parent().is_some_and(is_safe_parent) {
            return false;
        }

        // It may exist already. If so, we have yet to find out who made it.
        let _ = DirBuilder::new().mode(0o700).create(path());
        // Another user could plant links in a folder that is not private. On a network file system,
        // other hosts would take our pipes for unused, and remove them.
        is_private(path()) && is_local(path())
    })
}

/// Whether no other user but root can rename what we create in `parent`. Whoever can do that could
/// replace our directory by one of their own after we have checked it.
fn is_safe_parent(parent: &Path) -> bool {
    let Ok(metadata) = std::fs::metadata(parent) else { return false };
    let has_trusted_owner = [ROOT, user()].contains(&metadata.uid());
    let mode = metadata.mode();
    // The owner of a folder can rename anything in it. So can all who may write to it, unless it is
    // sticky.
    has_trusted_owner && (mode & WRITABLE_BY_OTHERS == 0 || mode & STICKY != 0)
}

/// Whether `folder` is ours, and closed to others. A symbolic link does not count, because another
/// user may have put it there.
fn is_private(folder: &Path) -> bool {
    let Ok(metadata) = std::fs::symlink_metadata(folder) else { return false };
    metadata.is_dir() && metadata.uid() == user() && metadata.mode() & ACCESSIBLE_BY_OTHERS == 0
}

/// The effective user, who owns the files that this process creates.
fn user() -> u32 {
    rustix::process::geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn folder_with_mode(mode: u32) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        std::fs::set_permissions(folder.path(), Permissions::from_mode(mode)).unwrap();
        folder
    }

    #[test]
    fn parent_that_others_can_write_is_only_safe_if_it_is_sticky() {
        assert!(is_safe_parent(folder_with_mode(0o755).path()));
        assert!(!is_safe_parent(folder_with_mode(0o777).path()));
        assert!(is_safe_parent(folder_with_mode(0o1777).path()));
    }

    #[test]
    fn open_folder_or_link_is_not_private() {
        let private = folder_with_mode(0o700);
        let link = private.path().join("link");
        std::os::unix::fs::symlink(private.path(), &link).unwrap();

        assert!(is_private(private.path()));
        assert!(!is_private(&link));
        assert!(!is_private(folder_with_mode(0o750).path()));
    }
}
