//! The supervisor's handle to the watchdog: a child process, with a pipe in each direction.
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

/// Dropping the handle closes the pipes, which the watchdog treats as a supervisor crash. Call
/// [`kill_and_reap`](Self::kill_and_reap) before a normal exit.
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

    /// Returns the captured stderr of the watchdog's children, if `--keep-stderr` is on.
    pub(crate) fn capture(&self) -> Option<&Capture> {
        self.capture.as_ref()
    }

    /// Sends a message to the watchdog, blocking while the pipe is full. Messages aren't
    /// acknowledged.
    ///
    /// Does nothing if the watchdog is dead. The receiver from [`events`](Self::events) reports
    /// that.
    pub(crate) fn send(&self, message: &ToWatchdog) {
        protocol::send(&self.to_watchdog, message);
    }

    /// Opens a receiver for events about the next child. Use only one receiver at a time, because
    /// they share one pipe and buffer what they read.
    pub(crate) fn events(&self) -> io::Result<Receiver<FromWatchdog>> {
        Receiver::new(&self.from_watchdog)
    }

    /// Asks the kernel whether the watchdog is still alive, without blocking or reaping. A stopped
    /// watchdog counts as alive.
    pub(crate) fn is_alive(&self) -> bool {
        process::is_child_alive(self.pid)
    }

    /// Kills the watchdog with SIGKILL, so that it doesn't free any lock, and blocks until it's
    /// gone. On Linux, its children are reparented to this process.
    ///
    /// The supervisor calls this before exiting, and also to reap a watchdog that has already died.
    pub(crate) fn kill_and_reap(&self) {
        // If the watchdog died earlier, it may have been reaped and its pid reused.
        if self.is_alive() {
            // The watchdog blocks every other signal that could terminate it.
            let _ = kill(self.pid, Signal::SIGKILL);
        }
        // Retry if a signal interrupts the wait. Any other error means that the watchdog has
        // already been reaped.
        while waitpid(self.pid, None) == Err(Errno::EINTR) {}
    }
}
