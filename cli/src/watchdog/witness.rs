//! The *witness*: an idle process in the child's process group, which notices a typed ^C.
//!
//! A terminal sends its signals only to the foreground group. While that is the child's, neither
//! the supervisor nor the watchdog gets them. If the child handled ^C and exited with 0, we would
//! take its unfinished work for a success.
//!
//! The witness is a fork of the watchdog with all signals blocked, so any that it gets stay
//! pending. The two are connected by a socket:
//!
//! 1. Before exec, the child sends its pid, and waits until the witness has joined its group. So
//!    none of the user's code can get a signal that the witness misses.
//! 2. When the socket is shut down, the witness exits. Its exit code is the pending signal, or 0.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use nix::errno::Errno;
use nix::libc::{SIGHUP, SIGINT, SIGQUIT};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, getpid, setpgid};

use crate::sys::process;

/// The signals by which a terminal ends a job: for ^C, for `^\` and for a hangup.
const TERMINAL_SIGNALS: [i32; 3] = [SIGINT, SIGQUIT, SIGHUP];

/// The watchdog's handle to the witness. Dropping it ends the process.
#[derive(Debug)]
pub(super) struct Witness {
    /// `None` once the process has been reaped, because its pid may then be reused.
    pid: Option<Pid>,
    socket: UnixStream,
}

/// Lets the child bring the witness into its process group.
#[derive(Debug)]
pub(super) struct Invitation(UnixStream);

impl Witness {
    /// Forks the witness. The calling process must be single-threaded.
    pub(super) fn start() -> io::Result<(Self, Invitation)> {
        let (socket, its_socket) = UnixStream::pair()?;
        let invitation = Invitation(socket.try_clone()?);
        match process::fork()? {
            ForkResult::Parent { child } => Ok((Self { pid: Some(child), socket }, invitation)),
            ForkResult::Child => {
                // With a copy of the watchdog's end, we would never see it close.
                drop((socket, invitation));
                process::exit_immediately(watch(its_socket).unwrap_or(0))
            }
        }
    }

    pub(super) fn pid(&self) -> Option<Pid> {
        self.pid
    }

    /// Called when the watchdog has reaped the witness, after SIGKILL to the child's group.
    pub(super) fn on_reaped(&mut self) {
        self.pid = None;
    }

    /// Ends and reaps the witness, and returns the terminal signal that it got, if any.
    pub(super) fn dismiss(&mut self) -> Option<i32> {
        let pid = self.pid.take()?;
        let _ = self.socket.shutdown(Shutdown::Both);
        loop {
            // SIGSTOP can't be blocked, and an outer `leaselock run` sends it to pause its tree.
            let _ = kill(pid, Signal::SIGCONT);
            match waitpid(pid, Some(WaitPidFlag::WUNTRACED)) {
                Ok(WaitStatus::Stopped(..)) | Err(Errno::EINTR) => {}
                Ok(WaitStatus::Exited(_, signal)) if signal != 0 => return Some(signal),
                _ => return None,
            }
        }
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        self.dismiss();
    }
}

impl Invitation {
    /// Returns once the witness is in `group`.
    pub(super) fn join(&self, group: Pid) -> io::Result<()> {
        let mut socket = &self.0;
        socket.write_all(&group.as_raw().to_ne_bytes())?;
        socket.read_exact(&mut [0])
    }
}

/// The witness's main function. Returns its exit code.
fn watch(mut socket: UnixStream) -> io::Result<i32> {
    SigSet::all().thread_set_mask()?;
    // Under the watchdog's name, an outer `leaselock run` would take us for a nested watchdog.
    process::rename(c"lease-witness");
    // We share the watchdog's pipe to the supervisor. If we were stopped when the watchdog died, we
    // would keep that pipe open, and hide the death.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;

    let mut group = [0; size_of::<i32>()];
    socket.read_exact(&mut group)?;
    setpgid(getpid(), Pid::from_raw(i32::from_ne_bytes(group)))?;
    socket.write_all(&[0])?;

    socket.read_to_end(&mut Vec::new())?;
    // A blocked signal can be pending even if it's ignored, as SIGHUP is under `nohup`. The child
    // has inherited that setting, so such a signal didn't interrupt it.
    let has_arrived = |signal: &i32| process::is_pending(*signal) && !process::is_ignored(*signal);
    Ok(TERMINAL_SIGNALS.into_iter().find(has_arrived).unwrap_or(0))
}
