//! The child and all its descendants, in any process group, in any session, as any user.
//!
//! A process group is not enough to find them, because `setsid`, `timeout` and daemons leave it. So
//! this process becomes a *subreaper*: Linux makes it the parent of every descendant whose own
//! parent has ended. No process can then leave the tree, and the kernel tells us reliably when the
//! tree is empty, because we then have no children. `/proc` only tells us where to send signals.
//!
//! The tree is *visible* if we can walk it in `/proc`. Where we cannot, as on macOS, signals go to
//! the child's process group instead.
//!
//! The processes that stay in the child's Unix session are its *work*, such as a job that a script
//! has started with `&`. The others are daemons, which programs such as git and gpg leave without
//! the user's knowledge. We stop both, but only work shows that the child has not finished.
//!
//! The child may itself call `leaselock run`, so the tree can contain a *nested watchdog*. The
//! processes below that one depend on a second lease, which only it knows. We pause and kill them
//! like all others, but leave it to their watchdog to continue them and to send them TERM.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpid, getsid};

use crate::clock::Timestamp;
use crate::sys::process;
use crate::sys::procfs::{self, ProcessIdentity, ProcessInfo};

/// How often we walk the tree to stop processes that were forked during the previous walk. There
/// has to be a limit, because a process of another user cannot be stopped and may fork forever. At
/// the limit a pause counts as failed, so a lower value ends more trees that fork busily, and a
/// higher one delays their KILL.
const MAX_STOP_PASSES: usize = 20;
/// How long a pause waits, in total, for parents to stop before it stops their children. It must
/// fit into the margin between KILL and the end of the lease, which is this long for a TTL of 1 s.
const MAX_WAIT_FOR_PARENTS: Duration = Duration::from_millis(50);
/// The interval at which we look whether a parent has stopped. It is short because all parents of
/// the tree share [`MAX_WAIT_FOR_PARENTS`].
const STOP_POLL_INTERVAL: Duration = Duration::from_micros(100);

/// The descendants of this process that belong to the user's command.
#[derive(Debug)]
pub(crate) struct ProcessTree {
    /// The child's process group. We forget it once it is empty, because an unrelated group may
    /// then get its id, and would get our signals.
    group: Option<Pid>,
    /// Whether this process is a subreaper.
    adopts_orphans: bool,
    /// Whether `/proc` leads to all processes of the tree.
    is_visible: bool,
    /// Children of this process that do not belong to the tree. The watchdog has none. The
    /// supervisor may, for example as the first process of a container, which adopts all orphans.
    unrelated_children: Vec<i32>,
    /// The processes that [`resume`](Self::resume) continues. A pause adds only those that it has
    /// stopped itself, because the user's command may have stopped others on purpose.
    to_resume: BTreeSet<ProcessIdentity>,
}

impl ProcessTree {
    /// Makes this process adopt orphans from now on, where the system can, which is only on Linux.
    /// `unrelated_children` are children of ours that the tree neither signals nor waits for.
    pub(crate) fn new(unrelated_children: Vec<i32>) -> Self {
        let adopts_orphans = process::adopt_orphans();
        // Without adoption, a walk would miss every orphan. With the `/proc` of another pid
        // namespace, it would find pids that mean other processes here, and we would kill those.
        let is_visible = adopts_orphans && procfs::is_proc_of_this_namespace();
        Self {
            group: None,
            adopts_orphans,
            is_visible,
            unrelated_children,
            to_resume: BTreeSet::new(),
        }
    }

    /// Sets the process group of the child, once that has been started.
    pub(super) fn with_group(self, group: Pid) -> Self {
        Self { group: Some(group), ..self }
    }

    pub(super) fn is_visible(&self) -> bool {
        self.is_visible
    }

    /// Returns whether all processes have ended and been reaped. It also forgets an empty group.
    pub(super) fn poll_empty(&mut self) -> bool {
        let group_is_alive = self.poll_group_alive();
        if !self.adopts_orphans {
            // Orphans go to init, so the group is all that we can know about. We miss a daemon that
            // has left it, but waiting for our own children would miss every orphan.
            !group_is_alive
        } else if self.is_visible && !self.unrelated_children.is_empty() {
            // The kernel's answer would include the unrelated children, which may never end.
            self.roots().is_empty()
        } else {
            // Every descendant is our child or below one. If there are unrelated children that we
            // cannot tell apart without `/proc`, this errs towards "not empty". The caller then
            // gives up some time after KILL, and lets the lease expire instead of freeing the lock.
            !process::has_children()
        }
    }

    /// Returns whether a process is left in the child's session, which is also ours. If the tree is
    /// not visible we cannot tell, and count every process that we know to be there.
    pub(super) fn poll_has_work(&mut self) -> bool {
        if !self.is_visible {
            return !self.poll_empty();
        }

        let own_session = getsid(None);
        let mut has_work = false;
        self.walk(|process| {
            // A child of ours that has only just ended may have left us children of its own, which
            // this walk misses. So it counts until we have reaped it.
            let may_work = process.is_alive || process.parent == getpid().as_raw();
            has_work |= may_work && getsid(Some(Pid::from_raw(process.pid))) == own_session;
            Descend::Yes
        });
        has_work
    }

    /// Returns whether the child's process group has members, and forgets the group if it has none.
    fn poll_group_alive(&mut self) -> bool {
        // Only ESRCH proves that it is empty. EPERM means that its members belong to another user.
        if let Some(group) = self.group
            && killpg(group, None) == Err(Errno::ESRCH)
        {
            self.group = None;
        }
        self.group.is_some()
    }

    /// Signals the child's process group, which misses descendants that have left it. Once the
    /// group has been found empty we send nothing, because its id may be a stranger's by now.
    pub(super) fn signal_group(&self, signal: Signal) {
        if let Some(group) = self.group {
            // An error means that the group has ended, or runs as another user.
            let _ = killpg(group, signal);
        }
    }

    /// The live processes, parents before their children. Empty if the tree is not visible.
    pub(super) fn all(&self) -> Vec<ProcessInfo> {
        self.walk(|_| Descend::Yes)
    }

    /// Like [`all`](Self::all), but without the processes below a nested watchdog. If we continued
    /// those, they might run after their own lease has ended, and our TERM would be their second.
    pub(super) fn without_nested_runs(&self) -> Vec<ProcessInfo> {
        self.walk(|process| if process.is_watchdog() { Descend::No } else { Descend::Yes })
    }

    /// Our own live children: the child, and the processes whose parents have ended.
    pub(super) fn top_level(&self) -> Vec<ProcessInfo> {
        self.walk(|_| Descend::No)
    }

    /// Stops all processes with SIGSTOP. Returns false if some may still be running.
    ///
    /// Each parent gets a moment to stop before its children do. Shells, `su` and `sudo` would
    /// otherwise see their child stop, and go on to their next command or stop themselves.
    pub(super) fn pause(&mut self) -> bool {
        self.stop_all(Timestamp::now().plus(MAX_WAIT_FOR_PARENTS))
    }

    /// Continues the processes in `to_resume`, and leaves stopped those that the user's command has
    /// stopped itself. Children go first, so that no parent finds its child stopped. If the tree is
    /// not visible we have no such list, and continue the whole group, which is what we stopped.
    pub(super) fn resume(&self) {
        if !self.is_visible {
            self.signal_group(Signal::SIGCONT);
            return;
        }
        for process in self.without_nested_runs().iter().rev() {
            if self.to_resume.contains(&process.identity()) {
                let _ = process.signal(Signal::SIGCONT);
            }
        }
    }

    /// Continues the resumed processes that have stopped again. `su` stops itself when it learns
    /// that its child was stopped, even if that is over, and nobody else would continue it. A
    /// process that is running gets no further CONT, and one that we did not resume is not ours to
    /// continue.
    pub(super) fn resume_again(&self) {
        for process in self.without_nested_runs() {
            if process.is_stopped && self.to_resume.contains(&process.identity()) {
                let _ = process.signal(Signal::SIGCONT);
            }
        }
    }

    /// Makes [`resume`](Self::resume) continue every current process, whoever has stopped it.
    pub(super) fn mark_all_for_resume(&mut self) {
        self.to_resume.extend(self.without_nested_runs().iter().map(ProcessInfo::identity));
    }

    /// Forgets the last pause, so that the next one does not continue a process that the user's
    /// command has stopped in the meantime.
    pub(super) fn forget_pause(&mut self) {
        self.to_resume.clear();
    }

    /// Kills all processes that we can find. Call it again until the tree is empty. If the tree is
    /// not visible, we can reach only the child's group.
    pub(super) fn kill(&mut self) {
        if !self.is_visible {
            self.signal_group(Signal::SIGKILL);
            return;
        }

        // We stop everything first. Otherwise a shell could react to the death of its child by
        // starting its next command. The lease is about to end, so we wait for no parent.
        self.stop_all(Timestamp::now());

        // A nested watchdog is spared and continued. It finds its supervisor dead, frees its own
        // lock and exits. If we killed it, that lock would stay taken until its lease expires.
        let (watchdogs, others): (Vec<_>, Vec<_>) =
            self.all().into_iter().partition(ProcessInfo::is_watchdog);
        for process in others {
            let _ = process.signal(Signal::SIGKILL);
        }
        for watchdog in watchdogs {
            let _ = watchdog.signal(Signal::SIGCONT);
        }

        // We find the children of a process that `/proc` hides only when we adopt them after its
        // death. Through the group, we may reach them now. A nested watchdog has a group of its
        // own, so this does not hit it.
        self.signal_group(Signal::SIGKILL);
    }

    /// Sends SIGSTOP to every running process. Until `wait_for_parents_until`, each parent may stop
    /// before we go on to its children. Returns false if some process may still be running, so that
    /// the caller ends the tree instead of trusting the pause.
    fn stop_all(&mut self, wait_for_parents_until: Timestamp) -> bool {
        if !self.is_visible {
            // The group is all that we can reach, and we have to take it for the whole tree. If it
            // is empty, whatever remains has left it and cannot be stopped.
            let Some(group) = self.group else { return false };
            return killpg(group, Signal::SIGSTOP).is_ok();
        }

        let mut seen = BTreeSet::new();
        let mut stopped = Vec::new();
        let mut some_may_run = false;
        let mut found_all = false;

        // A process may fork just before its SIGSTOP arrives, so one walk is not enough. We are
        // done when a whole walk meets no new process.
        for _ in 0..MAX_STOP_PASSES {
            let seen_before = seen.len();
            self.walk(|process| {
                let is_new = seen.insert(process.pid);
                // A process that is stopped already was stopped by an earlier call, or by someone
                // else. In the second case it is not ours to continue. A zombie does no work, and a
                // process of an earlier pass has had its signal.
                if is_new && process.is_alive && !process.is_stopped {
                    stopped.push(process.identity());
                    let is_denied = process.signal(Signal::SIGSTOP) == Err(Errno::EPERM);
                    // We cannot list the children of a hidden process, so they would run on.
                    some_may_run |= is_denied || process.is_hidden();
                    wait_until_parent_stops(process.pid, wait_for_parents_until);
                }
                Descend::Yes
            });
            if seen.len() == seen_before {
                found_all = true;
                break;
            }
        }

        self.to_resume.extend(stopped);
        found_all && !some_may_run
    }

    /// Our children that belong to the tree, including zombies. Without the filter, a supervisor
    /// that has taken over from a dead watchdog would kill processes that have nothing to do with
    /// the user's command.
    fn roots(&self) -> Vec<i32> {
        let mut children = procfs::children(getpid().as_raw());
        children.retain(|child| !self.unrelated_children.contains(child));
        children
    }

    /// Visits the processes, parents first, and returns the live ones.
    ///
    /// We list the children of a process after `visit` has returned. So if `visit` stops the
    /// process, the list includes whatever it has forked until then.
    fn walk(&self, mut visit: impl FnMut(&ProcessInfo) -> Descend) -> Vec<ProcessInfo> {
        // Without a visible tree, the pids could be incomplete or mean other processes.
        let mut unvisited = if self.is_visible { self.roots() } else { Vec::new() };
        let mut alive = Vec::new();
        while let Some(pid) = unvisited.pop() {
            // It has been reaped since we listed it. Its children have come to us, and the next
            // walk finds them.
            let Some(process) = look_up(pid) else { continue };
            if visit(&process) == Descend::Yes {
                unvisited.extend(procfs::children(pid));
            }
            // A zombie does no work and takes no signal, so it should not appear in a warning
            // either.
            if process.is_alive {
                alive.push(process);
            }
        }
        alive
    }
}

/// Whether a walk goes on to the children of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Descend {
    Yes,
    No,
}

/// Returns `None` if the process is gone.
fn look_up(pid: i32) -> Option<ProcessInfo> {
    if let Some(process) = ProcessInfo::read(pid) {
        return Some(process);
    }

    // A `/proc` that is mounted with `hidepid` hides the processes of other users. If we took those
    // for ended, we would believe that a pause had stopped everything.
    let exists = kill(Pid::from_raw(pid), None) != Err(Errno::ESRCH);
    exists.then(|| ProcessInfo::hidden(pid))
}

/// Blocks until the process has stopped or is gone, but not beyond `deadline`. A process without
/// children has no stop of a child to react to, so we do not wait for it. The deadline is needed
/// because some processes do not stop, such as one that is stuck in the kernel, and its children
/// would meanwhile run on beyond the lease.
fn wait_until_parent_stops(pid: i32, deadline: Timestamp) {
    while !deadline.reached(Timestamp::now())
        && !procfs::children(pid).is_empty()
        && ProcessInfo::read(pid).is_some_and(|parent| !parent.is_stopped)
    {
        std::thread::sleep(STOP_POLL_INTERVAL);
    }
}
