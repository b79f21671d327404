//! Where the queues of this host are, and what they are called.
//!
//! A queue is a folder in the runtime directory. Its name is the id of a recent holder of the lock,
//! followed by a hash of everything on which two processes must agree to share a lease. Processes
//! that differ in any of that never find each other's queues, and simply contend at the store.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::driver::runtime_dir;
use crate::types::holder::HolderId;

/// The version of a queue's files. It must change with their names or their contents.
const FORMAT: u32 = 3;

/// The queues that this process may join for one lock and one config.
#[derive(Clone, Copy, Debug)]
pub(super) struct HostQueueDir {
    folder: &'static Path,
    compatibility: u64,
}

impl HostQueueDir {
    /// The queues of the processes whose `settings` print the same as ours. Returns `None` if the
    /// runtime directory is not safe to use.
    pub(super) fn new(settings: &impl Debug) -> Option<Self> {
        // An offer has timestamps of the monotonic clock. They mean nothing after a reboot, or in a
        // container with another time namespace.
        static TIME_NAMESPACE: OnceLock<Option<PathBuf>> = OnceLock::new();
        let time_namespace =
            TIME_NAMESPACE.get_or_init(|| std::fs::read_link("/proc/self/ns/time").ok());
        let boot_id = runtime_dir::boot_id()?;

        let mut hasher = DefaultHasher::new();
        let version = env!("CARGO_PKG_VERSION");
        (format!("{settings:?}"), version, FORMAT, boot_id, time_namespace).hash(&mut hasher);
        Some(Self { folder: runtime_dir::path(), compatibility: hasher.finish() })
    }

    #[cfg(all(test, target_os = "linux"))]
    pub(super) fn at(folder: &'static Path) -> Self {
        Self { folder, compatibility: 0 }
    }

    /// False if this host certainly has no queue at all. It costs one system call.
    pub(super) fn may_have_queues() -> bool {
        // Queues are the only subfolders of the runtime directory, so there are none if it is
        // missing. A folder has two links, and one more for each subfolder. A file system that does
        // not count those reports one link, and we then have to assume that there are queues.
        std::fs::symlink_metadata(runtime_dir::path()).is_ok_and(|folder| folder.nlink() != 2)
    }

    /// All paths in the runtime directory, including wake-up pipes and the queues of other locks.
    /// What cannot be read is left out, which only puts off the removal of abandoned queues.
    pub(super) fn all_paths(&self) -> impl Iterator<Item = PathBuf> + use<> {
        let entries = std::fs::read_dir(self.folder).into_iter().flatten();
        entries.flatten().map(|entry| entry.path())
    }

    /// The folder of the queue that is named after `holder`.
    pub(super) fn folder(&self, holder: HolderId) -> PathBuf {
        self.folder.join(format!("{holder}.{:016x}", self.compatibility))
    }
}
