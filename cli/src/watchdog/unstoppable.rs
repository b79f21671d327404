//! Detects processes in the child's tree whose work our signals can't stop.
//!
//! There are two kinds:
//!
//! - Another user's processes, such as those under `sudo`, which we aren't permitted to signal.
//! - Clients of a *service*, such as `docker run` or `srun`. They only ask a daemon to do the work,
//!   so it continues when the client is paused or killed.
//!
//! Such work may outlive the lease, so we warn the user while the lease is still healthy.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::clock::Timestamp;
use crate::output::format;
use crate::programs::{Program, ScriptRunner};
use crate::sys::procfs::ProcessInfo;
use crate::watchdog::process_tree::ProcessTree;

/// The delay before the first check. The interval then doubles each time, because a check reads the
/// state of every process in the tree, and a long job shouldn't pay that cost often.
const FIRST_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum interval, so that we still notice a process that starts late in a long job.
const MAX_INTERVAL: Duration = Duration::from_secs(30);

/// Periodically checks the tree for unstoppable processes.
#[derive(Debug)]
pub(super) struct UnstoppableProcesses {
    next_check: Timestamp,
    interval: Duration,
    /// The warnings already issued, so that each check doesn't repeat them.
    reported: BTreeSet<String>,
}

impl UnstoppableProcesses {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            next_check: now.plus(FIRST_INTERVAL),
            interval: FIRST_INTERVAL,
            reported: BTreeSet::new(),
        }
    }

    /// Returns a warning if the child's own command is a service client. This catches clients such
    /// as `sbatch`, which only submit a job and exit before the first check of the tree.
    pub(super) fn check_command(&mut self, command: &[OsString]) -> Option<String> {
        let (program, arguments) = command.split_first()?;
        let name = Path::new(program).file_name()?.to_str()?;
        let has_any = |words: &[&str]| words.iter().any(|word| arguments.contains(&word.into()));
        if !is_client(name, has_any) {
            return None;
        }

        let warning = warning_about_client(name);
        self.reported.insert(warning.clone());
        Some(warning)
    }

    /// Checks the tree if a check is due, and returns any new warnings.
    pub(super) fn poll_warnings(&mut self, tree: &ProcessTree, now: Timestamp) -> Vec<String> {
        if !self.next_check.reached(now) {
            return Vec::new();
        }
        self.interval = (self.interval * 2).min(MAX_INTERVAL);
        self.next_check = now.plus(self.interval);

        let mut new_warnings = Vec::new();
        for warning in tree.all().iter().filter_map(warning_about) {
            let is_new = self.reported.insert(warning.clone());
            if is_new {
                new_warnings.push(warning);
            }
        }
        new_warnings
    }
}

/// Returns the warning for `process`, or `None` if our signals can stop its work.
fn warning_about(process: &ProcessInfo) -> Option<String> {
    let name = format::printable(&process.name);
    if process.belongs_to_another_user() {
        Some(format!("{name} runs as another user and cannot be stopped: it may outlive the lease"))
    } else if uses_a_service(process) {
        Some(warning_about_client(&name))
    } else {
        None
    }
}

fn warning_about_client(name: &str) -> String {
    format!("{name} starts processes through a service: they may outlive the lease")
}

/// Whether it's safe to pause this process with SIGSTOP and resume it later. If not, the watchdog
/// terminates the whole tree at its deadline instead of waiting for a late renewal.
///
/// - A service would keep working during the pause, whereas SIGTERM gives its client a chance to
///   stop the work.
/// - `script` from util-linux 2.38 has been seen to hang after a pause, which would leave us
///   renewing the lease forever.
pub(super) fn may_be_paused(process: &ProcessInfo) -> bool {
    Program::named(&process.name) != Some(Program::Runner(ScriptRunner::Script))
        && !uses_a_service(process)
}

/// Whether this process is a known service client, whose work continues without it.
pub(super) fn uses_a_service(process: &ProcessInfo) -> bool {
    is_client(&process.name, |words| has_any_argument(process, words))
}

/// Whether the program `name` is a service client. `has_any` tests whether its arguments include
/// any of the given words.
fn is_client(name: &str, has_any: impl Fn(&[&str]) -> bool) -> bool {
    // Match on the name first, so that we read the arguments of only these few programs. That read
    // touches the process's memory, so if its disk hangs, the watchdog can hang too.
    match Program::named(name) {
        Some(Program::Client) => true,
        Some(Program::ClientWith(words)) => has_any(words),
        Some(Program::ClientWithout(words)) => !has_any(words),
        // Assume that any other program does its own work. An unknown client is therefore paused,
        // and causes no warning.
        _ => false,
    }
}

/// Whether any of the process's arguments exactly matches one of `words`. Returns false if the
/// command line can't be read, for example because the process has exited.
fn has_any_argument(process: &ProcessInfo, words: &[&str]) -> bool {
    let command_line = fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
    let mut arguments = command_line.split(|byte| *byte == 0);
    arguments.any(|argument| words.iter().any(|word| word.as_bytes() == argument))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a process called `name`. It has no arguments, because its pid doesn't exist.
    fn named(name: &str) -> ProcessInfo {
        let mut process = ProcessInfo::hidden(i32::MAX);
        process.name = name.to_owned();
        process
    }

    #[test]
    fn ordinary_program_may_be_paused_and_causes_no_warning() {
        assert!(may_be_paused(&named("sh")));
        assert_eq!(warning_about(&named("sh")), None);
    }

    #[test]
    fn client_of_a_service_causes_a_warning_and_is_not_paused() {
        for client in ["systemd-run", "srun", "sbatch", "qsub", "bsub", "condor_wait"].map(named) {
            assert!(!may_be_paused(&client));
            assert!(warning_about(&client).unwrap().contains("through a service"));
        }
    }

    #[test]
    fn script_can_be_ended_but_not_paused() {
        assert!(!may_be_paused(&named("script")));
        assert_eq!(warning_about(&named("script")), None);
    }
}
