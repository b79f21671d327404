//! The controlling terminal, and what ^C means for a command that wraps another.
//!
//! One process group at a time *has* the terminal, that is, is in its foreground. That group gets
//! the signals of ^C and ^Z, and any other is stopped if it reads from the terminal. The child has
//! a group of its own, so we must give it the terminal, as a shell does for a job.

use std::fs::File;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;

use nix::sys::signal::{Signal, killpg, raise};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};

use crate::output::stderr;
use crate::sys::process;

#[derive(Debug)]
pub(crate) struct Terminal {
    /// `None` under cron, in CI and in services. All methods then do nothing, or return false.
    device: Option<File>,
}

impl Terminal {
    /// Opens the controlling terminal, which need not be any of the standard streams. The open
    /// fails if there is none, as under cron, which is no error.
    pub(crate) fn find() -> Self {
        Self { device: File::options().read(true).write(true).open("/dev/tty").ok() }
    }

    pub(crate) fn exists(&self) -> bool {
        self.device.is_some()
    }

    /// Whether our own process group has the terminal. It has not if the job is in the background,
    /// if we have given the terminal to the child, or if there is none.
    pub(crate) fn is_ours(&self) -> bool {
        self.belongs_to(getpgrp())
    }

    /// Whether the child should have the terminal from its start.
    ///
    /// It should not if we are in the background, because it would take the terminal from the
    /// shell. Nor should it if stdin or stdout suggest a pipeline, whose other programs share our
    /// group: in `leaselock run … | less`, it is `less` that reads the keyboard. If the child reads
    /// it after all, the kernel stops the child, and the supervisor gives it the terminal then.
    pub(crate) fn should_go_to_child(&self) -> bool {
        std::io::stdin().is_terminal() && self.is_ours() && !stdout_is_piped()
    }

    /// Brings `group` to the foreground. It does not check who has the terminal now, so the caller
    /// must, or it could take it from the shell. Without a terminal it does nothing.
    pub(crate) fn give(&self, group: Pid) {
        if let Some(device) = &self.device {
            // We may be in the background, where this call would stop us with TTOU. An error means
            // that the group or the terminal is gone.
            let _ = stderr::without_stopping(|| tcsetpgrp(device.as_fd(), group));
        }
    }

    /// Takes the terminal if `group` has it, and returns whether it had. If another group has it,
    /// such as the shell after `bg`, it is not ours to take.
    pub(crate) fn take_back(&self, group: Pid) -> bool {
        let had_terminal = self.belongs_to(group);
        if had_terminal {
            self.give(getpgrp());
        }
        had_terminal
    }

    /// Whether `group` is in the foreground. False if there is no terminal, or if it cannot be
    /// asked, as after a hang-up.
    fn belongs_to(&self, group: Pid) -> bool {
        self.device.as_ref().is_some_and(|device| tcgetpgrp(device.as_fd()) == Ok(group))
    }
}

/// Whether stdout leads to another program. Some shells build their pipelines from sockets. A
/// stdout that cannot be examined, such as a closed one, leads to no program.
fn stdout_is_piped() -> bool {
    let stdout = std::io::stdout().as_fd().try_clone_to_owned().map(File::from);
    let Ok(metadata) = stdout.and_then(|file| file.metadata()) else { return false };
    metadata.file_type().is_fifo() || metadata.file_type().is_socket()
}

/// Sends a signal to the job that the user's shell knows, as the terminal would have done if the
/// child's group had not been in the foreground. That includes this process: INT without a handler
/// kills us here, and TSTP normally stops us until `fg` or `bg`.
pub(crate) fn signal_own_group(signal: Signal) {
    // This cannot fail, since our own group always exists.
    let _ = killpg(getpgrp(), signal);
}

/// Which processes got the INT of a typed ^C.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CtrlC {
    /// Only the child's group, because it had the terminal.
    ToChild,
    /// Our own group, which includes a script that has called us.
    ToJob,
}

/// Dies of INT, like a program without a handler.
///
/// Exiting with 130 would give the same `$?`. But a shell ends its loop or script only if the
/// command has died of the signal, so the user could not get out of `while :; do leaselock run …`.
pub(crate) fn die_of(ctrl_c: CtrlC) {
    // We will not return to `main`, which would do this.
    stderr::flush();
    process::restore_default_action(Signal::SIGINT);

    match ctrl_c {
        // Without us in between, a calling script would have got the INT too, so we send it one.
        CtrlC::ToChild => signal_own_group(Signal::SIGINT),
        // The others have had theirs. `raise` fails only for signals that do not exist.
        CtrlC::ToJob => {
            let _ = raise(Signal::SIGINT);
        }
    }
}

#[cfg(test)]
impl Terminal {
    /// What [`find`](Self::find) returns under cron, wherever the tests run.
    pub(crate) fn absent() -> Self {
        Self { device: None }
    }
}
