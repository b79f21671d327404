//! The supervisor while the child runs.
//!
//! This folder runs in the *supervisor*, which is the process that the user started with `run` or
//! `elect`. It holds the lock, and the library renews the lease on a thread of its own. The user's
//! command, the *child*, is started and signalled by a second process, the *watchdog*, so that it
//! is stopped in time even if this process is frozen or dead (see [`crate::watchdog`]).
//!
//! [`Supervisor`] is the event loop between the two sides. It tells the watchdog when the child
//! must stop, what to free after a crash, and which signals have arrived. It tells the user what
//! happens to the lease. Only if the watchdog dies does it end the child itself. A [`job`] sets up
//! one such loop each time the lock has been acquired.

use std::time::Duration;

use leaselock::{HolderId, LeasePhase, LeaseStatus, LeaseWatch, LossReason};
use nix::libc::SIGCONT;
use nix::unistd::{Pid, getpid};

use crate::clock::{self, Timestamp};
use crate::output::exit::{self, CliError};
use crate::output::{format, redact};
use crate::supervisor::done_file::DoneFile;
use crate::supervisor::outcome::{ChildEnd, LeaseEndCause, Outcome};
use crate::supervisor::terminal_state::{AfterChildStop, TerminalState};
use crate::sys::process::{ChildStatus, Environment};
use crate::sys::procfs;
use crate::sys::signals::{self, JOB_CONTROL, SignalEvent, Signals};
use crate::sys::terminal::{self, Terminal};
use crate::watchdog::deadlines::{SignalDeadlines, StopPolicy};
use crate::watchdog::enforcer::{Enforcer, MAX_SLEEP};
use crate::watchdog::handle::WatchdogHandle;
use crate::watchdog::process_tree::ProcessTree;
use crate::watchdog::protocol::{FromWatchdog, ToWatchdog};

pub(crate) mod done_file;
mod environment;
pub(crate) mod job;
mod keep_stderr;
mod not_found;
pub(crate) mod outcome;
pub(crate) mod report;
pub(crate) mod term;
mod terminal_state;

/// What stays the same while one child runs.
struct SupervisorConfig<'a> {
    /// The names of the locks, for messages.
    name: &'a str,
    policy: StopPolicy,
    max_hold: Option<Duration>,
    /// Whether a `--once`, ours or that of an outer run, may record the child's success.
    is_under_once: bool,
    quiet: bool,
}

/// The phase of the lease when we last heard of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseView {
    Held,
    /// The user has been told, and is not told again for each failed renewal.
    AtRisk,
    /// The lease will not change any more, so we no longer watch it.
    Ended,
}

/// Supervises one run of the child.
struct Supervisor<'a> {
    config: SupervisorConfig<'a>,
    watchdog: &'a WatchdogHandle,
    signals: &'a mut Signals,
    terminal: TerminalState,

    lease: LeaseWatch,
    lease_view: LeaseView,
    /// Our copy of the watchdog's deadlines, in case the watchdog dies.
    deadlines: SignalDeadlines,
    /// The holders that the watchdog would free if we died now.
    holders_at_watchdog: Vec<HolderId>,
    done_file: Option<DoneFile>,

    /// The pid of the child, once it has been forked.
    child: Option<Pid>,
    /// Whether the watchdog has begun to end the child, because the lease is lost or about to end.
    was_stopped_for_lease: bool,
    /// The last signal from outside that has asked the child to stop.
    stop_signal: Option<i32>,
    /// Whether the child has ended and left processes in its session.
    left_work_behind: bool,
    /// What the user was first told about the end of the lease.
    lease_end_cause: Option<LeaseEndCause>,
    /// The children that this process had while the watchdog was alive, which therefore are not
    /// the child's. The first process of a container, for example, adopts every orphan in it.
    unrelated_children: Vec<i32>,
}

impl<'a> Supervisor<'a> {
    fn new(
        config: SupervisorConfig<'a>,
        watchdog: &'a WatchdogHandle,
        signals: &'a mut Signals,
        lease: LeaseWatch,
        deadlines: SignalDeadlines,
        done_file: Option<DoneFile>,
    ) -> Self {
        Self {
            config,
            watchdog,
            signals,
            terminal: TerminalState::new(Terminal::find()),
            lease,
            // The caller has just checked that the lease is held. If it is already at risk, we
            // report that at its next change.
            lease_view: LeaseView::Held,
            deadlines,
            holders_at_watchdog: Vec::new(),
            done_file,
            child: None,
            was_stopped_for_lease: false,
            stop_signal: None,
            left_work_behind: false,
            lease_end_cause: None,
            unrelated_children: Vec::new(),
        }
    }

    /// Has the watchdog start the child, and returns when the child and its descendants have ended
    /// or the watchdog has died. The caller still has to release the lock.
    ///
    /// # Errors
    /// The child was not started.
    async fn run(mut self, environment: Environment) -> Result<Outcome, CliError> {
        let mut events = self.watchdog.events().map_err(|error| {
            CliError::new(exit::INTERNAL, format!("cannot reach the watchdog: {error}"))
        })?;

        // Without a terminal, TSTP, TTIN and TTOU can only be orders to a server such as gunicorn.
        // Unhandled, they would stop this process, and with it the renewals. At a terminal we leave
        // them alone, because ^Z must stop the job for the shell to show its prompt.
        if !self.terminal.exists() {
            self.signals.listen_for_job_control();
        }

        // Either process may die as soon as the child exists, so we prepare for that first.
        self.refresh_unrelated_children();
        self.send_holders_if_changed();
        self.watchdog.send(&ToWatchdog::Start {
            environment,
            gets_terminal: self.terminal.child_starts_in_foreground(),
            deadlines: self.deadlines,
        });

        let outcome = loop {
            // The watch never completes again once the lease has ended, so this condition is only
            // defensive.
            let lease_is_live = self.lease_view != LeaseView::Ended;
            tokio::select! {
                biased;
                event = events.next() => match event {
                    Some(FromWatchdog::Forked(pid)) => self.on_child_forked(Pid::from_raw(pid)),
                    Some(FromWatchdog::Suspended(signal)) => self.on_child_suspended(signal),
                    Some(FromWatchdog::Paused) => self.on_paused(),
                    Some(FromWatchdog::Resumed) => self.on_resumed(),
                    Some(FromWatchdog::Stopping) => self.on_stopping(),
                    Some(FromWatchdog::LeftWorkBehind) => self.left_work_behind = true,
                    Some(FromWatchdog::Warning(text)) => self.alert(&text),
                    Some(FromWatchdog::NotStarted { code, message }) => {
                        break Err(CliError::new(code, message));
                    }
                    Some(FromWatchdog::Ended(status)) => {
                        break Ok(Outcome::ChildEnded(self.on_child_ended(status).await));
                    }
                    // The pipe has closed.
                    None => break self.on_watchdog_died().await,
                },
                event = self.signals.next() => self.on_signal(event),
                status = self.lease.changed(), if lease_is_live => self.on_lease_changed(&status),
                () = clock::sleep(MAX_SLEEP) => self.on_tick(),
            }
        };

        // The child may have taken the terminal even if its exec failed.
        self.terminal.take_from_child();

        // From here on the lock is ours to release. The watchdog cannot tell our exit from a crash,
        // and would otherwise try to free the lock once more.
        self.watchdog.send(&ToWatchdog::Holders(Vec::new()));
        outcome
    }

    /// Notes the child's pid, which is also its process group. We need it to move the terminal, and
    /// to end the child if the watchdog dies. Its exec may still fail.
    fn on_child_forked(&mut self, pid: Pid) {
        self.child = Some(pid);
        self.terminal.on_child_forked(pid);
    }

    /// Looks after what changes without a notification: the orphans that we adopt, and the members
    /// of a quorum. It runs whenever nothing else has happened for `MAX_SLEEP`.
    fn on_tick(&mut self) {
        self.refresh_unrelated_children();
        self.send_holders_if_changed();

        // We may have tried to stop along with the child, and are evidently running. The kernel
        // ignores signals of job control in an orphaned process group, since no shell would
        // continue it. No CONT will come then, and the child would stay stopped with the lock held.
        if self.terminal.end_suspension_by_terminal() {
            self.forward(SIGCONT);
        }
    }

    /// Passes a signal that this process has received on to the child. Even TERM does not end us:
    /// we go on renewing until the child has ended, so that it can clean up under the lock.
    fn on_signal(&mut self, event: SignalEvent) {
        match event {
            // A CONT is meant for the child only if job control has stopped it. Any other would
            // also continue processes that the user's command has stopped on purpose.
            SignalEvent::Continued => {
                if self.terminal.end_any_suspension() {
                    self.forward(SIGCONT);
                }
            }
            SignalEvent::Forward(signal) => {
                // The child's handler of TSTP, TTIN or TTOU may stop it. Unless we note that, we
                // would drop the next CONT above, and the child would stay stopped with the lock
                // held.
                if JOB_CONTROL.contains(&signal) {
                    self.terminal.on_job_control_forwarded();
                }
                self.note_signal(signal);
                self.forward(signal);
            }
        }
    }

    /// Remembers a signal from outside, if the child's end may be its answer to it.
    fn note_signal(&mut self, signal: i32) {
        // A success of `--once` is final, so there even a signal that is usually routine casts
        // doubt on it. A child that expects such signals can create its done file.
        let casts_doubt = self.config.is_under_once && signals::is_termination(signal);
        if casts_doubt || signals::may_ask_to_stop(signal) {
            self.stop_signal = Some(signal);
        }
    }

    /// Sends a signal to the child by way of the watchdog, which knows whether the child may run.
    fn forward(&self, signal: i32) {
        self.watchdog.send(&ToWatchdog::Signal(signal));
    }

    /// Passes a renewal, a failed renewal or a loss on to the watchdog and the user.
    fn on_lease_changed(&mut self, status: &LeaseStatus) {
        let now = Timestamp::now();

        // Once the watchdog is ending the child because of the lease, it ignores new deadlines. If
        // we still moved ours, the death of the watchdog would give the child more time.
        if !self.was_stopped_for_lease {
            self.deadlines = self.config.policy.deadlines(status, now);
            // Deadlines in the future end a pause. The child needs its terminal back before it
            // continues, or its next read would stop it as a background job.
            if !self.deadlines.first().reached(now) {
                self.terminal.return_after_pause();
            }
            self.watchdog.send(&ToWatchdog::Deadlines(self.deadlines));
        }
        self.send_holders_if_changed();

        match &status.phase {
            LeasePhase::Held => self.lease_view = LeaseView::Held,
            // The watchdog reports the pause of an overdue lease.
            LeasePhase::AtRisk | LeasePhase::Overdue => {
                // Every failed renewal comes here, and would repeat the message.
                if self.lease_view != LeaseView::AtRisk {
                    self.inform(&format!("the lease is at risk: {}", renewal_error(status)));
                }
                self.lease_view = LeaseView::AtRisk;
            }
            LeasePhase::Lost(reason) => {
                self.lease_view = LeaseView::Ended;
                self.report_lease_end(self.cause_of_loss(reason));
            }
            // `Released`, which we do not expect because the release comes after this loop, or a
            // phase that the library may add. The deadlines above treat both as an end.
            _ => self.lease_view = LeaseView::Ended,
        }
    }

    /// The watchdog has stopped the child until a late renewal succeeds. We take the terminal
    /// meanwhile, because a stopped child would not react to ^C.
    fn on_paused(&mut self) {
        self.terminal.borrow_during_pause();
        let max_pause = humantime::format_duration(self.config.policy.max_pause());
        self.inform(&format!(
            "the lease was not renewed in time: pausing the command for up to {max_pause}"
        ));
    }

    /// A late renewal has succeeded, and the watchdog has continued the paused child.
    fn on_resumed(&mut self) {
        // Usually the renewal has done this. But we may have heard of the pause only after it.
        self.terminal.return_after_pause();
        self.inform("the lease was renewed: the command continues");
    }

    /// The watchdog has begun to end the child because of the lease.
    fn on_stopping(&mut self) {
        self.was_stopped_for_lease = true;
        self.deadlines = self.config.policy.stop_now(self.deadlines, Timestamp::now());
        let status = self.lease.status();

        // If we have seen the lease end, `on_lease_changed` has told the user why. Otherwise we
        // explain it now: the watchdog acts ahead of the lease's deadline, so the library may never
        // report a loss.
        if self.lease_view != LeaseView::Ended {
            let cause = match (&status.phase, self.config.max_hold) {
                (LeasePhase::Lost(reason), _) => self.cause_of_loss(reason),
                // Renewals may be working, but none can move this deadline, so we must not blame
                // the store.
                (_, Some(max_hold)) if status.ends_at_max_hold => LeaseEndCause::MaxHold(max_hold),
                // The lease is still live, but no renewal has come in time.
                _ => LeaseEndCause::Other(format!("the lease ends ({})", renewal_error(&status))),
            };
            self.report_lease_end(cause);
        }
    }

    /// Puts the library's reason for a loss, such as a takeover or a break, into words.
    /// `--max-hold` is kept apart, because the user has asked for that end, and the lock's history
    /// names it as the reason.
    fn cause_of_loss(&self, reason: &LossReason) -> LeaseEndCause {
        match (reason, self.config.max_hold) {
            (LossReason::MaxHold, Some(max_hold)) => LeaseEndCause::MaxHold(max_hold),
            _ => {
                // The reason can quote a URL with a secret, or text that another process wrote.
                let reason = format::printable(&redact::redact(&reason.to_string()));
                LeaseEndCause::Other(format!("the lease was lost ({reason})"))
            }
        }
    }

    /// Tells the user why the lease ends.
    ///
    /// We can learn that twice, from the watchdog and from the library. The same cause is not
    /// repeated, and with `-q` only the first is printed, because a later one follows from it.
    fn report_lease_end(&mut self, cause: LeaseEndCause) {
        // With `--on-lost warn` nothing stops the child, and we must not claim so.
        let action = if self.config.policy.stops_child() {
            "stopping the command"
        } else {
            "the command keeps running"
        };
        let text = format!("{cause}: {action}");

        match &self.lease_end_cause {
            None => {
                self.alert(&text);
                self.lease_end_cause = Some(cause);
            }
            Some(first) if *first != cause => self.inform(&text),
            Some(_) => {}
        }
    }

    /// Job control has stopped the child: after ^Z, or because it used the terminal from the
    /// background. The user's shell watches only us, so we may have to stop as well.
    fn on_child_suspended(&mut self, signal: i32) {
        match self.terminal.on_child_stopped(signal) {
            // There is no terminal, or the signal is not one of job control. No shell would
            // continue us, so we keep running and renewing.
            AfterChildStop::Nothing => {}
            // The child only wanted the terminal, and has now been given it.
            AfterChildStop::ContinueChild => self.forward(SIGCONT),
            AfterChildStop::StopSupervisor(signal) => {
                // With `--on-lost warn` there is no deadline to tell of.
                if self.config.policy.stops_child() {
                    let left = format::duration(self.deadlines.first().left(Timestamp::now()));
                    self.inform(&format!(
                        "the lease is not renewed while stopped: it has {left} left"
                    ));
                }
                // This stops us, until the user types `fg` or `bg`.
                terminal::signal_own_group(signal);
            }
        }
    }

    /// Sums up the run, after the watchdog has reported the end of the child and its descendants.
    async fn on_child_ended(&mut self, status: ChildStatus) -> ChildEnd {
        let had_terminal = self.terminal.take_from_child();

        // Signals that are still queued were meant for the child. If we took them for a request to
        // us, they would cut short the wait below, or the release.
        // A service manager signals all processes at once, so the child may have answered a request
        // to stop before we had read our copy of it.
        for signal in self.signals.take_pending() {
            self.note_signal(signal);
        }

        // The child may have ended just after the host woke from a sleep, before the watchdog could
        // pause it. The lease is then overdue, and only a renewal can show that nobody else had the
        // lock in between. We wait for it for up to `--max-pause`, or until a termination signal.
        // Without that renewal, the caller's release finds the lease lost, and reports that the
        // child finished without the lock. A child that was stopped because of the lease counts as
        // failed anyway, so we do not wait then.
        let timeout = if self.was_stopped_for_lease {
            Duration::ZERO
        } else {
            self.config.policy.max_pause()
        };
        let renewed_or_lost = async {
            while self.lease.status().phase == LeasePhase::Overdue {
                self.lease.changed().await;
            }
        };
        tokio::select! {
            biased;
            _ = clock::timeout(timeout, renewed_or_lost) => {}
            _ = self.signals.termination_signal() => {}
        }

        ChildEnd {
            status,
            was_stopped_for_lease: self.was_stopped_for_lease,
            stop_signal: self.stop_signal,
            left_work_behind: self.left_work_behind,
            has_said_done: self.has_child_said_done(),
            lease_end_cause: self.lease_end_cause.take(),
            had_terminal,
        }
    }

    /// Ends the child and its descendants, which we have adopted from the dead watchdog.
    ///
    /// The lease may be healthy, but we cannot carry on: if this process were frozen or killed
    /// next, nothing would stop the child at the end of the lease.
    ///
    /// # Errors
    /// The watchdog died before it started the child.
    async fn on_watchdog_died(&mut self) -> Result<Outcome, CliError> {
        // Its pipe closes before the kernel has passed its children on to us. If we did not wait
        // for that, we could find the tree empty while it is running.
        self.watchdog.kill_and_reap();

        // The child reports its pid before its exec, so without a pid the user's command has never
        // run. There is nothing to end, and the caller releases the lock as usual.
        let Some(child) = self.child else {
            return Err(CliError::new(exit::INTERNAL, "cannot start CMD: the watchdog is dead"));
        };
        // With `--on-lost warn` the user has asked us never to stop the child. We free nothing
        // then, because the next holder would start at once, alongside it.
        if !self.config.policy.stops_child() {
            self.alert("the watchdog is dead: the command keeps running, and the lease expires");
            return Ok(Outcome::WatchdogDied {
                holders_to_free: Vec::new(),
                has_said_done: self.has_child_said_done(),
            });
        }

        self.alert("the watchdog is dead: stopping the command");
        let tree = ProcessTree::new(std::mem::take(&mut self.unrelated_children));
        let mut enforcer =
            Enforcer::after_watchdog_died(self.config.policy, tree, child, self.deadlines);
        let work_is_over = enforcer.end_after_crash().await;

        // If some work may have survived, the next holder has to wait for the lease (hazard H42).
        let holders_to_free = if work_is_over { self.lease.holders() } else { Vec::new() };
        Ok(Outcome::WatchdogDied { holders_to_free, has_said_done: self.has_child_said_done() })
    }

    fn has_child_said_done(&self) -> bool {
        self.done_file.as_ref().is_some_and(|file| file.path().exists())
    }

    /// Notes which of our children must be spared if we have to end the child's processes. The
    /// watchdog is left out. We reap it before that, and one of those processes could get its pid.
    fn refresh_unrelated_children(&mut self) {
        let mut children = procfs::children(getpid().as_raw());
        children.retain(|child| *child != self.watchdog.pid().as_raw());

        // We check this after making the list. If the watchdog has died, the list may contain the
        // child and its descendants, and we would spare the very processes that we must end.
        if self.watchdog.is_alive() {
            self.unrelated_children = children;
        }
    }

    /// Tells the watchdog what to free if we die. The list changes with the members of a quorum.
    /// With an old list, entries would stay until they expire. The comparison only saves a message
    /// at every tick.
    fn send_holders_if_changed(&mut self) {
        let holders = self.lease.holders();
        if holders != self.holders_at_watchdog {
            self.watchdog.send(&ToWatchdog::Holders(holders.clone()));
            self.holders_at_watchdog = holders;
        }
    }

    /// Prints a line, except with `-q`.
    fn inform(&self, text: &str) {
        if !self.config.quiet {
            self.alert(text);
        }
    }

    /// Prints a line even with `-q`. cron mails output and ignores exit codes, so a job that was
    /// stopped in silence would look like a success.
    fn alert(&self, text: &str) {
        format::print_status(&format!("{}: {text}", self.config.name));
    }
}

/// Why the lease has not been renewed, in words for the user. There is no error if the store has
/// simply not answered yet.
fn renewal_error(status: &LeaseStatus) -> String {
    let no_answer = "the store did not confirm a renewal in time";
    redact::redact(status.last_error.as_deref().unwrap_or(no_answer))
}
