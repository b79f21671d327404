//! The controlling terminal, and ^C handling for a command that wraps another.
//!
//! Only the foreground process group *has* the terminal. It gets the signals for ^C and ^Z, and any
//! other group is stopped if it reads from the terminal. The child has its own process group, so we
//! must give it the terminal, as a shell does for a job.

use std::fs::File;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};

use nix::sys::signal::{Signal, killpg, raise};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};

use crate::output::{descriptor, stderr};
use crate::sys::process;

/// The process group that this process last moved to the foreground.
static LAST_GIVEN: AtomicI32 = AtomicI32::new(0);
/// The [`SLOT`] that did so.
static LAST_SLOT: AtomicUsize = AtomicUsize::new(0);

// The number of the slot of `each` whose child the current task supervises.
tokio::task_local!(pub(crate) static SLOT: usize);

#[derive(Debug)]
pub(crate) struct Terminal {
    /// `None` under cron, in CI and in services. All methods then do nothing, or return false.
    device: Option<File>,
}

impl Terminal {
    /// Opens the controlling terminal, which may differ from all the standard streams. Having none,
    /// as under cron, isn't an error.
    pub(crate) fn find() -> Self {
        Self { device: File::options().read(true).write(true).open("/dev/tty").ok() }
    }

    pub(crate) fn exists(&self) -> bool {
        self.device.is_some()
    }

    /// Returns whether the terminal has gone away since we opened it, for example because its
    /// window was closed.
    pub(crate) fn has_hung_up(&self) -> bool {
        self.device.as_ref().is_some_and(|device| tcgetpgrp(device.as_fd()).is_err())
    }

    /// Returns whether our own process group has the terminal. False if the job is in the
    /// background, if we've given the terminal to the child, or if there is no terminal.
    pub(crate) fn is_ours(&self) -> bool {
        self.belongs_to(getpgrp())
    }

    /// Returns whether the terminal is with a child that we gave it to. `each` has several.
    pub(crate) fn is_lent(&self) -> bool {
        !self.is_ours() && self.belongs_to(Pid::from_raw(LAST_GIVEN.load(Ordering::Relaxed)))
    }

    /// Returns whether the terminal is with the child of this `slot` of `each`.
    pub(crate) fn is_lent_to(&self, slot: usize) -> bool {
        self.is_lent() && LAST_SLOT.load(Ordering::Relaxed) == slot
    }

    /// Returns whether the child should start in the foreground. It shouldn't if:
    ///
    /// - We're in the background. The child would take the terminal from the shell.
    /// - stdin or stdout suggests a pipeline, whose other programs share our process group. In
    ///   `leaselock run … | less`, it is `less` that reads the keyboard.
    ///
    /// If a child in a pipeline does read from the terminal, the kernel stops it, and the
    /// supervisor hands over the terminal then.
    pub(crate) fn should_go_to_child(&self) -> bool {
        std::io::stdin().is_terminal() && self.is_ours() && !stdout_is_piped()
    }

    /// Moves `group` to the foreground. Does nothing if there is no terminal.
    ///
    /// The caller must first check who has the terminal, or this could take it from the shell.
    pub(crate) fn give(&self, group: Pid) {
        if let Some(device) = &self.device {
            LAST_SLOT.store(SLOT.try_get().unwrap_or_default(), Ordering::Relaxed);
            // If we're in the background, this call would normally stop us with SIGTTOU. An error
            // means that the group or the terminal is gone.
            let _ = descriptor::with_sigttou_blocked(|| tcsetpgrp(device.as_fd(), group));
            LAST_GIVEN.store(group.as_raw(), Ordering::Relaxed);
        }
    }

    /// Takes the terminal if `group` has it, and returns whether it did. We must not take it from
    /// any other group, such as the shell's after `bg`.
    pub(crate) fn take_back(&self, group: Pid) -> bool {
        let had_terminal = self.belongs_to(group);
        if had_terminal {
            self.give(getpgrp());
        }
        had_terminal
    }

    /// Returns whether `group` is in the foreground. False if there is no terminal or it can't be
    /// queried, as after a hang-up.
    fn belongs_to(&self, group: Pid) -> bool {
        self.device.as_ref().is_some_and(|device| tcgetpgrp(device.as_fd()) == Ok(group))
    }
}

/// Returns whether stdout is piped to another program. Sockets count, because some shells use them
/// for pipelines. False if stdout can't be examined, for example because it is closed.
fn stdout_is_piped() -> bool {
    let stdout = std::io::stdout().as_fd().try_clone_to_owned().map(File::from);
    let Ok(metadata) = stdout.and_then(|file| file.metadata()) else { return false };
    metadata.file_type().is_fifo() || metadata.file_type().is_socket()
}

/// Sends `signal` to our process group, which is the job as the user's shell sees it. The terminal
/// would have done this if the child's group hadn't been in the foreground.
///
/// We get the signal too: an unhandled SIGINT kills us here, and SIGTSTP normally stops us until
/// `fg` or `bg`.
pub(crate) fn signal_own_group(signal: Signal) {
    // This cannot fail, since our own group always exists.
    let _ = killpg(getpgrp(), signal);
}

/// Which process group got the SIGINT from a typed ^C.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CtrlC {
    /// Only the child's group, because it had the terminal.
    ToChild,
    /// Our own group, which includes any script that called us.
    ToJob,
}

/// Kills this process with SIGINT, as if it had no handler.
///
/// Exiting with 130 would give the same `$?`. But a shell breaks out of a loop or script only if
/// the command died of the signal, so the user couldn't interrupt `while :; do leaselock run …`.
pub(crate) fn die_of(ctrl_c: CtrlC) {
    // `main` normally flushes, but we won't return there.
    stderr::flush();
    process::restore_default_action(Signal::SIGINT);

    match ctrl_c {
        // If it had run the child directly, a calling script would have got the SIGINT too, so send
        // it one.
        CtrlC::ToChild => signal_own_group(Signal::SIGINT),
        // The rest of our group already got the signal. `raise` fails only for invalid signals.
        CtrlC::ToJob => {
            let _ = raise(Signal::SIGINT);
        }
    }
}

#[cfg(test)]
impl Terminal {
    /// Returns what [`find`](Self::find) would under cron, even if the tests run in a terminal.
    pub(crate) fn absent() -> Self {
        Self { device: None }
    }
}
