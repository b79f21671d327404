//! `leaselock` while CMD runs. It reports the lease and signals to the watchdog, and events to the user.
//!
//! This folder runs in the supervisor, which is the process that the user started.

use std::time::Duration;

use futures::future::BoxFuture;
use leaselock::{HolderId, LeasePhase, LeaseStatus, LeaseWatch, LossReason};
use nix::libc::{SIGCONT, SIGTERM};
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpid};

use crate::clock::{self, Timestamp};
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::redact;
use crate::supervisor::status_file::StatusFile;
use crate::sys::process::{ChildStatus, Environment};
use crate::sys::procfs;
use crate::sys::signals::{JOB_CONTROL, SignalEvent, Signals};
use crate::sys::terminal::{self, Terminal};
use crate::watchdog::WatchdogHandle;
use crate::watchdog::deadlines::{SignalDeadlines, StopPolicy};
use crate::watchdog::enforcer::{Enforcer, SLICE};
use crate::watchdog::process_tree::ProcessTree;
use crate::watchdog::protocol::{FromWatchdog, ToWatchdog};

pub(crate) mod job;
pub(crate) mod report;
pub(crate) mod status_file;

pub(crate) struct Supervisor<'a> {
    pub(crate) name: &'a str,
    pub(crate) policy: StopPolicy,
    pub(crate) terminal: Terminal,
    pub(crate) watch: LeaseWatch,
    pub(crate) times: SignalDeadlines,
    /// The end of `--min-hold`. A crash does not free the lock before.
    pub(crate) kept_until: Timestamp,
    pub(crate) watchdog: &'a WatchdogHandle,
    pub(crate) signals: &'a mut Signals,
    /// Completes when CMD should end because another process waits.
    pub(crate) yields: Option<BoxFuture<'static, ()>>,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) is_shard_worker: bool,
    pub(crate) status_file: Option<StatusFile>,
    pub(crate) quiet: bool,
    pub(crate) state: SupervisorState,
}

#[derive(Debug, Default)]
pub(crate) struct SupervisorState {
    /// The number of CMD and of its group.
    cmd: Option<Pid>,
    /// The children of this process while the watchdog lived. They do not belong to CMD.
    strangers: Vec<i32>,
    /// CMD has got a signal of job control, so the next CONT is for CMD too.
    may_stop_itself: bool,
    /// The holders that the watchdog knows.
    reported: Vec<HolderId>,
    /// The lease has ended, and its status no longer changes.
    lease_ended: bool,
    at_risk: bool,
    /// CMD was told to end because of the lease.
    stopped: bool,
    /// What the user was first told about the end of the lease.
    cause: Option<Cause>,
    /// CMD was asked to end because another process waits.
    yielded: bool,
    /// This process has CMD's terminal during a pause, so that ^C works.
    borrows_terminal: bool,
    /// The terminal stopped CMD, so this process stops too.
    suspended: bool,
}

#[derive(Debug)]
pub(crate) enum Outcome {
    Ended(Ended),
    /// The watchdog died. The work of these holders is over.
    Crashed(Vec<HolderId>),
}

/// How CMD ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) status: ChildStatus,
    /// CMD was stopped because of the lease.
    pub(crate) stopped: bool,
    /// Why the lease ended while CMD ran. The user has been told.
    pub(crate) cause: Option<Cause>,
    pub(crate) had_terminal: bool,
    /// CMD was asked to end because another process waits.
    pub(crate) yielded: bool,
}

/// Why a lease ends while CMD runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The time of `--max-hold` is over.
    MaxHold(Duration),
    /// The lease was lost or cannot be renewed, in words for the user.
    Lease(String),
}

impl Supervisor<'_> {
    /// # Errors
    /// CMD was not started.
    pub(crate) async fn run(mut self, environment: Environment) -> Result<Outcome, CliError> {
        let mut events = self.watchdog.events().map_err(|error| {
            CliError::new(exit::INTERNAL, format!("cannot reach the watchdog: {error}"))
        })?;
        if !self.terminal.exists() {
            self.signals.listen_for_job_control();
        }
        self.note_strangers();
        self.report_holders();
        let gets_terminal = self.terminal.is_for_cmd();
        self.watchdog.send(&ToWatchdog::Start { environment, gets_terminal, times: self.times });
        let outcome = loop {
            tokio::select! {
                biased;
                event = events.next() => match event {
                    Some(FromWatchdog::Forked(cmd)) => self.state.cmd = Some(Pid::from_raw(cmd)),
                    Some(FromWatchdog::NotStarted { code, message }) => break Err(CliError::new(code, message)),
                    Some(FromWatchdog::Suspended(signal)) => self.suspend(signal),
                    Some(FromWatchdog::Paused) => self.paused(),
                    Some(FromWatchdog::Resumed) => {
                        self.return_terminal();
                        self.say("the lease was renewed: the command continues");
                    }
                    Some(FromWatchdog::Stopping) => self.stopping(),
                    Some(FromWatchdog::Warning(text)) => self.say(&text),
                    Some(FromWatchdog::Ended(status)) => break Ok(self.finish(status).await),
                    None => break self.replace_watchdog().await,
                },
                event = self.signals.next() => match event {
                    SignalEvent::Continued => {
                        self.state.suspended |= std::mem::take(&mut self.state.may_stop_itself);
                        self.resume();
                    }
                    SignalEvent::PassOn(signal) => {
                        self.state.may_stop_itself |= JOB_CONTROL.contains(&signal);
                        self.pass_on(signal);
                    }
                },
                status = self.watch.changed(), if !self.state.lease_ended => {
                    self.lease_changed(&status);
                }
                () = async { self.yields.as_mut().expect("is there").await }, if self.yields.is_some() && !self.state.lease_ended => {
                    self.give_way();
                }
                () = clock::sleep(SLICE) => {
                    self.note_strangers();
                    self.report_holders();
                    // This process was not stopped: terminal signals do not stop an orphaned group.
                    self.resume();
                }
            }
        };
        self.take_terminal();
        // The release may hand the entry on to another process, so a crash must not free it (hazard H42).
        self.watchdog.send(&ToWatchdog::Holders(Vec::new()));
        outcome
    }

    fn holders(&self) -> Vec<HolderId> {
        if self.kept_until.reached(Timestamp::now()) { self.watch.holders() } else { Vec::new() }
    }

    /// They change with the members of a quorum, and at the end of a minimum hold.
    fn report_holders(&mut self) {
        let holders = self.holders();
        if holders != self.state.reported {
            self.watchdog.send(&ToWatchdog::Holders(holders.clone()));
            self.state.reported = holders;
        }
    }

    fn pass_on(&self, signal: i32) {
        self.watchdog.send(&ToWatchdog::Signal(signal));
    }

    /// Asks CMD to end because another process waits.
    fn give_way(&mut self) {
        self.yields = None;
        self.state.yielded = true;
        self.pass_on(SIGTERM);

        // A worker starts CMD again with other shards, which is routine. Any other job is cut short.
        if self.is_shard_worker {
            self.say("another process waits: asking the command to end");
        } else {
            self.alert("another process waits: asking the command to end (--yield-after)");
        }
    }

    fn lease_changed(&mut self, status: &LeaseStatus) {
        let now = Timestamp::now();
        if !self.state.stopped {
            self.times = self.policy.times(status, now);
            if !self.times.first().reached(now) {
                self.return_terminal();
            }
            self.watchdog.send(&ToWatchdog::Times(self.times));
        }
        self.report_holders();
        match &status.phase {
            LeasePhase::AtRisk if !self.state.at_risk => {
                self.say(&format!("the lease is at risk: {}", trouble(status)));
            }
            LeasePhase::Held | LeasePhase::AtRisk => {}
            LeasePhase::Lost(reason) => {
                self.state.lease_ended = true;
                self.report_end(self.cause_of_loss(reason));
            }
            _ => self.state.lease_ended = true,
        }
        self.state.at_risk = status.phase == LeasePhase::AtRisk;
        self.write(status);
    }

    fn paused(&mut self) {
        self.state.borrows_terminal |= self.take_terminal();
        let limit = humantime::format_duration(self.policy.max_pause);
        self.say(&format!(
            "the lease was not renewed in time: pausing the command for up to {limit}"
        ));
    }

    fn stopping(&mut self) {
        self.state.stopped = true;
        self.times = self.policy.stop_now(self.times, Timestamp::now());
        let status = self.watch.status();
        self.write(&status);
        if !self.state.lease_ended {
            let cause = match (&status.phase, self.max_hold) {
                (LeasePhase::Lost(reason), _) => self.cause_of_loss(reason),
                (_, Some(limit)) if status.ends_at_max_hold => Cause::MaxHold(limit),
                _ => Cause::Lease(format!("the lease ends ({})", trouble(&status))),
            };
            self.report_end(cause);
        }
    }

    fn cause_of_loss(&self, reason: &LossReason) -> Cause {
        match (reason, self.max_hold) {
            (LossReason::MaxHold, Some(limit)) => Cause::MaxHold(limit),
            _ => Cause::Lease(format!(
                "the lease was lost ({})",
                format::printable(&redact::redact(&reason.to_string()))
            )),
        }
    }

    /// Tells the user why the lease ends. With `-q`, only the first cause is printed: later ones follow from it.
    fn report_end(&mut self, cause: Cause) {
        let why = match &cause {
            Cause::MaxHold(limit) => {
                format!("--max-hold {} is over", format::exact_duration(*limit))
            }
            Cause::Lease(text) => text.clone(),
        };
        let action =
            if self.policy.stops() { "stopping the command" } else { "the command runs on" };
        let text = format!("{why}: {action}");

        match &self.state.cause {
            None => {
                self.alert(&text);
                self.state.cause = Some(cause);
            }
            Some(first) if *first != cause => self.say(&text),
            Some(_) => {}
        }
    }

    fn write(&mut self, status: &LeaseStatus) {
        if let Some(file) = &mut self.status_file {
            file.update(status, self.times);
        }
    }

    /// Stops this process too if the terminal stopped CMD: for ^Z, or because CMD is in the background.
    fn suspend(&mut self, signal: i32) {
        let Ok(signal) = Signal::try_from(signal) else { return };
        let wants_terminal = matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU);
        if !self.terminal.exists() || !(wants_terminal || signal == Signal::SIGTSTP) {
            return;
        }
        self.state.suspended = true;
        if wants_terminal && self.terminal.is_ours() {
            return self.resume();
        }
        self.take_terminal();
        if self.policy.stops() {
            let left = format::duration(self.times.first().left(Timestamp::now()));
            self.say(&format!("the lease is not renewed while stopped: it has {left} left"));
        }
        terminal::signal_own_group(signal);
    }

    fn resume(&mut self) {
        if std::mem::take(&mut self.state.suspended) {
            self.give_terminal();
            self.pass_on(SIGCONT);
        }
    }

    /// Returns whether CMD had it.
    fn take_terminal(&self) -> bool {
        self.state.cmd.is_some_and(|cmd| self.terminal.take_back(cmd))
    }

    fn give_terminal(&self) {
        if let Some(cmd) = self.state.cmd.filter(|_| self.terminal.is_ours()) {
            self.terminal.give(cmd);
        }
    }

    fn return_terminal(&mut self) {
        if std::mem::take(&mut self.state.borrows_terminal) {
            self.give_terminal();
        }
    }

    async fn finish(&mut self, status: ChildStatus) -> Outcome {
        let had_terminal = self.take_terminal();
        self.signals.discard_pending();
        let SupervisorState { stopped, yielded, .. } = self.state;
        // CMD may end in the instant after a sleep. Only a renewal shows that it still had the lock.
        let limit = if stopped { Duration::ZERO } else { self.policy.max_pause };
        let renewed = async {
            while is_overdue(&self.watch.status()) {
                self.watch.changed().await;
            }
        };
        tokio::select! {
            biased;
            _ = clock::timeout(limit, renewed) => {}
            _ = self.signals.termination_signal() => {}
        }
        let cause = self.state.cause.take();
        Outcome::Ended(Ended { status, stopped, cause, had_terminal, yielded })
    }

    fn note_strangers(&mut self) {
        let mut children = procfs::children(getpid().as_raw());
        children.retain(|child| *child != self.watchdog.pid.as_raw());
        if self.watchdog.lives() {
            self.state.strangers = children;
        }
    }

    /// Ends the tree, which this process has adopted. Without a watchdog, CMD could outlive the lease.
    async fn replace_watchdog(&mut self) -> Result<Outcome, CliError> {
        self.watchdog.end();
        let Some(cmd) = self.state.cmd else {
            return Err(CliError::new(exit::INTERNAL, "cannot start CMD: the watchdog is dead"));
        };
        if !self.policy.stops() {
            self.alert("the watchdog is dead: the command runs on, and the lease expires");
            return Ok(Outcome::Crashed(Vec::new()));
        }
        self.alert("the watchdog is dead: stopping the command");
        let tree = ProcessTree::new(std::mem::take(&mut self.state.strangers));
        let mut enforcer = Enforcer::new(self.policy, tree, cmd, self.times).inherited();
        let is_over = enforcer.end_after_crash().await;
        Ok(Outcome::Crashed(if is_over { self.holders() } else { Vec::new() }))
    }

    fn say(&self, text: &str) {
        if !self.quiet {
            self.alert(text);
        }
    }

    /// Prints a line even with `-q`. cron mails output and ignores exit codes, so a job that was stopped in silence
    /// would look like a success.
    fn alert(&self, text: &str) {
        format::print_status(&format!("{}: {text}", self.name));
    }
}

fn is_overdue(status: &LeaseStatus) -> bool {
    status.renews_late
        && Timestamp::at(status.boot_deadline, status.wall_deadline).reached(Timestamp::now())
}

fn trouble(status: &LeaseStatus) -> String {
    let usual = "the store has not confirmed a renewal in time";
    redact::redact(status.last_error.as_deref().unwrap_or(usual))
}
