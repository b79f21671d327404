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
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::lease::context::Context;
use crate::lease::host::folder;
use crate::record::Record;
use crate::types::holder::HolderId;

/// Limits the open files of this process. Further waiters only poll.
static LISTENERS: Semaphore = Semaphore::const_new(64);

/// A waiter's end of a bell. It rings once.
#[derive(Debug)]
pub(crate) struct Bell {
    /// The ticket whose grant rings it. `None`: a free lock does.
    pub(crate) ticket: Option<HolderId>,
    pipe: Receiver,
    path: PathBuf,
    _permit: SemaphorePermit<'static>,
}

impl Bell {
    /// Listens for the lock at `key`. Only the library's own runtime may call this.
    pub(crate) fn listen(context: &Context, key: &Path, ticket: Option<HolderId>) -> Option<Self> {
        let _permit = LISTENERS.try_acquire().ok()?;
        let path = path(context, key, ticket).filter(|_| folder::is_usable())?;
        // It may exist.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::mkfifoat(rustix::fs::CWD, &path, Mode::RUSR | Mode::WUSR);
        let pipe = Receiver::from_file(File::from(open(&path, OFlags::RDONLY).ok()?)).ok()?;
        flock(&pipe, FlockOperation::NonBlockingLockShared).ok()?;
        Some(Self { ticket, pipe, path, _permit })
    }

    pub(crate) async fn rung(&self) {
        let _ = self.pipe.readable().await;
    }

    /// Wakes the waiters that a write has let in. Without waiters, this costs one system call.
    pub(crate) fn ring(context: &Context, key: &Path, before: &Record, after: &Record) {
        let granted = after.holders.iter().filter(|lease| before.ticket(lease.id).is_some());
        let tickets =
            granted.map(|lease| Some(lease.id)).chain(after.holders.is_empty().then_some(None));
        for path in tickets.filter_map(|ticket| path(context, key, ticket)) {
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

fn path(context: &Context, key: &Path, ticket: Option<HolderId>) -> Option<PathBuf> {
    let mut hasher = DefaultHasher::new();
    (context.identity?, key, ticket).hash(&mut hasher);
    Some(folder::path().join(format!("bell-{:016x}", hasher.finish())))
}

fn open(path: &PathBuf, access: OFlags) -> Result<OwnedFd, Errno> {
    rustix::fs::open(path, access | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
}
