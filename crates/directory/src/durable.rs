//! Makes sure that the folders above a new object survive a power failure.
//!
//! Another process may have created a folder, and died before syncing its parent. So we sync every
//! folder up to the root, but only for our first object in a folder.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

/// Bounds the memory. Forgetting a folder only costs extra syncs.
const MAX_FOLDERS: usize = 256;

/// The folders whose whole path we have synced.
#[derive(Debug, Default)]
pub(crate) struct DurableFolders(Mutex<HashSet<Identity>>);

/// Tells a folder from one that has replaced it, which often gets the same inode.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Identity {
    path: PathBuf,
    inode: u64,
    born: SystemTime,
}

impl DurableFolders {
    /// Calls `sync` for the folders above `folder`, up to `root`, unless we have done so before.
    pub(crate) fn sync_above(
        &self,
        folder: &Path,
        root: &Path,
        sync: impl FnMut(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let identity = Identity::of(folder);
        if identity.as_ref().is_some_and(|identity| self.known().contains(identity)) {
            return Ok(());
        }
        folder
            .ancestors()
            .skip(1)
            .take_while(|above| above.starts_with(root))
            .try_for_each(sync)?;

        let mut known = self.known();
        if known.len() == MAX_FOLDERS {
            known.clear();
        }
        known.extend(identity);
        Ok(())
    }

    fn known(&self) -> MutexGuard<'_, HashSet<Identity>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Identity {
    /// Returns `None` if the file system has no birth times. We then sync every time.
    fn of(folder: &Path) -> Option<Self> {
        let meta = fs::metadata(folder).ok()?;
        Some(Self { path: folder.to_owned(), inode: meta.ino(), born: meta.created().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates `folder`, and returns the folders that are synced for a new object in it.
    fn synced(durable: &DurableFolders, folder: &Path, root: &Path) -> Vec<PathBuf> {
        fs::create_dir_all(folder).unwrap();
        let mut synced = Vec::new();
        let note = |above: &Path| {
            synced.push(above.to_owned());
            Ok(())
        };
        durable.sync_above(folder, root, note).unwrap();
        synced
    }

    #[test]
    fn path_is_synced_once_until_the_folder_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let (root, durable) = (directory.path(), DurableFolders::default());
        let (folder, above) = (root.join("a/b"), [root.join("a"), root.to_owned()]);
        assert!(synced(&durable, root, root).is_empty());

        fs::create_dir_all(&folder).unwrap();
        assert!(durable.sync_above(&folder, root, |_| Err(io::Error::other("failed"))).is_err());
        assert_eq!(synced(&durable, &folder, root), above);
        let has_birth_time = folder.metadata().unwrap().created().is_ok();
        assert_eq!(synced(&durable, &folder, root).is_empty(), has_birth_time);

        fs::rename(&folder, root.join("old")).unwrap();
        assert_eq!(synced(&durable, &folder, root), above);
    }

    #[test]
    fn number_of_remembered_folders_is_bounded() {
        let directory = tempfile::tempdir().unwrap();
        let (root, durable) = (directory.path(), DurableFolders::default());
        for number in 0..=MAX_FOLDERS {
            synced(&durable, &root.join(number.to_string()), root);
        }
        assert!(durable.known().len() <= MAX_FOLDERS);
    }
}
