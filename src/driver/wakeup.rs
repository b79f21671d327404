//! Wakes the waiters of this host when one of its processes frees a lock, or admits a waiter.
//!
//! A *wake-up pipe* is a named pipe that waiters have open for reading. No data ever flows. A
//! writer of the record *notifies* the pipe by opening and closing it, and every reader then sees
//! the end of the file. A waiting process listens at two pipes of a lock. All processes share the
//! first, which is notified when a holder makes room. The second is its own, and is notified when
//! one of its tickets is admitted, so that a long queue does not wake up for each turn.
//!
//! A wake-up decides nothing, and only causes an early poll. But a lost one costs the whole delay
//! between two polls, so two rules make sure that a waiter which listens misses no notification:
//!
//! 1. After a waiter has opened its pipes, it sends a request for the record before it sleeps. That
//!    request shows every write whose notification came too early.
//! 2. Whoever removes a pipe notifies it afterwards. A waiter that has opened it at the last moment
//!    then wakes up, and makes a new one.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use crate::driver::runtime_dir;
use crate::record::{self, Kind, Record};
use crate::runtime::clock::Clock;
use crate::storage::RecordStore;

/// Limits the files that this process has open for listening. Waiters for further locks only poll.
/// Each listener has two, and a process is often limited to 1,024 in all.
static LISTENERS: Semaphore = Semaphore::const_new(64);

/// How many wake-ups of one wait cause a poll at once. Later ones are [`POLL_GAP`] apart, because a
/// lock that changes hands a thousand times a second must not cost each waiter as many reads. Both
/// values are judgment calls between those reads and the delay of a waiter.
const PROMPT_POLLS: u32 = 4;
const POLL_GAP: Duration = Duration::from_millis(50);

/// How often a waiter tries to open a pipe that others keep removing. After that it only polls. Its
/// record may be locked meanwhile, so it must not try forever.
const OPEN_ATTEMPTS: u32 = 8;

/// How the name of each pipe begins. The runtime directory also has the folders of queues.
const PIPE_PREFIX: &str = "bell-";

/// Whether a record wants to be woken. Its [`Listener`] runs until this is ended or dropped.
#[derive(Default)]
pub(super) struct Subscription {
    /// Nothing is sent on this channel. The listener only notices when it closes.
    alive: Option<oneshot::Receiver<()>>,
}

impl Subscription {
    /// Whether `begin` has been called since the last `end`, even if no pipe could be opened.
    pub(super) fn has_begun(&self) -> bool {
        self.alive.is_some()
    }

    /// Opens the pipes of the record at `key`, and returns the listener for the caller to run.
    ///
    /// Returns `None` if that is not possible. The subscription has begun even then, so that a
    /// waiter does not repeat the system calls at each of its steps.
    pub(super) fn begin(
        &mut self,
        store: &RecordStore,
        key: &object_store::path::Path,
    ) -> Option<Listener> {
        let (subscriber, alive) = oneshot::channel();
        self.alive = Some(alive);

        // We have too many listeners already, or the store has no pipes, or another user may
        // control the directory. The waiters then find a release by their ordinary polls.
        let permit = LISTENERS.try_acquire().ok()?;
        let pipes = WakePipes::for_record(store, key)?;
        if !runtime_dir::is_usable() {
            return None;
        }
        let files = pipes.open_for_listening()?;
        Some(Listener { pipes, files, subscriber, permit })
    }

    /// Makes the listener's task, if there is one, close its pipes and end. The next wait may then
    /// begin a new subscription.
    pub(super) fn end(&mut self) {
        self.alive = None;
    }
}

/// The open pipes of one record.
pub(super) struct Listener {
    pipes: WakePipes,
    files: [File; 2],
    subscriber: oneshot::Sender<()>,
    permit: SemaphorePermit<'static>,
}

impl Listener {
    /// Calls `poll_now` after each notification, until the subscription ends. This needs the
    /// library's own runtime, because that of a program may have no I/O driver.
    pub(super) async fn run(self, clock: &dyn Clock, poll_now: impl Fn()) {
        let Self { pipes, files, subscriber, permit } = self;
        forward_wakeups(&pipes, files, subscriber, clock, poll_now).await;

        // Our own files are closed by now, so our pipes go too, unless others listen at them.
        // Nobody may ever use the lock of a killed waiter again, so each process also looks at the
        // pipes of all other locks. It does so only once, because there can be thousands.
        static HAS_SWEPT: AtomicBool = AtomicBool::new(false);
        if HAS_SWEPT.swap(true, Ordering::Relaxed) {
            pipes.remove_unused_pipes();
        } else {
            pipes.remove_unused_pipes_of_all_locks();
        }
        drop(permit);
    }
}

/// The loop of [`Listener::run`]. It also ends if the pipes fail, and the waiters then only poll.
async fn forward_wakeups(
    pipes: &WakePipes,
    mut files: [File; 2],
    mut subscriber: oneshot::Sender<()>,
    clock: &dyn Clock,
    poll_now: impl Fn(),
) {
    let mut polls: u32 = 0;
    loop {
        // This fails if a file is no pipe, or if the runtime cannot register it.
        let [Ok(shared), Ok(own)] = files.map(Receiver::from_file) else { return };
        tokio::select! {
            biased;
            () = subscriber.closed() => return,
            _ = shared.readable() => {}
            _ = own.readable() => {}
        }

        // An open pipe reports its end only once, so we need new ones. They are opened before the
        // poll, or we would miss a write that comes just after the poll's read (rule 1).
        let reopened = pipes.open_for_listening();
        poll_now();
        // Even if the pipes could not be opened again, this wake-up has had its poll.
        let Some(reopened) = reopened else { return };
        files = reopened;

        polls = polls.saturating_add(1);
        // From now on we pause between wake-ups, to limit the reads. The new pipes are open during
        // the pause, so a notification is only delayed by it.
        if polls >= PROMPT_POLLS {
            tokio::select! {
                () = subscriber.closed() => return,
                () = clock.sleep_until(clock.now().boot.plus(POLL_GAP)) => {}
            }
        }
    }
}

/// The names of the pipes of one lock.
pub(super) struct WakePipes {
    /// The pipe that all processes share. That of one process has its pid as an extension.
    shared: PathBuf,
}

impl WakePipes {
    /// The pipes of the record at `key`. `None` for a store without an identity, such as one in
    /// memory, for which other processes could not arrive at the same name.
    pub(super) fn for_record(store: &RecordStore, key: &object_store::path::Path) -> Option<Self> {
        let mut hasher = DefaultHasher::new();
        (store.identity?.address, key).hash(&mut hasher);
        Some(Self {
            shared: runtime_dir::path().join(format!("{PIPE_PREFIX}{:016x}", hasher.finish())),
        })
    }

    /// Wakes the waiters that gain from the write which has replaced `before` by `after`.
    pub(super) fn notify_waiters(&self, before: &Record, after: &Record) {
        self.notify_pipes(self.pipes_to_notify(before, after));
    }

    /// Wakes all waiters, because room has been made without a write of the record.
    pub(super) fn notify_all(&self) {
        self.notify_pipes(vec![self.shared.clone()]);
    }

    fn notify_pipes(&self, pipes: Vec<PathBuf>) {
        for pipe in pipes {
            // We look for the pipe first. A release without waiters then costs one system call, and
            // does not create the runtime directory. In a directory that is not safe to use, the
            // file may be another user's, and we must not open or remove it.
            if !pipe.exists() || !runtime_dir::is_usable() {
                continue;
            }
            if notify(&pipe) == Err(Errno::NXIO) {
                // Nobody has the pipe open, so its waiters were probably killed before they could
                // remove it, and it would stay forever. If one is just about to open it,
                // `open_pipe` makes it again. Any other failure only leaves the waiters to their
                // polls.
                self.remove_unused_pipes();
            }
        }
    }

    /// The pipes of the processes whose tickets this write has admitted. If it has admitted nobody
    /// but has made room, it is the shared pipe, since we do not know who is next. Any other write,
    /// such as a renewal, wakes nobody, or each would cost every waiter a read.
    fn pipes_to_notify(&self, before: &Record, after: &Record) -> Vec<PathBuf> {
        // Only entries that this write has added can have tokens above the old counter. An owner
        // without a pid has no pipe that we could name. The pid may be of another host, which at
        // worst wakes some process of ours for nothing.
        let admitted =
            after.holders.iter().filter(|it| it.token > before.token && it.ticket.is_some());
        let mut pipes: Vec<_> = admitted
            .filter_map(|entry| entry.owner.pid)
            .map(|pid| self.pipe_of_process(pid))
            .collect();
        pipes.dedup();

        let admits_readers = |record: &Record| {
            record.kind == Kind::RwLock && record.has_room(record::Mode::Shared, 1)
        };
        let has_made_room = after.holders.is_empty()
            || (after.kind == Kind::Semaphore && after.permits_held() < before.permits_held())
            || (admits_readers(after) && !admits_readers(before));
        if pipes.is_empty() && has_made_room {
            pipes.push(self.shared.clone());
        }
        pipes
    }

    /// The pipe that is notified when a ticket of the process `pid` is admitted.
    fn pipe_of_process(&self, pid: u32) -> PathBuf {
        self.shared.with_extension(pid.to_string())
    }

    /// Opens the shared pipe and that of this process, and creates them if necessary. `None` if
    /// either fails, as when we have no descriptors left or the directory is gone. The waiters then
    /// only poll.
    fn open_for_listening(&self) -> Option<[File; 2]> {
        let own = self.pipe_of_process(std::process::id());
        Some([open_pipe(&self.shared, make_pipe)?, open_pipe(&own, make_pipe)?])
    }

    /// Removes the pipes of this lock at which nobody listens, including those of killed processes.
    fn remove_unused_pipes(&self) {
        self.remove_unused(|path| path.file_stem() == self.shared.file_stem());
    }

    /// The same for all pipes in the directory.
    fn remove_unused_pipes_of_all_locks(&self) {
        self.remove_unused(|path| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PIPE_PREFIX))
        });
    }

    fn remove_unused(&self, is_chosen: impl Fn(&Path) -> bool) {
        let Some(Ok(entries)) = self.shared.parent().map(std::fs::read_dir) else { return };
        for entry in entries.flatten() {
            let path = entry.path();
            if !is_chosen(&path) {
                continue;
            }

            // Each listener has a shared lock on its pipe, which the kernel frees when it dies. So
            // we get an exclusive one only if nobody listens. A pipe that does not open has usually
            // just been removed by another process.
            let Ok(pipe) = open(&path, OFlags::RDONLY) else { continue };
            if flock(&pipe, FlockOperation::NonBlockingLockExclusive).is_ok() {
                remove_pipe(&path);
            }
        }
    }
}

/// Opens a pipe for listening, after `make` has created it. Others may remove it at any moment.
fn open_pipe(path: &Path, mut make: impl FnMut(&Path)) -> Option<File> {
    for _ in 0..OPEN_ATTEMPTS {
        make(path);
        // It may have been removed since `make`, so we make it again.
        let Ok(pipe) = open(path, OFlags::RDONLY) else { continue };

        // The lock tells others that the pipe is in use. If it fails, another process is about to
        // remove the pipe, and will notify it then (rule 2).
        let _ = flock(&pipe, FlockOperation::NonBlockingLockShared);

        // A removal that began before the pipe was open may have notified it too early. We would
        // then listen at a pipe that nobody can find, so we check that it still has its name.
        let opened = pipe.metadata().ok()?;
        if std::fs::metadata(path).is_ok_and(|named| named.ino() == opened.ino()) {
            return Some(pipe);
        }
    }
    None
}

/// Makes a pipe that only this user can open. The usual error is that it exists already, and any
/// other shows when the caller opens it. Only Linux has wake-up pipes.
fn make_pipe(_path: &Path) {
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::mkfifoat(rustix::fs::CWD, _path, Mode::RUSR | Mode::WUSR);
}

/// Removes a pipe by rule 2. We first give it a private name, under which it can get no new
/// listener, but can still be notified.
fn remove_pipe(path: &Path) {
    static REMOVALS: AtomicU64 = AtomicU64::new(0);
    let removal = REMOVALS.fetch_add(1, Ordering::Relaxed);
    let private = path.with_extension(format!("removed-{}-{removal}", std::process::id()));

    // If this fails, another process has been faster, and notifies the pipe itself.
    if std::fs::rename(path, &private).is_ok() {
        let _ = notify(&private);
        let _ = std::fs::remove_file(private);
    }
}

/// Wakes all listeners of a pipe. Fails with `ENXIO` if there are none.
fn notify(path: &Path) -> Result<(), Errno> {
    let writer = open(path, OFlags::WRONLY)?;
    drop(writer);
    Ok(())
}

fn open(path: &Path, access: OFlags) -> Result<File, Errno> {
    // Without `NONBLOCK`, opening a pipe waits until somebody opens its other end.
    let flags = access | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).map(File::from)
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::testing::{admitted, reader, token, without_first_holder, writer};

    fn pipes() -> (tempfile::TempDir, WakePipes) {
        let folder = tempfile::tempdir().unwrap();
        let shared = folder.path().join("bell-1");
        (folder, WakePipes { shared })
    }

    async fn assert_notified(pipe: File) {
        let pipe = Receiver::from_file(pipe).unwrap();
        #[allow(clippy::disallowed_methods, reason = "only bounds a test that fails")]
        let notified = tokio::time::timeout(Duration::from_secs(30), pipe.readable()).await;
        notified.expect("the pipe was not notified").unwrap();
    }

    #[tokio::test]
    async fn pipe_that_vanishes_before_it_is_open_is_made_again() {
        let (_folder, pipes) = pipes();
        let mut attempts = 0;
        let pipe = open_pipe(&pipes.shared, |path| {
            make_pipe(path);
            attempts += 1;
            if attempts == 1 {
                // A release finds no listener, and takes the waiter for dead.
                assert_eq!(notify(path), Err(Errno::NXIO));
                pipes.remove_unused_pipes();
                assert!(!path.exists());
            }
        });

        notify(&pipes.shared).unwrap();
        assert_notified(pipe.unwrap()).await;
    }

    #[tokio::test]
    async fn waiter_learns_that_its_pipe_was_removed() {
        let (folder, pipes) = pipes();
        // Another process found the pipe unused just before the waiter opened it.
        let pipe = open_pipe(&pipes.shared, make_pipe).unwrap();
        remove_pipe(&pipes.shared);

        assert_notified(pipe).await;
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn only_pipes_without_a_listener_are_removed() {
        let (folder, pipes) = pipes();
        let count = || std::fs::read_dir(folder.path()).unwrap().count();
        let of_a_killed_process = pipes.pipe_of_process(0);
        make_pipe(&of_a_killed_process);

        let files = pipes.open_for_listening().unwrap();
        pipes.remove_unused_pipes();
        assert!(!of_a_killed_process.exists());
        assert_eq!(count(), 2);

        drop(files);
        pipes.remove_unused_pipes();
        assert_eq!(count(), 0);
    }

    #[test]
    fn sweep_removes_what_killed_waiters_of_other_locks_have_left() {
        let (folder, pipes) = pipes();
        let abandoned = folder.path().join("bell-2");
        make_pipe(&abandoned);
        let in_use = WakePipes { shared: folder.path().join("bell-3") };
        let _files = in_use.open_for_listening().unwrap();
        let queue = folder.path().join("queue");
        std::fs::create_dir(&queue).unwrap();

        pipes.remove_unused_pipes();
        assert!(abandoned.exists());
        pipes.remove_unused_pipes_of_all_locks();

        assert!(!abandoned.exists());
        assert!(in_use.shared.exists() && queue.exists());
    }

    #[test]
    fn admission_wakes_only_the_admitted_processes() {
        let (_folder, pipes) = pipes();
        let queue = [writer(6), reader(7), reader(8), writer(9)];
        let before = admitted(&Record::free(Kind::RwLock, 1, token(0)), &queue);

        let after = admitted(&without_first_holder(&before), &queue);

        let expected = [7, 8].map(|pid| pipes.pipe_of_process(pid));
        assert_eq!(pipes.pipes_to_notify(&before, &after), expected);
        assert!(pipes.pipes_to_notify(&after, &after).is_empty(), "a later write wakes nobody");
    }

    #[test]
    fn write_that_makes_room_but_admits_nobody_wakes_everybody() {
        let (_folder, pipes) = pipes();
        let wakes_all = |before: &Record, after: &Record| {
            pipes.pipes_to_notify(before, after).contains(&pipes.shared)
        };
        let rwlock = Record::free(Kind::RwLock, 1, token(0));

        let writing = admitted(&rwlock, &[writer(1)]);
        assert!(wakes_all(&writing, &without_first_holder(&writing)));

        let mut downgraded = writing.clone();
        downgraded.holders[0].mode = record::Mode::Shared;
        assert!(wakes_all(&writing, &downgraded));

        let semaphore = admitted(&Record::free(Kind::Semaphore, 2, token(0)), &[1, 2].map(reader));
        assert!(wakes_all(&semaphore, &without_first_holder(&semaphore)));

        // A writer still has no room, and readers had room before.
        let reading = admitted(&rwlock, &[1, 2].map(reader));
        assert!(!wakes_all(&reading, &without_first_holder(&reading)));
    }
}
