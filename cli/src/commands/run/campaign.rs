//! The supervisor's outer loop: acquire the lock, run the child, release the lock, perhaps again.
//!
//! One such round is a *term*, and all terms of a job are its *campaign*. A plain `run` has a
//! single term. `elect` begins another whenever it has lost its lease, and `run --shards` whenever
//! the shards of this worker have changed. `each` has a loop of its own, with a [`Term`] for each item.
//!
//! While the child runs, signals are forwarded to it. Before that, a *termination signal*, such as
//! INT or TERM, ends the opening of the stores or the wait for the lock.
//!
//! Whatever gives the lock up yields only to a *repeated* signal, which is one that comes at least
//! a second after the previous, if there was any. That holds for the release, the freeing after a
//! crash and `shut_down`. The signal that ended the child often
//! reaches us twice, and the lock would otherwise stay taken until its lease expires.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::OptionFuture;
use leaselock::once::{Recording, Run};
use leaselock::{ErrorKind, HolderId, ReleaseOutcome, Store};
use nix::libc::SIGINT;

use crate::acquire::guard::AnyGuard;
use crate::acquire::identity::IdentityLock;
use crate::acquire::recording;
use crate::acquire::request::{AcquireOutcome, AcquireRequest};
use crate::acquire::wait;
use crate::acquire::work_end::WorkEnd;
use crate::clock::{self, Timestamp};
use crate::metrics::{self, Stopwatch};
use crate::output::exit::{self, CliError};
use crate::output::{format, redact};
use crate::supervisor::job::{Job, JobKind};
use crate::supervisor::outcome::{ChildEnd, Outcome, StopReason};
use crate::supervisor::report::{Report, RunOutcome};
use crate::sys::signals::{self, Signals};
use crate::sys::terminal::{CtrlC, Terminal};
use crate::watchdog::handle::WatchdogHandle;
use crate::watchdog::protocol::ToWatchdog;

/// The pause before an election tries again. An acquisition usually bears an outage for 30 s, but
/// one that fails at once would otherwise make a busy loop.
const PAUSE_AFTER_OUTAGE: Duration = Duration::from_secs(1);

/// What a campaign leaves behind for the exit of the process, even if it ends with an error.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) report: Report,
    /// Set if the user ended the wait or the child by typing ^C.
    pub(crate) ctrl_c: Option<CtrlC>,
}

impl Summary {
    /// Notes that a signal has ended the wait for the lock, and returns the exit code.
    fn on_wait_interrupted(&mut self, signal: i32) -> u8 {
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
    /// The child was asked to end because this worker should have other shards.
    ShardsChanged { exit_code: u8 },
    /// The child was stopped because of the lease.
    LeaseLost,
    /// The watchdog died while the child ran. Processes of the child may have survived.
    WatchdogDied,
}

impl TermEnd {
    /// The exit code if this term is the last one.
    fn exit_code(self) -> u8 {
        match self {
            Self::Finished { exit_code } | Self::ShardsChanged { exit_code } => exit_code,
            // The child's own code would hide that it was cut short, since it may answer TERM with
            // 0.
            Self::LeaseLost | Self::WatchdogDied => exit::LOST,
        }
    }
}

/// The result that is stored with a success of `--once`.
pub(super) fn result_of_success() -> serde_json::Value {
    serde_json::json!({ "exit_code": 0 })
}

/// Opens the stores and runs all terms of `job`. Returns the exit code.
pub(super) async fn run(
    job: &Job<'_>,
    watchdog: &WatchdogHandle,
    identity_lock: Option<&IdentityLock>,
    summary: &mut Summary,
) -> Result<u8, CliError> {
    let mut signals = job.listen(watchdog)?;

    // Opening a store can take long, so it can be interrupted, and counts as waiting.
    let started = Timestamp::now();
    let stores = tokio::select! {
        biased;
        signal = signals.termination_signal() => return Ok(summary.on_wait_interrupted(signal)),
        opened = job.open_stores() => opened?,
    };
    summary.report.add_wait(started.elapsed());

    let request = AcquireRequest::without_identity(job.args, &job.locks, &stores)?;
    Campaign { job, stores, request, signals, watchdog, identity_lock, summary }.run().await
}

struct Campaign<'a> {
    job: &'a Job<'a>,
    stores: Vec<Store>,
    request: AcquireRequest,
    signals: Signals,
    watchdog: &'a WatchdogHandle,
    /// The local lock of `--identity`, for as long as we are still waiting for it.
    identity_lock: Option<&'a IdentityLock>,
    summary: &'a mut Summary,
}

impl Campaign<'_> {
    /// Runs terms for as long as another is wanted, cleans up at the stores, and returns the exit
    /// code or the error of the last term.
    async fn run(mut self) -> Result<u8, CliError> {
        let last_term = loop {
            let term = self.run_term().await;
            if !self.wants_another_term(&term) {
                break term;
            }

            // An election gets here after a loss or the watchdog's death. A shard worker gets here
            // when its shards have changed, which is routine and needs no message. Nor does it need
            // the check, since the watchdog has just reported the child's end. If it dies after
            // that, the next term ends the campaign with an error.
            if self.job.kind == JobKind::Election {
                // Only the watchdog can start the child, and we cannot fork a new one now that we
                // have threads. We would win the lock only to give it up again.
                if !self.watchdog.is_alive() {
                    self.job.alert("not campaigning again without a watchdog");
                    break term;
                }
                self.job.inform("the lease was lost: campaigning again");
            }

            // If the next term ends with an error, the report must not show this term's outcome.
            self.summary.report.set_outcome(RunOutcome::Failed);
        };

        // The exit code suggests that the work is still to be done, so we print this even with `-q`.
        if self.summary.report.is_recorded()
            && let Ok(term) = &last_term
            && term.exit_code() != 0
        {
            let code = term.exit_code();
            self.job.alert(&format!("the success is recorded, in spite of exit code {code}"));
        }

        if matches!(last_term, Ok(TermEnd::WatchdogDied)) {
            // Dropping the request would release its shards. The watchdog has died, so the child's
            // processes may still be working on them. We leak it on purpose and let the leases
            // expire. For the same reason we do not shut down, which would end our session.
            std::mem::forget(self.request);
        } else {
            // Before its first use, each store is checked for working conditional writes, and a
            // quorum does not wait for the checks of its slower stores. We let them finish, so that
            // the next run finds their results cached, unless the user is waiting for an error or
            // has typed ^C.
            if last_term.is_ok() && self.summary.ctrl_c.is_none() {
                wait::finish_checks(&self.stores, &mut self.signals, self.job.global.quiet).await;
            }
            if let AcquireRequest::Shards(group) = &self.request {
                wait::clean_up(group.leave(), &mut self.signals, wait::CLEANUP).await;
            }
            // A ticket, a session, or an entry at a slow store of a quorum would otherwise stay
            // behind until it expires.
            wait::shut_down(&self.stores, &mut self.signals, wait::CLEANUP).await;
        }
        last_term.map(TermEnd::exit_code)
    }

    /// Whether to wait for the lock and start the child again after `term`.
    fn wants_another_term(&self, term: &Result<TermEnd, CliError>) -> bool {
        // A request to end may coincide with a loss of the lease, and must not be forgotten over
        // it. The terminal sends ^C to the child alone, but the user means this process too.
        if self.signals.asked_to_end() || self.summary.ctrl_c.is_some() {
            return false;
        }

        let is_election = self.job.kind == JobKind::Election;
        match term {
            // The child has ended by itself, or we did not get the lock. That ends an election too.
            Ok(TermEnd::Finished { .. }) => false,
            // The child was ended only so that it can start again with the new shards.
            Ok(TermEnd::ShardsChanged { .. }) => true,
            // A `run`, even of shards, exits and leaves it to its caller whether work that was cut
            // short is repeated. After a watchdog's death, our caller tells the user why the
            // election cannot go on.
            Ok(TermEnd::LeaseLost | TermEnd::WatchdogDied) => is_election,
            // The lease can also be lost before the child has started. Other errors, such as a
            // missing program, would only repeat themselves.
            Err(error) => is_election && error.code == exit::LOST,
        }
    }

    /// Waits for the lock, and holds it while the child runs.
    async fn run_term(&mut self) -> Result<TermEnd, CliError> {
        let wait_started = Timestamp::now();
        let acquired = self.acquire().await;
        // A wait that ends with an error is reported too.
        self.summary.report.add_wait(wait_started.elapsed());

        let exit_code = match acquired? {
            AcquireOutcome::Acquired(guard) => {
                return self.term().run(guard).await;
            }
            AcquireOutcome::Busy(_) => self.on_busy(),
            // With `--once`, an earlier run has succeeded. The work is done, so a caller that
            // retries must see a success.
            AcquireOutcome::Done(done) => {
                self.summary.report.set_outcome(RunOutcome::AlreadyDone);
                let at = humantime::format_rfc3339_seconds(done.at);
                let owner = format::owner(&done.owner);
                self.job.inform(&format!("not run again: {owner} succeeded at {at}"));
                0
            }
            AcquireOutcome::Interrupted(signal) => self.summary.on_wait_interrupted(signal),
        };
        Ok(TermEnd::Finished { exit_code })
    }

    /// Waits for the lock for as long as the options allow.
    ///
    /// With `--identity`, the store lets us replace the previous holder of that identity at once.
    /// Its processes may still be working on this host, though, so we use the identity only once we
    /// have the local lock that they keep. Until then we wait like any other contender.
    async fn acquire(&mut self) -> Result<AcquireOutcome, CliError> {
        let args = self.job.args;
        let quiet = self.job.global.quiet;
        // Zero does not wait, and `None` waits forever.
        let mut timeout =
            if args.skip_if_busy { Some(Duration::ZERO) } else { args.busy.timeout() };

        loop {
            let started = Timestamp::now();
            let identity_locked = OptionFuture::from(self.identity_lock.map(IdentityLock::acquire));
            let signals = &mut self.signals;
            let outcome = tokio::select! {
                // The identity comes first. It is usually free, and then even an attempt that does
                // not wait is made with it.
                biased;
                Some(()) = identity_locked => {
                    // We keep the local lock from now on, and asking for it again would wait
                    // forever. `None` disables this branch, as it does without `--identity`. The
                    // wait at the store starts over with the identity, and gets only the rest of
                    // the timeout.
                    self.identity_lock = None;
                    self.request = AcquireRequest::new(args, &self.job.locks, &self.stores)?;
                    timeout = timeout.map(|timeout| timeout.saturating_sub(started.elapsed()));
                    continue;
                }
                outcome = wait::acquire(&self.stores, &self.request, timeout, signals, quiet) => {
                    outcome
                }
                never = report_tickets(&self.stores, self.watchdog) => match never {},
            };

            let outcome = match outcome {
                Ok(outcome) => outcome,
                Err(error) if self.outlasts(&error) => {
                    self.job.alert(&format!("{}: campaigning on", error.message));
                    tokio::select! {
                        biased;
                        signal = self.signals.termination_signal() => {
                            return Ok(AcquireOutcome::Interrupted(signal));
                        }
                        () = clock::sleep(PAUSE_AFTER_OUTAGE) => continue,
                    }
                }
                Err(error) => return Err(error),
            };

            match outcome {
                // This process was frozen after the acquisition, and the lease has run out. No work
                // has been done under it, so we try again, with the same timeout, instead of
                // failing.
                AcquireOutcome::Acquired(guard) if !guard.is_held() => {
                    self.term().release(guard, WorkEnd::Succeeded).await;
                }
                // We hold the lock, or the wait has ended without it.
                outcome => return Ok(outcome),
            }
        }
    }

    /// Whether the wait goes on after `error`. An election outlasts every outage, because all its
    /// candidates would give up together, and nobody would lead afterwards. But a store that has
    /// never answered may have a wrong address, which the user has to learn.
    fn outlasts(&self, error: &CliError) -> bool {
        self.job.kind == JobKind::Election
            && error.code == exit::UNAVAILABLE
            && self.stores.iter().all(Store::has_answered)
    }

    /// Notes that someone else has the lock, and returns the exit code. `--skip-if-busy` makes that
    /// a success. Otherwise the code is the same with and without `--wait`, and only the report tells
    /// a wait that ran out from an attempt that did not wait.
    fn on_busy(&mut self) -> u8 {
        let args = self.job.args;
        let (outcome, exit_code) = if args.skip_if_busy {
            (RunOutcome::Skipped, 0)
        } else if args.busy.wait.is_some() {
            (RunOutcome::TimedOut, args.busy.exit_code())
        } else {
            (RunOutcome::Busy, args.busy.exit_code())
        };
        self.summary.report.set_outcome(outcome);
        exit_code
    }

    fn term(&mut self) -> Term<'_> {
        Term {
            job: self.job,
            stores: &self.stores,
            permits: self.request.permits(),
            signals: &mut self.signals,
            watchdog: self.watchdog,
            summary: self.summary,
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
        let _holding = Stopwatch::start(metrics::HOLD_SECONDS);
        let end = self.hold(guard).await;

        // `hold` has set the outcome. Both of these mean that we lost the lock while the child ran,
        // whether or not we stopped it.
        if matches!(self.summary.report.outcome(), RunOutcome::Lost | RunOutcome::Overrun) {
            metrics::count(metrics::LOST);
        }
        self.summary.report.add_hold(started.elapsed());
        end
    }

    async fn hold(&mut self, guard: AnyGuard) -> Result<TermEnd, CliError> {
        self.summary.report.set_tokens(&guard.tokens(&self.job.name));

        let run =
            self.job.run_child(self.stores, self.permits, &guard, self.signals, self.watchdog);
        match run.await {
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
                // The child never ran, so it is safe to release. An ordinary release would hide from
                // the next holder that the work is still to be done, and so may a repair be.
                self.release(guard, WorkEnd::Failed(format!("not started: exit {}", error.code)))
                    .await;
                Err(error)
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
        // Only a shard worker starts again after it has yielded, because its other shards still
        // need a child. It does so even after a loss, whose exit code then counts only if no term
        // follows. Any other job has made way for a waiter (`--yield-after`), and ends.
        let have_shards_changed =
            matches!(guard, AnyGuard::Shards(_)) && child.stop_reason == Some(StopReason::Yield);
        let end = child.work_end();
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
        if child.was_stopped_for_lease() && !has_succeeded {
            self.summary.report.set_outcome(RunOutcome::Lost);
            return Ok(TermEnd::LeaseLost);
        }

        // If the lease was lost, another holder may have worked at the same time. The child's own
        // exit code would hide that, especially if it is 0.
        let (outcome, exit_code) = match loss {
            Some(_) => (RunOutcome::Overrun, exit::OVERRUN),
            // The caller would take 0 to mean that the work is done, and never ask for it again.
            None if !has_succeeded && child.exit_code() == 0 && self.job.is_under_once() => {
                if !have_shards_changed {
                    self.report_unfinished(child);
                }
                (RunOutcome::Unfinished, exit::UNFINISHED)
            }
            None => (RunOutcome::Completed, child.exit_code()),
        };
        self.summary.report.set_outcome(outcome);

        if have_shards_changed {
            Ok(TermEnd::ShardsChanged { exit_code })
        } else {
            Ok(TermEnd::Finished { exit_code })
        }
    }

    /// Explains, even with `-q`, why a child under `--once` that exited with 0 has not succeeded.
    fn report_unfinished(&self, child: &ChildEnd) {
        let end = child.work_end();
        let (_, reason) = end.trouble().expect("the child has not succeeded");
        let fate =
            if self.job.args.once { "not recorded" } else { "no success for the outer --once" };
        self.job.alert(&format!("{fate}, because the work may be unfinished ({reason})"));
        format::print_status(
            "hint: a command whose work is complete can say so with `touch \"$LEASELOCK_DONE_FILE\"`",
        );
    }

    /// Tells the user that the release has found the lease lost, unless they know that already.
    /// They do if we have stopped the child for it, and nothing is printed then.
    fn report_loss_found_at_release(&self, loss: &str, child: &ChildEnd) {
        let text = format::printable(&format!("the command finished without the lock: {loss}"));
        if child.lease_end_cause.is_none() {
            // Nothing has explained the exit code yet, so we print this even with `-q`.
            self.job.alert(&text);
        } else if !child.was_stopped_for_lease() || child.has_said_done {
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
        let result = result_of_success();
        let recording = recording::record(run, Ok(&result), self.signals, self.job.global.quiet);
        let Recording { outcome, loss, .. } = recording.await.map_err(|error| {
            error.hint("to record the success later, repeat this with `true` in place of CMD")
        })?;

        // After a loss, the library still records the success unless another run came first.
        let fate = match outcome {
            Ok(()) => {
                self.summary.report.set_recorded();
                "its success is recorded all the same"
            }
            // We know what happened, so this is reported as a loss. After any other error we do
            // not.
            Err(error) if error.kind() == ErrorKind::Lost => "its success is not recorded",
            Err(error) => return Err(error.into()),
        };
        Ok(loss.map(|loss| redact::redact(&format!("{loss}; {fate}"))))
    }

    /// Releases the lock, and tells its history how the work has ended. If the lease had been lost, returns a
    /// description of that.
    ///
    /// A release that fails is only a warning. The work was done under the lock, and the lease
    /// expires by itself, so the caller should still get the child's exit code. For a shard worker
    /// this only looks whether the lease is lost, since the next child may get the same shards.
    async fn release(&mut self, guard: AnyGuard, end: WorkEnd) -> Option<String> {
        self.summary.report.set_work_end(end.clone());
        let unconfirmed = "the store did not confirm the release: the lock expires by itself";
        tokio::select! {
            biased;
            released = guard.release(end) => match released {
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

/// Keeps the watchdog informed of our tickets until the future is dropped, so that it can take them
/// out of the queue if we are killed. A ticket that it has not heard of expires by itself.
async fn report_tickets(stores: &[Store], watchdog: &WatchdogHandle) -> Infallible {
    // Most tickets are taken at the start of a wait, so we look less often later.
    const FIRST_PAUSE: Duration = Duration::from_millis(20);
    const LONGEST_PAUSE: Duration = Duration::from_secs(1);

    let started = Timestamp::now();
    let mut reported = Vec::new();
    loop {
        clock::sleep((started.elapsed() / 8).clamp(FIRST_PAUSE, LONGEST_PAUSE)).await;
        let tickets: Vec<_> = stores.iter().flat_map(Store::tickets).collect();
        if tickets != reported {
            watchdog.send(&ToWatchdog::Tickets(tickets.clone()));
            reported = tickets;
        }
    }
}
