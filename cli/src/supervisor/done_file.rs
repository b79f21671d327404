//! `LEASELOCK_DONE_FILE`: the child of `--once` can create it to say that its work is complete.
//!
//! Each run of a child gets a new, private directory for it. In a shared `/tmp`, another user could
//! otherwise create the file. The directory stays behind only if the supervisor and the watchdog
//! are both killed.

use std::env;
use std::fs::{self, DirBuilder};
use std::io::{self, PipeReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nix::unistd::{geteuid, getpid};

use crate::clock::Timestamp;
use crate::output::format;

const FILE_NAME: &str = "done";

/// Where the directory for the file will be.
#[derive(Clone, Debug)]
pub(crate) struct DoneDirectory {
    /// We use the first of these that can be created.
    candidates: Vec<PathBuf>,
    /// A pipe with a single byte. The workers of `each` are processes that all inherit it, and only
    /// the one that reads the byte warns of a missing directory.
    right_to_warn: Rc<PipeReader>,
}

impl DoneDirectory {
    /// Chooses a unique name, but creates nothing yet. Call it before the fork, so that the
    /// watchdog knows what to delete if the supervisor dies.
    pub(crate) fn choose() -> io::Result<Self> {
        let name = format!("leaselock-{}-{:x}", getpid(), Timestamp::now().boot.as_nanos());
        // The last two serve containers with a read-only root. We do not prefer them, because systemd
        // empties them when the user logs out, and a job may outlast that.
        let parents = [
            env::var_os("TMPDIR").unwrap_or_default(),
            "/tmp".into(),
            env::var_os("XDG_RUNTIME_DIR").unwrap_or_default(),
            "/dev/shm".into(),
        ];
        let paths = parents.iter().map(|parent| Path::new(parent).join(&name));
        // A child that changes its working directory would not find a relative path.
        let candidates = paths.filter(|path| path.is_absolute()).collect();

        let (reader, mut writer) = io::pipe()?;
        writer.write_all(&[0])?;
        Ok(Self { candidates, right_to_warn: Rc::new(reader) })
    }

    /// The directory for one of many workers or items. If they shared one, the file of one item
    /// could pass for the success of another.
    pub(crate) fn numbered(&self, number: u64) -> Self {
        let mut numbered = self.clone();
        for candidate in &mut numbered.candidates {
            candidate.as_mut_os_string().push(format!("-{number}"));
        }
        numbered
    }

    /// Creates the directory. Most commands never use the file, so a failure is only a warning.
    pub(super) fn create(&self) -> Option<DoneFile> {
        let mut errors = Vec::new();
        for candidate in &self.candidates {
            // This fails if the path exists, even as a link, so the directory is certainly ours.
            match DirBuilder::new().mode(0o700).create(candidate) {
                Ok(()) => return Some(DoneFile { directory: candidate.clone() }),
                Err(error) => errors.push(format!("{}: {error}", candidate.display())),
            }
        }

        let may_warn = self.right_to_warn.as_ref().read_exact(&mut [0]).is_ok();
        if may_warn {
            format::print_status(&format!(
                "CMD gets no LEASELOCK_DONE_FILE ({}); hint: set TMPDIR to a writable directory",
                errors.join("; ")
            ));
        }
        None
    }

    /// Cleans up after a crash. The watchdog does not know which candidate the supervisor has used.
    pub(crate) fn remove(&self) {
        for candidate in &self.candidates {
            remove(candidate);
        }
    }
}

/// The place of the file during one run of the child. Dropping this deletes the directory.
#[derive(Debug)]
pub(super) struct DoneFile {
    directory: PathBuf,
}

impl DoneFile {
    pub(super) fn path(&self) -> PathBuf {
        self.directory.join(FILE_NAME)
    }
}

impl Drop for DoneFile {
    fn drop(&mut self) {
        remove(&self.directory);
    }
}

/// Errors are expected, since the file or the directory may never have been created.
fn remove(directory: &Path) {
    // Anybody can take a name that we have not used, or whose directory was cleaned away. A link
    // there would make us delete a file somewhere else.
    let is_ours = fs::symlink_metadata(directory)
        .is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw());
    if is_ours {
        let _ = fs::remove_file(directory.join(FILE_NAME));
    }
    // This follows no link, and removes only an empty directory.
    let _ = fs::remove_dir(directory);
}
