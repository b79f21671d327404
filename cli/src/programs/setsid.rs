//! Refuses `setsid` without `--wait` as the user's program.
//!
//! The child leads its own process group, and a group leader can't start a session. So `setsid`
//! forks, and exits with 0 at once. The real job then looks like a daemon that a successful command
//! left behind: we would release the lock, and report a success.

use std::ffi::OsString;

use crate::output::exit::{self, CliError};
use crate::programs::{Call, Program, calls, with_words};

/// Fails if `command` is a call of `setsid` that wouldn't wait for its program.
pub(crate) fn check_waits(command: &[OsString]) -> Result<(), CliError> {
    // Only a direct call leads the group. Any other `setsid` has no need to fork.
    let detaches = |call: Call<'_>| {
        call.program == Program::Setsid && call.is_direct && !has_wait_option(call.arguments)
    };
    if !with_words(command, |words| calls(words).any(detaches)) {
        return Ok(());
    }

    let message = "`setsid` would exit with 0 at once, and its program would run without the lock";
    Err(CliError::new(exit::USAGE, message).hint("write `setsid --wait`, or leave out `setsid`"))
}

/// Reads `arguments` as `setsid` does. None of its options takes a value, and they end at `--` or
/// at the program, whose own `-w` doesn't count.
fn has_wait_option(arguments: &[&str]) -> bool {
    let mut options =
        arguments.iter().take_while(|word| word.starts_with('-') && !["-", "--"].contains(word));
    options.any(|option| match option.strip_prefix("--") {
        // A long option may be abbreviated, and no other starts with `w`.
        Some(name) => "wait".starts_with(name),
        None => option.contains('w'),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(line: &str) -> bool {
        check_waits(&line.split(' ').map(OsString::from).collect::<Vec<_>>()).is_ok()
    }

    #[test]
    fn every_spelling_of_wait_is_accepted() {
        for options in ["--wait", "--wai", "--w", "-w", "-fw", "-wc", "--fork -w", "-w --"] {
            assert!(is_accepted(&format!("setsid {options} job")), "{options}");
        }
    }

    #[test]
    fn setsid_that_does_not_wait_is_refused() {
        for line in [
            "setsid",
            "setsid job",
            "/usr/bin/setsid job",
            "./setsid -fc job",
            "setsid --fork job",
            "setsid job --wait",
            "setsid -- -w",
            "setsid - -w",
            "setsid --waiting job",
            "nohup setsid job",
            "nice -n 10 /usr/bin/env -i A=1 setsid job",
        ] {
            assert!(!is_accepted(line), "{line}");
        }
    }

    #[test]
    fn other_programs_are_accepted() {
        for line in [
            "man setsid",
            "setsid/job",
            "my-setsid job",
            "nice man setsid",
            "timeout 5 setsid job",
            "env",
            "env A=/bin/setsid job",
        ] {
            assert!(is_accepted(line), "{line}");
        }
    }
}
