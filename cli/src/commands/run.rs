//! `leaselock run` and `elect`: hold a lock while CMD runs.

use std::io;
use std::time::Duration;

use futures::future::OptionFuture;
use leaselock::once::{Recording, Run};
use leaselock::{ErrorKind, FencingToken, ReleaseOutcome, Store};

use crate::acquire::guard::AnyGuard;
use crate::acquire::identity::IdentityLock;
use crate::acquire::request::{self, AcquireOutcome, AcquireRequest};
use crate::acquire::wait;
use crate::args::{ElectArgs, GlobalArgs, RunArgs};
use crate::clock::Timestamp;
use crate::config::open;
use crate::metrics::{self, Stopwatch};
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::redact;
use crate::supervisor::job::Job;
use crate::supervisor::report::Report;
use crate::supervisor::status_file::StatusDirectory;
use crate::supervisor::{Cause, Ended, Outcome};
use crate::sys::process::ChildStatus;
use crate::sys::runtime::block_on;
use crate::sys::signals::{self, Signals};
use crate::sys::terminal::{self, CtrlC};
use crate::watchdog::deadlines::StopPolicy;
use crate::watchdog::{self, Role, Watchdog, WatchdogHandle};

pub(crate) fn run(global: &GlobalArgs, args: &RunArgs) -> Result<u8, CliError> {
    run_job(global, args, false)
}

/// Like [`run`], and again after each loss of the lease.
pub(crate) fn elect(global: &GlobalArgs, args: ElectArgs) -> Result<u8, CliError> {
    if global.stores().len() > 1 {
        return Err(CliError::new(exit::USAGE, "an election needs a single --store"));
    }
    let args = RunArgs {
        ttl: args.ttl,
        owner: args.owner,
        identity: args.identity,
        on_lost: args.on_lost,
        kill_grace: args.kill_grace,
        json: args.json,
        locks: vec![args.name],
        command: args.command,
        ..RunArgs::default()
    };
    run_job(global, &args, true)
}

fn run_job(global: &GlobalArgs, args: &RunArgs, is_election: bool) -> Result<u8, CliError> {
    let locks = request::lock_names(args);
    request::check(args, locks.len(), global.stores().len())?;
    let shortest = args.ttl.min(args.max_hold.unwrap_or(Duration::MAX));
    let policy = StopPolicy::new(args.on_lost, shortest, args.kill_grace).map_err(|message| {
        CliError::new(exit::USAGE, message).hint("`leaselock config` shows the source of each")
    })?;
    let directory = StatusDirectory::choose();
    let (name, policy) = (locks.join(", "), policy.pausing(args.max_pause));
    let job = Job { global, args, locks, name, policy, directory: &directory, is_election };
    let claim = args.identity.as_ref().map(|identity| IdentityLock::new(&job.name, identity));
    let claim = claim.transpose().map_err(|error| {
        CliError::new(exit::INTERNAL, format!("cannot claim the identity: {error}"))
    })?;
    // The fork comes first, while this process has one thread.
    let watchdog = match watchdog::fork().map_err(no_watchdog)? {
        Role::Supervisor(watchdog) => watchdog,
        Role::Watchdog(watchdog) => return block_on(run_watchdog(&job, &watchdog, claim)),
    };
    metrics::start(global, &job.name);
    let mut report = Report::default();
    let ended = block_on(run_terms(&job, &watchdog, claim.as_ref(), &mut report));
    watchdog.end();
    let code = ended.inspect_err(metrics::count_failure).unwrap_or_else(|failure| failure.print());
    metrics::finish();
    if args.json {
        report.print(code);
    }
    if let Some(ctrl_c) = report.ctrl_c {
        terminal::die_of(ctrl_c);
    }
    Ok(code)
}

fn no_watchdog(error: io::Error) -> CliError {
    CliError::new(exit::INTERNAL, format!("cannot start the watchdog: {error}"))
}

/// The life of the watchdog. It only returns after a crash of `leaselock`.
async fn run_watchdog(
    job: &Job<'_>,
    watchdog: &Watchdog,
    claim: Option<IdentityLock>,
) -> Result<u8, CliError> {
    let holders =
        watchdog.serve(&job.name, &job.args.command, job.policy).await.map_err(no_watchdog)?;
    job.directory.remove();
    drop(claim);
    if !holders.is_empty() {
        metrics::start(job.global, &job.name);
        metrics::count(metrics::LOST);
        job.expire(&open::open_all(job.global).await?, &holders).await;
    }
    Ok(0)
}

/// Runs CMD once, or in an election until a term ends without a loss.
async fn run_terms(
    job: &Job<'_>,
    watchdog: &WatchdogHandle,
    claim: Option<&IdentityLock>,
    report: &mut Report,
) -> Result<u8, CliError> {
    let mut signals = Signals::listen()?;
    signals.reap_children(watchdog.pid);
    let begun = Timestamp::now();
    let opened = tokio::select! {
        biased;
        signal = signals.termination_signal() => return Ok(report.interrupted(signal)),
        opened = open::open_all(job.global) => opened,
    };
    let stores = opened?;
    report.waited = since(begun);
    let request = AcquireRequest::new(job.args, &job.locks, &stores)?;
    let (has_other_shards, has_crashed) = (false, false);
    let mut terms = Terms {
        job,
        stores,
        request,
        signals,
        watchdog,
        claim,
        report,
        has_other_shards,
        has_crashed,
    };
    loop {
        let ended = terms.run_next().await;
        if !terms.campaigns_again(&ended) {
            if terms.has_crashed {
                // It has the guards of shards.
                std::mem::forget(terms.request);
            } else if terms.request.needs_cleanup() {
                if ended.is_ok() && terms.report.ctrl_c.is_none() {
                    wait::finish_checks(&terms.stores, &mut terms.signals, job.global.quiet).await;
                }
                wait::shut_down(&terms.stores, &mut terms.signals, wait::CLEANUP).await;
            }
            return ended;
        }
        terms.report.outcome = Report::default().outcome;
        if job.is_election {
            job.say("the lease was lost: campaigning again");
        }
    }
}

/// The terms of an election; `run` has one.
struct Terms<'a> {
    job: &'a Job<'a>,
    stores: Vec<Store>,
    request: AcquireRequest,
    signals: Signals,
    watchdog: &'a WatchdogHandle,
    /// The claim of `--identity`, until this run has it.
    claim: Option<&'a IdentityLock>,
    report: &'a mut Report,
    /// CMD has ended because this worker should have other shards.
    has_other_shards: bool,
    /// The watchdog died while CMD ran. Nothing may be released: a process of CMD may have survived.
    has_crashed: bool,
}

impl Terms<'_> {
    fn campaigns_again(&mut self, ended: &Result<u8, CliError>) -> bool {
        if std::mem::take(&mut self.has_other_shards) {
            return !self.signals.asked_to_end() && self.report.ctrl_c.is_none();
        }
        let was_lost = match ended {
            Ok(_) => self.report.outcome == "lost",
            Err(failure) => failure.code == exit::LOST,
        };
        // The terminal sends ^C to CMD alone, but the user means this process too.
        let asked_to_end = self.signals.asked_to_end() || self.report.ctrl_c.is_some();
        if !self.job.is_election || !was_lost || asked_to_end {
            return false;
        }
        let is_unwatched = !self.watchdog.lives();
        if is_unwatched {
            // CMD could not start in the next term.
            format::print_status(&format!(
                "{}: not campaigning again without a watchdog",
                self.job.name
            ));
        }
        !is_unwatched
    }

    /// Waits for the lock, and holds it while CMD runs.
    async fn run_next(&mut self) -> Result<u8, CliError> {
        let begun = Timestamp::now();
        let outcome = self.acquire().await;
        let acquired = Timestamp::now();
        self.report.waited += since(begun);
        match outcome? {
            AcquireOutcome::Acquired(held) => {
                let _holding = Stopwatch::start(metrics::HOLD_SECONDS);
                let code = self.hold(held).await;
                if matches!(self.report.outcome, "lost" | "overrun") {
                    metrics::count(metrics::LOST);
                }
                self.report.held += since(acquired);
                code
            }
            AcquireOutcome::Busy(_) => Ok(self.busy()),
            AcquireOutcome::Done(done) => {
                self.report.outcome = "already_done";
                let at = humantime::format_rfc3339_seconds(done.at);
                let owner = format::owner(&done.owner);
                self.job.say(&format!("not run again: {owner} succeeded at {at}"));
                Ok(0)
            }
            AcquireOutcome::Interrupted(signal) => Ok(self.report.interrupted(signal)),
        }
    }

    async fn acquire(&mut self) -> Result<AcquireOutcome, CliError> {
        let args = self.job.args;
        let limit = if args.skip_if_busy { Some(Duration::ZERO) } else { args.busy.limit() };
        let quiet = self.job.global.quiet;
        let mut left = limit;
        loop {
            let (stores, signals, begun) = (&self.stores, &mut self.signals, Timestamp::now());
            let claimed = OptionFuture::from(self.claim.map(IdentityLock::acquire));
            let outcome = tokio::select! {
                biased;
                Some(()) = claimed => {
                    self.claim = None;
                    self.request.set_identity(args.identity.as_deref().unwrap_or_default());
                    left = left.map(|left| left.saturating_sub(since(begun)));
                    continue;
                }
                outcome = wait::acquire(stores, &self.request, left, signals, quiet) => outcome?,
            };
            match outcome {
                // This process was frozen after the acquisition, and the lease has expired.
                AcquireOutcome::Acquired(late) if !late.is_held() => {
                    self.release(late, None).await;
                }
                outcome => return Ok(outcome),
            }
        }
    }

    fn busy(&mut self) -> u8 {
        let args = self.job.args;
        let (outcome, code) = match (args.skip_if_busy, args.busy.wait) {
            (true, _) => ("skipped", 0),
            (false, Some(_)) => ("timed_out", args.busy.exit_code()),
            (false, None) => ("busy", args.busy.exit_code()),
        };
        self.report.outcome = outcome;
        code
    }

    /// Runs CMD, and releases the lock.
    async fn hold(&mut self, held: AnyGuard) -> Result<u8, CliError> {
        held.renew_first_lease(self.job.args.ttl).await;
        let tokens = held.tokens(&self.job.name);
        self.report.token = tokens.one().map(FencingToken::get);
        self.report.tokens = tokens.to_json();
        let (stores, signals) = (&self.stores, &mut self.signals);
        let ended = match self.job.run(stores, &self.request, &held, signals, self.watchdog).await {
            Ok(Outcome::Ended(ended)) => ended,
            Ok(Outcome::Crashed(holders)) => {
                // A release could hand the entry on, although it is no longer on record (hazard H42).
                std::mem::forget(held);
                (self.has_crashed, self.report.outcome) = (true, "lost");
                tokio::select! {
                    () = self.job.expire(&self.stores, &holders) => {}
                    _ = self.signals.repeated_termination_signal() => {}
                }
                return Ok(exit::LOST);
            }
            Err(failure) => {
                self.report.outcome = "not_started";
                let reason =
                    self.job.args.once.then(|| format!("not started: exit {}", failure.code));
                self.release(held, reason).await;
                return Err(failure);
            }
        };
        let (code, died_by) = exit_code(ended.status);
        self.has_other_shards =
            ended.yielded && !ended.stopped && matches!(held, AnyGuard::Shards(_));
        let lost = match held {
            AnyGuard::Run(run) if code == 0 && !ended.stopped => {
                let recorded = self.record_success(run).await;
                recorded.inspect_err(|_| self.report.outcome = "unrecorded")?
            }
            held => self.release(held, reason_for_history(&ended, self.job.args.once)).await,
        };
        if let Some(reason) = &lost {
            let text = format!("the command finished without the lock: {reason}");
            if ended.cause.is_none() {
                // Also with `-q`: nothing has explained the exit code yet.
                format::print_status(&format!("{}: {}", self.job.name, format::printable(&text)));
            } else if !ended.stopped {
                self.job.say(&format::printable(&text));
            }
        }

        self.report.ctrl_c =
            CtrlC::that_killed_cmd(died_by, ended.had_terminal, self.signals.interrupted());
        let (outcome, code) = match (ended.stopped, lost.is_some()) {
            (true, _) => ("lost", exit::LOST),
            (false, true) => ("overrun", exit::OVERRUN),
            (false, false) => ("completed", code),
        };
        self.report.outcome = outcome;
        Ok(code)
    }

    /// Records the success of `--once`. Returns the reason if the lease was lost before.
    async fn record_success(&mut self, run: Run) -> Result<Option<String>, CliError> {
        let result = serde_json::json!({ "exit_code": 0 });
        let Recording { outcome, loss } = tokio::select! {
            biased;
            recording = run.record(Ok(&result)) => recording,
            signal = self.signals.repeated_termination_signal() => {
                let (name, signal) = (&self.job.name, signals::name(signal));
                let message = format!("{name}: {signal}: the success may not have been recorded");
                return Err(CliError::new(exit::UNAVAILABLE, message));
            }
        };

        let fate = match outcome {
            Ok(()) => "its success is recorded all the same",
            Err(error) if error.kind() == ErrorKind::Lost => "its success is not recorded",
            Err(error) => return Err(error.into()),
        };
        Ok(loss.map(|loss| redact::redact(&format!("{loss}; {fate}"))))
    }

    /// Releases the lock, with a reason for its history or without. Returns the cause if the lease was lost before.
    async fn release(&mut self, held: AnyGuard, reason: Option<String>) -> Option<String> {
        let unconfirmed = "the store did not confirm the release: the lock expires by itself";
        tokio::select! {
            biased;
            released = held.release(reason) => match released {
                Ok(ReleaseOutcome::Released) => {}
                Ok(ReleaseOutcome::AlreadyLost(reason)) => return Some(redact::redact(&reason.to_string())),
                Ok(ReleaseOutcome::Unconfirmed) => self.job.say(unconfirmed),
                Err(error) => self.job.say(&format!("{unconfirmed} ({error:#})")),
            },
            // CMD has ended, so a second request need not wait for the store.
            signal = self.signals.repeated_termination_signal() => {
                self.job.say(&format!("{}: {unconfirmed}", signals::name(signal)));
            }
        }
        None
    }
}

/// What the history says about a command that was cut short, or about a run of `--once` that has failed.
fn reason_for_history(ended: &Ended, is_once: bool) -> Option<String> {
    match (&ended.cause, exit_code(ended.status)) {
        (Some(Cause::MaxHold(limit)), _) if ended.stopped => {
            Some(format!("stopped by --max-hold {}", format::exact_duration(*limit)))
        }
        _ if !is_once => None,
        _ if ended.stopped => Some("stopped at the end of its lease".to_owned()),
        (_, (_, Some(signal))) => Some(format!("killed by {}", signals::name(signal))),
        (_, (code, None)) => Some(format!("exit {code}")),
    }
}

/// The exit code, and the signal that CMD died of.
fn exit_code(status: ChildStatus) -> (u8, Option<i32>) {
    match status {
        ChildStatus::Exited(code) => (u8::try_from(code & 0xff).unwrap_or(u8::MAX), None),
        ChildStatus::Killed(signal) | ChildStatus::Stopped(signal) => {
            (exit::of_signal(signal), Some(signal))
        }
    }
}

fn since(begun: Timestamp) -> Duration {
    Timestamp::now().boot.saturating_sub(begun.boot)
}
