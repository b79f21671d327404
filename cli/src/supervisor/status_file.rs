//! `LEASELOCK_STATUS_FILE`: a JSON file in which the child can read the state of its lease.
//!
//! A deadline in the environment would be out of date after the first renewal, so the supervisor
//! replaces this file whenever the lease changes. A stale file would mislead the child, for example
//! by saying `held` after a loss. We therefore delete the file as soon as we cannot update it.
//!
//! If the supervisor and the watchdog are both killed, the file stays. So the supervisor keeps a
//! kernel lock on its directory, and each run removes the directories that nobody has locked.
//!
//! That directory is also where the child of `--once` can create its `LEASELOCK_DONE_FILE`.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use leaselock::{FencingToken, LeasePhase, LeaseStatus};
use nix::unistd::{geteuid, getpid};
use rustix::fs::{AtFlags, FlockOperation, Mode, OFlags, flock, fstat, statat, unlinkat};
use serde_json::{Value, json};

use crate::acquire::guard::Tokens;
use crate::clock::Timestamp;
use crate::output::format;
use crate::sys::owned_file;
use crate::watchdog::deadlines::SignalDeadlines;

/// How long the deletion of the file may delay the release of the lock. A working file system needs
/// far less. On one that hangs, we would rather leave the file behind than keep the lock.
const DELETION_TIMEOUT: Duration = Duration::from_secs(2);

const FILE_NAME: &str = "status.json";

/// A new, private directory for the file. In a shared `/tmp`, another user could otherwise put a
/// file or a link in its place.
#[derive(Clone, Debug)]
pub(crate) struct StatusDirectory {
    /// We use the first of these that can be created.
    candidates: Vec<PathBuf>,
}

impl StatusDirectory {
    /// Chooses a unique name, but creates nothing yet. Call it before the fork, so that the
    /// watchdog knows what to delete if the supervisor dies.
    pub(crate) fn choose() -> Self {
        let name = format!("leaselock-{}-{:x}", getpid(), Timestamp::now().boot.as_nanos());
        let configured = ["XDG_RUNTIME_DIR", "TMPDIR"].into_iter().filter_map(std::env::var_os);
        let parents = configured.map(PathBuf::from).chain([PathBuf::from("/tmp")]);

        // A child that changes its working directory would not find a relative path.
        let parents = parents.filter(|parent| parent.is_absolute());
        Self { candidates: parents.map(|parent| parent.join(&name)).collect() }
    }

    /// The directory for one of many runs of different work. If they shared one, a done file that
    /// has outlived its run would pass for the success of the next.
    pub(crate) fn numbered(&self, number: u64) -> Self {
        let mut candidates = self.candidates.clone();
        for candidate in &mut candidates {
            // The name has to stay one that `is_name_of_a_directory` knows.
            candidate.as_mut_os_string().push(format!("{number:08x}"));
        }
        Self { candidates }
    }

    /// Deletes the files and their directory. We try every candidate, because the watchdog does not
    /// know which one the supervisor has used. The directory goes last, because it has to be empty,
    /// also of a temporary file that an interrupted write has left.
    pub(crate) fn remove(&self) {
        for directory in &self.candidates {
            // Most of these paths do not exist, so errors are expected.
            let file = file_in(directory);
            let _ = fs::remove_file(&file);
            let _ = fs::remove_file(temporary_path(&file));
            let _ = fs::remove_file(done_file_beside(&file));
            let _ = fs::remove_dir(directory);
        }
    }
}

/// The file during one run of the child. Dropping this deletes it.
#[derive(Debug)]
pub(super) struct StatusFile {
    directory: StatusDirectory,
    /// The open directory, whose kernel lock shows later runs that it is in use.
    _in_use: Option<OwnedFd>,
    path: PathBuf,
    lock_name: String,
    tokens: Tokens,
    /// Started by the first update, so that a short run does not pay for a thread.
    writer: Option<WriterThread>,
}

impl StatusFile {
    /// Writes the first version on this thread, since it must exist before the child starts.
    ///
    /// # Errors
    /// None of the candidate directories can be used. The error says why for each.
    pub(super) fn create(
        directory: &StatusDirectory,
        lock_name: &str,
        tokens: &Tokens,
        status: &LeaseStatus,
        deadlines: SignalDeadlines,
    ) -> io::Result<Self> {
        let create_in = |candidate: &Path| -> io::Result<Self> {
            // This fails if the path exists, even as a link, so the directory is certainly ours.
            DirBuilder::new().mode(0o700).create(candidate)?;

            // If this file system has no such locks, no later run can get the lock either.
            let in_use = open_directory(candidate).ok();
            if let Some(directory) = &in_use {
                let _ = flock(directory, FlockOperation::NonBlockingLockExclusive);
            }

            // If the write fails, dropping `file` removes the directory again.
            let file = Self {
                directory: directory.clone(),
                _in_use: in_use,
                path: file_in(candidate),
                lock_name: lock_name.to_owned(),
                tokens: tokens.clone(),
                writer: None,
            };
            write(&file.path, &file.contents(status, deadlines))?;
            Ok(file)
        };

        let mut errors = Vec::new();
        // A variable may name a directory that is missing or not ours, for example after `sudo`, so
        // a failure only moves us on to the next.
        for candidate in &directory.candidates {
            match create_in(candidate) {
                Ok(file) => {
                    if let Some(parent) = candidate.parent() {
                        remove_abandoned(parent);
                    }
                    return Ok(file);
                }
                Err(error) => errors.push(format!("{}: {error}", candidate.display())),
            }
        }
        Err(io::Error::other(errors.join("; ")))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The path at which the child can create a file, to say that its work is complete.
    pub(super) fn done_file(&self) -> PathBuf {
        done_file_beside(&self.path)
    }

    /// Replaces the file, on another thread if possible. A file system that hangs would otherwise
    /// block the supervisor's event loop, and with it new deadlines, signals and the release.
    pub(super) fn update(&mut self, status: &LeaseStatus, deadlines: SignalDeadlines) {
        let contents = self.contents(status, deadlines);
        // There must be only one writer, since two would race for the temporary file, and the older
        // contents could win. If no thread can be started, the next update tries again.
        if self.writer.is_none() {
            self.writer = WriterThread::start(&self.directory, &self.path).ok();
        }

        match &self.writer {
            Some(writer) => writer.send(contents),
            // We got no thread, perhaps because the child has used up the user's limit of
            // processes. A write that may block is better than a stale file.
            None => {
                // The old contents could go on saying `held` after a loss.
                if write(&self.path, &contents).is_err() {
                    let _ = fs::remove_file(&self.path);
                }
            }
        }
    }

    /// The JSON that the child reads, whose keys `docs/reference/json.md` promises to scripts. The
    /// `boot_*` times are seconds on the boot clock, which all processes of the host share and
    /// nobody can set.
    fn contents(&self, status: &LeaseStatus, deadlines: SignalDeadlines) -> Value {
        let rfc3339 = |time| humantime::format_rfc3339_millis(time).to_string();
        let mut contents = json!({
            "name": self.lock_name,
            "token": self.tokens.one().map(FencingToken::get),
            "holder": self.tokens.holder,
            "state": state_name(&status.phase),
            "deadline": rfc3339(status.wall_deadline),
            "wanted_since": status.wanted_since.map(rfc3339),
            "boot_deadline": status.boot_deadline.as_secs_f64(),
            "boot_term_at": boot_seconds(deadlines.term),
            "boot_kill_at": boot_seconds(deadlines.kill),
        });
        // Only several locks have this key. Their `token` is null.
        if let Some(tokens) = self.tokens.to_json() {
            contents["tokens"] = tokens;
        }
        contents
    }
}

impl Drop for StatusFile {
    fn drop(&mut self) {
        match self.writer.take() {
            // The thread may be in the middle of a write, which could put the file back after we
            // have removed it. So the deletion is left to the thread.
            Some(writer) => writer.finish(),
            None => self.directory.remove(),
        }
    }
}

/// A thread that writes each update, and deletes the file after the last one or after a failure.
#[derive(Debug)]
struct WriterThread {
    updates: Sender<Value>,
    /// Disconnects when the thread is done. Unlike a join, this can be awaited with a timeout.
    done: Receiver<()>,
}

impl WriterThread {
    /// Starts the thread. This fails if the system refuses one, as at the user's limit of
    /// processes.
    fn start(directory: &StatusDirectory, path: &Path) -> io::Result<Self> {
        let (updates, queued_updates) = channel();
        let (running, done) = channel();
        let directory = directory.clone();
        let path = path.to_owned();

        thread::Builder::new().spawn(move || {
            // This ends at the first failure, or when `finish` closes the channel. Either way the
            // file would be stale from then on, so it is deleted.
            let written = queued_updates.iter().try_for_each(|update| write(&path, &update));
            if let Err(error) = written {
                let _ = fs::remove_file(&path);
                format::print_status(&format!("cannot update the status file: {error}"));
                // The directory stays until the child has ended, for the sake of its done file.
                while queued_updates.recv().is_ok() {}
            }
            directory.remove();
            drop(running);
        })?;
        Ok(Self { updates, done })
    }

    /// Queues a new version of the file, without waiting for the disk.
    fn send(&self, contents: Value) {
        // The thread receives until `finish`, so this cannot fail.
        let _ = self.updates.send(contents);
    }

    /// Closes the channel, so that the thread writes what is queued and deletes the file. It blocks
    /// until that is done, but at most for `DELETION_TIMEOUT`, because the release of the lock
    /// comes next.
    fn finish(self) {
        drop(self.updates);
        let _ = self.done.recv_timeout(DELETION_TIMEOUT);
    }
}

/// Removes the directories that killed runs of this user have left in `parent`. That is only
/// housekeeping, so errors are ignored.
fn remove_abandoned(parent: &Path) {
    // On a share, we might not see the lock of a run on another host.
    if !leaselock::directory::is_local(parent) {
        return;
    }
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(is_name_of_a_directory) {
            let _ = remove_if_abandoned(&entry.path());
        }
    }
}

/// Whether [`StatusDirectory::choose`] could have chosen `name`.
fn is_name_of_a_directory(name: &str) -> bool {
    let parts = name.strip_prefix("leaselock-").and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(pid, time)| {
        pid.parse::<u32>().is_ok() && u128::from_str_radix(time, 16).is_ok()
    })
}

fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    // Each step goes through this descriptor, because another directory may take the name.
    let directory = open_directory(path)?;
    if fstat(&directory)?.st_uid != geteuid().as_raw() {
        return Ok(());
    }
    // A run locks its directory before it writes the file. Without the file, it may be just starting.
    statat(&directory, FILE_NAME, AtFlags::SYMLINK_NOFOLLOW)?;
    flock(&directory, FlockOperation::NonBlockingLockExclusive)?;

    unlinkat(&directory, FILE_NAME, AtFlags::empty())?;
    let _ = unlinkat(&directory, temporary_path(Path::new(FILE_NAME)), AtFlags::empty());
    let _ = unlinkat(&directory, done_file_beside(Path::new(FILE_NAME)), AtFlags::empty());
    fs::remove_dir(path)
}

/// It follows no link, which another user may have put into a shared `/tmp`.
fn open_directory(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?)
}

fn file_in(directory: &Path) -> PathBuf {
    directory.join(FILE_NAME)
}

fn done_file_beside(file: &Path) -> PathBuf {
    file.with_file_name("done")
}

/// Where a new version is written before it is renamed to `file`. The name is fixed, so that
/// `StatusDirectory::remove` finds it after a crash.
fn temporary_path(file: &Path) -> PathBuf {
    file.with_extension("json.new")
}

/// Replaces the file atomically, so that the child never reads half of it.
fn write(path: &Path, contents: &Value) -> io::Result<()> {
    owned_file::replace(path, &temporary_path(path), contents)
}

/// A signal that `--on-lost` excludes has the time `NEVER`. It appears as `null`, and not as a huge
/// number that the child would take for a real time.
fn boot_seconds(time: Timestamp) -> Option<f64> {
    (time != Timestamp::NEVER).then_some(time.boot.as_secs_f64())
}

/// The file's `state`. With `at_risk`, a renewal is late, but the lease has not ended.
fn state_name(phase: &LeasePhase) -> &'static str {
    match phase {
        LeasePhase::Held => "held",
        LeasePhase::AtRisk => "at_risk",
        LeasePhase::Overdue => "overdue",
        // `Lost`, `Released`, and any phase that the library may add. The child must not rely on
        // the lock in any of them.
        _ => "lost",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writer_deletes_the_directory_after_its_last_update() {
        let parent = tempfile::tempdir().unwrap();
        let used = parent.path().join("used");
        fs::create_dir(&used).unwrap();
        let directory =
            StatusDirectory { candidates: vec![parent.path().join("unused"), used.clone()] };
        let writer = WriterThread::start(&directory, &file_in(&used)).unwrap();

        writer.send(json!({ "state": "held" }));
        drop(writer.updates);
        writer.done.recv().unwrap_err();

        assert!(!used.exists());
    }
}
