//! `--identity` replaces the last holder of that name at once. So only one run of this machine may use it.
//!
//! A run uses its identity only while it has the claim: a kernel object that it shares with its watchdog and with
//! CMD. The kernel frees the claim when the last of them has ended. Any other run waits like one without an identity.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};

use crate::clock;

/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct IdentityClaim {
    file: OwnedFd,
    name: String,
}

impl IdentityClaim {
    /// Claims nothing yet. Call it before the fork of the watchdog.
    pub(crate) fn new(lock: &str, identity: &str) -> io::Result<Self> {
        // FNV-1a: all versions of this program must agree on the name.
        let mix = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        let hash = format!("{lock}\0{identity}").bytes().fold(0xcbf2_9ce4_8422_2325, mix);
        let name = format!("leaselock-identity-{hash:016x}");
        let file = system::open(&name)?;
        fcntl(&file, FcntlArg::F_SETFD(FdFlag::empty()))?;
        Ok(Self { file, name })
    }

    /// Completes when this run has the claim. Cancel safe.
    pub(crate) async fn acquire(&self) {
        while !system::claim(&self.file, &self.name) {
            clock::sleep(RETRY).await;
        }
    }
}

/// The address of an abstract socket is the same for all users and all temporary directories.
#[cfg(target_os = "linux")]
mod system {
    use std::os::fd::{AsRawFd, OwnedFd};

    use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, bind, socket};

    pub(super) fn open(_name: &str) -> std::io::Result<OwnedFd> {
        Ok(socket(AddressFamily::Unix, SockType::Stream, SockFlag::empty(), None)?)
    }

    pub(super) fn claim(file: &OwnedFd, name: &str) -> bool {
        UnixAddr::new_abstract(name.as_bytes()).and_then(|to| bind(file.as_raw_fd(), &to)).is_ok()
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::os::fd::OwnedFd;

    use rustix::fs::{FlockOperation, Mode, OFlags, flock};

    pub(super) fn open(name: &str) -> std::io::Result<OwnedFd> {
        let flags = OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        Ok(rustix::fs::open(format!("/tmp/{name}"), flags, Mode::from_raw_mode(0o444))?)
    }

    pub(super) fn claim(file: &OwnedFd, _name: &str) -> bool {
        flock(file, FlockOperation::NonBlockingLockExclusive).is_ok()
    }
}
