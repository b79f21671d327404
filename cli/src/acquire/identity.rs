//! `--identity` replaces the last holder of that name at once. So only one run of this machine may use it.
//!
//! A run uses its identity only while it has the claim, which it shares with its watchdog and with CMD. The kernel
//! frees the claim when the last of them has ended. Any other run waits like one without an identity.
//!
//! The claim is a file lock and, on Linux, the address of an abstract socket: a service may have a private `/tmp`
//! or a private network. It does not name the store, because one store has many URLs.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::fs::{FlockOperation, Mode, OFlags, flock, open};

use crate::clock;

/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct IdentityLock {
    /// A container may have no `/tmp`.
    file: Option<OwnedFd>,
    #[cfg(target_os = "linux")]
    socket: (OwnedFd, nix::sys::socket::UnixAddr),
}

impl IdentityLock {
    /// Claims nothing yet. Call it before the fork of the watchdog.
    pub(crate) fn new(lock: &str, identity: &str) -> io::Result<Self> {
        // FNV-1a: all versions of this program must agree on the name.
        let mix = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        let hash = format!("{lock}\0{identity}").bytes().fold(0xcbf2_9ce4_8422_2325, mix);
        let path = format!("/tmp/leaselock-identity-{hash:016x}");
        let open = |flags| {
            open(&path, flags | OFlags::NOFOLLOW | OFlags::NONBLOCK, Mode::from_raw_mode(0o444))
        };
        Ok(Self {
            // Linux refuses CREATE for the file of another user in `/tmp`.
            file: open(OFlags::CREATE).or_else(|_| open(OFlags::RDONLY)).ok(),
            #[cfg(target_os = "linux")]
            socket: {
                use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, socket};
                let socket =
                    socket(AddressFamily::Unix, SockType::Stream, SockFlag::empty(), None)?;
                (socket, UnixAddr::new_abstract(path.as_bytes())?)
            },
        })
    }

    /// Completes when this run has the claim. Cancel safe.
    pub(crate) async fn acquire(&self) {
        let is_busy = |file| flock(file, FlockOperation::NonBlockingLockExclusive).is_err();
        while self.file.as_ref().is_some_and(is_busy) {
            clock::sleep(RETRY).await;
        }
        #[cfg(target_os = "linux")]
        {
            use std::os::fd::AsRawFd;
            let (socket, address) = &self.socket;
            while nix::sys::socket::bind(socket.as_raw_fd(), address).is_err() {
                clock::sleep(RETRY).await;
            }
        }
    }
}
