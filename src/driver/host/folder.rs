//! Where the lines and the bells of this machine are: in a private folder of the user, on a local file system.

use std::fmt::Debug;
use std::fs::{DirBuilder, File, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::types::holder::HolderId;
use leaselock_directory::is_local;

/// The version of the holder's file.
const FORMAT: u32 = 3;

pub(super) fn path() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| {
        let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        // `sudo` and `su` can keep the variable of another user.
        let runtime = runtime.filter(|path| path.is_absolute() && is_safe(path));
        let parent = runtime.unwrap_or_else(std::env::temp_dir);
        parent.join(format!("leaselock-{}", rustix::process::geteuid().as_raw()))
    })
}

/// Whether [`path`] is private, and may be used.
pub(super) fn is_usable() -> bool {
    boot().is_some()
}

/// Whether no other user but root can rename what this user creates in the folder `parent`.
fn is_safe(parent: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    std::fs::metadata(parent).is_ok_and(|folder| {
        let mode = folder.mode();
        [0, user].contains(&folder.uid()) && (mode & 0o022 == 0 || mode & 0o1000 != 0)
    })
}

/// Creates the `folder`. Returns whether it is on a local file system, and only this user can open it.
fn create_private(folder: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    // It may exist. Others could have made it, or a link.
    let _ = DirBuilder::new().mode(0o700).create(folder);
    let is_private =
        |found: Metadata| found.is_dir() && found.uid() == user && found.mode() & 0o077 == 0;
    std::fs::symlink_metadata(folder).is_ok_and(is_private) && is_local(folder)
}

/// The present path of an open line. `None` if it was deleted: another line may have its name now.
pub(super) fn of(holder: &File) -> Option<PathBuf> {
    holder.metadata().ok().filter(|file| file.nlink() > 0)?;
    let link = format!("/proc/self/fd/{}", holder.as_raw_fd());
    std::fs::read_link(link).ok()?.parent().map(Path::to_owned)
}

/// The id of this boot of the machine. `None` if the folder is not safe to use here.
fn boot() -> Option<&'static String> {
    static BOOT: OnceLock<Option<String>> = OnceLock::new();
    let found = BOOT.get_or_init(|| {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        (cfg!(target_os = "linux") && is_safe(path().parent()?) && create_private(path()))
            .then_some(boot)
    });
    found.as_ref()
}

/// The lines that a process can share: those with its options, its version of this library, and its clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostLines {
    folder: &'static Path,
    terms: u64,
}

impl HostLines {
    /// `None` if the folder is not safe to use here.
    pub(crate) fn new(options: &impl Debug) -> Option<Self> {
        static CLOCK: OnceLock<Option<PathBuf>> = OnceLock::new();
        let clock = CLOCK.get_or_init(|| std::fs::read_link("/proc/self/ns/time").ok());
        let boot = boot()?;
        let mut hasher = DefaultHasher::new();
        (format!("{options:?}"), env!("CARGO_PKG_VERSION"), FORMAT, boot, clock).hash(&mut hasher);
        Some(Self { folder: path(), terms: hasher.finish() })
    }

    /// Whether this machine may have a line. Costs one system call.
    pub(crate) fn exist() -> bool {
        // Each line is a folder with a link to its parent, where the file system counts those.
        std::fs::symlink_metadata(path()).is_ok_and(|folder| folder.nlink() != 2)
    }

    #[cfg(test)]
    pub(super) fn at(folder: &'static Path) -> Self {
        Self { folder, terms: 0 }
    }

    /// The folders of all lines.
    pub(super) fn folders(&self) -> impl Iterator<Item = PathBuf> {
        std::fs::read_dir(self.folder).into_iter().flatten().flatten().map(|entry| entry.path())
    }

    /// The folder of the line for the lease `holder`.
    pub(crate) fn folder(&self, holder: HolderId) -> PathBuf {
        self.folder.join(format!("{holder}.{:016x}", self.terms))
    }
}
