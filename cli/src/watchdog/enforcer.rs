//! Keeps the *tree*, which is the child and all its descendants, within the lease.
//!
//! The watchdog owns an [`Enforcer`] while a child runs, and calls [`Enforcer::step`] after every
//! message, signal and timer. If the watchdog dies, the supervisor makes one to end the tree. All
//! our signals to the tree come from here, which is how we avoid sending a process a second TERM of
//! our own accord: many programs take that as an order to exit without cleaning up.
//!
//! ```text
//!            first deadline, and a late renewal is possible
//!   Running ────────────────────────────────────────────────► Paused
//!      │    ◄────────────────────────────────────────────────   │
//!      │               a renewal moves the deadlines            │ lease lost, --max-pause is
//!      │ first deadline, a crash, or the child                  │ over, or the user asks the
//!      ▼ has left processes behind                              │ child to end
//!   Ending ◄────────────────────────────────────────────────────┘
//!      │ deadline of KILL
//!      ▼
//!   Killed
//! ```
//!
//! TERM goes from the top down. The child gets it first, because a parent may want to end its
//! children in its own way. Once the child has ended, every other process gets it as soon as its
//! own parent has ended too, which makes it an *orphan* that we adopt. After three quarters of the
//! grace period, all that were there at the start get it, whether or not their parents have ended.
//! But after a TERM from outside the lease is healthy, and a program may need its helpers to save
//! its work. So then only the commands of a shell get that delayed TERM.
//!
//! **Invariant.** From the deadline of KILL on, every process is stopped or killed. Only later
//! deadlines, which come from an acknowledged renewal, let it continue (hazard H41). One exception
//! is the watchdog of a `leaselock run` inside the tree, which is continued so that it can free its
//! own lock. The other is a process that our signals do not reach, about which we can only warn.
//! With `--on-lost warn`, for which `policy.stops_child()` is false, the deadlines never come.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGSTOP, SIGTERM, SIGWINCH};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::clock::{self, Timestamp};
use crate::output::format;
use crate::sys::debounce::SIGNAL_DEBOUNCE;
use crate::sys::process::{self, ChildStatus};
use crate::sys::procfs::{self, ProcessIdentity, ProcessInfo};
use crate::sys::signals::{self, JOB_CONTROL};
use crate::sys::terminal::Terminal;
use crate::watchdog::deadlines::{SignalDeadlines, StopPolicy};
use crate::watchdog::process_tree::ProcessTree;
use crate::watchdog::protocol::FromWatchdog;
use crate::watchdog::unstoppable::{self, UnstoppableProcesses};

/// The longest sleep before we read the clocks again. Timers stand still while the host is
/// suspended, so after one long sleep the child could run far beyond its lease. The value trades
/// how long the child may run after the host wakes against how often an idle process wakes.
pub(crate) const MAX_SLEEP: Duration = Duration::from_millis(250);
/// The interval between two looks at a tree that is paused or was told to end. The kernel notifies
/// us only about our own children, not about the processes below them.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A process that survives KILL for this long is stuck in the kernel, or runs as another user. We
/// stop waiting for it then, or we might never exit.
const STUCK_AFTER: Duration = Duration::from_secs(1);
/// A process that stops within this time after we have continued it is taken to be reacting to the
/// pause, as `su` does, and is continued again. A longer time allows for a slower reaction, but
/// undoes more stops that were intended.
const RESUME_SETTLE_TIME: Duration = Duration::from_secs(5);
/// How many names of processes a warning lists.
const MAX_NAMES: usize = 3;

#[derive(Debug)]
pub(crate) struct Enforcer {
    policy: StopPolicy,
    tree: ProcessTree,
    /// The pid of the child, which is also the id of its process group.
    child: Pid,
    /// Set once the child itself has ended. Other processes of the tree may still run.
    child_exit: Option<ChildExit>,
    /// Whether there is a controlling terminal.
    at_terminal: bool,
    deadlines: SignalDeadlines,
    phase: Phase,
    /// When the child got its last TERM.
    child_term_at: Option<Timestamp>,
    /// The processes that have got a TERM.
    term_sent_to: BTreeSet<ProcessIdentity>,
    pending_term: Option<PendingTerm>,
    /// The processes that a TERM from outside has left for the child to end.
    helpers: Vec<ProcessInfo>,
    /// When we last continued the tree, unless that is more than [`RESUME_SETTLE_TIME`] ago.
    resumed_at: Option<Timestamp>,
    unstoppable: UnstoppableProcesses,
    /// What the supervisor has not been told yet.
    events: Vec<FromWatchdog>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// The tree is stopped with SIGSTOP, in the hope of a late renewal.
    Paused {
        /// How much of `--max-pause` is used up.
        waited: Duration,
        /// When we last added to `waited`, with the latest wall time of this pause.
        last_step: Timestamp,
    },
    /// The tree must end, even if a renewal succeeds meanwhile.
    Ending,
    /// We have sent KILL, and repeat it until the tree is empty.
    Killed {
        since: Timestamp,
    },
}

#[derive(Clone, Copy, Debug)]
struct ChildExit {
    status: ChildStatus,
    at: Timestamp,
}

/// Processes that get TERM at a certain time, even if their parents are still running then.
#[derive(Debug)]
struct PendingTerm {
    at: Timestamp,
    processes: Vec<ProcessInfo>,
}

impl Enforcer {
    /// Begins to watch `child`, and assumes that it runs and has had no signal. That is true in the
    /// watchdog, which has just started it. `after_watchdog_died` builds on this for a child that
    /// has run for a while, and corrects those assumptions.
    pub(super) fn new(
        policy: StopPolicy,
        tree: ProcessTree,
        child: Pid,
        deadlines: SignalDeadlines,
    ) -> Self {
        Self {
            policy,
            tree: tree.with_group(child),
            child,
            child_exit: None,
            at_terminal: Terminal::find().exists(),
            deadlines,
            phase: Phase::Running,
            child_term_at: None,
            term_sent_to: BTreeSet::new(),
            pending_term: None,
            helpers: Vec::new(),
            resumed_at: None,
            unstoppable: UnstoppableProcesses::new(Timestamp::now()),
            events: Vec::new(),
        }
    }

    /// Takes over, in the supervisor, the tree of a watchdog that has died.
    pub(crate) fn after_watchdog_died(
        policy: StopPolicy,
        tree: ProcessTree,
        child: Pid,
        deadlines: SignalDeadlines,
    ) -> Self {
        let mut enforcer = Self::new(policy, tree, child, deadlines);
        let now = Timestamp::now();

        // The child has asked Linux for a TERM at the death of its parent, so ours would be its
        // second. But Linux forgets that request when a process changes its user or group. Then,
        // and on other systems, the child has had no TERM, and `end_after_crash` sends one.
        if procfs::has_our_credentials(child.as_raw()) {
            enforcer.on_term_sent_to_child(now);
        }

        // The child may have been reaped already. We would then never see it end, and would signal
        // a pid that is no longer its own. Nobody reads the status, so we make one up.
        if !process::is_child_alive(child) {
            enforcer.child_exit = Some(ChildExit { status: ChildStatus::Killed(SIGTERM), at: now });
        }
        enforcer
    }

    /// Warns at once if the child's `command` starts work that we could not stop.
    pub(super) fn check_command(&mut self, command: &[OsString]) {
        if self.policy.stops_child()
            && let Some(warning) = self.unstoppable.check_command(command)
        {
            self.events.push(FromWatchdog::Warning(warning));
        }
    }

    /// Replaces the deadlines after a renewal or a loss. The next [`step`](Self::step) acts on
    /// them.
    pub(super) fn set_deadlines(&mut self, deadlines: SignalDeadlines) {
        // Once the tree has been told to end, a renewal must not postpone KILL. A process that
        // ignores TERM would otherwise run, and keep the lock, for as long as renewals succeed.
        if !self.is_ending() {
            self.deadlines = deadlines;
        }
    }

    /// Delivers a signal that the supervisor has received on behalf of the child.
    pub(super) fn forward(&mut self, signal: i32) {
        let now = Timestamp::now();

        // The child has been reaped, so its pid may belong to another process by now. The signal is
        // dropped, and `end_leftovers` sees to the rest of the tree.
        if self.child_exit.is_some() {
            return;
        }

        if !self.may_run(now) {
            // A paused child could handle the signal only after a renewal, which may take as long
            // as `--max-pause`. The user wants it to end now (INT, TERM or QUIT, for example), so
            // we give the lease up. If the tree is being ended already, the request adds nothing,
            // and is dropped.
            if signals::asks_to_end(signal) {
                self.end_because_of_lease(now);
                return;
            }
            // CONT would let the tree run without a lease. We hold it back until the renewal. Any
            // other signal goes through below, and a stopped child finds it when it is continued.
            if signal == SIGCONT {
                self.tree.mark_all_for_resume();
                return;
            }
        }

        match signal {
            SIGTERM => self.forward_term(now),
            // A terminal or a shell would send these to the whole job. A script that alone got INT,
            // for example, would go on waiting for its foreground command.
            SIGINT | SIGQUIT | SIGCONT => self.signal_child_group(signal),
            // Likewise at a terminal. Without one they are orders to a server, for example to
            // reload its configuration, and HUP would kill its workers.
            SIGHUP | SIGWINCH if self.at_terminal => self.signal_child_group(signal),
            // Some servers take these as orders too. A child without a handler would be stopped,
            // and since no shell is there to continue it, it would keep the lock forever.
            _ if JOB_CONTROL.contains(&signal) => {
                if procfs::catches_signal(self.child.as_raw(), signal) {
                    self.signal_child(signal);
                }
            }
            // The rest, such as USR1, or HUP without a terminal, is for the child alone. Most of
            // these would kill a descendant that has no handler.
            _ => self.signal_child(signal),
        }
    }

    /// Passes on a TERM from outside. This schedules no KILL, because the lease is renewed for as
    /// long as the child cleans up.
    fn forward_term(&mut self, now: Timestamp) {
        // One request often reaches us twice: `timeout`, for example, signals its command and then
        // its whole group. A later TERM is a deliberate second request, and goes through.
        if self.child_term_at.is_some_and(|sent| !sent.plus(SIGNAL_DEBOUNCE).reached(now)) {
            return;
        }

        let processes = self.tree.without_nested_runs();
        if self.is_ending() {
            // KILL is on its way, and no process may lose the TERM that comes before it.
            self.schedule_term(processes, now, self.policy.grace());
        } else {
            let (commands, helpers) = split_off_shell_commands(self.child, processes);
            self.helpers = helpers;
            self.schedule_term(commands, now, self.policy.grace());
        }
        self.send_term_to_child(now);
        self.resume_all(now);
    }

    /// Handles a CONT to this process, which was stopped and perhaps the tree with it.
    ///
    /// An outer `leaselock run` that ends a pause continues only us, and leaves our tree to us,
    /// because our lease may have run out in the meantime.
    pub(super) fn on_continued(&mut self) {
        // This pauses or kills the tree if a deadline has passed while we were stopped.
        self.step();

        // We did not stop these processes ourselves, so `resume` would skip them, now or after a
        // renewal. If our lease no longer covers them, they stay stopped until that renewal.
        self.tree.mark_all_for_resume();
        let now = Timestamp::now();
        if self.may_run(now) {
            self.resume(now);
        }
    }

    /// Reaps children, moves to the next phase if it is time, and sends the signals that are due.
    pub(super) fn step(&mut self) {
        let now = Timestamp::now();
        self.reap_children(now);

        // There is nothing left to stop. Going on would tell the user that we are stopping it.
        if self.tree.poll_empty() {
            return;
        }

        match self.phase {
            Phase::Running => self.step_running(now),
            Phase::Paused { waited, last_step } => self.step_paused(waited, last_step, now),
            // There is no way back from these phases. Their signals are sent below.
            Phase::Ending | Phase::Killed { .. } => {}
        }

        // A paused tree is not killed at its deadline, since a renewal may still save it.
        if self.is_ending() && self.deadlines.kill.reached(now) {
            self.tree.kill();
            // We keep the time of the first KILL, or we would never find that the tree is stuck.
            if self.phase == Phase::Ending {
                self.phase = Phase::Killed { since: now };
            }
        } else if self.may_run(now) {
            // A paused tree gets neither: it could not handle a TERM, and a CONT would let it work
            // without the lease.
            self.send_due_terms(now);
            self.keep_resumed(now);
        }
    }

    /// Leaves `Running` if the child has ended or its first deadline has come. Until then, it only
    /// looks for processes that we could not stop at that deadline, to warn the user early.
    fn step_running(&mut self, now: Timestamp) {
        if let Some(exit) = self.child_exit {
            // This comes before the deadlines. The child has finished under the lock, so its
            // result must not be reported as cut short by the lease.
            self.end_leftovers(exit.at, now);
        } else if self.deadlines.first().reached(now) {
            // No renewal has come in time, or the lease is lost. A pause keeps the child's work for
            // a late renewal. Without one, the tree has to end before the lease does.
            if self.try_pause() {
                self.phase = Phase::Paused { waited: Duration::ZERO, last_step: now };
                self.events.push(FromWatchdog::Paused);
            } else {
                self.end_because_of_lease(now);
            }
        } else if self.policy.stops_child() {
            // With `--on-lost warn` we stop nothing anyway, so these warnings would be noise.
            let warnings = self.unstoppable.poll_warnings(&self.tree, now);
            self.events.extend(warnings.into_iter().map(FromWatchdog::Warning));
        }
    }

    /// Continues the tree after a renewal, or ends it if we can no longer wait for one. Otherwise
    /// the pause goes on.
    fn step_paused(&mut self, waited: Duration, last_step: Timestamp, now: Timestamp) {
        // Only the wall clock may have counted a sleep. If we let it go back, old deadlines would be
        // in the future again, and the tree would continue without a renewal (hazard H8).
        let latest = Timestamp { wall: now.wall.max(last_step.wall), ..now };

        // The deadlines are in the future again, so the store has acknowledged a renewal.
        if !self.deadlines.first().reached(latest) {
            self.phase = Phase::Running;
            self.resume(now);
            self.events.push(FromWatchdog::Resumed);
            return;
        }

        // A longer gap between two steps means that the host was asleep. That time does not count,
        // or we would kill the tree on waking, before a renewal has had a chance.
        let waited = waited + now.boot.saturating_sub(last_step.boot).min(MAX_SLEEP);
        self.phase = Phase::Paused { waited, last_step: latest };

        // We pause again at every step, because any other process may have sent the tree CONT. This
        // is also where we notice that the lease was lost, since `may_pause` is false then. Without
        // the limit of `--max-pause`, an outage of the store would leave the job stopped for as
        // long as it lasts.
        if waited >= self.policy.max_pause() || !self.try_pause() {
            self.end_because_of_lease(now);
        }
    }

    /// How long the caller may sleep before the next [`step`](Self::step), if nothing else happens.
    pub(super) fn next_wakeup(&self) -> Duration {
        let now = Timestamp::now();
        match self.phase {
            // We wake at the next deadline, or its signal would be late.
            Phase::Running => self.deadlines.first().left(now).min(MAX_SLEEP),
            Phase::Ending => self.deadlines.kill.left(now).min(RECHECK_INTERVAL),
            // The deadline has passed, so waiting for it would be a busy loop.
            Phase::Paused { .. } | Phase::Killed { .. } => RECHECK_INTERVAL,
        }
    }

    /// Returns how the child ended, once there is no process left to wait for.
    ///
    /// The supervisor releases the lock when it learns this. If we answered as soon as the child
    /// has ended, its background processes would work alongside the next holder. With `--on-lost
    /// warn` we wait only for the grace period, because nothing would ever end them, and they could
    /// keep the lock forever.
    pub(super) fn poll_exit(&mut self) -> Option<ChildStatus> {
        // There is no answer while the child itself is alive.
        let exit = self.child_exit?;
        if self.tree.poll_empty() {
            return Some(exit.status);
        }

        if self.is_stuck() {
            // KILL has not worked, and waiting could take forever. We report the end, and so let
            // the lock be released. These processes may then overlap with the next holder, so the
            // user has to know.
            self.warn_with_names("cannot stop processes in the background");
        } else if self.policy.stops_child() {
            // The remaining processes are being ended, or soon will be.
            return None;
        } else {
            let has_work = self.tree.poll_has_work();
            if has_work && self.is_in_grace(exit.at, Timestamp::now()) {
                return None;
            }
            self.warn_with_names(
                "processes that the command left in the background keep running without the lock",
            );
            if has_work {
                self.events.push(FromWatchdog::LeftWorkBehind);
            }
        }
        Some(exit.status)
    }

    /// Removes and returns the events for the supervisor, oldest first.
    pub(super) fn take_events(&mut self) -> Vec<FromWatchdog> {
        std::mem::take(&mut self.events)
    }

    /// Ends the tree after the death of the supervisor or of the watchdog, and waits for that.
    ///
    /// Returns whether all its work is over. Only then may the caller free the lock before the
    /// lease expires (hazard H42).
    pub(crate) async fn end_after_crash(&mut self) -> bool {
        // A client of a service, such as `docker run`, has a daemon do its work, which goes on when
        // the client is killed. We must look for such clients now, while they still exist.
        let uses_a_service = self.tree.all().iter().any(unstoppable::uses_a_service);
        self.end_within_lease(Timestamp::now());

        // No SIGCHLD wakes this loop. Most trees end at once, so we start with short delays.
        let mut delay = Duration::from_millis(1);
        loop {
            self.step();
            // We give up on a stuck tree, or this process would never exit. Its work may go on, as
            // may that of a service, so the lease has to expire in both cases.
            if self.tree.poll_empty() || self.is_stuck() {
                return self.tree.poll_empty() && !uses_a_service;
            }
            clock::sleep(self.next_wakeup().min(delay)).await;
            delay = (delay * 2).min(RECHECK_INTERVAL);
        }
    }

    /// Whether the tree is bound for KILL, which no renewal can undo. A TERM that we have merely
    /// forwarded does not count.
    fn is_ending(&self) -> bool {
        matches!(self.phase, Phase::Ending | Phase::Killed { .. })
    }

    /// Whether the first KILL is so long ago that whatever has survived it is not worth waiting
    /// for.
    fn is_stuck(&self) -> bool {
        let Phase::Killed { since } = self.phase else { return false };
        since.plus(STUCK_AFTER).reached(Timestamp::now())
    }

    /// Whether the tree may run: it is not paused, and KILL is not due. We continue the user's
    /// processes only if this is true, since they could otherwise work alongside the next holder.
    /// Only `ProcessTree::kill` sends CONT regardless, to nested watchdogs, which do no such work.
    ///
    /// The phase alone does not tell us. If this process was frozen, it can be `Running` long after
    /// the deadline.
    fn may_run(&self, now: Timestamp) -> bool {
        !matches!(self.phase, Phase::Paused { .. }) && !self.deadlines.kill.reached(now)
    }

    /// Reaps the child and the orphans that have ended, and notes what has happened to the child.
    fn reap_children(&mut self, now: Timestamp) {
        while let Some((pid, status)) = process::reap_next(self.child) {
            // Orphans only need to be reaped. After the child's end, one of them may have its pid,
            // and its status would replace the child's.
            if pid != self.child || self.child_exit.is_some() {
                continue;
            }
            match status {
                // This is our own pause, or someone's `kill -STOP`. It does not come from the
                // terminal, so the supervisor has no reason to stop as well.
                ChildStatus::Stopped(SIGSTOP) => {}
                ChildStatus::Stopped(signal) => {
                    // Shortly after a resume, `keep_resumed` would otherwise undo the user's ^Z.
                    self.resumed_at = None;
                    self.events.push(FromWatchdog::Suspended(signal));
                }
                ChildStatus::Exited(_) | ChildStatus::Killed(_) => {
                    self.child_exit = Some(ChildExit { status, at: now });
                }
            }
        }
    }

    /// Stops the tree if a late renewal is possible. Returns whether all its work has stopped.
    ///
    /// If it has not, part of the tree would work without a lease, so the caller must end it.
    fn try_pause(&mut self) -> bool {
        // No renewal can come: the lease is lost, its deadline is final as with `--max-hold`, or
        // pauses are turned off. A pause would only use up the time for cleaning up.
        if !self.deadlines.may_pause {
            return false;
        }
        // Some programs must not be paused: the container of a `docker run` would work on, and
        // `script` can hang afterwards.
        if !self.tree.all().iter().all(unstoppable::may_be_paused) {
            return false;
        }
        self.tree.pause()
    }

    /// Sends CONT to the processes that a pause has stopped or that were marked for it. It notes
    /// the time, so that `keep_resumed` continues those that stop again in reaction.
    fn resume(&mut self, now: Timestamp) {
        debug_assert!(self.may_run(now), "the tree must not continue without a lease");
        self.tree.resume();
        self.resumed_at = Some(now);
    }

    /// Continues every process, whoever has stopped it, because a stopped process cannot handle its
    /// TERM. systemd and `timeout` also send CONT after TERM.
    fn resume_all(&mut self, now: Timestamp) {
        self.tree.mark_all_for_resume();
        self.resume(now);
    }

    /// For a while after a resume, continues the processes that stop again in reaction to the
    /// pause. After that time we take a stop to be intended, and leave it alone.
    fn keep_resumed(&mut self, now: Timestamp) {
        // There was no recent resume, so any stop is someone else's wish.
        let Some(resumed_at) = self.resumed_at else { return };
        if resumed_at.plus(RESUME_SETTLE_TIME).reached(now) {
            self.resumed_at = None;
            // Otherwise the end of the next pause would also continue the processes of this one,
            // even if the user's command has stopped them since.
            self.tree.forget_pause();
        } else {
            self.tree.resume_again();
        }
    }

    /// Begins to end the tree, and tells the supervisor that the lease is the reason. A tree that
    /// is ending already keeps its reason. If only leftovers are being ended, for example, the
    /// child has finished and must not be reported as cut short.
    fn end_because_of_lease(&mut self, now: Timestamp) {
        if !self.is_ending() {
            self.events.push(FromWatchdog::Stopping);
            self.end_within_lease(now);
        }
    }

    /// Ends the processes that the child has left behind, since they must not work after the
    /// release.
    fn end_leftovers(&mut self, child_ended_at: Timestamp, now: Timestamp) {
        // With `--on-lost warn` they may run on, and `poll_exit` reports them.
        if !self.policy.stops_child() {
            return;
        }

        // If the child was told to end, its leftovers are meant too, and need no warning.
        if self.child_term_at.is_none() {
            // Daemons would not end by themselves, so we wait only for work.
            let has_work = self.tree.poll_has_work();
            if has_work && self.is_in_grace(child_ended_at, now) {
                return;
            }
            self.warn_with_names("stopping processes that the command left in the background");
            if has_work {
                self.events.push(FromWatchdog::LeftWorkBehind);
            }
        }
        // Leftovers get TERM and the grace period even with `--on-lost kill`, which only concerns
        // the end of the lease.
        self.begin_ending(now, now.plus(self.policy.grace()));
    }

    /// Whether the work that the child has left may still end by itself. It gets the grace period, as
    /// far as the lease allows, unless the child was told to end.
    ///
    /// In `tee >(gzip > log)`, `gzip` outlives its shell for a moment, and TERM would truncate the
    /// log. And a daemon that has only just been forked has yet to leave the session.
    fn is_in_grace(&self, child_ended_at: Timestamp, now: Timestamp) -> bool {
        let grace_end = child_ended_at.plus(self.policy.grace());
        self.child_term_at.is_none() && !self.deadlines.first().earlier(grace_end).reached(now)
    }

    /// Begins to end the tree in the way that `--on-lost` prescribes: with `term`, TERM now and
    /// KILL after the grace period, and with `kill`, KILL at once. KILL never comes later than its
    /// current deadline, so the grace cannot outlast the lease.
    fn end_within_lease(&mut self, now: Timestamp) {
        self.begin_ending(now, self.policy.stop_now(self.deadlines, now).kill);
    }

    /// Enters [`Phase::Ending`]: TERM now, and KILL at `kill_at` or at the current deadline,
    /// whichever is earlier. A second call does nothing, since it would take a killed tree back to
    /// `Ending`, or schedule TERM for the processes of the clean-up.
    fn begin_ending(&mut self, now: Timestamp, kill_at: Timestamp) {
        if self.is_ending() {
            return;
        }
        self.phase = Phase::Ending;
        self.deadlines.kill = self.deadlines.kill.earlier(kill_at);

        // KILL may be due already, after a long pause or with `--on-lost kill`. To handle a TERM,
        // the tree would have to run without the lease, so it gets none and stays stopped.
        if !self.may_run(now) {
            return;
        }

        self.schedule_term(self.tree.without_nested_runs(), now, self.deadlines.kill.left(now));
        // A child that has had its TERM is cleaning up, and one that has ended has lost its pid.
        if self.child_term_at.is_none() && self.child_exit.is_none() {
            self.send_term_to_child(now);
        }
        self.resume_all(now);
    }

    /// Schedules TERM for `processes`, after three quarters of `grace`.
    ///
    /// A shell runs its trap only when its foreground command has ended, so that command needs a
    /// TERM of its own. The last quarter is left for the trap. Callers list them now, because
    /// those that start later may be the clean-up itself. Those below a nested `leaselock run` are
    /// left out, since they get their TERM from its watchdog.
    fn schedule_term(&mut self, processes: Vec<ProcessInfo>, now: Timestamp, grace: Duration) {
        let mut at = now.plus(grace / 4 * 3);
        // Repeated requests must not postpone it.
        if let Some(pending) = &self.pending_term {
            at = at.earlier(pending.at);
        }
        self.pending_term = Some(PendingTerm { at, processes });
    }

    /// Sends TERM to the child alone, and notes that, so that it gets no second one of our own
    /// accord. The child must not have been reaped.
    fn send_term_to_child(&mut self, now: Timestamp) {
        self.on_term_sent_to_child(now);
        self.signal_child(SIGTERM);
    }

    /// Notes that the child has had a TERM, from us or from Linux at the watchdog's death. We would
    /// otherwise send it another, which could cut its clean-up short.
    fn on_term_sent_to_child(&mut self, now: Timestamp) {
        self.child_term_at = Some(now);
        // The child may be among the processes of `pending_term`, and must be skipped there.
        // If it cannot be read, it has been reaped or is not visible in `/proc`.
        if let Some(child) = ProcessInfo::read(self.child.as_raw()) {
            self.term_sent_to.insert(child.identity());
        }
    }

    /// Sends TERM to the descendants whose turn has come, at most once to each.
    fn send_due_terms(&mut self, now: Timestamp) {
        // While the child lives, it may be ending the others in its own way. And if it has ended
        // without being asked to, `end_leftovers` may still be giving them time.
        let was_told_to_end = self.is_ending() || self.child_term_at.is_some();
        let orphans_are_due = self.child_exit.is_some() && was_told_to_end;

        // Going from the top down takes further steps. With `--on-lost warn` there are none,
        // because `poll_exit` reports the child's end at once. It also needs a *visible* tree,
        // whose processes we can list in `/proc`. Failing either, all processes get their TERM
        // together, or those further down would miss theirs.
        let can_go_top_down = self.policy.stops_child() && self.tree.is_visible();
        let all_are_due = orphans_are_due && !can_go_top_down;

        let mut due = Vec::new();
        let pending = self.pending_term.take_if(|pending| all_are_due || pending.at.reached(now));
        if let Some(pending) = pending {
            // The list is empty if we cannot see the tree, so the group is all that we can reach. A
            // child that is still alive then gets a second TERM, which we cannot avoid.
            if !self.tree.is_visible() {
                self.tree.signal_group(Signal::SIGTERM);
            }
            due = pending.processes;
        }
        if all_are_due {
            due.append(&mut self.helpers);
        }
        if orphans_are_due {
            // These are our own children, so no parent is left to end them.
            due.extend(self.tree.top_level());
        }

        for process in due {
            let is_first_term = self.term_sent_to.insert(process.identity());
            // An orphan is listed at every step, and may be in the pending list too. A second TERM
            // could cut its clean-up short.
            if is_first_term {
                let _ = process.signal(Signal::SIGTERM);
            }
        }
    }

    fn signal_child(&mut self, signal: i32) {
        self.signal_or_warn(self.child.as_raw(), signal);
    }

    /// Signals the child's whole process group, as a terminal would. Descendants that have left the
    /// group, such as daemons, get nothing.
    fn signal_child_group(&mut self, signal: i32) {
        self.signal_or_warn(-self.child.as_raw(), signal);
    }

    /// `target` is the child's pid, or its negative for the group. We need not check who has that
    /// pid now, because the kernel does not reuse it before we have reaped the child.
    fn signal_or_warn(&mut self, target: i32, signal: i32) {
        debug_assert!(self.child_exit.is_none(), "the child's pid may have been reused");
        // The user should learn why the signal has no effect. Any other error means that the target
        // is gone, which needs no warning.
        if process::send_signal(target, signal) == Err(Errno::EPERM) {
            let signal = signals::name(signal);
            let text = format!("cannot send {signal}: the command runs as another user");
            self.events.push(FromWatchdog::Warning(text));
        }
    }

    /// Warns the user with `text`, followed by the names of some live processes.
    fn warn_with_names(&mut self, text: &str) {
        let names = self.tree.all().into_iter().map(|process| format::printable(&process.name));
        self.events.push(FromWatchdog::Warning(with_names(text, &names.collect())));
    }
}

/// Divides `processes`, which lists parents first, into the commands of a shell and all others.
///
/// A shell counts only if it gets TERM from us, because it is the `child` or such a command itself.
/// One that another program has started has no trap to run, and its commands are that program's
/// helpers.
fn split_off_shell_commands(
    child: Pid,
    processes: Vec<ProcessInfo>,
) -> (Vec<ProcessInfo>, Vec<ProcessInfo>) {
    let mut shells = BTreeSet::new();
    let mut commands = Vec::new();
    let mut others = Vec::new();
    for process in processes {
        let is_command = shells.contains(&process.parent);
        if (is_command || process.pid == child.as_raw()) && process.is_shell() {
            shells.insert(process.pid);
        }
        if is_command {
            commands.push(process);
        } else {
            others.push(process);
        }
    }
    (commands, others)
}

/// Appends the first few `names` to `text`, so that a large tree still makes one short line. There
/// are none if the tree is not visible, and `text` would then end in a bare colon.
fn with_names(text: &str, names: &BTreeSet<String>) -> String {
    if names.is_empty() {
        return text.to_owned();
    }
    let listed: Vec<_> = names.iter().take(MAX_NAMES).map(String::as_str).collect();
    let more = if names.len() > MAX_NAMES { ", …" } else { "" };
    format!("{text}: {}{more}", listed.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_lists_at_most_three_names() {
        let warning = |names: &[&str]| {
            with_names("stopping", &names.iter().map(|name| name.to_string()).collect())
        };

        assert_eq!(warning(&[]), "stopping");
        assert_eq!(warning(&["sleep", "gzip", "sleep"]), "stopping: gzip, sleep");
        assert_eq!(warning(&["a", "b", "c", "d"]), "stopping: a, b, c, …");
    }
}
