//! The controlling terminal. CMD's process group gets it, like a job of a shell.

use std::fs::File;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;

use nix::sys::signal::{Signal, killpg, raise};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};

use crate::output::stderr;
use crate::sys::process;

/// The device is `None` under cron, CI and services.
#[derive(Debug)]
pub(crate) struct Terminal {
    device: Option<File>,
}

impl Terminal {
    pub(crate) fn find() -> Self {
        Self { device: File::options().read(true).write(true).open("/dev/tty").ok() }
    }

    /// Whether CMD should get the terminal at its start: stdin is the terminal, and stdout does not go to
    /// another program of the same job. In `leaselock run … | less`, `less` reads the keyboard. If CMD reads
    /// it too, the system stops CMD, and CMD gets the terminal then.
    pub(crate) fn is_for_cmd(&self) -> bool {
        std::io::stdin().is_terminal() && self.is_ours() && !output_is_piped()
    }

    /// Whether this process's group is in the foreground.
    pub(crate) fn is_ours(&self) -> bool {
        self.belongs_to(getpgrp())
    }

    fn belongs_to(&self, group: Pid) -> bool {
        self.device.as_ref().is_some_and(|device| tcgetpgrp(device.as_fd()) == Ok(group))
    }

    pub(crate) fn exists(&self) -> bool {
        self.device.is_some()
    }

    /// Brings `group` to the foreground.
    pub(crate) fn give(&self, group: Pid) {
        if let Some(device) = &self.device {
            // An error means that the group or the terminal is gone.
            let _ = stderr::without_stopping(|| tcsetpgrp(device.as_fd(), group));
        }
    }

    /// Takes the terminal from `group`. Returns whether the group had it.
    pub(crate) fn take_back(&self, group: Pid) -> bool {
        let had = self.belongs_to(group);
        if had {
            self.give(getpgrp());
        }
        had
    }
}

/// The processes that got the INT of a typed ^C.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CtrlC {
    ToCmd,
    /// This process and its whole job.
    ToJob,
}

impl CtrlC {
    /// `died_by` is the signal that CMD died of; `interrupted` tells whether this process got an INT.
    pub(crate) fn that_killed_cmd(
        died_by: Option<i32>,
        had_terminal: bool,
        interrupted: bool,
    ) -> Option<Self> {
        match (died_by? == Signal::SIGINT as i32, had_terminal) {
            (false, _) => None,
            (true, true) => Some(Self::ToCmd),
            (true, false) => (interrupted && Terminal::find().is_ours()).then_some(Self::ToJob),
        }
    }
}

/// Sends a signal that the terminal sent only to CMD's group, or did not send because its keys are off.
pub(crate) fn signal_own_group(signal: Signal) {
    // A process's own group always exists.
    let _ = killpg(getpgrp(), signal);
}

/// Dies of INT, like a program without a handler. A shell ends its loop or script only if the command died
/// of the signal. `$?` is 130 in both cases.
pub(crate) fn die_of(ctrl_c: CtrlC) {
    stderr::flush();
    process::reset(Signal::SIGINT);
    match ctrl_c {
        // Without `leaselock`, the terminal would have signalled the whole job, and ended a script too.
        CtrlC::ToCmd => signal_own_group(Signal::SIGINT),
        // `raise` fails only for signals that do not exist.
        CtrlC::ToJob => drop(raise(Signal::SIGINT)),
    }
}

fn output_is_piped() -> bool {
    let stdout = std::io::stdout().as_fd().try_clone_to_owned().map(File::from);
    stdout
        .and_then(|file| file.metadata())
        .is_ok_and(|data| data.file_type().is_fifo() || data.file_type().is_socket())
}
