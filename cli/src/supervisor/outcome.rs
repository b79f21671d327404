//! How one run of the child ended. The supervisor returns this, and `run` turns it into a release,
//! an entry in the lock's history and an exit code.

use std::fmt;
use std::time::Duration;

use leaselock::HolderId;
use nix::libc::{SIGHUP, SIGINT, SIGQUIT};

use crate::acquire::work_end::WorkEnd;
use crate::output::{exit, format};
use crate::sys::process::ChildStatus;
use crate::sys::signals;

#[derive(Debug)]
pub(crate) enum Outcome {
    /// The child has ended, and the lock can be released.
    ChildEnded(ChildEnd),
    /// The watchdog died while the child ran, and the lock must not be released in the usual way.
    WatchdogDied {
        /// What may be removed from the store. It is empty if the lease has to expire instead, for
        /// example because a process may have survived.
        holders_to_free: Vec<HolderId>,
        /// As in [`ChildEnd`].
        has_said_done: bool,
    },
}

#[derive(Debug)]
pub(crate) struct ChildEnd {
    pub(crate) status: ChildStatus,
    /// Whether we stopped the child because the lease was lost or about to end. Its work then
    /// counts as unfinished, even if it answered TERM by exiting with 0.
    ///
    /// A request to end, such as INT, TERM or QUIT, sets this too if it comes during a pause for a
    /// late renewal, because the watchdog then gives up waiting for that renewal.
    pub(crate) was_stopped_for_lease: bool,
    /// The last signal from outside that we have passed on as a request to stop.
    pub(crate) stop_signal: Option<i32>,
    /// Whether the child has left processes in its session, which the watchdog has usually stopped.
    pub(crate) left_work_behind: bool,
    /// Whether the child of `--once` has created its `LEASELOCK_DONE_FILE`. Its work is then
    /// complete, however it has ended afterwards.
    pub(crate) has_said_done: bool,
    /// Set if the user has been told that the lease ends. The child need not have been stopped for
    /// it: it may have finished first, or run with `--on-lost warn`.
    pub(crate) lease_end_cause: Option<LeaseEndCause>,
    /// Whether the child was in the foreground, so that a ^C went to it and not to us.
    pub(crate) had_terminal: bool,
}

impl ChildEnd {
    /// Whether the child, or work that it left in the background, was asked to stop: by a signal
    /// that we passed on, or by us for any reason. Many programs answer that with exit code 0, so
    /// that code then does not prove that the work was done.
    fn was_asked_to_stop(&self) -> bool {
        self.was_stopped_for_lease || self.stop_signal.is_some() || self.left_work_behind
    }

    /// What the lock's history should say about the work.
    pub(crate) fn work_end(&self) -> WorkEnd {
        if self.has_said_done {
            return WorkEnd::Succeeded;
        }

        let status = match self.fatal_signal() {
            Some(signal) => format!("killed by {}", signals::name(signal)),
            None => format!("exit {}", self.exit_code()),
        };

        if !self.was_asked_to_stop() {
            return match self.fatal_signal() {
                // The terminal sends these to the child alone, so we only see their effect.
                Some(SIGINT | SIGQUIT | SIGHUP) if self.had_terminal => {
                    WorkEnd::Interrupted(status)
                }
                _ if self.exit_code() == 0 => WorkEnd::Succeeded,
                _ => WorkEnd::Failed(status),
            };
        }

        let cause = if self.was_stopped_for_lease {
            match &self.lease_end_cause {
                Some(LeaseEndCause::MaxHold(max_hold)) => {
                    format!("stopped by --max-hold {}", format::exact_duration(*max_hold))
                }
                _ => "stopped at the end of its lease".to_owned(),
            }
        } else if let Some(signal) = self.stop_signal {
            format!("stopped by {}", signals::name(signal))
        } else if self.exit_code() != 0 {
            // Only its leftovers were stopped. The child's own failure came first.
            return WorkEnd::Failed(status);
        } else {
            "it left processes running".to_owned()
        };
        WorkEnd::Interrupted(format!("{cause}, {status}"))
    }

    /// As [`work_end`](Self::work_end), for an item of `each`. Other workers take up an item that was
    /// interrupted. So one that has outlasted `--max-hold` or has left processes running counts as
    /// failed, or every worker would try it in turn.
    pub(crate) fn item_end(&self) -> WorkEnd {
        let is_own_fault = if self.was_stopped_for_lease {
            matches!(self.lease_end_cause, Some(LeaseEndCause::MaxHold(_)))
        } else {
            self.stop_signal.is_none() && self.left_work_behind
        };
        match self.work_end() {
            WorkEnd::Interrupted(reason) if is_own_fault => WorkEnd::Failed(reason),
            end => end,
        }
    }

    /// The child's exit code, as a shell would report it. After a signal, that is 128 plus its
    /// number.
    pub(crate) fn exit_code(&self) -> u8 {
        match self.status {
            // An exit code has eight bits, so the conversion cannot fail.
            ChildStatus::Exited(code) => u8::try_from(code & 0xff).unwrap_or(u8::MAX),
            // `Stopped` does not occur, because the watchdog does not take a stop for an end.
            ChildStatus::Killed(signal) | ChildStatus::Stopped(signal) => exit::for_signal(signal),
        }
    }

    /// The signal that the child died of, or `None` if it exited, even from a signal's handler. As
    /// in `exit_code`, `Stopped` does not occur.
    pub(crate) fn fatal_signal(&self) -> Option<i32> {
        match self.status {
            ChildStatus::Exited(_) => None,
            ChildStatus::Killed(signal) | ChildStatus::Stopped(signal) => Some(signal),
        }
    }
}

/// Why a lease ends while the child runs. It is displayed in words for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LeaseEndCause {
    /// The time of `--max-hold` is over.
    MaxHold(Duration),
    /// The lease was lost or could not be renewed.
    Other(String),
}

impl fmt::Display for LeaseEndCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MaxHold(max_hold) => {
                write!(f, "--max-hold {} expired", format::exact_duration(*max_hold))
            }
            Self::Other(text) => f.write_str(text),
        }
    }
}
