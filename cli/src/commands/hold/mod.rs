//! `leaselock hold`: a lock for the program at the other end of stdin and stdout.
//!
//! **Invariant.** After the event `held`, only a line from the program frees the lock: `release`, and with `--once`
//! also `finish` and `fail`. Every other end leaves the lease to expire, because the program or its children may
//! still work.

use std::mem::ManuallyDrop;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Fuse, FusedFuture};
use leaselock::once::{Completed, Recording, Run};
use leaselock::{
    ErrorKind, FencingToken, LeasePhase, LeaseStatus, LockInfo, LossReason, ReleaseOutcome,
};
use serde_json::json;

use crate::acquire::guard::AnyGuard;
use crate::acquire::request::{self, AcquireOutcome, AcquireRequest};
use crate::acquire::wait;
use crate::args::{GlobalArgs, HoldArgs, RunArgs};
use crate::clock::{self, Timestamp};
use crate::commands::hold::pipes::{Line, Pipes, WorkResult};
use crate::config::open;
use crate::metrics::{self, Stopwatch};
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::redact;
use crate::sys::signals::{self, Signals};

mod pipes;

/// The longest sleep between two readings of the clocks, because timers pause during suspend.
const SLICE: Duration = Duration::from_secs(1);

pub(crate) async fn hold(global: &GlobalArgs, args: HoldArgs) -> Result<u8, CliError> {
    let reports_deadlines = args.deadlines;
    let args = RunArgs {
        busy: args.busy,
        ttl: args.ttl,
        shared: args.shared,
        exclusive: args.exclusive,
        limit: args.limit,
        fair: args.fair,
        once: args.once,
        retention: args.retention,
        fingerprint: args.fingerprint,
        owner: args.owner,
        locks: args.locks,
        ..RunArgs::default()
    };
    let locks = request::lock_names(&args);
    request::check(&args, locks.len(), global.stores().len())?;

    let signals = Signals::listen()?;
    let pipes = Pipes::open().map_err(|error| {
        CliError::new(exit::INTERNAL, format!("cannot start a thread: {error}"))
    })?;
    let name = locks.join(", ");
    metrics::start(global, &name);

    let mut holder = Holder { global, name, reports_deadlines, signals, pipes, has_lost: false };
    let ended = holder.run(&args, &locks).await;
    holder.pipes.close().await;
    ended
}

struct Holder<'a> {
    global: &'a GlobalArgs,
    /// All locks, for messages.
    name: String,
    reports_deadlines: bool,
    signals: Signals,
    pipes: Pipes,
    /// The event `lost` was sent.
    has_lost: bool,
}

/// How a program has ended its hold.
enum LastLine {
    /// `release` or `fail`, with the reason for the history.
    Release(Option<String>),
    Finish(WorkResult),
}

impl Holder<'_> {
    async fn run(&mut self, args: &RunArgs, locks: &[String]) -> Result<u8, CliError> {
        let stores = tokio::select! {
            biased;
            signal = self.signals.termination_signal() => return Ok(exit::of_signal(signal)),
            stores = open::open_all(self.global) => stores?,
        };
        let request = AcquireRequest::new(args, locks, &stores)?;
        let (limit, quiet) = (args.busy.limit(), self.global.quiet);
        let ended = loop {
            let outcome = tokio::select! {
                biased;
                _ = self.pipes.next_line() => {
                    self.say("not acquired: a line arrived or a pipe closed before the event `held`");
                    wait::shut_down(&stores, &mut self.signals, wait::WITHDRAWAL).await;
                    return Ok(exit::BUSY);
                }
                outcome = wait::acquire(&stores, &request, limit, &mut self.signals, quiet) => outcome,
            };
            match outcome {
                // This process was frozen after the acquisition, and the lease has expired.
                Ok(AcquireOutcome::Acquired(late)) if !late.is_held() => {}
                Ok(AcquireOutcome::Acquired(held)) => {
                    held.renew_first_lease(args.ttl).await;
                    // A drop would release the lock, and so would the shutdown below.
                    let held = ManuallyDrop::new(held);
                    let Some(line) = self.serve(&held).await else { return Ok(exit::LOST) };

                    let ended = match (ManuallyDrop::into_inner(held), line) {
                        (AnyGuard::Run(run), LastLine::Finish(result)) => {
                            self.finish(run, &result).await
                        }
                        (held, LastLine::Release(reason)) => Ok(self.release(held, reason).await),
                        (_, LastLine::Finish(_)) => unreachable!("only a run accepts `finish`"),
                    };
                    wait::finish_checks(&stores, &mut self.signals, quiet).await;
                    break ended;
                }
                Ok(AcquireOutcome::Done(done)) => {
                    self.announce_done(&done);
                    break Ok(0);
                }
                Ok(AcquireOutcome::Busy(info)) => {
                    self.announce_busy(&info);
                    break Ok(args.busy.exit_code());
                }
                Ok(AcquireOutcome::Interrupted(signal)) => return Ok(exit::of_signal(signal)),
                Err(failure) => break Err(failure),
            }
        };
        wait::shut_down(&stores, &mut self.signals, wait::CLEANUP).await;
        ended
    }

    /// Reports events and answers lines, until the program ends its hold. Returns `None` after a loss that no such
    /// line has followed.
    async fn serve(&mut self, held: &AnyGuard) -> Option<LastLine> {
        let _holding = Stopwatch::start(metrics::HOLD_SECONDS);
        let mut watch = held.watch();
        let mut reported = watch.status();
        if let LeasePhase::Lost(reason) = &reported.phase {
            self.report_loss(reason);
            return None;
        }
        self.announce_held(held, &reported);
        reported.phase = LeasePhase::Held;

        let is_once = matches!(held, AnyGuard::Run(_));
        let mut wanted = held.wanted().fuse();
        let mut own_confirmations = pin!(held.confirm_at_each_renewal());
        let mut confirmation = pin!(Fuse::terminated());
        let mut answer: Option<leaselock::Result<()>> = None;
        loop {
            if !self.has_lost {
                let status = watch.status();
                self.report_change(&reported, &status);
                reported = status;
            }
            // This comes second, so that a program hears of a loss before the answer that has revealed it.
            match answer.take() {
                None => {}
                Some(_) if self.has_lost => self.warn("unconfirmed", "the lease was lost"),
                Some(Ok(())) => self.pipes.send(json!({ "event": "confirmed" })),
                Some(Err(error)) => self.warn("unconfirmed", &format!("{error:#}")),
            }
            let patience = end_of_patience(held, &reported).left(Timestamp::now());
            if patience.is_zero() {
                return None;
            }

            let was_asked_to_end = self.signals.asked_to_end();
            tokio::select! {
                biased;
                _ = watch.changed(), if !self.has_lost => {}
                // Ctrl-C and service managers signal the program too, which needs the lock to clean up.
                signal = self.signals.repeated_termination_signal() => {
                    let name = signals::name(signal);
                    if was_asked_to_end && signals::asks_to_end(signal) {
                        self.report_abandonment(&name);
                        return None;
                    }
                    self.say(&format!("{name}: still waiting for the line `release`"));
                }
                () = &mut wanted, if !self.has_lost => self.pipes.send(json!({ "event": "wanted" })),
                never = &mut own_confirmations, if !self.has_lost => match never {},
                confirmed = &mut confirmation => answer = Some(confirmed),
                // One line at a time keeps the answers in order.
                line = self.pipes.next_line(), if confirmation.is_terminated() => match line {
                    Some(Line::Release) => return Some(LastLine::Release(None)),
                    Some(Line::Fail(reason)) if is_once => return Some(LastLine::Release(reason)),
                    Some(Line::Finish(result)) if is_once => return Some(LastLine::Finish(result)),
                    Some(Line::Confirm) if self.has_lost => self.warn("unconfirmed", "the lease was lost"),
                    Some(Line::Confirm) => confirmation.set(held.confirm().fuse()),
                    Some(_) if is_once => self.warn("error", "expected `confirm`, `finish` or `fail`"),
                    Some(_) => self.warn("error", "expected `confirm` or `release`"),
                    None => {
                        self.report_abandonment("stdin or stdout closed");
                        return None;
                    }
                },
                () = clock::sleep(patience.min(SLICE)), if self.has_lost => {}
            }
        }
    }

    fn announce_held(&self, held: &AnyGuard, status: &LeaseStatus) {
        let tokens = held.tokens(&self.name);
        let mut event = json!({
            "event": "held",
            "token": tokens.one().map(FencingToken::get),
            "previous": held.previous().map(|past| past.ended),
        });
        if let Some(tokens) = tokens.to_json() {
            event["tokens"] = tokens;
        }
        if self.reports_deadlines {
            event["deadline"] = deadline(status).into();
        }
        self.pipes.send(event);
    }

    fn announce_done(&self, done: &Completed) {
        let mut event = json!({
            "event": "done",
            "token": done.token.get(),
            "owner": done.owner,
            "result": done.result,
            "result_missing": done.result.is_none(),
        });
        if let Some(why) = &done.result_missing {
            event["message"] = why.as_str().into();
        }
        self.pipes.send(event);
    }

    fn announce_busy(&self, info: &LockInfo) {
        self.pipes.send(json!({
            "event": "busy",
            "owner": info.holders.first().map(|holder| &holder.owner),
            "message": format::lock_summary(info),
        }));
    }

    fn report_change(&mut self, before: &LeaseStatus, status: &LeaseStatus) {
        if let LeasePhase::Lost(reason) = &status.phase {
            return self.report_loss(reason);
        }
        if self.reports_deadlines && status.wall_deadline != before.wall_deadline {
            self.pipes.send(json!({ "event": "renewed", "deadline": deadline(status) }));
        }
        match &status.phase {
            phase if *phase == before.phase => {}
            LeasePhase::Held => self.pipes.send(json!({ "event": "recovered" })),
            _ => self.warn("at_risk", status.last_error.as_deref().unwrap_or("a renewal is late")),
        }
    }

    /// Answers `release` and `fail`. Returns the exit code.
    async fn release(&mut self, held: AnyGuard, reason: Option<String>) -> u8 {
        let released = tokio::select! {
            biased;
            released = held.release(reason) => released,
            _ = self.signals.repeated_termination_signal() => Ok(ReleaseOutcome::Unconfirmed),
        };
        let unconfirmed = "the store did not confirm the release: the lock expires by itself";
        match released {
            Ok(ReleaseOutcome::AlreadyLost(reason)) if !self.has_lost => self.report_loss(&reason),
            Ok(ReleaseOutcome::Released | ReleaseOutcome::AlreadyLost(_)) => {
                self.pipes.send(json!({ "event": "released" }));
            }
            Ok(ReleaseOutcome::Unconfirmed) => self.warn("released", unconfirmed),
            Err(error) => self.warn("released", &format!("{unconfirmed} ({error:#})")),
        }
        if self.has_lost { exit::LOST } else { 0 }
    }

    /// Answers `finish`. The exit code is 0 exactly if the success is on record.
    async fn finish(&mut self, run: Run, result: &WorkResult) -> Result<u8, CliError> {
        let recording = tokio::select! {
            biased;
            recording = run.record(result.as_ref().map_err(String::clone)) => Ok(recording),
            signal = self.signals.repeated_termination_signal() => Err(signals::name(signal)),
        };
        let Recording { outcome, .. } = recording.map_err(|signal| {
            let message =
                format!("{}: {signal}: the success may not have been recorded", self.name);
            self.unrecorded(CliError::new(exit::UNAVAILABLE, message))
        })?;

        match outcome {
            Ok(()) => self.pipes.send(json!({ "event": "finished", "result_missing": false })),
            Err(error) if error.kind() == ErrorKind::ResultMissing => {
                let message = error.to_string();
                format::print_status(&message);
                let event =
                    json!({ "event": "finished", "result_missing": true, "message": message });
                self.pipes.send(event);
            }
            Err(error) if error.kind() == ErrorKind::Lost && self.has_lost => {
                // The loss has been counted and printed already.
                self.warn("unrecorded", &error.to_string());
                self.say(
                    "the success is not recorded: another run came first, or the store failed",
                );
                return Ok(exit::LOST);
            }
            Err(error) => return Err(self.unrecorded(error.into())),
        }
        Ok(0)
    }

    /// Tells the program that its success is not known to be on record.
    fn unrecorded(&self, failure: CliError) -> CliError {
        self.warn("unrecorded", &failure.message);
        failure
    }

    fn report_loss(&mut self, reason: &LossReason) {
        self.send_lost(reason.as_str(), &format!("the lease was lost: {reason}"));
    }

    fn report_abandonment(&mut self, cause: &str) {
        if !self.has_lost {
            let message =
                format!("{cause} before the end of the hold: the lease expires by itself");
            self.send_lost("abandoned", &message);
        }
    }

    /// The line on stderr explains the exit code, so `-q` does not hide it.
    fn send_lost(&mut self, reason: &str, message: &str) {
        let message = redact::redact(message);
        self.has_lost = true;
        self.pipes.send(json!({ "event": "lost", "reason": reason, "message": message }));
        metrics::count(metrics::LOST);
        format::print_status(&format!("{}: {}", self.name, format::printable(&message)));
    }

    fn warn(&self, event: &str, message: &str) {
        self.pipes.send(json!({ "event": event, "message": redact::redact(message) }));
    }

    fn say(&self, text: &str) {
        if !self.global.quiet {
            format::print_status(&format!("{}: {text}", self.name));
        }
    }
}

/// Until when `hold` waits for the program's last line. After a loss, that line is not always of any use.
fn end_of_patience(held: &AnyGuard, status: &LeaseStatus) -> Timestamp {
    let LeasePhase::Lost(reason) = &status.phase else { return Timestamp::NEVER };
    match (held, reason) {
        // The work may still succeed, and a late `finish` keeps the next caller from repeating it.
        (AnyGuard::Run(_), _) => Timestamp::NEVER,
        // A broken entry keeps the next holder out until it is released or expires. So do the other locks after the
        // loss of one.
        (AnyGuard::Locks(_), _) | (_, LossReason::Broken { .. }) => {
            Timestamp::at(status.boot_deadline, status.wall_deadline)
        }
        _ => Timestamp::now(),
    }
}

fn deadline(status: &LeaseStatus) -> String {
    humantime::format_rfc3339_millis(status.wall_deadline).to_string()
}
