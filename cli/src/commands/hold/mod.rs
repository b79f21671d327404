//! `leaselock hold`: holds a lock on behalf of the program connected to our stdin and stdout.
//!
//! The *program* spawns us, waits for the `held` event, does its work, and then writes the line
//! `release`. In the meantime we renew the lease and send it [`events`] such as `at_risk` and
//! `lost`. Unlike `run`, we can't stop the work, so the program must stop by itself if the lease is
//! lost.
//!
//! **Invariant.** After `held`, only the program's *last line* releases the lock. That line is
//! `release`, `fail`, `interrupt` or, with `--once`, `finish`. If we exit for any other reason, we
//! *abandon* the lease and let it expire, because the program or its children may still be working.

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

/// Maximum sleep between clock checks. Timers pause while the host is suspended, so a single long
/// sleep could overshoot its deadline by a long way.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// Runs `hold` and returns its exit code.
///
/// `hold` takes a subset of `run`'s options, so we convert them to `RunArgs` and reuse its
/// validation and acquisition code.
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
        // `hold` never pauses anything. `max_pause` is also the timeout for recording a success, so
        // set it to match `run`.
        stop: StopArgs { max_pause: Duration::from_secs(60), ..StopArgs::default() },
        ..RunArgs::default()
    };
    let locks = request::lock_names(&args);
    // Rejects options that would be ignored, such as `--once` with several locks.
    request::check(&args, locks.len(), global.store.len())?;

    let signals = Signals::listen()?;
    let pipes = Pipes::open().map_err(|error| {
        CliError::new(exit::INTERNAL, format!("cannot start a thread: {error}"))
    })?;
    let name = locks.join(", ");

    let mut holder =
        Holder { global, name, reports_deadlines, signals, pipes, has_reported_loss: false };
    let ended = holder.run(&args, &locks).await;
    // Flush even after an error, or exiting could lose a final event such as `unrecorded`.
    holder.pipes.close().await;
    ended
}

/// Our side of the protocol with the program.
struct Holder<'a> {
    global: &'a GlobalArgs,
    /// The names of all the locks, for use in messages.
    name: String,
    /// Set by `--deadlines`.
    reports_deadlines: bool,
    signals: Signals,
    pipes: Pipes,
    /// Whether we've sent `lost`. That event is final, so no other lease event may follow it.
    has_reported_loss: bool,
}

/// The line with which the program ended its hold.
enum LastLine {
    /// `release`, `fail` or `interrupt`.
    Release(WorkEnd),
    /// `finish`, which is only valid for a `--once` run.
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

        let signals = &mut self.signals;
        let outcome = tokio::select! {
            biased;
            // The program has exited or given up. Nothing would release the lock if we got it
            // now, so also undo any acquisition that's in flight.
            _ = self.pipes.next_line() => {
                self.inform(
                    "not acquired: a line arrived or a pipe closed before the event `held`",
                );
                wait::shut_down(&stores, &mut self.signals, wait::WITHDRAWAL_TIMEOUT).await;
                return Ok(exit::BUSY);
            }
            outcome = wait::acquire(&stores, &request, timeout, signals, quiet) => outcome,
        };

        let ended = match outcome {
            Ok(AcquireOutcome::Acquired(guard)) => {
                // Without a last line the lock must not be released, even if we panic. Dropping
                // the guard or shutting down the stores would release it, so we use
                // `ManuallyDrop` and return early, skipping the shutdown below.
                let guard = ManuallyDrop::new(guard);
                let Some(line) = self.serve(&guard).await else { return Ok(exit::LOST) };

                let ended = self.end_hold(ManuallyDrop::into_inner(guard), line).await;
                // A quorum doesn't wait for the first store check on its slower stores. Exiting
                // would abort those checks, and the next run would have to start them again.
                wait::finish_checks(&stores, &mut self.signals, quiet).await;
                ended
            }
            // The `--once` work has already succeeded, so there's nothing to hold.
            Ok(AcquireOutcome::Done(done)) => {
                self.pipes.send(events::done(&done));
                Ok(0)
            }
            Ok(AcquireOutcome::Busy(info)) => {
                self.pipes.send(events::busy(&request, &info));
                Ok(nested::exit_code_if_busy(&self.name, args.busy.exit_code()))
            }
            // `wait::acquire` has already shut down the stores.
            Ok(AcquireOutcome::Interrupted(signal)) => return Ok(exit::for_signal(signal)),
            Err(failure) => Err(failure),
        };

        // Otherwise a ticket, or an entry in a quorum's slow store, would linger until it expired.
        wait::shut_down(&stores, &mut self.signals, wait::CLEANUP_TIMEOUT).await;
        ended
    }

    /// Sends `held`, then reports lease changes and answers the program's lines until its last line
    /// arrives.
    ///
    /// Returns `None` if we give up waiting for that line. In that case the program has been sent
    /// `lost`, and the caller must not release the lock.
    async fn serve(&mut self, guard: &AnyGuard) -> Option<LastLine> {
        // Ctrl-\ sends SIGQUIT to us as well as to the program, and a JVM just prints a thread dump
        // and keeps working. The signal must not cost the program its lock, or abort its `release`
        // or `finish`.
        #[cfg(unix)]
        self.signals.ignore_quit();

        let mut watch = guard.watch();

        // `reported` is the status that the program last heard about. If the lease is already lost,
        // send `lost` instead of `held`, so that the program never starts work. There's then no
        // last line to wait for.
        let mut reported = watch.status();
        if let LeasePhase::Lost(reason) = &reported.phase {
            self.report_loss(reason);
            return None;
        }
        self.report_held(guard, &reported);
        // `held` doesn't mention risk. If the lease is already at risk, this makes the loop see a
        // change and send `at_risk`.
        reported.phase = LeasePhase::Held;

        // `AnyGuard::Run` is the right to run a `--once` key's work.
        let is_once = matches!(guard, AnyGuard::Run(_));
        // Fused, so that `wanted` is sent only once.
        let mut wanted = guard.wanted().fuse();
        let mut own_confirmations = pin!(guard.confirm_at_each_renewal());
        // The in-flight read for a `confirm` line, and its result once it completes.
        let mut confirmation = pin!(Fuse::terminated());
        let mut confirmation_result = None;

        loop {
            if !self.has_reported_loss {
                let status = watch.status();
                self.report_change(&reported, &status);
                reported = status;
            }
            // Do this second, so that if a `confirm` reveals a loss, the program gets `lost` before
            // the answer.
            if let Some(result) = confirmation_result.take() {
                self.answer_confirm(result);
            }

            // `time_left` can only be zero after a loss, which was reported above. Without this
            // deadline, a program that never wrote its last line would keep us running forever.
            let time_left = last_line_deadline(guard, &reported).left(Timestamp::now());
            if time_left.is_zero() {
                return None;
            }

            // Read this before waiting, because afterwards it would include the new signal.
            let was_asked_to_end = self.signals.asked_to_end();
            tokio::select! {
                biased;
                // The next iteration reports the change.
                _ = watch.changed(), if !self.has_reported_loss => {}
                // Ctrl-C and service managers also signal the program, which needs the lock while
                // it cleans up. We therefore give up only on the second request to end.
                // `asks_to_end` excludes signals such as SIGHUP, which may be routine for the
                // program and must not cost it the lock.
                //
                // Despite its name, this future also completes on the first signal. It only skips a
                // duplicate that closely follows the previous one.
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
                // For a lease under a ticket, renewals don't touch the lock's record. This reads
                // the record after each renewal, so that `watch` notices if it's deleted or
                // replaced.
                never = &mut own_confirmations, if !self.has_reported_loss => match never {},
                result = &mut confirmation => confirmation_result = Some(result),
                // Don't take another line while a `confirm` is pending, so that answers stay in
                // order.
                line = self.pipes.next_line(), if confirmation.is_terminated() => match line {
                    Some(Line::Release(end)) => return Some(LastLine::Release(end)),
                    // Only a `--once` run has a success to record. For any other lock, `finish` is
                    // an error and the lock stays held.
                    Some(Line::Finish(result)) if is_once => return Some(LastLine::Finish(result)),
                    // A loss is final, so a read couldn't change the answer.
                    Some(Line::Confirm) if self.has_reported_loss => self.refuse_confirm(),
                    Some(Line::Confirm) => confirmation.set(guard.confirm().fuse()),
                    // An unknown line, or `finish` without `--once`. The program may still be
                    // working, so we keep the lock.
                    Some(_) => {
                        let success = if is_once { "finish" } else { "release" };
                        let expected =
                            format!("expected `confirm`, `{success}`, `fail` or `interrupt`");
                        self.send_with_message("error", &expected);
                    }
                    None => {
                        // The program went away without a last line, but its children may still be
                        // working.
                        self.report_abandonment("stdin or stdout closed");
                        return None;
                    }
                },
                // After a loss, nothing else would wake us at `last_line_deadline`.
                () = clock::sleep(time_left.min(MAX_SLEEP)), if self.has_reported_loss => {}
            }
        }
    }

    /// Acts on the program's last line, and returns the exit code.
    async fn end_hold(&mut self, guard: AnyGuard, line: LastLine) -> Result<u8, CliError> {
        match (guard, line) {
            (guard, LastLine::Release(end)) => Ok(self.release(guard, end).await),
            (AnyGuard::Run(run), LastLine::Finish(result)) => self.finish(run, &result).await,
            // For any other guard, `serve` answers `finish` with an error and keeps going.
            (_, LastLine::Finish(_)) => unreachable!("only a run accepts `finish`"),
        }
    }

    /// Answers `confirm` with the result of reading the record.
    fn answer_confirm(&self, result: leaselock::Result<()>) {
        match result {
            // The lease may have ended since the read, and `confirmed` must never follow `lost`.
            _ if self.has_reported_loss => self.refuse_confirm(),
            Ok(()) => self.pipes.send(json!({ "event": "confirmed" })),
            // Usually the store didn't respond. That isn't a loss, so the hold continues and the
            // program can ask again.
            Err(error) => self.send_with_message("unconfirmed", &error.without_hint()),
        }
    }

    /// Answers `confirm` after a loss. The program has already been sent `lost`, but may be blocked
    /// waiting for this answer.
    fn refuse_confirm(&self) {
        self.send_with_message("unconfirmed", "the lease was lost");
    }

    /// Sends `held`, which tells the program to start work.
    ///
    /// The lease's deadline is included only with `--deadlines`, because otherwise there are no
    /// `renewed` events to keep it up to date.
    fn report_held(&self, guard: &AnyGuard, status: &LeaseStatus) {
        let mut event = events::held(guard, &self.name);
        if self.reports_deadlines {
            event["deadline"] = events::deadline(status);
        }
        self.pipes.send(event);
    }

    /// Sends the events that describe the change from `before` to `status`.
    fn report_change(&mut self, before: &LeaseStatus, status: &LeaseStatus) {
        if let LeasePhase::Lost(reason) = &status.phase {
            // A loss is final. Also sending `renewed` or `at_risk` would suggest that the lease
            // continues.
            return self.report_loss(reason);
        }
        // Compare the wall-clock deadline, since that's what the event carries. It can also move
        // earlier, when a quorum loses a member. We must report that too, or the program would
        // trust the lock for too long.
        if self.reports_deadlines && status.wall_deadline != before.wall_deadline {
            self.pipes.send(json!({ "event": "renewed", "deadline": events::deadline(status) }));
        }
        match &status.phase {
            // We're called on every loop iteration, and must not repeat an event.
            phase if *phase == before.phase => {}
            LeasePhase::Held => self.pipes.send(json!({ "event": "recovered" })),
            // This must be `AtRisk`: a loss was handled above, and we only release after the loop.
            _ => self.send_with_message(
                "at_risk",
                status.last_error.as_deref().unwrap_or("a renewal is late"),
            ),
        }
    }

    /// Answers `release`, `fail` or `interrupt`, and returns the exit code.
    ///
    /// The answer is `released` even if the store didn't confirm the release, because the work was
    /// done under the lock and the lease will expire anyway. After a loss the exit code is
    /// [`exit::LOST`], because another holder may have been working concurrently.
    async fn release(&mut self, guard: AnyGuard, end: WorkEnd) -> u8 {
        let released = tokio::select! {
            biased;
            released = guard.release(end) => released,
            // The work has stopped, so it's safe to let an impatient user skip waiting for a slow
            // store. The first signal is enough. Only a duplicate that closely follows an earlier
            // signal is ignored.
            _ = self.signals.repeated_termination_signal() => Ok(ReleaseOutcome::Unconfirmed),
        };

        let unconfirmed = "the store did not confirm the release: the lock expires by itself";
        match released {
            Ok(ReleaseOutcome::Released) => self.pipes.send(json!({ "event": "released" })),
            Ok(ReleaseOutcome::Unconfirmed) => self.send_with_message("released", unconfirmed),
            Err(error) => match error.loss_reason() {
                // The program must not get a second `lost`, but it's still waiting for an answer to
                // its line.
                Some(_) if self.has_reported_loss => {
                    self.pipes.send(json!({ "event": "released" }))
                }
                // The release itself discovered the loss, so the answer is `lost`.
                Some(reason) => self.report_loss(reason),
                None => self.send_with_message("released", &format!("{unconfirmed} ({error:#})")),
            },
        }
        if self.has_reported_loss { exit::LOST } else { 0 }
    }

    /// Answers `finish`. The exit code is 0 only if the success was recorded.
    ///
    /// We try even after a loss: the library still records the success unless another run came
    /// first, and that stops the next caller from repeating the work.
    async fn finish(&mut self, run: Run, result: &WorkResult) -> Result<u8, CliError> {
        let result = result.as_deref().map_err(String::clone);
        let outcome =
            match recording::record(run, result, &mut self.signals, self.global.quiet).await {
                Ok(recording) => recording.outcome,
                Err(error) => return Err(self.report_unrecorded(error)),
            };

        match outcome {
            Ok(()) => self.pipes.send(json!({ "event": "finished", "result_missing": false })),
            // The success was recorded without its result, so the work won't run again.
            Err(error) if error.kind() == ErrorKind::ResultMissing => {
                let message = error.to_string();
                format::print_status(&message);
                let event =
                    json!({ "event": "finished", "result_missing": true, "message": message });
                self.pipes.send(event);
            }
            Err(error) if error.kind() == ErrorKind::Lost && self.has_reported_loss => {
                // Don't return the error, or `main` would count and print the loss a second time.
                self.send_with_message("unrecorded", &error.to_string());
                self.inform("the success is not recorded: another run came first");
                return Ok(exit::LOST);
            }
            // Either the store failed or this write discovered the loss. `main` reports both cases.
            Err(error) => return Err(self.report_unrecorded(error.into())),
        }
        Ok(0)
    }

    /// Tells the program that its success may not have been recorded, and returns `failure`.
    fn report_unrecorded(&self, failure: CliError) -> CliError {
        self.send_with_message("unrecorded", &failure.message);
        failure
    }

    /// Sends `lost` for a loss detected by the library. The program must then stop its work.
    ///
    /// The caller must ensure that `lost` hasn't already been sent.
    fn report_loss(&mut self, reason: &LossReason) {
        self.send_lost(reason.as_str(), &format!("the lease was lost: {reason}"));
    }

    /// Tells the program that we've stopped renewing because of `cause`. To the program this is
    /// just another kind of loss, so nothing is sent if it has already had `lost`.
    fn report_abandonment(&mut self, cause: &str) {
        if !self.has_reported_loss {
            let message =
                format!("{cause} before the end of the hold: the lease expires by itself");
            self.send_lost("abandoned", &message);
        }
    }

    /// Sends `lost`, and explains the exit code on stderr, even with `-q`. The message is redacted
    /// because it may quote a store error.
    fn send_lost(&mut self, reason: &str, message: &str) {
        let message = redact::redact(message);
        self.has_reported_loss = true;
        self.pipes.send(json!({ "event": "lost", "reason": reason, "message": message }));
        format::print_status(&format!("{}: {}", self.name, format::printable(&message)));
    }

    /// Sends an event with a message, which is redacted because it may quote a store error.
    fn send_with_message(&self, event: &str, message: &str) {
        self.pipes.send(json!({ "event": event, "message": redact::redact(message) }));
    }

    /// Prints a human-readable line to stderr, unless `-q` is set.
    fn inform(&self, text: &str) {
        if !self.global.quiet {
            format::print_status(&format!("{}: {text}", self.name));
        }
    }
}

/// Returns the deadline for the program's last line. After a loss, we wait only as long as that
/// line could still be useful.
fn last_line_deadline(guard: &AnyGuard, status: &LeaseStatus) -> Timestamp {
    let LeasePhase::Lost(reason) = &status.phase else { return Timestamp::NEVER };
    match (guard, reason) {
        // The work may still succeed, and a late `finish` stops the next caller from repeating it.
        (AnyGuard::Run(_), _) => Timestamp::NEVER,
        // A broken entry blocks the next holder until it's released or expires. So do the remaining
        // locks when one of several is lost. A `release` saves that holder from waiting out the
        // lease.
        (AnyGuard::Locks(_), _) | (_, LossReason::Broken { .. }) => {
            Timestamp::at(status.boot_deadline, status.wall_deadline)
        }
        // A single lock that expired, was taken over or lost its record. Releasing it wouldn't let
        // anyone in sooner, so exit immediately.
        _ => Timestamp::now(),
    }
}
