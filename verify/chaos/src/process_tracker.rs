//! Starts child processes, and reaps them and their orphans.
//!
//! This process is a *subreaper*, so it adopts the workers and watchdogs of killed wrappers. It
//! reaps them as init would, and detects any that are still running at the end.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Output};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid,
};

use crate::process;

#[derive(Debug, Default)]
pub(crate) struct ProcessTracker {
    /// The children that a caller will wait for. Any other child is an adopted orphan.
    own: Mutex<BTreeSet<i32>>,
}

impl ProcessTracker {
    /// Makes this process a subreaper, so that it adopts orphans from now on.
    pub(crate) fn new() -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        Ok(Self::default())
    }

    /// Runs a command to completion.
    pub(crate) fn run(&self, command: &mut Command) -> io::Result<Output> {
        self.wait(self.start(command)?)
    }

    /// Starts a child in its own process group, so that Ctrl-C in the terminal reaches only us.
    pub(crate) fn start(&self, command: &mut Command) -> io::Result<Child> {
        let mut own = self.own();
        let child = command.process_group(0).spawn()?;
        own.insert(child.id().cast_signed());
        Ok(child)
    }

    /// Waits for a child returned by [`start`](Self::start).
    pub(crate) fn wait(&self, child: Child) -> io::Result<Output> {
        let pid = child.id().cast_signed();
        let output = child.wait_with_output();
        self.own().remove(&pid);
        output
    }

    /// Reaps the orphans that have exited, and returns a description of each live one. If `kill` is
    /// set, also kills the live ones.
    pub(crate) fn orphans(&self, kill: bool) -> Vec<String> {
        let own = self.own();
        let mut alive = Vec::new();
        for (pid, stat) in process::children(getpid().as_raw_nonzero().get()) {
            // Using the bare pid is safe, because a child's pid can't be reused until we reap it.
            let Some(id) = Pid::from_raw(pid).filter(|_| !own.contains(&pid)) else { continue };
            if stat.state == 'Z' {
                let _ = waitpid(Some(id), WaitOptions::NOHANG);
                continue;
            }
            if kill {
                let _ = kill_process(id, Signal::KILL);
            }
            alive.push(format!("{pid} {} ({})", stat.name, stat.state));
        }
        alive
    }

    fn own(&self) -> MutexGuard<'_, BTreeSet<i32>> {
        self.own.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
