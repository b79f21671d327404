//! Wakes the waiters of this machine when one of its processes frees a lock, or grants it to a ticket.
//!
//! A bell is a named pipe that waiters have open. A writer opens and closes it, and all of them see its end.
//!
//! **Invariant.** A bell decides nothing. It causes one early poll.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use object_store::path::Path;
use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use crate::driver::client::Client;
use crate::driver::host::folder;
use crate::driver::{Locked, RecordHandle};
use crate::machine::Number;
use crate::record::Record;
use crate::types::holder::HolderId;

/// Limits the open files of this process. Further waiters only poll.
static LISTENERS: Semaphore = Semaphore::const_new(64);

/// The largest number of early polls of one call. A busy lock must not multiply its reads.
const MAX_WAKEUPS: u32 = 4;

/// A task that listens for a call and its ticket, until this is dropped.
pub(crate) struct Listener {
    poller: (Number, Option<HolderId>),
    _alive: oneshot::Receiver<()>,
}

/// A waiter's end of a bell. It rings once.
#[derive(Debug)]
pub(crate) struct Bell {
    pipe: Receiver,
    path: PathBuf,
    _permit: SemaphorePermit<'static>,
}

impl Locked<'_> {
    /// Listens for the write that lets the first waiting call in.
    pub(in crate::driver) fn listen(&mut self) {
        let (record, listener) = (self.process.record, &mut self.process.attached.listener);
        let poller = self.local.poller().filter(|_| record.client.has_host_handoff);
        listener.take_if(|listener| Some(listener.poller) != poller);
        if let (Some(poller), None) = (poller, &listener) {
            let ((alive, _alive), record) = (oneshot::channel(), record.clone());
            *listener = Some(Box::new(Listener { poller, _alive }));
            self.later(move || {
                record.client.spawn_inline(poll_when_rung(record.clone(), poller.1, alive))
            });
        }
    }
}

async fn poll_when_rung(
    record: RecordHandle,
    ticket: Option<HolderId>,
    mut alive: oneshot::Sender<()>,
) {
    let listen = || Bell::listen(&record.client, &record.slot.key, ticket);
    let mut bell = listen();
    for _ in 0..MAX_WAKEUPS {
        let Some(Bell { pipe, .. }) = &bell else { return };
        tokio::select! {
            biased;
            () = alive.closed() => return,
            _ = pipe.readable() => {}
        }
        // The next write may come during the poll.
        bell = listen();
        record.update(false, |locked| locked.local.poll_now());
    }
}

impl Bell {
    /// Listens for the lock at `key`. Only the library's own runtime may call this.
    fn listen(client: &Client, key: &Path, ticket: Option<HolderId>) -> Option<Self> {
        let _permit = LISTENERS.try_acquire().ok()?;
        let path = path(client, key, ticket).filter(|_| folder::is_usable())?;
        // It may exist.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::mkfifoat(rustix::fs::CWD, &path, Mode::RUSR | Mode::WUSR);
        let pipe = Receiver::from_file(File::from(open(&path, OFlags::RDONLY).ok()?)).ok()?;
        flock(&pipe, FlockOperation::NonBlockingLockShared).ok()?;
        Some(Self { pipe, path, _permit })
    }

    /// Wakes the waiters that a write has let in. Without waiters, this costs one system call.
    pub(crate) fn ring(client: &Client, key: &Path, before: &Record, after: &Record) {
        let granted = after.holders.iter().filter(|lease| before.ticket(lease.id).is_some());
        let tickets =
            granted.map(|lease| Some(lease.id)).chain(after.holders.is_empty().then_some(None));
        for path in tickets.filter_map(|ticket| path(client, key, ticket)) {
            if path.exists()
                && folder::is_usable()
                && open(&path, OFlags::WRONLY).err() == Some(Errno::NXIO)
            {
                // Its waiters were killed.
                let _ = std::fs::remove_file(path);
            }
        }
    }
}

/// The last waiter removes the pipe.
impl Drop for Bell {
    fn drop(&mut self) {
        if flock(&self.pipe, FlockOperation::NonBlockingLockExclusive).is_ok() {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

fn path(client: &Client, key: &Path, ticket: Option<HolderId>) -> Option<PathBuf> {
    let mut hasher = DefaultHasher::new();
    (client.identity?, key, ticket).hash(&mut hasher);
    Some(folder::path().join(format!("bell-{:016x}", hasher.finish())))
}

fn open(path: &PathBuf, access: OFlags) -> Result<OwnedFd, Errno> {
    rustix::fs::open(path, access | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
}
