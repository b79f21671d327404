//! The supervisor's work from an acquisition on: it has the child run, and then releases the lock or
//! records the success of `--once`.
//!
//! `run` and `elect` get here once in each term of their campaign, and `each` once for each item.

use leaselock::once::{Recording, Run};
use leaselock::{ErrorKind, HolderId, ReleaseOutcome, Store};
use nix::libc::SIGINT;

use crate::acquire::guard::AnyGuard;
use crate::acquire::recording;
use crate::acquire::work_end::WorkEnd;
use crate::clock::Timestamp;
use crate::output::exit::{self, CliError};
use crate::output::{format, redact};
use crate::supervisor::job::Job;
use crate::supervisor::keep_stderr;
use crate::supervisor::outcome::{ChildEnd, Outcome};
use crate::supervisor::report::{Report, RunOutcome};
use crate::sys::capture::Capture;
use crate::sys::signals::{self, Signals};
use crate::sys::terminal::{CtrlC, Terminal};
use crate::watchdog::handle::WatchdogHandle;

/// What a campaign leaves behind for the exit of the process, even if it ends with an error.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) report: Report,
    /// Set if the user ended the wait or the child by typing ^C.
    pub(crate) ctrl_c: Option<CtrlC>,
}

impl Summary {
    /// Notes that a signal has ended the wait for the lock, and returns the exit code.
    pub(crate) fn on_wait_interrupted(&mut self, signal: i32) -> u8 {
        // In the background or without a terminal, an INT came from `kill` and not from a key.
        // `ctrl_c` makes this process die of INT instead of exiting, which ends a shell's loop, and
        // that is meant only for a typed ^C.
        if signal == SIGINT && Terminal::find().is_ours() {
            self.ctrl_c = Some(CtrlC::ToJob);
        }
        self.report.set_outcome(RunOutcome::Interrupted);
        exit::for_signal(signal)
    }
}

/// How a term ended, as far as that decides what comes next.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TermEnd {
    /// There is nothing more to do: the child has finished, or we did not get the lock.
    Finished { exit_code: u8 },
    /// The child was stopped because of the lease.
    LeaseLost,
    /// The watchdog died while the child ran. Processes of the child may have survived.
    WatchdogDied,
}

impl TermEnd {
    /// The exit code if this term is the last one.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Self::Finished { exit_code } => exit_code,
            // The child's own code would hide that it was cut short, since it may answer TERM with
            // 0.
            Self::LeaseLost | Self::WatchdogDied => exit::LOST,
        }
    }
}

/// The part of a term in which we have the lock.
pub(crate) struct Term<'a> {
    pub(crate) job: &'a Job<'a>,
    pub(crate) stores: &'a [Store],
    /// How many permits we hold, if the lock is a semaphore.
    pub(crate) permits: Option<u32>,
    pub(crate) signals: &'a mut Signals,
    pub(crate) watchdog: &'a WatchdogHandle,
    pub(crate) summary: &'a mut Summary,
}

impl Term<'_> {
    /// Runs the child under `guard`, gives the lock up afterwards, and notes both in the summary.
    pub(crate) async fn run(mut self, guard: AnyGuard) -> Result<TermEnd, CliError> {
        let started = Timestamp::now();
        let tokens = self.job.tokens(&guard);
        self.summary.report.set_tokens(&tokens);

        let run =
            self.job.run_child(self.stores, self.permits, &guard, self.signals, self.watchdog);
        let outcome = run.await;

        let output = self.watchdog.capture().map(Capture::take_end);
        let end = self.give_up(guard, outcome).await;
        self.summary.report.add_hold(started.elapsed());

        let has_gone_wrong = self.summary.report.work_end().trouble().is_some()
            || (matches!(end, Ok(TermEnd::WatchdogDied)) && !self.summary.report.is_recorded());
        if has_gone_wrong && let Some(text) = output {
            keep_stderr::store(self.job, self.stores, &tokens, &text, self.signals).await;
        }
        if let Some(capture) = self.watchdog.capture() {
            let was_stopped = matches!(end, Ok(TermEnd::LeaseLost | TermEnd::WatchdogDied));
            keep_stderr::pass_on_rest(capture, was_stopped, self.signals).await;
        }
        end
    }

    /// Gives the lock up in the way that suits the `outcome` of the child.
    async fn give_up(
        &mut self,
        guard: AnyGuard,
        outcome: Result<Outcome, CliError>,
    ) -> Result<TermEnd, CliError> {
        match outcome {
            Ok(Outcome::ChildEnded(child)) => self.on_child_ended(guard, &child).await,
            Ok(Outcome::WatchdogDied { holders_to_free, has_said_done }) => {
                match guard {
                    AnyGuard::Run(run) if has_said_done => {
                        self.record_success(run).await?;
                    }
                    guard => self.on_watchdog_died(guard, &holders_to_free).await,
                }
                self.summary.report.set_outcome(RunOutcome::Lost);
                Ok(TermEnd::WatchdogDied)
            }
            Err(error) => {
                self.summary.report.set_outcome(RunOutcome::NotStarted);
                // The child never ran, so it is safe to release.
                match guard {
                    // The item keeps all its attempts for the call with the corrected command.
                    AnyGuard::Run(run) if self.job.would_fail_for_every_item(&error) => {
                        self.await_release(run.release_unused()).await;
                    }
                    // An ordinary release would hide from the next holder that the work is still to
                    // be done, and so may a repair be.
                    guard => {
                        let reason = self.job.why_not_started(&error);
                        self.release(guard, WorkEnd::Failed(reason)).await;
                    }
                }
                Err(self.job.advise_on_start(error))
            }
        }
    }

    /// Gives the lock up without a release. `holders_to_free` is empty if some work may have
    /// survived, and the lease then expires by itself.
    async fn on_watchdog_died(&mut self, guard: AnyGuard, holders_to_free: &[HolderId]) {
        // Dropping the guard would release the lock, although some work may have survived. If none
        // has, we remove the entry below (hazard H42).
        std::mem::forget(guard);

        tokio::select! {
            () = self.job.free_after_crash(self.stores, holders_to_free) => {}
            // The user need not wait for a slow store, since the lease expires anyway.
            _ = self.signals.repeated_termination_signal() => {}
        }
    }

    /// Releases the lock or records the success of `--once`, and decides how the term has ended.
    ///
    /// # Errors
    /// The success of `--once` may not have been recorded.
    async fn on_child_ended(
        &mut self,
        guard: AnyGuard,
        child: &ChildEnd,
    ) -> Result<TermEnd, CliError> {
        let end = if self.job.item.is_some() { child.item_end() } else { child.work_end() };
        let has_succeeded = end == WorkEnd::Succeeded;

        let loss = match guard {
            // This is the guard of `--once`. Recording the success also gives the lock up.
            AnyGuard::Run(run) if has_succeeded => self.record_success(run).await?,
            // Every other lock, and a run of `--once` that has not succeeded. The release of such a
            // run lets the next caller do the work again.
            guard => self.release(guard, end).await,
        };
        if let Some(loss) = &loss {
            self.report_loss_found_at_release(loss, child);
        }
        self.summary.ctrl_c = self.ctrl_c_that_killed(child);

        // Its work is unfinished whatever its exit code, even if the release still found the lease
        // held.
        if child.was_stopped_for_lease && !has_succeeded {
            self.summary.report.set_outcome(RunOutcome::Lost);
            return Ok(TermEnd::LeaseLost);
        }

        // If the lease was lost, another holder may have worked at the same time. The child's own
        // exit code would hide that, especially if it is 0.
        let (outcome, exit_code) = match loss {
            Some(_) => (RunOutcome::Overrun, exit::OVERRUN),
            // The caller would take 0 to mean that the work is done, and never ask for it again.
            None if !has_succeeded && child.exit_code() == 0 && self.job.is_under_once() => {
                self.report_unfinished(child);
                (RunOutcome::Unfinished, exit::UNFINISHED)
            }
            None => (RunOutcome::Completed, child.exit_code()),
        };
        self.summary.report.set_outcome(outcome);
        Ok(TermEnd::Finished { exit_code })
    }

    /// Explains, even with `-q`, why a child under `--once` that exited with 0 has not succeeded.
    fn report_unfinished(&self, child: &ChildEnd) {
        let end = child.work_end();
        let (_, reason) = end.trouble().expect("the child has not succeeded");
        let fate =
            if self.job.args.once { "not recorded" } else { "no success for the outer --once" };
        self.job.alert(&format!("{fate}, because the work may be unfinished ({reason})"));

        // A command that leaves processes behind never succeeds without the file. If it could not
        // create that, every call would repeat its work, so it had better not begin.
        let check = if child.left_work_behind {
            r#"test -w "${LEASELOCK_DONE_FILE%/*}" || exit; "#
        } else {
            ""
        };
        let work = r#"CMD && { touch "$LEASELOCK_DONE_FILE" || true; }"#;
        format::print_status(&format!(
            "hint: a command whose work is complete can say so with sh -c '{check}{work}'"
        ));
    }

    /// Tells the user that the release has found the lease lost, unless they know that already.
    /// They do if we have stopped the child for it, and nothing is printed then.
    fn report_loss_found_at_release(&self, loss: &str, child: &ChildEnd) {
        let text = format::printable(&format!("the command finished without the lock: {loss}"));
        if child.lease_end_cause.is_none() {
            // Nothing has explained the exit code yet, so we print this even with `-q`.
            self.job.alert(&text);
        } else if !child.was_stopped_for_lease || child.has_said_done {
            // The user knows of the loss, but not that the child has run to its end in spite of it.
            self.job.inform(&text);
        }
    }

    /// Returns who got the INT, if the child died of a ^C that was typed at the terminal. We then
    /// die of INT too, so that a shell's loop around us ends. If the INT cannot have come from the
    /// terminal, it came from `kill`, and we only pass on the exit code. We cannot tell a
    /// `kill -INT` to the foreground from a ^C.
    fn ctrl_c_that_killed(&self, child: &ChildEnd) -> Option<CtrlC> {
        // A child that handles ^C and exits has dealt with it, and a shell would carry on too.
        if child.fatal_signal() != Some(SIGINT) {
            return None;
        }

        if child.had_terminal {
            // The terminal sent the INT to the child's group alone, so a script that has called us
            // still needs one.
            Some(CtrlC::ToChild)
        } else if self.signals.was_interrupted() && Terminal::find().is_ours() {
            // We were in the foreground, got the INT and forwarded it.
            Some(CtrlC::ToJob)
        } else {
            None
        }
    }

    /// Records the success of `--once`. If the lease had been lost, returns a description of that.
    ///
    /// # Errors
    /// We do not know whether the success was recorded, so the work may run again.
    async fn record_success(&mut self, run: Run) -> Result<Option<String>, CliError> {
        // This stays in the report if we return an error.
        self.summary.report.set_outcome(RunOutcome::Unrecorded);
        let result = serde_json::json!({ "exit_code": 0 }).to_string();
        let recording = recording::record(run, Ok(&result), self.signals, self.job.global.quiet);
        let Recording { outcome, loss, .. } = recording.await?;

        // After a loss, the library still records the success unless another run came first.
        let fate = match outcome {
            Ok(()) => {
                self.summary.report.set_recorded();
                "its success is recorded all the same"
            }
            // `Lost` means that the success was certainly refused, so the user hears of a lost lease.
            // Any other error leaves open whether it was recorded, and has an exit code of its own.
            Err(error) if error.kind() == ErrorKind::Lost => "its success is not recorded",
            Err(error) => return Err(error.into()),
        };
        Ok(loss.map(|loss| redact::redact(&format!("{loss}; {fate}"))))
    }

    /// Releases the lock, and tells its history how the work has ended. If the lease had been lost, returns a
    /// description of that.
    ///
    /// A release that fails is only a warning. The work was done under the lock, and the lease
    /// expires by itself, so the caller should still get the child's exit code.
    pub(crate) async fn release(&mut self, guard: AnyGuard, end: WorkEnd) -> Option<String> {
        self.summary.report.set_work_end(end.clone());
        self.await_release(guard.release(end)).await
    }

    /// The part of [`release`](Self::release) that waits for the store.
    async fn await_release(
        &mut self,
        release: impl Future<Output = leaselock::Result<ReleaseOutcome>>,
    ) -> Option<String> {
        let unconfirmed = "the store did not confirm the release: the lock expires by itself";
        tokio::select! {
            biased;
            released = release => match released {
                Ok(ReleaseOutcome::Released) => {}
                Ok(ReleaseOutcome::Unconfirmed) => self.job.inform(unconfirmed),
                Err(error) => match error.loss_reason() {
                    Some(loss) => return Some(redact::redact(&loss.to_string())),
                    None => self.job.inform(&format!("{unconfirmed} ({error:#})")),
                },
            },
            // The child has ended, so it is safe to let an impatient user skip a slow store.
            signal = self.signals.repeated_termination_signal() => {
                self.job.inform(&format!("{}: {unconfirmed}", signals::name(signal)));
            }
        }
        None
    }
}
