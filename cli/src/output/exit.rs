//! Exit codes, and the error type that leads to them.
//!
//! `run` passes on the exit code of its child, so our own codes have to be ones that programs
//! rarely use. Most come from `sysexits.h`. Scripts depend on them, and `--help` lists them.

use leaselock::{Error, ErrorKind};
use serde::{Deserialize, Serialize};

use crate::output::format;
use crate::output::redact;

/// Busy, or the wait timed out; `-E` changes it. `EX_TEMPFAIL` of sysexits.h: try again later.
pub(crate) const BUSY: u8 = 75;
/// The lease was lost, and the child was stopped.
pub(crate) const LOST: u8 = 120;
/// The work ran to its end, but the lease was lost or broken by then, so another holder may have
/// worked at the same time.
pub(crate) const OVERRUN: u8 = 121;
/// The child of `--once` exited with 0, but its work may be unfinished. Or a command under an
/// outer `--once` would exit with 0 because its lock is busy.
pub(crate) const UNFINISHED: u8 = 122;
/// The key of `--once` has failed as often as `--max-attempts` allows, so the child was not run.
pub(crate) const GAVE_UP: u8 = 123;
/// `break`: the lock is not held, or not by this token. `forget`: there is nothing to forget.
pub(crate) const REFUSED: u8 = 1;
/// `status`: a job needs attention.
pub(crate) const LATE: u8 = 1;
/// The command line is wrong. `EX_USAGE`
pub(crate) const USAGE: u8 = 64;
/// The key of `--once` was used with another `--fingerprint`. `EX_DATAERR`
const OTHER_REQUEST: u8 = 65;
/// The store did not answer, or did not confirm a write. `EX_UNAVAILABLE`
pub(crate) const UNAVAILABLE: u8 = 69;
/// A bug, or a failure of the operating system. `EX_SOFTWARE`
pub(crate) const INTERNAL: u8 = 70;
/// Credentials are missing, or the store refuses them. `EX_NOPERM`
const DENIED: u8 = 77;
/// A setting, a file or the store itself needs an operator. `EX_CONFIG`
pub(crate) const CONFIGURATION: u8 = 78;
/// The child's program cannot be executed. Shells use the same code.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The child's program does not exist. Shells use the same code.
pub(crate) const NOT_FOUND: u8 = 127;

/// The exit code that a shell reports for a process that died of `signal`, such as 143 for TERM. We
/// use it for a child that was killed, and when a signal has ended our own wait. No real signal is
/// large enough for the fallback.
pub(crate) fn for_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// An error that ends the command: what went wrong, what to do about it, and the exit code.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CliError {
    pub(crate) code: u8,
    pub(crate) message: String,
    hint: Option<String>,
}

impl CliError {
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None }
    }

    /// Sets the line that tells the user what to do next, in place of any earlier one.
    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Adds `detail` to the message, in parentheses.
    pub(crate) fn detail(self, detail: &str) -> Self {
        Self { message: format!("{} ({detail})", self.message), ..self }
    }

    /// Prints the message and the hint to stderr, even with `--quiet`. Returns the exit code.
    pub(crate) fn print(&self) -> u8 {
        format::print_status(&self.message);
        if let Some(hint) = &self.hint {
            format::print_status(&format!("hint: {hint}"));
        }
        self.code
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        let (code, general_hint) = code_and_hint(error.kind());

        // The text includes the causes, and those of an HTTP client may quote URLs with credentials.
        let mut failure = Self::new(code, redact::redact(&error.without_hint()));

        // The library's message cannot name our option.
        if error.kind() == ErrorKind::FingerprintMismatch {
            failure = failure.detail("--fingerprint differs");
        }

        // The library's own hint is more specific.
        match error.hint().or(general_hint) {
            // But this one cannot name our command and option.
            Some(_) if error.kind() == ErrorKind::GaveUp => {
                failure.hint("to try again, run `leaselock forget KEY` or raise --max-attempts")
            }
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    }
}

/// The exit code for a kind of error, and a hint for errors that bring none of their own.
fn code_and_hint(kind: ErrorKind) -> (u8, Option<&'static str>) {
    match kind {
        ErrorKind::InvalidName => (USAGE, Some("a name looks like etl/nightly")),
        // A duration is out of range, or two options contradict each other. The message says which.
        ErrorKind::InvalidOptions => (USAGE, None),
        ErrorKind::InvalidUrl => {
            (USAGE, Some("`leaselock config` shows the store, its options and their sources"))
        }
        // `break` or `forget` has found another token than expected, or nothing to act on.
        ErrorKind::TokenMismatch | ErrorKind::NotHeld => {
            (REFUSED, Some("`leaselock show LOCK` shows the current holder"))
        }
        // The name is in use by another primitive, or with another `--limit`. The way out depends
        // on the primitive, so the library names it.
        ErrorKind::WrongKind | ErrorKind::LimitMismatch => (USAGE, None),
        // The key of `--once` has succeeded for another request, so that success is not ours.
        ErrorKind::FingerprintMismatch => (OTHER_REQUEST, None),
        ErrorKind::GaveUp => (GAVE_UP, None),
        // `each` runs under a command that holds one of its items.
        ErrorKind::Deadlock => (USAGE, None),
        // Commands that wait for a lock handle this themselves, because `-E` changes the code.
        ErrorKind::Busy => (BUSY, None),
        ErrorKind::Lost => (LOST, None),
        // The store did not respond, or only with errors, until the library gave up retrying.
        ErrorKind::Unavailable => (
            UNAVAILABLE,
            Some("try again later; if the store is slow, a longer --ttl allows slower requests"),
        ),
        // A write got no clear response, and may or may not have been applied.
        ErrorKind::Unconfirmed => (UNAVAILABLE, Some("repeat the command to find out")),
        ErrorKind::MissingCredentials => (
            DENIED,
            Some("set the provider's environment variables, or pass --store-option KEY=VALUE"),
        ),
        ErrorKind::PermissionDenied => {
            (DENIED, Some("allow reading, writing and listing under the prefix"))
        }
        // The bucket or container does not exist, or the directory is missing or unusable.
        ErrorKind::StoreNotFound => (CONFIGURATION, Some("create it, or correct --store")),
        // The store has failed the check of its conditional writes.
        ErrorKind::UnfitStore => (
            CONFIGURATION,
            Some("do not keep locks there: --no-check only hides that two holders are possible"),
        ),
        // The record is corrupt, too large or from a newer version. It counts as held, so waiting
        // would not help. Whether a break is safe depends on the cause, so the library gives the hint.
        ErrorKind::UnreadableRecord => (CONFIGURATION, None),
        // A symbolic link leads out of the directory of a `file://` store.
        ErrorKind::OutsideRoot => {
            (CONFIGURATION, Some("remove the link, or name the real directory in --store"))
        }
        // Kinds that a command should never meet, such as `Fenced`, or that the library adds later.
        // The user can do nothing about any of them.
        _ => (INTERNAL, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_has_every_code() {
        let help = include_str!("../args/help/exit_codes.txt");
        for code in [
            BUSY,
            LOST,
            OVERRUN,
            GAVE_UP,
            USAGE,
            OTHER_REQUEST,
            UNAVAILABLE,
            INTERNAL,
            DENIED,
            CONFIGURATION,
        ] {
            assert!(help.contains(&format!("\n  {code} ")), "{code} is missing");
        }
        assert_eq!(for_signal(15), 143);
    }
}
