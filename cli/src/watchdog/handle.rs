//! The watchdog as the supervisor sees it: a child process, with a pipe in each direction.
//!
//! This file runs in the supervisor.

use std::io::{self, PipeReader, PipeWriter};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;

use crate::sys::capture::Capture;
use crate::sys::process;
use crate::watchdog::protocol::{self, FromWatchdog, Receiver, ToWatchdog};

/// Dropping it closes the pipes, which the watchdog takes for a crash of the supervisor. A normal
/// exit therefore calls [`kill_and_reap`](Self::kill_and_reap) first.
#[derive(Debug)]
pub(crate) struct WatchdogHandle {
    pid: Pid,
    to_watchdog: PipeWriter,
    from_watchdog: PipeReader,
    capture: Option<Capture>,
}

impl WatchdogHandle {
    pub(super) fn new(
        pid: Pid,
        to_watchdog: PipeWriter,
        from_watchdog: PipeReader,
        capture: Option<Capture>,
    ) -> Self {
        Self { pid, to_watchdog, from_watchdog, capture }
    }

    pub(crate) fn pid(&self) -> Pid {
        self.pid
    }

    /// The stderr of its children, with `--keep-stderr`.
    pub(crate) fn capture(&self) -> Option<&Capture> {
        self.capture.as_ref()
    }

    /// Writes a message to the watchdog, which does not acknowledge it. This blocks while the pipe
    /// is full. It does nothing if the watchdog is dead, which the receiver of
    /// [`events`](Self::events) shows.
    pub(crate) fn send(&self, message: &ToWatchdog) {
        protocol::send(&self.to_watchdog, message);
    }

    /// Opens a receiver for the events of the next child. Receivers share one pipe and buffer what
    /// they read, so use only one at a time.
    pub(crate) fn events(&self) -> io::Result<Receiver<FromWatchdog>> {
        Receiver::new(&self.from_watchdog)
    }

    /// Whether the watchdog has not ended, by asking the kernel. A stopped one counts as alive. It
    /// neither blocks nor reaps.
    pub(crate) fn is_alive(&self) -> bool {
        process::is_child_alive(self.pid)
    }

    /// Ends the watchdog with KILL, so that it frees no lock, and blocks until it is gone. On
    /// Linux, any children that it had then belong to this process. The supervisor calls this
    /// before it exits, and also to reap a watchdog that has died by itself.
    pub(crate) fn kill_and_reap(&self) {
        // A watchdog that died earlier may have been reaped, and its pid given to another process.
        if self.is_alive() {
            // It blocks every other signal that could end it.
            let _ = kill(self.pid, Signal::SIGKILL);
        }
        // A signal may interrupt the wait before the watchdog has ended. Any other error means that
        // it has been reaped already.
        while waitpid(self.pid, None) == Err(Errno::EINTR) {}
    }
}
