//! The supervisor's handle to the watchdog: a child process, with a pipe in each direction.
//!
//! This file runs in the supervisor.

use std::cell::RefCell;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Write};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;

use crate::clock;
use crate::sys::capture::Capture;
use crate::sys::process;
use crate::watchdog::protocol::{self, FromWatchdog, Receiver, ToWatchdog};

/// How long to wait before trying a full pipe again.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Dropping the handle closes the pipes, which the watchdog treats as a supervisor crash. Call
/// [`kill_and_reap`](Self::kill_and_reap) before a normal exit.
#[derive(Debug)]
pub(crate) struct WatchdogHandle {
    pid: Pid,
    /// Non-blocking. Otherwise one frozen watchdog would keep the deadlines of all jobs of `each`
    /// from moving.
    to_watchdog: PipeWriter,
    /// What didn't fit into the pipe yet.
    unsent: RefCell<Vec<u8>>,
    from_watchdog: PipeReader,
    capture: Option<Capture>,
}

/// Receives the events about one child.
pub(crate) struct Events<'a> {
    watchdog: &'a WatchdogHandle,
    receiver: Receiver<FromWatchdog>,
}

impl WatchdogHandle {
    pub(super) fn new(
        pid: Pid,
        to_watchdog: PipeWriter,
        from_watchdog: PipeReader,
        capture: Option<Capture>,
    ) -> Self {
        Self { pid, to_watchdog, unsent: RefCell::default(), from_watchdog, capture }
    }

    pub(crate) fn pid(&self) -> Pid {
        self.pid
    }

    /// Returns the captured stderr of the watchdog's children, if `--keep-stderr` is on.
    pub(crate) fn capture(&self) -> Option<&Capture> {
        self.capture.as_ref()
    }

    /// Sends a message to the watchdog, without blocking or an acknowledgement. If the pipe is
    /// full, the rest goes out with the next message, or while we wait for an [event](Events::next).
    ///
    /// Does nothing if the watchdog is dead. The receiver from [`events`](Self::events) reports
    /// that.
    pub(crate) fn send(&self, message: &ToWatchdog) {
        self.unsent.borrow_mut().extend(protocol::line_of(message));
        self.try_flush();
    }

    /// Writes as much as the pipe takes. Returns whether nothing is left.
    fn try_flush(&self) -> bool {
        let mut unsent = self.unsent.borrow_mut();
        while !unsent.is_empty() {
            match (&self.to_watchdog).write(&unsent) {
                Ok(written) => drop(unsent.drain(..written)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
                // The watchdog is dead.
                Err(_) => unsent.clear(),
            }
        }
        true
    }

    /// Opens a receiver for events about the next child. Use only one receiver at a time, because
    /// they share one pipe and buffer what they read.
    pub(crate) fn events(&self) -> io::Result<Events<'_>> {
        Ok(Events { watchdog: self, receiver: Receiver::new(&self.from_watchdog)? })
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

impl Events<'_> {
    /// Returns the next event, or `None` if the watchdog has died.
    ///
    /// # Cancel safety
    /// No event is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Option<FromWatchdog> {
        while !self.watchdog.try_flush() {
            if let Some(event) = clock::timeout(RETRY_INTERVAL, self.receiver.next()).await {
                return event;
            }
        }
        self.receiver.next().await
    }
}
