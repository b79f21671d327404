//! `leaselock hold`: holds a lock for the program at the other end of stdin and stdout.
//!
//! The *program* starts us, waits for the event `held`, does its work, and writes the line
//! `release`. Meanwhile we renew the lease, and send it [`events`] such as `at_risk` and `lost`.
//! Unlike `run`, we cannot stop the work, so the program has to do that itself after a loss.
//!
//! **Invariant.** After `held`, only the program's *last line* frees the lock: `release`, `fail`,
//! `interrupt`, or with `--once` also `finish`. If we end in any other way, we *abandon* the lease and
//! let it expire, because the program or its children may still be working.

use std::mem::ManuallyDrop;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Fuse, FusedFuture};
use leaselock::once::Run;
use leaselock::{ErrorKind, LeasePhase, LeaseStatus, LossReason, ReleaseOutcome};
use serde_json::json;

use crate::acquire::guard::AnyGuard;
use crate::acquire::nested;
use crate::acquire::recording;
use crate::acquire::request::{self, AcquireOutcome, AcquireRequest};
use crate::acquire::wait;
use crate::acquire::work_end::WorkEnd;
use crate::args::{GlobalArgs, HoldArgs, RunArgs, StopArgs};
use crate::clock::{self, Timestamp};
use crate::commands::hold::line::{Line, WorkResult};
use crate::commands::hold::pipes::Pipes;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::redact;
use crate::sys::signals::{self, Signals};

mod events;
mod line;
mod pipes;

/// The longest sleep between two looks at the clocks. Timers pause during suspend, so one long
/// sleep could end long after its deadline.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// Runs the whole command, and returns its exit code. `hold` has a part of the options of `run`, so
/// we fill in a `RunArgs`, and share its checks and its acquisition.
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
        schedule: args.schedule,
        key: args.key,
        owner: args.owner,
        locks: args.locks,
        // `hold` pauses nothing. This only lets it try to record a success for as long as `run` does.
        stop: StopArgs { max_pause: Duration::from_secs(60), ..StopArgs::default() },
        ..RunArgs::default()
    };
    let locks = request::lock_names(&args);
    // This refuses options that would be ignored, such as `--once` with several locks.
    request::check(&args, locks.len(), global.stores().len())?;
    // Other commands warn about the default store, but a program rarely shows our stderr. It would
    // get `held` beside the real holder whenever its environment is cleared, as under php-fpm.
    if global.stores().is_empty() {
        return Err(CliError::new(exit::CONFIGURATION, "no store is set, and `hold` needs one")
            .hint("set --store or LEASELOCK_STORE, for example to s3://BUCKET/locks"));
    }

    let signals = Signals::listen()?;
    let pipes = Pipes::open().map_err(|error| {
        CliError::new(exit::INTERNAL, format!("cannot start a thread: {error}"))
    })?;
    let name = locks.join(", ");

    let mut holder =
        Holder { global, name, reports_deadlines, signals, pipes, has_reported_loss: false };
    let ended = holder.run(&args, &locks).await;
    // Also after an error, or the exit could cut off a last event such as `unrecorded`.
    holder.pipes.close().await;
    ended
}

/// Our side of the conversation with the program.
struct Holder<'a> {
    global: &'a GlobalArgs,
    /// The names of all locks, for messages.
    name: String,
    /// Set by `--deadlines`.
    reports_deadlines: bool,
    signals: Signals,
    pipes: Pipes,
    /// Whether we have sent the event `lost`. It is final, so no event about the lease may follow.
    has_reported_loss: bool,
}

/// How a program has ended its hold.
enum LastLine {
    /// `release`, `fail` or `interrupt`.
    Release(WorkEnd),
    /// `finish`, which only a run of `--once` accepts.
    Finish(WorkResult),
}

impl Holder<'_> {
    /// Acquires the lock, holds it until the program's last line, and returns the exit code.
    async fn run(&mut self, args: &RunArgs, locks: &[String]) -> Result<u8, CliError> {
        let stores = tokio::select! {
            biased;
            signal = self.signals.termination_signal() => return Ok(exit::for_signal(signal)),
            stores = open::open_all(self.global) => stores?,
        };
        let request = AcquireRequest::new(args, locks, &stores)?;
        let timeout = args.busy.timeout();
        let quiet = self.global.quiet;

        let ended = loop {
            let signals = &mut self.signals;
            let outcome = tokio::select! {
                biased;
                // The program has gone or given up. We must not take a lock that nobody would
                // release, so we also undo an acquisition that is in flight.
                _ = self.pipes.next_line() => {
                    self.inform(
                        "not acquired: a line arrived or a pipe closed before the event `held`",
                    );
                    wait::shut_down(&stores, &mut self.signals, wait::WITHDRAWAL).await;
                    return Ok(exit::BUSY);
                }
                outcome = wait::acquire(&stores, &request, timeout, signals, quiet) => outcome,
            };

            match outcome {
                // The lease has ended already, for example because this process was frozen after
                // the acquisition. The program knows nothing of it yet, so we drop the guard and
                // try again, with a new timeout, instead of reporting a loss.
                Ok(AcquireOutcome::Acquired(guard)) if !guard.is_held() => {}
                Ok(AcquireOutcome::Acquired(guard)) => {
                    // Without a last line the lock must stay taken, even after a panic. So we keep
                    // the guard from being dropped, and return without the shutdown below. Either
                    // would release the lock.
                    let guard = ManuallyDrop::new(guard);
                    let Some(line) = self.serve(&guard).await else { return Ok(exit::LOST) };

                    let ended = self.end_hold(ManuallyDrop::into_inner(guard), line).await;
                    // A quorum does not wait for the first check of its slower stores. Our exit
                    // would cut that short, and the next run would begin it anew.
                    wait::finish_checks(&stores, &mut self.signals, quiet).await;
                    break ended;
                }
                // The work of `--once` has succeeded before, so there is nothing to hold.
                Ok(AcquireOutcome::Done(done)) => {
                    self.pipes.send(events::done(&done));
                    break Ok(0);
                }
                Ok(AcquireOutcome::Busy(info)) => {
                    self.pipes.send(events::busy(&request, &info));
                    break Ok(nested::exit_code_if_busy(&self.name, args.busy.exit_code()));
                }
                // `wait::acquire` has shut the stores down already.
                Ok(AcquireOutcome::Interrupted(signal)) => return Ok(exit::for_signal(signal)),
                Err(failure) => break Err(failure),
            }
        };

        // A ticket, or an entry at a slow store of a quorum, would otherwise stay until it expires.
        wait::shut_down(&stores, &mut self.signals, wait::CLEANUP).await;
        ended
    }

    /// Sends `held`, and then reports on the lease and answers lines until the program's last line.
    ///
    /// Returns `None` if we stop waiting for that line. The program has then been sent `lost`, and
    /// the caller must not release the lock.
    async fn serve(&mut self, guard: &AnyGuard) -> Option<LastLine> {
        // A JVM answers QUIT with a thread dump and keeps working, and Ctrl-\ sends it to us too.
        // It must not cost the program its lock, nor cut short its `release` or `finish`.
        #[cfg(unix)]
        self.signals.ignore_quit();

        let mut watch = guard.watch();

        // `reported` is the status as the program knows it. The program must not start its work
        // under a lease that is lost already, so it then gets `lost` instead of `held`. No work has
        // begun, so there is no last line to wait for.
        let mut reported = watch.status();
        if let LeasePhase::Lost(reason) = &reported.phase {
            self.report_loss(reason);
            return None;
        }
        self.report_held(guard, &reported);
        // `held` has said nothing of a risk. If there is one, the loop now sees it as a change, and
        // sends `at_risk`.
        reported.phase = LeasePhase::Held;

        // `AnyGuard::Run` is the right to run the work of a key of `--once`.
        let is_once = matches!(guard, AnyGuard::Run(_));
        // Fused, so that `wanted` is sent only once.
        let mut wanted = guard.wanted().fuse();
        let mut own_confirmations = pin!(guard.confirm_at_each_renewal());
        // The read for a line `confirm` while it is in flight, and then its result.
        let mut confirmation = pin!(Fuse::terminated());
        let mut confirmation_result = None;

        loop {
            if !self.has_reported_loss {
                let status = watch.status();
                self.report_change(&reported, &status);
                reported = status;
            }
            // This comes second, so that the program hears of a loss before the answer to the
            // `confirm` that has revealed it.
            if let Some(result) = confirmation_result.take() {
                self.answer_confirm(result);
            }

            // This is zero only after a loss, which the program has been sent above. Without the
            // deadline, a program that never writes its last line would keep us running forever.
            let time_left = last_line_deadline(guard, &reported).left(Timestamp::now());
            if time_left.is_zero() {
                return None;
            }

            // We ask before the wait, because afterwards the answer includes the new signal.
            let was_asked_to_end = self.signals.asked_to_end();
            tokio::select! {
                biased;
                // The next round reports the change.
                _ = watch.changed(), if !self.has_reported_loss => {}
                // Ctrl-C and service managers signal the program too, and it needs the lock while
                // it cleans up. So we give up only at the second request to end. `asks_to_end`
                // leaves out signals such as HUP, which may be routine for the program and must not
                // cost it the lock. Despite its name, this future also completes at the first
                // signal. It skips only a quick duplicate of the previous one.
                signal = self.signals.repeated_termination_signal() => {
                    let name = signals::name(signal);
                    if was_asked_to_end && signals::asks_to_end(signal) {
                        self.report_abandonment(&name);
                        return None;
                    }
                    self.inform(&format!("{name}: still waiting for the line `release`"));
                }
                () = &mut wanted, if !self.has_reported_loss => {
                    self.pipes.send(json!({ "event": "wanted" }));
                }
                // Under a ticket, renewals do not touch the lock's record. This reads it after
                // each of them, so that `watch` learns if it was deleted or replaced.
                never = &mut own_confirmations, if !self.has_reported_loss => match never {},
                result = &mut confirmation => confirmation_result = Some(result),
                // We take no line while a `confirm` is unanswered, so the answers stay in order.
                line = self.pipes.next_line(), if confirmation.is_terminated() => match line {
                    Some(Line::Release) => return Some(LastLine::Release(WorkEnd::Succeeded)),
                    Some(Line::Fail(reason)) => {
                        return Some(LastLine::Release(WorkEnd::Failed(or_no_reason(reason))));
                    }
                    Some(Line::Interrupt(reason)) => {
                        return Some(LastLine::Release(WorkEnd::Interrupted(or_no_reason(reason))));
                    }
                    // Only a run of `--once` has a success to record. For any other lock this line
                    // is an error, and the lock stays held.
                    Some(Line::Finish(result)) if is_once => return Some(LastLine::Finish(result)),
                    // A loss is final, so no read could change the answer.
                    Some(Line::Confirm) if self.has_reported_loss => self.refuse_confirm(),
                    Some(Line::Confirm) => confirmation.set(guard.confirm().fuse()),
                    // What is left is a line that we do not know, and in the second arm also
                    // `finish`. The program may still be working, so we keep the lock.
                    Some(_) if is_once => {
                        let expected = "expected `confirm`, `finish`, `fail` or `interrupt`";
                        self.send_with_message("error", expected);
                    }
                    Some(_) => {
                        let expected = "expected `confirm`, `release`, `fail` or `interrupt`";
                        self.send_with_message("error", expected);
                    }
                    None => {
                        // The program has gone without its last line, but its children may still be
                        // working.
                        self.report_abandonment("stdin or stdout closed");
                        return None;
                    }
                },
                // After a loss, nothing else would wake us up at the deadline for the last line.
                () = clock::sleep(time_left.min(MAX_SLEEP)), if self.has_reported_loss => {}
            }
        }
    }

    /// Does what the program's last line asks for, and returns the exit code.
    async fn end_hold(&mut self, guard: AnyGuard, line: LastLine) -> Result<u8, CliError> {
        match (guard, line) {
            (guard, LastLine::Release(end)) => Ok(self.release(guard, end).await),
            (AnyGuard::Run(run), LastLine::Finish(result)) => self.finish(run, &result).await,
            // For any other guard, `serve` answers `finish` with an error and goes on.
            (_, LastLine::Finish(_)) => unreachable!("only a run accepts `finish`"),
        }
    }

    /// Answers `confirm` with the result of its read.
    fn answer_confirm(&self, result: leaselock::Result<()>) {
        match result {
            // The lease may have ended since the read, and `confirmed` must never follow `lost`.
            _ if self.has_reported_loss => self.refuse_confirm(),
            Ok(()) => self.pipes.send(json!({ "event": "confirmed" })),
            // Typically the store has not answered. That is no loss, so the hold goes on, and the
            // program may ask again.
            Err(error) => self.send_with_message("unconfirmed", &error.without_hint()),
        }
    }

    /// Answers `confirm` after a loss. The program has been sent `lost` already, but it may be
    /// blocked until its line is answered.
    fn refuse_confirm(&self) {
        self.send_with_message("unconfirmed", "the lease was lost");
    }

    /// Sends `held`, on which the program starts its work. Only with `--deadlines` does it say when
    /// the lease ends, because only then do `renewed` events keep that time up to date.
    fn report_held(&self, guard: &AnyGuard, status: &LeaseStatus) {
        let mut event = events::held(guard, &self.name);
        if self.reports_deadlines {
            event["deadline"] = events::deadline(status);
        }
        self.pipes.send(event);
    }

    /// Sends the events that bring the program from the status `before` to `status`.
    fn report_change(&mut self, before: &LeaseStatus, status: &LeaseStatus) {
        if let LeasePhase::Lost(reason) = &status.phase {
            // A loss is final. A `renewed` or `at_risk` with it would suggest that the lease goes
            // on.
            return self.report_loss(reason);
        }
        // We compare the wall deadline because that is what the event carries. It can also move
        // back, when a quorum loses a member. The program must hear of that too, or it would trust
        // the lock for too long.
        if self.reports_deadlines && status.wall_deadline != before.wall_deadline {
            self.pipes.send(json!({ "event": "renewed", "deadline": events::deadline(status) }));
        }
        match &status.phase {
            // We are called in every round of the loop, and must not repeat an event.
            phase if *phase == before.phase => {}
            LeasePhase::Held => self.pipes.send(json!({ "event": "recovered" })),
            // This is `AtRisk`: a loss was handled above, and we release only after the loop.
            _ => self.send_with_message(
                "at_risk",
                status.last_error.as_deref().unwrap_or("a renewal is late"),
            ),
        }
    }

    /// Answers `release`, `fail` and `interrupt`, and returns the exit code.
    ///
    /// The answer is `released` even if the store did not confirm it: the work was done under the
    /// lock, and the lease expires by itself. After a loss the code is [`exit::LOST`], because
    /// another holder may have worked at the same time.
    async fn release(&mut self, guard: AnyGuard, end: WorkEnd) -> u8 {
        let released = tokio::select! {
            biased;
            released = guard.release(end) => released,
            // The work has stopped, so it is safe to let an impatient user skip a slow store. Even
            // the first signal does that. Only a quick duplicate of an earlier one is ignored.
            _ = self.signals.repeated_termination_signal() => Ok(ReleaseOutcome::Unconfirmed),
        };

        let unconfirmed = "the store did not confirm the release: the lock expires by itself";
        match released {
            Ok(ReleaseOutcome::Released) => self.pipes.send(json!({ "event": "released" })),
            Ok(ReleaseOutcome::Unconfirmed) => self.send_with_message("released", unconfirmed),
            Err(error) => match error.loss_reason() {
                // A program that knows of the loss must not get a second `lost`, but it still waits
                // for an answer to its line.
                Some(_) if self.has_reported_loss => {
                    self.pipes.send(json!({ "event": "released" }))
                }
                // Only the release has found the loss. The program gets `lost` as its answer.
                Some(reason) => self.report_loss(reason),
                None => self.send_with_message("released", &format!("{unconfirmed} ({error:#})")),
            },
        }
        if self.has_reported_loss { exit::LOST } else { 0 }
    }

    /// Answers `finish`. The exit code is 0 only if the success is in the record.
    ///
    /// We try even after a loss, because the library still records the success unless another run
    /// came first, and that keeps the next caller from repeating the work.
    async fn finish(&mut self, run: Run, result: &WorkResult) -> Result<u8, CliError> {
        let result = result.as_deref().map_err(String::clone);
        let outcome =
            match recording::record(run, result, &mut self.signals, self.global.quiet).await {
                Ok(recording) => recording.outcome,
                Err(error) => return Err(self.report_unrecorded(error)),
            };

        match outcome {
            Ok(()) => self.pipes.send(json!({ "event": "finished", "result_missing": false })),
            // The success is recorded, only without its result, so the work does not run again.
            Err(error) if error.kind() == ErrorKind::ResultMissing => {
                let message = error.to_string();
                format::print_status(&message);
                let event =
                    json!({ "event": "finished", "result_missing": true, "message": message });
                self.pipes.send(event);
            }
            Err(error) if error.kind() == ErrorKind::Lost && self.has_reported_loss => {
                // If we returned the error, `main` would count and print the loss a second time.
                self.send_with_message("unrecorded", &error.to_string());
                self.inform("the success is not recorded: another run came first");
                return Ok(exit::LOST);
            }
            // The store has failed, or only this write has found the loss. `main` reports either.
            Err(error) => return Err(self.report_unrecorded(error.into())),
        }
        Ok(0)
    }

    /// Tells the program that its success may not be in the record, and passes `failure` on.
    fn report_unrecorded(&self, failure: CliError) -> CliError {
        self.send_with_message("unrecorded", &failure.message);
        failure
    }

    /// Sends `lost` for a loss that the library has found, after which the program must stop its
    /// work. The caller makes sure that none was sent before.
    fn report_loss(&mut self, reason: &LossReason) {
        self.send_lost(reason.as_str(), &format!("the lease was lost: {reason}"));
    }

    /// Tells the program that we stop renewing because of `cause`. For the program that is a loss
    /// like any other, and it hears of only one.
    fn report_abandonment(&mut self, cause: &str) {
        if !self.has_reported_loss {
            let message =
                format!("{cause} before the end of the hold: the lease expires by itself");
            self.send_lost("abandoned", &message);
        }
    }

    /// Sends the event `lost`. It also prints a line, even with `-q`, to explain the exit code. The
    /// message may quote an error of the store, so we hide its secrets.
    fn send_lost(&mut self, reason: &str, message: &str) {
        let message = redact::redact(message);
        self.has_reported_loss = true;
        self.pipes.send(json!({ "event": "lost", "reason": reason, "message": message }));
        format::print_status(&format!("{}: {}", self.name, format::printable(&message)));
    }

    /// Sends an event with a message, which may quote an error of the store and so is redacted.
    fn send_with_message(&self, event: &str, message: &str) {
        self.pipes.send(json!({ "event": event, "message": redact::redact(message) }));
    }

    /// Prints a line for people to stderr, unless `-q` is set.
    fn inform(&self, text: &str) {
        if !self.global.quiet {
            format::print_status(&format!("{}: {text}", self.name));
        }
    }
}

/// The reason for the history, if the program has given none.
fn or_no_reason(reason: Option<String>) -> String {
    reason.unwrap_or_else(|| "no reason was given".to_owned())
}

/// Until when we wait for the program's last line. After a loss, we wait only for as long as that
/// line can still do some good.
fn last_line_deadline(guard: &AnyGuard, status: &LeaseStatus) -> Timestamp {
    let LeasePhase::Lost(reason) = &status.phase else { return Timestamp::NEVER };
    match (guard, reason) {
        // The work may still succeed, and a late `finish` keeps the next caller from repeating it.
        (AnyGuard::Run(_), _) => Timestamp::NEVER,
        // A broken entry keeps the next holder out until it is released or expires, and so do the
        // other locks after the loss of one. A `release` spares that holder the rest of the lease.
        (AnyGuard::Locks(_), _) | (_, LossReason::Broken { .. }) => {
            Timestamp::at(status.boot_deadline, status.wall_deadline)
        }
        // A single lock that has expired, was taken over or has lost its record. A release would
        // let nobody in sooner, so we exit at once.
        _ => Timestamp::now(),
    }
}
