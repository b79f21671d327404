//! A lock on this host that keeps two runs from using the same `--identity`.
//!
//! A run with an identity replaces the previous holder of that identity at once, on the assumption
//! that it has crashed. If that holder were still working, the lock would have two holders. So a
//! run uses its identity only once it has the [`IdentityLock`], and until then waits like a run
//! without one.
//!
//! The supervisor, the watchdog and the child all inherit the lock's descriptors, and the kernel
//! frees it when the last of them has ended. It consists of a file lock and, on Linux, the address
//! of an abstract socket, because a service may have a private `/tmp` or a private network, and
//! either hides one of the two. Its name does not include the store, because one store has many
//! URLs.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::fs::{FlockOperation, Mode, OFlags, flock, open};

use crate::clock;

/// The pause between two attempts. We poll, because a blocking call could not be cancelled. An
/// attempt is one cheap system call, so the pause can be too short for a restarted run to notice.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct IdentityLock {
    /// `None` if it cannot be opened, as in a container without `/tmp`. We then do without the file
    /// instead of failing the run, and only the socket, if there is one, keeps runs apart.
    file: Option<OwnedFd>,
    /// A socket, and the address to which only one socket can be bound at a time.
    #[cfg(target_os = "linux")]
    socket: (OwnedFd, nix::sys::socket::UnixAddr),
}

impl IdentityLock {
    /// Opens the descriptors, but locks nothing yet.
    ///
    /// Call it before the fork, so that the watchdog and the child inherit them. For the same
    /// reason they are not closed on exec.
    pub(crate) fn new(lock: &str, identity: &str) -> io::Result<Self> {
        let path = lock_path(lock, identity);
        // Anyone can put something at this path. We must not create a file at the end of their
        // link, or block on their named pipe. Other users need to read the file to lock it.
        let open = |flags| {
            open(&path, flags | OFlags::NOFOLLOW | OFlags::NONBLOCK, Mode::from_raw_mode(0o444))
        };
        let file = match open(OFlags::CREATE) {
            Ok(file) => Some(file),
            // Linux refuses CREATE for an existing file of another user in `/tmp`.
            Err(_) => open(OFlags::RDONLY).ok(),
        };

        Ok(Self {
            file,
            #[cfg(target_os = "linux")]
            socket: {
                use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, socket};
                let socket =
                    socket(AddressFamily::Unix, SockType::Stream, SockFlag::empty(), None)?;
                (socket, UnixAddr::new_abstract(path.as_bytes())?)
            },
        })
    }

    /// Waits until this run has the lock. Do not call it again afterwards: a socket can be bound
    /// only once, so it would wait forever.
    ///
    /// All runs take the file first, so two of them cannot each hold one half. Any error counts as
    /// "taken". That can only keep us waiting like a run without an identity, while going on could
    /// replace a holder that still works.
    ///
    /// # Cancel safety
    /// Cancel safe. The file may stay locked, and locking it again succeeds.
    pub(crate) async fn acquire(&self) {
        // Without a file, only the socket keeps runs apart. Outside Linux nothing does then, and we
        // return at once.
        if let Some(file) = &self.file {
            while flock(file, FlockOperation::NonBlockingLockExclusive).is_err() {
                clock::sleep(RETRY_INTERVAL).await;
            }
        }

        #[cfg(target_os = "linux")]
        {
            use std::os::fd::AsRawFd;
            let (socket, address) = &self.socket;
            while nix::sys::socket::bind(socket.as_raw_fd(), address).is_err() {
                clock::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// The path of the file, which is also the name of the socket.
///
/// An old and a new version of this program must exclude each other during an upgrade. So the hash
/// is FNV-1a, and not that of the standard library, which may change.
fn lock_path(lock: &str, identity: &str) -> String {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in format!("{lock}\0{identity}").bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    }
    format!("/tmp/leaselock-identity-{hash:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_keeps_lock_and_identity_apart() {
        assert_eq!(lock_path("a", "bc"), lock_path("a", "bc"));
        assert_ne!(lock_path("a", "bc"), lock_path("ab", "c"));
    }
}
