//! Wakes the waiters of this machine when one of its processes frees a lock, or grants it to a ticket.
//!
//! A bell is a named pipe that waiters have open for reading. A writer of the record rings it by opening and closing
//! the pipe, and every reader then sees its end. A waiting process listens at two pipes of a lock. All processes
//! share the first, which rings when the lock becomes free. The second is its own, and rings when one of its tickets
//! is granted, so that a long queue does not wake up for each turn.
//!
//! A bell decides nothing: it only causes an early poll. But a lost ring costs a whole pause between two polls, so
//! two rules make sure that none is lost:
//!
//! 1. After a waiter has opened its pipes, it sends a request for the record before it sleeps. That request shows
//!    every write whose ring came too early.
//! 2. Whoever removes a pipe rings it afterwards. A waiter that has opened it at the last moment then makes a new one.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::{Semaphore, oneshot};

use crate::driver::host::folder;
use crate::driver::{Locked, RecordHandle};
use crate::record::Record;

/// Limits the open files of this process. The waiters of further locks only poll.
static LISTENERS: Semaphore = Semaphore::const_new(64);

/// How many rings of one wait cause a poll at once. Later ones are [`POLL_GAP`] apart, because a lock that changes
/// hands a thousand times a second must not cost each waiter as many reads.
const PROMPT_POLLS: u32 = 4;
const POLL_GAP: Duration = Duration::from_millis(50);

/// How often a waiter makes a pipe that others remove before it is open.
const OPEN_ATTEMPTS: u32 = 8;

/// Keeps a task listening at the bell of a record, until this is dropped.
pub(crate) struct Listener {
    _alive: oneshot::Receiver<()>,
}

/// The pipes of one lock.
pub(crate) struct Bell {
    /// The pipe that all processes share. The names of the others begin with its name.
    shared: PathBuf,
}

impl Locked<'_> {
    /// Opens the bell when calls begin to wait for another process, and closes it when none is left. Returns whether
    /// it was opened just now, because the machine may then have another step.
    pub(in crate::driver) fn listen(&mut self) -> bool {
        let record = self.process.record;
        let listener = &mut self.process.attached.listener;
        if !record.client.has_bell || !self.local.is_polling() {
            *listener = None;
            return false;
        }
        if listener.is_some() || !self.local.knows_other_processes() {
            return false;
        }

        // Even a listener without a task stays, so that a wait does not try again at each of its steps.
        let (alive, _alive) = oneshot::channel();
        *listener = Some(Listener { _alive });
        let Ok(permit) = LISTENERS.try_acquire() else { return false };
        let Some(bell) = Bell::of(record).filter(|_| folder::is_usable()) else { return false };

        // The pipes are opened while the record is locked. Otherwise another thread could send a request before they
        // are open, and the machine would take that request for the one that rule 1 demands.
        let Some(pipes) = bell.listen() else { return false };
        self.local.on_wakeups_enabled();

        let record = record.clone();
        self.later(move || {
            record.client.clone().spawn(async move {
                poll_when_rung(&record, &bell, pipes, alive).await;
                bell.remove_unused_pipes();
                drop(permit);
            });
        });
        true
    }
}

/// Lets the calls poll after each ring, until their listener is dropped. It needs the library's own runtime, because
/// the runtime of a program may have no I/O driver.
async fn poll_when_rung(
    record: &RecordHandle,
    bell: &Bell,
    mut pipes: [File; 2],
    mut alive: oneshot::Sender<()>,
) {
    let clock = &record.client.store.clock;
    let mut polls: u32 = 0;
    loop {
        let [Ok(shared), Ok(own)] = pipes.map(Receiver::from_file) else { return };
        tokio::select! {
            biased;
            () = alive.closed() => return,
            _ = shared.readable() => {}
            _ = own.readable() => {}
        }

        // An opening of a pipe rings only once. The next write may come during the poll, so the new openings come first.
        let reopened = bell.listen();
        record.drive(false, |locked| locked.local.poll_now());
        let Some(reopened) = reopened else { return };
        pipes = reopened;

        polls = polls.saturating_add(1);
        if polls >= PROMPT_POLLS {
            tokio::select! {
                () = alive.closed() => return,
                () = clock.sleep_until(clock.now().boot.plus(POLL_GAP)) => {}
            }
        }
    }
}

impl Bell {
    /// The bell of a record. `None` if no other process can have the store.
    pub(crate) fn of(record: &RecordHandle) -> Option<Self> {
        let mut hasher = DefaultHasher::new();
        (record.client.store.identity?.address, &record.slot.key).hash(&mut hasher);
        Some(Self { shared: folder::path().join(format!("bell-{:016x}", hasher.finish())) })
    }

    /// Wakes the waiters that a write has let in. Without waiters, a release costs one system call.
    pub(crate) fn ring(&self, before: &Record, after: &Record) {
        for pipe in self.pipes_to_ring(before, after) {
            if pipe.exists() && folder::is_usable() && ring(&pipe) == Err(Errno::NXIO) {
                // Nobody has the pipe open, so its waiters were killed.
                self.remove_unused_pipes();
            }
        }
    }

    fn pipes_to_ring(&self, before: &Record, after: &Record) -> Vec<PathBuf> {
        if after.holders.is_empty() {
            return vec![self.shared.clone()];
        }

        let mut pipes = Vec::new();
        for lease in &after.holders {
            // One write may add the ticket of a ticket object and grant it. Such an entry always has a first lease.
            let is_from_object =
                lease.provisional_ttl.is_some() && before.entry(lease.id).is_none();
            if before.ticket(lease.id).is_some() || is_from_object {
                pipes.extend(lease.owner.pid.map(|pid| self.pipe_of_process(pid)));
            }
        }
        pipes.dedup();
        pipes
    }

    fn pipe_of_process(&self, pid: u32) -> PathBuf {
        self.shared.with_extension(pid.to_string())
    }

    /// Opens the shared pipe, and that of this process.
    fn listen(&self) -> Option<[File; 2]> {
        let own = self.pipe_of_process(std::process::id());
        Some([open_pipe(&self.shared, make_pipe)?, open_pipe(&own, make_pipe)?])
    }

    /// Removes the pipes of this lock at which nobody listens, including those of killed processes.
    fn remove_unused_pipes(&self) {
        let Some(Ok(entries)) = self.shared.parent().map(std::fs::read_dir) else { return };
        for entry in entries.flatten() {
            let path = entry.path();
            if path.file_stem() != self.shared.file_stem() {
                continue;
            }
            let Ok(pipe) = open(&path, OFlags::RDONLY) else { continue };
            if flock(&pipe, FlockOperation::NonBlockingLockExclusive).is_ok() {
                remove_pipe(&path);
            }
        }
    }
}

/// Opens a pipe for listening, and `make`s it first. Others may remove it at any moment.
fn open_pipe(path: &Path, mut make: impl FnMut(&Path)) -> Option<File> {
    for _ in 0..OPEN_ATTEMPTS {
        make(path);
        let Ok(pipe) = open(path, OFlags::RDONLY) else { continue };

        // The lock tells others that the pipe is in use. If it fails, another process is about to remove the pipe, and
        // will ring it then.
        let _ = flock(&pipe, FlockOperation::NonBlockingLockShared);

        // A removal that began before the pipe was open may have rung too early.
        let opened = pipe.metadata().ok()?;
        if std::fs::metadata(path).is_ok_and(|named| named.ino() == opened.ino()) {
            return Some(pipe);
        }
    }
    None
}

/// Makes a pipe, unless it exists. Only Linux has bells.
fn make_pipe(_path: &Path) {
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::mkfifoat(rustix::fs::CWD, _path, Mode::RUSR | Mode::WUSR);
}

/// Removes a pipe by rule 2. Under a private name it can get no new listener, but can still be rung.
fn remove_pipe(path: &Path) {
    static REMOVALS: AtomicU64 = AtomicU64::new(0);
    let number = REMOVALS.fetch_add(1, Ordering::Relaxed);
    let private = path.with_extension(format!("removed-{}-{number}", std::process::id()));

    if std::fs::rename(path, &private).is_ok() {
        let _ = ring(&private);
        let _ = std::fs::remove_file(private);
    }
}

/// Fails with `ENXIO` if nobody listens.
fn ring(path: &Path) -> Result<(), Errno> {
    open(path, OFlags::WRONLY).map(drop)
}

fn open(path: &Path, access: OFlags) -> Result<File, Errno> {
    let flags = access | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).map(File::from)
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::admission::ListedTickets;
    use crate::protocol::lock::acquire;
    use crate::protocol::testing::{NOW, TTL, acquired, decide_after, id, intent, released, token};
    use crate::record::{self, Kind, Ticket};
    use crate::types::holder::Owner;

    fn bell() -> (tempfile::TempDir, Bell) {
        let folder = tempfile::tempdir().unwrap();
        let shared = folder.path().join("bell-1");
        (folder, Bell { shared })
    }

    async fn assert_has_rung(pipe: File) {
        let pipe = Receiver::from_file(pipe).unwrap();
        #[allow(clippy::disallowed_methods, reason = "only bounds a test that fails")]
        let rung = tokio::time::timeout(Duration::from_secs(30), pipe.readable()).await;
        rung.expect("the pipe was not rung").unwrap();
    }

    #[tokio::test]
    async fn pipe_that_vanishes_before_it_is_open_is_made_again() {
        let (_folder, bell) = bell();
        let mut attempts = 0;
        let pipe = open_pipe(&bell.shared, |path| {
            make_pipe(path);
            attempts += 1;
            if attempts == 1 {
                // A release finds no listener, and takes the waiter for dead.
                assert_eq!(ring(path), Err(Errno::NXIO));
                bell.remove_unused_pipes();
                assert!(!path.exists());
            }
        });

        ring(&bell.shared).unwrap();
        assert_has_rung(pipe.unwrap()).await;
    }

    #[tokio::test]
    async fn waiter_learns_that_its_pipe_was_removed() {
        let (folder, bell) = bell();
        // Another process found the pipe unused just before the waiter opened it.
        let pipe = open_pipe(&bell.shared, make_pipe).unwrap();
        remove_pipe(&bell.shared);

        assert_has_rung(pipe).await;
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn only_pipes_without_a_listener_are_removed() {
        let (folder, bell) = bell();
        let count = || std::fs::read_dir(folder.path()).unwrap().count();
        let of_a_killed_process = bell.pipe_of_process(0);
        make_pipe(&of_a_killed_process);

        let pipes = bell.listen().unwrap();
        bell.remove_unused_pipes();
        assert!(!of_a_killed_process.exists());
        assert_eq!(count(), 2);

        drop(pipes);
        bell.remove_unused_pipes();
        assert_eq!(count(), 0);
    }

    #[test]
    fn grant_of_a_ticket_object_rings_only_its_process() {
        let (_folder, bell) = bell();
        let held = acquired(decide_after(None, Duration::ZERO, |found, evidence| {
            acquire(found, evidence, &intent(Kind::Lock, 1, 100))
        }));
        let ticket = |pid: u32| {
            let owner = Owner { pid: Some(pid), ..Owner::default() };
            let mode = record::Mode::Exclusive;
            let mut ticket = Ticket::new(id(pid.into()), id(9), mode, 1, TTL, NOW.wall, owner);
            ticket.earliest_token = Some(token(1));
            ticket
        };
        let listed = ListedTickets { sent: NOW.boot, tickets: vec![ticket(7), ticket(8)] };

        let granted = released(&listed.added_to(&held, NOW.boot), 1);
        assert_eq!(bell.pipes_to_ring(&held, &granted), [bell.pipe_of_process(7)]);
        assert!(bell.pipes_to_ring(&granted, &granted).is_empty(), "a later write rings nobody");
    }
}
