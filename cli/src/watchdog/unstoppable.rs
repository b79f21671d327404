//! Recognises processes of the child's tree whose work our signals cannot stop.
//!
//! There are two kinds. We may not signal a process of another user, such as one below `sudo`. And
//! a client of a *service*, such as `docker run` or `srun`, only asks a daemon to do the work, which
//! goes on when the client is paused or killed. Such work may outlive the lease, so we warn the user
//! while the lease is still healthy.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::clock::Timestamp;
use crate::output::format;
use crate::sys::procfs::ProcessInfo;
use crate::watchdog::process_tree::ProcessTree;

/// The time until the first check. Each interval is twice as long as the one before, because a
/// check reads the state of every process of the tree, which a long job should not pay for often.
const FIRST_INTERVAL: Duration = Duration::from_millis(250);
/// The limit of that doubling, so that a process which a long job starts late is still noticed.
const MAX_INTERVAL: Duration = Duration::from_secs(30);

/// Looks for unstoppable processes from time to time.
#[derive(Debug)]
pub(super) struct UnstoppableProcesses {
    next_check: Timestamp,
    interval: Duration,
    /// The warnings so far. Each would otherwise be repeated at every check.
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

    /// The warning about the child's own command line. A client that only submits its job, as
    /// `sbatch` does, has ended before the first check of the tree.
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

    /// Checks the tree if a check is due, and returns the warnings that are new.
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

/// What to tell the user about this process, or `None` if our signals can stop its work.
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

/// Whether it is safe to pause this process with SIGSTOP, and to continue it later. If not, the
/// watchdog ends the whole tree at its deadline instead of waiting for a late renewal.
///
/// The work of a service would go on during the pause, whereas a TERM gives its client the chance
/// to end it. `script` of util-linux 2.38 has hung after a pause, and we would then renew the lease
/// forever.
pub(super) fn may_be_paused(process: &ProcessInfo) -> bool {
    process.name != "script" && !uses_a_service(process)
}

/// Whether this process is a known client of a service, whose work goes on without it.
pub(super) fn uses_a_service(process: &ProcessInfo) -> bool {
    is_client(&process.name, |words| has_any_argument(process, words))
}

/// Whether the program `name` is such a client. `has_any` looks for words among its arguments.
fn is_client(name: &str, has_any: impl Fn(&[&str]) -> bool) -> bool {
    // We look at the name first, and read the arguments only of these few programs. That read
    // touches the memory of the process and can hang if its disk does, and the watchdog with it.
    match name {
        // These subcommands, with `compose up`, start work in a container. Others, such as `docker
        // ps`, should neither cause a warning nor prevent a pause.
        "docker" | "docker-compose" | "nerdctl" => has_any(&["run", "exec", "start", "up"]),
        "kubectl" => has_any(&["run", "exec"]),
        // With `--scope`, it runs the command itself, so the command stays in our tree.
        "systemd-run" => !has_any(&["--scope"]),
        // The clients of batch schedulers, beginning with Slurm.
        "srun" | "sbatch" | "salloc" => true,
        // PBS, Grid Engine and Cray's launcher.
        "qsub" | "qrsh" | "qlogin" | "pbsdsh" | "aprun" => true,
        // LSF.
        "bsub" | "bwait" | "blaunch" | "lsrun" | "jsrun" => true,
        // HTCondor and OAR.
        "condor_submit" | "condor_run" | "condor_wait" | "oarsub" => true,
        // Flux, whose `flux run` turns into `flux-job attach` while it waits.
        "flux" => has_any(&["run", "submit", "bulksubmit", "batch", "alloc", "exec"]),
        "flux-job" => has_any(&["attach"]),
        // Any other program is taken to do its own work. A client that we do not know is therefore
        // paused, and causes no warning.
        _ => false,
    }
}

/// Whether a whole argument, in any position, equals one of `words`. False if the command line
/// cannot be read, for example because the process has ended.
fn has_any_argument(process: &ProcessInfo, words: &[&str]) -> bool {
    let command_line = fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
    let mut arguments = command_line.split(|byte| *byte == 0);
    arguments.any(|argument| words.iter().any(|word| word.as_bytes() == argument))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A process without arguments: no process has this pid.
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
