//! The *done file*, `LEASELOCK_DONE_FILE`, which the child of `--once` can create to declare its
//! work complete.
//!
//! Each run of a child gets a new private directory for the file, because in a shared `/tmp`
//! another user could create it. The directory is left behind only if both the supervisor and the
//! watchdog are killed.

use std::env;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Once;

use nix::unistd::{geteuid, getpid};

use crate::clock::Timestamp;
use crate::output::format;

/// The possible locations of the done file's directory.
#[derive(Clone, Debug)]
pub(crate) struct DoneDirectory {
    /// We use the first of these that can be created.
    candidates: Vec<PathBuf>,
}

impl DoneDirectory {
    /// Chooses a unique name without creating the directory. Call this before the fork, so that the
    /// watchdog knows what to delete if the supervisor dies.
    pub(crate) fn choose() -> Self {
        let name = format!("leaselock-{}-{:x}", getpid(), Timestamp::now().boot.as_nanos());
        // The last two are fallbacks for containers with a read-only root. They come last because
        // systemd empties them when the user logs out, and a job may run longer than that.
        let parents = [
            env::var_os("TMPDIR").unwrap_or_default(),
            "/tmp".into(),
            env::var_os("XDG_RUNTIME_DIR").unwrap_or_default(),
            "/dev/shm".into(),
        ];
        let paths = parents.iter().map(|parent| Path::new(parent).join(&name));
        // Skip relative paths, which would break if the child changed its working directory.
        let candidates = paths.filter(|path| path.is_absolute()).collect();
        Self { candidates }
    }

    /// Returns a separate directory for one slot or item. If they shared a directory, one item's
    /// done file could be mistaken for another's.
    pub(crate) fn numbered(&self, number: u64) -> Self {
        let mut numbered = self.clone();
        for candidate in &mut numbered.candidates {
            candidate.as_mut_os_string().push(format!("-{number}"));
        }
        numbered
    }

    /// Creates the directory. Most commands never use the done file, so a failure is only a
    /// warning.
    pub(super) fn create(&self) -> Option<DoneFile> {
        let mut errors = Vec::new();
        for candidate in &self.candidates {
            // This fails if the path exists, even as a symlink, so success proves that the
            // directory is ours.
            match DirBuilder::new().mode(0o700).create(candidate) {
                Ok(()) => return Some(DoneFile { directory: candidate.clone() }),
                Err(error) => errors.push(format!("{}: {error}", candidate.display())),
            }
        }

        // `each` would otherwise warn for every item.
        static WARNING: Once = Once::new();
        WARNING.call_once(|| {
            format::print_status(&format!(
                "CMD gets no LEASELOCK_DONE_FILE ({}); hint: set TMPDIR to a writable directory",
                errors.join("; ")
            ));
        });
        None
    }

    /// Cleans up after a crash. Tries every candidate, because the watchdog doesn't know which one
    /// the supervisor used.
    pub(crate) fn remove(&self) {
        for candidate in &self.candidates {
            remove(candidate);
        }
    }
}

/// The location of the done file for one run of the child. Dropping this deletes the directory.
#[derive(Debug)]
pub(super) struct DoneFile {
    directory: PathBuf,
}

impl DoneFile {
    pub(super) fn path(&self) -> PathBuf {
        self.directory.join("done")
    }

    /// Returns the path of the [cursor file](super::cursor_file), which shares the directory.
    pub(super) fn cursor_path(&self) -> PathBuf {
        self.directory.join("cursor")
    }
}

impl Drop for DoneFile {
    fn drop(&mut self) {
        remove(&self.directory);
    }
}

/// Deletes `directory` and its contents. Ignores errors, since it may never have been created.
fn remove(directory: &Path) {
    // Another user can create this path if we never did, or if our directory was cleaned up. A
    // symlink there would trick us into deleting files somewhere else.
    let is_ours = fs::symlink_metadata(directory)
        .is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw());
    if is_ours {
        let _ = fs::remove_dir_all(directory);
    }
}
