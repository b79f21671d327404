//! Warns of processes that CMD has started and that leaselock cannot stop.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use crate::clock::Timestamp;
use crate::output::format;
use crate::sys::procfs::ProcessInfo;
use crate::watchdog::process_tree::ProcessTree;

/// The time until the first check. Each pause is twice as long as the one before.
const FIRST: Duration = Duration::from_millis(250);
/// The longest pause: a check reads the state of every process of the tree.
const LONGEST: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct UnstoppableProcesses {
    next: Timestamp,
    pause: Duration,
    reported: BTreeSet<String>,
}

impl UnstoppableProcesses {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self { next: now.plus(FIRST), pause: FIRST, reported: BTreeSet::new() }
    }

    /// Returns each warning once. Most calls do nothing, because no check is due.
    pub(crate) fn check(&mut self, tree: &ProcessTree, now: Timestamp) -> Vec<String> {
        if !self.next.reached(now) {
            return Vec::new();
        }
        self.pause = (self.pause * 2).min(LONGEST);
        self.next = now.plus(self.pause);
        let mut warnings: Vec<_> = tree.all().iter().filter_map(warning).collect();
        warnings.retain(|text| self.reported.insert(text.clone()));
        warnings
    }
}

fn warning(stat: &ProcessInfo) -> Option<String> {
    let name = format::printable(&stat.name);
    if stat.belongs_to_another_user() {
        return Some(format!(
            "{name} runs as another user and cannot be stopped: it may outlive the lease"
        ));
    }
    uses_a_service(stat)
        .then(|| format!("{name} starts processes through a service: they may outlive the lease"))
}

/// `script` of util-linux 2.38 has hung after a pause, and the lock would then be renewed forever.
pub(crate) fn may_be_paused(stat: &ProcessInfo) -> bool {
    stat.name != "script" && !uses_a_service(stat)
}

/// Whether the work of this process goes on without it.
pub(crate) fn uses_a_service(stat: &ProcessInfo) -> bool {
    let has = |wanted: &[&str]| {
        // Read only for these programs: the read can hang if the disk of a process hangs.
        let arguments = fs::read(format!("/proc/{}/cmdline", stat.pid)).unwrap_or_default();
        arguments.split(|byte| *byte == 0).any(|one| wanted.iter().any(|it| it.as_bytes() == one))
    };
    match stat.name.as_str() {
        "docker" | "nerdctl" => has(&["run", "exec", "start", "up"]),
        "systemd-run" => !has(&["--scope"]),
        _ => false,
    }
}
