//! All processes that CMD has started, in any process group, in any session, as any user.
//!
//! The watchdog starts CMD, and adopts every descendant that loses its parent. So no process can leave the tree,
//! and the kernel says when it is empty: the watchdog then has no child. `/proc` only says where signals go.
//!
//! Without `/proc`, as on macOS, signals go to CMD's process group.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpid};

use crate::clock::Timestamp;
use crate::sys::process;
use crate::sys::procfs::{self, ProcessInfo};

/// How many searches for new processes a stop makes. A process of another user may start new ones forever.
const PASSES: usize = 20;
/// How long a pause waits for all parents together. It is the least margin before the end of a lease.
const IN_ORDER: Duration = Duration::from_millis(50);

/// The descendants of this process.
#[derive(Debug)]
pub(crate) struct ProcessTree {
    /// CMD's process group, until it is empty: another group may then get its number.
    group: Option<Pid>,
    adopts_orphans: bool,
    /// Whether `/proc` leads to all processes of the tree.
    is_visible: bool,
    /// Children that do not belong to CMD. The watchdog has none.
    strangers: Vec<i32>,
    /// The processes that ran before a pause. CMD may have stopped others on purpose.
    paused: BTreeSet<(i32, u64)>,
}

impl ProcessTree {
    /// This process adopts orphans from now on.
    pub(crate) fn new(strangers: Vec<i32>) -> Self {
        let adopts_orphans = process::adopt_orphans();
        let is_visible = adopts_orphans && procfs::is_proc_of_this_namespace();
        Self { group: None, adopts_orphans, is_visible, strangers, paused: BTreeSet::new() }
    }

    pub(crate) fn of(self, cmd: Pid) -> Self {
        Self { group: Some(cmd), ..self }
    }

    pub(crate) fn is_visible(&self) -> bool {
        self.is_visible
    }

    /// Whether all processes have ended, and were reaped.
    pub(crate) fn is_empty(&mut self) -> bool {
        let group_lives = self.group_lives();
        match (self.adopts_orphans, self.is_visible && !self.strangers.is_empty()) {
            (false, _) => !group_lives,
            (true, false) => !process::has_children(),
            (true, true) => self.roots().is_empty(),
        }
    }

    pub(crate) fn group_lives(&mut self) -> bool {
        self.group = self.group.filter(|group| killpg(*group, None) != Err(Errno::ESRCH));
        self.group.is_some()
    }

    pub(crate) fn signal_group(&self, signal: Signal) {
        // An error means that the group has ended, or runs as another user.
        let _ = self.group.map(|group| killpg(group, signal));
    }

    /// The processes that run, parents before their children.
    pub(crate) fn all(&self) -> Vec<ProcessInfo> {
        self.walk(|_| true)
    }

    /// The same without the CMD of an inner `run`. Its own watchdog knows whether it may run, and sends its TERM.
    pub(crate) fn own(&self) -> Vec<ProcessInfo> {
        self.walk(|process| !process.is_watchdog())
    }

    /// CMD, and the processes whose parents have ended.
    pub(crate) fn orphans(&self) -> Vec<ProcessInfo> {
        self.walk(|_| false)
    }

    /// Stops all processes. Returns whether that worked. Each parent gets a moment to stop before its children:
    /// shells, `su` and `sudo` react to the stop of a child.
    pub(crate) fn pause(&mut self) -> bool {
        self.stop(Timestamp::now().plus(IN_ORDER))
    }

    /// Continues the processes that this one has stopped, children first.
    pub(crate) fn resume(&self) {
        if !self.is_visible {
            return self.signal_group(Signal::SIGCONT);
        }
        for process in self.own().iter().rev().filter(|it| self.paused.contains(&it.identity())) {
            let _ = process.signal(Signal::SIGCONT);
        }
    }

    /// Continues those that have stopped again. `su` does that when it learns that its child was stopped.
    pub(crate) fn resume_again(&self) {
        for process in self.own() {
            if process.is_stopped && self.paused.contains(&process.identity()) {
                let _ = process.signal(Signal::SIGCONT);
            }
        }
    }

    /// Lets [`resume`](Self::resume) continue all processes, also those that others have stopped.
    pub(crate) fn count_all_as_paused(&mut self) {
        self.paused.extend(self.own().iter().map(ProcessInfo::identity));
    }

    pub(crate) fn forget_pause(&mut self) {
        self.paused.clear();
    }

    /// Kills all processes, after stopping them: none may react to the death of another. The watchdog of an inner
    /// `run` frees its lease, and ends by itself.
    pub(crate) fn kill(&mut self) {
        if !self.is_visible {
            return self.signal_group(Signal::SIGKILL);
        }
        self.stop(Timestamp::now());
        let (watchdogs, others): (Vec<_>, Vec<_>) =
            self.all().into_iter().partition(ProcessInfo::is_watchdog);
        for (processes, signal) in [(others, Signal::SIGKILL), (watchdogs, Signal::SIGCONT)] {
            for process in processes {
                let _ = process.signal(signal);
            }
        }
        // The children of a hidden process are found only after its death.
        self.signal_group(Signal::SIGKILL);
    }

    fn stop(&mut self, in_order_until: Timestamp) -> bool {
        if !self.is_visible {
            return self.group.is_some_and(|group| killpg(group, Signal::SIGSTOP).is_ok());
        }
        let (mut met, mut paused, mut escapes) = (BTreeSet::new(), Vec::new(), false);
        let is_complete = (0..PASSES).any(|_| {
            let before = met.len();
            self.walk(|process| {
                if met.insert(process.pid) && process.lives && !process.is_stopped {
                    paused.push(process.identity());
                    escapes |= process.signal(Signal::SIGSTOP) == Err(Errno::EPERM);
                    escapes |= process.is_hidden();
                    wait_for_stop_of_parent(process.pid, in_order_until);
                }
                true
            });
            met.len() == before
        });
        self.paused.extend(paused);
        is_complete && !escapes
    }

    fn roots(&self) -> Vec<i32> {
        let mut children = procfs::children(getpid().as_raw());
        children.retain(|child| !self.strangers.contains(child));
        children
    }

    /// `visit` returns whether the children of a process count.
    fn walk(&self, mut visit: impl FnMut(&ProcessInfo) -> bool) -> Vec<ProcessInfo> {
        let mut next = if self.is_visible { self.roots() } else { Vec::new() };
        let mut found = Vec::new();
        while let Some(pid) = next.pop() {
            let exists = || kill(Pid::from_raw(pid), None) != Err(Errno::ESRCH);
            let process =
                ProcessInfo::read(pid).or_else(|| exists().then(|| ProcessInfo::hidden(pid)));
            let Some(process) = process else { continue };
            if visit(&process) {
                next.extend(procfs::children(pid));
            }
            found.extend(process.lives.then_some(process));
        }
        found
    }
}

fn wait_for_stop_of_parent(pid: i32, limit: Timestamp) {
    while !limit.reached(Timestamp::now())
        && !procfs::children(pid).is_empty()
        && ProcessInfo::read(pid).is_some_and(|parent| !parent.is_stopped)
    {
        std::thread::sleep(Duration::from_micros(100));
    }
}
