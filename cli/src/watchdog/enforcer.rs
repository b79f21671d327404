//! Keeps the processes of CMD within the lease. All signals to them come from here, so each gets one TERM.
//!
//! **Invariant.** From the time of KILL on, every process is stopped or killed. Only later times, from an
//! acknowledged renewal, let it continue (hazard H41).

use std::collections::BTreeSet;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGSTOP, SIGTERM, SIGWINCH};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::clock::{self, Timestamp};
use crate::output::format;
use crate::sys::process::{self, ChildStatus};
use crate::sys::procfs::{self, ProcessInfo};
use crate::sys::signals::{self, JOB_CONTROL, SIGNAL_DEBOUNCE};
use crate::sys::terminal::Terminal;
use crate::watchdog::deadlines::{SignalDeadlines, StopPolicy};
use crate::watchdog::process_tree::ProcessTree;
use crate::watchdog::protocol::FromWatchdog;
use crate::watchdog::unstoppable::{self, UnstoppableProcesses};

/// The longest sleep between two readings of the clocks: timers pause during suspend.
pub(crate) const SLICE: Duration = Duration::from_millis(250);
/// The pause between two checks of processes that are paused, or were told to end.
const RECHECK: Duration = Duration::from_millis(50);
/// A process that survives KILL for this long is stuck in the kernel, or runs as another user.
const STUCK: Duration = Duration::from_secs(1);
/// A process that stops within this time after a pause only reacts to that.
const SETTLED: Duration = Duration::from_secs(5);
/// How many process names a message contains.
const NAMES: usize = 3;

#[derive(Debug)]
pub(crate) struct Enforcer {
    policy: StopPolicy,
    tree: ProcessTree,
    cmd: Pid,
    at_terminal: bool,
    /// How CMD ended, and when.
    ended: Option<(ChildStatus, Timestamp)>,
    times: SignalDeadlines,
    phase: Phase,
    /// When CMD got its last TERM.
    term_sent: Option<Timestamp>,
    /// The processes that got TERM.
    asked: BTreeSet<(i32, u64)>,
    /// Processes that get TERM at this time, even if their parents still run.
    rest: Option<(Timestamp, Vec<ProcessInfo>)>,
    /// When the tree last continued after a pause.
    resumed: Option<Timestamp>,
    unstoppable: UnstoppableProcesses,
    /// The receiver removes them.
    pub(crate) events: Vec<FromWatchdog>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// `waited` leaves out the time in which this machine slept.
    Paused {
        waited: Duration,
        checked: Timestamp,
    },
    /// The tree must end, even if a renewal succeeds meanwhile.
    Ending,
    Killed(Timestamp),
}

impl Enforcer {
    pub(crate) fn new(
        policy: StopPolicy,
        tree: ProcessTree,
        cmd: Pid,
        times: SignalDeadlines,
    ) -> Self {
        Self {
            policy,
            tree: tree.of(cmd),
            cmd,
            at_terminal: Terminal::find().exists(),
            ended: None,
            times,
            phase: Phase::Running,
            term_sent: None,
            asked: BTreeSet::new(),
            rest: None,
            resumed: None,
            unstoppable: UnstoppableProcesses::new(Timestamp::now()),
            events: Vec::new(),
        }
    }

    /// The same in `leaselock`, after the death of the watchdog. Linux has sent CMD a TERM for that, unless
    /// CMD has changed its user.
    pub(crate) fn inherited(mut self) -> Self {
        let now = Timestamp::now();
        if procfs::has_own_credentials(self.cmd.as_raw()) {
            self.note_term(now);
        }
        if !process::child_lives(self.cmd) {
            self.ended = Some((ChildStatus::Killed(SIGTERM), now));
        }
        self
    }

    pub(crate) fn set_times(&mut self, times: SignalDeadlines) {
        if !self.is_ending() {
            self.times = times;
        }
    }

    pub(crate) fn pass_on(&mut self, signal: i32) {
        let now = Timestamp::now();
        let may_run = self.may_run(now);
        match signal {
            _ if self.ended.is_some() => {}
            // The request cannot wait for the store.
            _ if !may_run && signals::asks_to_end(signal) => self.end_with_lease(now),
            SIGCONT if !may_run => self.tree.count_all_as_paused(),
            SIGTERM if self.term_sent.is_some_and(|at| !at.plus(SIGNAL_DEBOUNCE).reached(now)) => {}
            SIGTERM => {
                self.plan_rest(now, self.policy.grace);
                self.term_to_cmd(now);
                self.wake_for_term(now);
            }
            // A terminal sends these to a whole job.
            SIGINT | SIGQUIT | SIGCONT => self.send(-self.cmd.as_raw(), signal),
            SIGHUP | SIGWINCH if self.at_terminal => self.send(-self.cmd.as_raw(), signal),
            // It would stop CMD, which would keep the lock.
            _ if JOB_CONTROL.contains(&signal) && !procfs::handles(self.cmd.as_raw(), signal) => {}
            _ => self.send(self.cmd.as_raw(), signal),
        }
    }

    /// This process continues after a stop. An outer `run` leaves it to this one to continue the tree.
    pub(crate) fn continued(&mut self) {
        self.step();
        self.tree.count_all_as_paused();
        let now = Timestamp::now();
        if self.may_run(now) {
            self.resume(now);
        }
    }

    /// Reaps children, and sends the signals that are due.
    pub(crate) fn step(&mut self) {
        let now = Timestamp::now();
        self.reap(now);
        if self.tree.is_empty() {
            return;
        }
        let is_due = self.times.first().reached(now);
        let phase = self.phase;
        match phase {
            Phase::Running if self.ended.is_some() => self.end_leftovers(now),
            Phase::Running if is_due && self.pause() => {
                self.phase = Phase::Paused { waited: Duration::ZERO, checked: now };
                self.events.push(FromWatchdog::Paused);
            }
            Phase::Running if is_due => self.end_with_lease(now),
            Phase::Running if self.policy.stops() => {
                let warnings = self.unstoppable.check(&self.tree, now);
                self.events.extend(warnings.into_iter().map(FromWatchdog::Warning));
            }
            Phase::Paused { .. } if !is_due => {
                self.phase = Phase::Running;
                self.resume(now);
                self.events.push(FromWatchdog::Resumed);
            }
            Phase::Paused { waited, checked } => {
                let waited = waited + now.boot.saturating_sub(checked.boot).min(SLICE);
                self.phase = Phase::Paused { waited, checked: now };
                // The stop is repeated: another process may have sent CONT.
                if waited >= self.policy.max_pause || !self.pause() {
                    self.end_with_lease(now);
                }
            }
            _ => {}
        }
        if self.is_ending() && self.times.kill.reached(now) {
            self.tree.kill();
            if self.phase == Phase::Ending {
                self.phase = Phase::Killed(now);
            }
        } else if self.may_run(now) {
            self.term_to_rest(now);
            match self.resumed.take_if(|at| at.plus(SETTLED).reached(now)) {
                Some(_) => self.tree.forget_pause(),
                None if self.resumed.is_some() => self.tree.resume_again(),
                None => {}
            }
        }
    }

    /// The time until the next [`step`](Self::step), unless a child changes before.
    pub(crate) fn idle(&self) -> Duration {
        let now = Timestamp::now();
        match self.phase {
            Phase::Running => self.times.first().left(now).min(SLICE),
            Phase::Ending => self.times.kill.left(now).min(RECHECK),
            Phase::Paused { .. } | Phase::Killed(_) => RECHECK,
        }
    }

    /// How CMD ended, once no process is left to wait for.
    pub(crate) fn outcome(&mut self) -> Option<ChildStatus> {
        let (status, _) = self.ended?;
        if !self.tree.is_empty() {
            self.warn(match self.phase {
                _ if self.is_stuck() => "cannot stop processes in the background",
                _ if self.policy.stops() => return None,
                _ => "processes that the command left in the background run on without the lock",
            });
        }
        Some(status)
    }

    /// Ends the tree after the death of `leaselock` or of the watchdog. Returns whether all its work is over.
    pub(crate) async fn end_after_crash(&mut self) -> bool {
        let uses_a_service = self.tree.all().iter().any(unstoppable::uses_a_service);
        self.end(Timestamp::now());
        let mut pause = Duration::from_millis(1);
        loop {
            self.step();
            if self.tree.is_empty() || self.is_stuck() {
                return self.tree.is_empty() && !uses_a_service;
            }
            clock::sleep(self.idle().min(pause)).await;
            pause = (pause * 2).min(RECHECK);
        }
    }

    fn is_ending(&self) -> bool {
        matches!(self.phase, Phase::Ending | Phase::Killed(_))
    }

    fn is_stuck(&self) -> bool {
        matches!(self.phase, Phase::Killed(at) if at.plus(STUCK).reached(Timestamp::now()))
    }

    fn may_run(&self, now: Timestamp) -> bool {
        !matches!(self.phase, Phase::Paused { .. }) && !self.times.kill.reached(now)
    }

    fn reap(&mut self, now: Timestamp) {
        while let Some((child, status)) = process::next_change(self.cmd) {
            match status {
                _ if child != self.cmd || self.ended.is_some() => {}
                ChildStatus::Stopped(SIGSTOP) => {}
                ChildStatus::Stopped(signal) => {
                    self.resumed = None;
                    self.events.push(FromWatchdog::Suspended(signal));
                }
                status => self.ended = Some((status, now)),
            }
        }
    }

    /// Stops the tree, if a late renewal may come. Returns whether that stops all its work.
    fn pause(&mut self) -> bool {
        self.times.pauses
            && self.tree.all().iter().all(unstoppable::may_be_paused)
            && self.tree.pause()
    }

    fn resume(&mut self, now: Timestamp) {
        self.tree.resume();
        self.resumed = Some(now);
    }

    /// A stopped process would not see its TERM. systemd and `timeout` also send CONT after it.
    fn wake_for_term(&mut self, now: Timestamp) {
        self.tree.count_all_as_paused();
        self.resume(now);
    }

    fn end_with_lease(&mut self, now: Timestamp) {
        if !self.is_ending() {
            self.events.push(FromWatchdog::Stopping);
            self.end(now);
        }
    }

    /// Ends the processes that CMD left running: they must not work after the release. The end of a pipeline
    /// gets some time first. In `tee >(gzip > log)`, `gzip` may outlive its shell for a moment.
    fn end_leftovers(&mut self, now: Timestamp) {
        let Some((_, ended)) = self.ended.filter(|_| self.policy.stops()) else { return };
        let limit = self.times.first().earlier(ended.plus(self.policy.grace));
        if self.term_sent.is_none() {
            if self.tree.group_lives() && !limit.reached(now) {
                return;
            }
            self.warn("stopping processes that the command left in the background");
        }
        self.end_at(now, now.plus(self.policy.grace));
    }

    fn end(&mut self, now: Timestamp) {
        self.end_at(now, self.policy.stop_now(self.times, now).kill);
    }

    fn end_at(&mut self, now: Timestamp, kill: Timestamp) {
        if self.is_ending() {
            return;
        }
        self.phase = Phase::Ending;
        self.times.kill = self.times.kill.earlier(kill);
        if self.may_run(now) {
            self.plan_rest(now, self.times.kill.left(now));
            if self.term_sent.is_none() && self.ended.is_none() {
                self.term_to_cmd(now);
            }
            self.wake_for_term(now);
        }
    }

    /// A shell with a trap waits for its child, so the child needs its own TERM within `grace`. Processes that
    /// start from now on may be the clean-up.
    fn plan_rest(&mut self, now: Timestamp, grace: Duration) {
        let planned = self.rest.as_ref().map_or(Timestamp::NEVER, |(at, _)| *at);
        self.rest = Some((planned.earlier(now.plus(grace / 4 * 3)), self.tree.own()));
    }

    fn note_term(&mut self, now: Timestamp) {
        self.term_sent = Some(now);
        self.asked.extend(ProcessInfo::read(self.cmd.as_raw()).as_ref().map(ProcessInfo::identity));
    }

    fn term_to_cmd(&mut self, now: Timestamp) {
        self.note_term(now);
        self.send(self.cmd.as_raw(), SIGTERM);
    }

    /// A parent may end its children in its own way. So a process gets TERM after its parent, or at the last
    /// moment.
    fn term_to_rest(&mut self, now: Timestamp) {
        let has_ended = self.ended.is_some() && (self.is_ending() || self.term_sent.is_some());
        // Without a next step, or without a way to single processes, all get it at once.
        let at_once = has_ended && !(self.policy.stops() && self.tree.is_visible());
        let rest = self.rest.take_if(|(at, _)| at_once || at.reached(now)).map(|(_, rest)| rest);
        if rest.is_some() && !self.tree.is_visible() {
            self.tree.signal_group(Signal::SIGTERM);
        }
        let orphans = has_ended.then(|| self.tree.orphans());
        for process in rest.into_iter().chain(orphans).flatten() {
            if self.asked.insert(process.identity()) {
                let _ = process.signal(Signal::SIGTERM);
            }
        }
    }

    /// CMD was not reaped, so its number and that of its group are still its own.
    fn send(&mut self, target: i32, signal: i32) {
        if process::signal(target, signal) == Err(Errno::EPERM) {
            let signal = signals::name(signal);
            let text = format!("cannot send {signal}: the command runs as another user");
            self.events.push(FromWatchdog::Warning(text));
        }
    }

    /// Adds some names of live processes to the text.
    fn warn(&mut self, text: &str) {
        let names: BTreeSet<_> =
            self.tree.all().iter().map(|process| format::printable(&process.name)).collect();
        let colon = if names.is_empty() { "" } else { ": " };
        let more = if names.len() > NAMES { ", …" } else { "" };
        let names = names.into_iter().take(NAMES).collect::<Vec<_>>().join(", ");
        self.events.push(FromWatchdog::Warning(format!("{text}{colon}{names}{more}")));
    }
}
