//! Waits for a lock, and cleans up afterwards.
//!
//! The library does the acquisition. This module adds what the CLI needs around it:
//!
//! - A termination signal ends the wait.
//! - A nested command doesn't wait for a lock held by its own outer command.
//! - stderr shows who holds the lock in the meantime.
//! - An unsuccessful wait removes our *ticket*, which is our place in the lock's queue.
//!
//! Before first using a store, the library runs the *store check* to verify that conditional writes
//! work. That can take a few seconds, so the result is cached in the store.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures::future::join_all;
use leaselock::inspect::LockInfo;
use leaselock::{Holding, LossReason, Store};

use crate::acquire::nested::{self, Blocker, SelfDeadlock};
use crate::acquire::request::{AcquireOutcome, AcquireRequest};
use crate::acquire::work_end::WorkEnd;
use crate::clock::{self, Timestamp};
use crate::output::exit::{self, CliError};
use crate::output::redact::redact;
use crate::output::spinner::{DELAY, Spinner, TICK};
use crate::output::{format, summary, times};
use crate::sys::signals::Signals;

/// How often the spinner reads the record to show the current holder.
const SPINNER_REFRESH: Duration = Duration::from_secs(5);
/// How often to print the holder when there is no spinner. Each time adds a line to the user's log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The longest sleep between clock readings. Timers pause while the host is suspended, so one long
/// sleep could end much too late.
const MAX_SLEEP: Duration = Duration::from_secs(1);
/// The timeout for reading the record to show its holder. Without it, a hung store would leave the
/// user with no message at all.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for an unfinished store check, whose races end after 30 s. Without a timeout, a
/// hung store would keep a finished command from exiting.
const CHECK_TIMEOUT: Duration = Duration::from_secs(45);
/// The timeout for cleaning up after an unsuccessful wait. A shorter one exits sooner, but raises
/// the risk that our ticket or an in-flight write blocks other processes for a TTL.
pub(crate) const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for [`shut_down`] after a release. Anything not cleaned up by then is left to
/// expire.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Acquires what `request` asks for. A `timeout` of zero does not wait, and `None` waits forever.
///
/// # Errors
/// Fails if the acquisition fails, or if it would deadlock with an outer command.
pub(crate) async fn acquire(
    stores: &[Store],
    request: &AcquireRequest,
    timeout: Option<Duration>,
    signals: &mut Signals,
    quiet: bool,
) -> Result<AcquireOutcome, CliError> {
    let started = Timestamp::now();
    let outcome = tokio::select! {
        // Poll the signal first, so that we start no work after the user has asked us to exit.
        biased;
        signal = signals.termination_signal() => AcquireOutcome::Interrupted(signal),
        outcome = acquire_unless_deadlocked(request, timeout, quiet) => outcome?,
        never = show_holder(stores, request), if !quiet => match never {},
        never = nested::announce_wait(stores, request) => match never {},
    };

    match &outcome {
        AcquireOutcome::Busy(info) => {
            // If the period ended without a run, the job was missed. Unlike an ordinary "busy",
            // report that even with `-q`.
            if let Some(period) = &info.ended_period {
                print_period_over(period, info);
            } else if !quiet {
                print_busy(&request.busy_summary(info), started, timeout);
            }
            // If we exited with our ticket still queued, later waiters would have to wait for it to
            // expire.
            clean_up(request.leave_queue(), signals, WITHDRAWAL_TIMEOUT).await;
        }
        // The acquisition was dropped, but may still have a ticket or a write in flight. If we
        // exited now, either could leave the lock held by nobody until the lease expires (hazard
        // H2).
        AcquireOutcome::Interrupted(_) => shut_down(stores, signals, WITHDRAWAL_TIMEOUT).await,
        AcquireOutcome::Acquired(_) | AcquireOutcome::Done(_) => {}
    }
    Ok(outcome)
}

/// Prints the `summary` of the lock that we didn't get and, if we timed out, how long we waited.
fn print_busy(summary: &str, started: Timestamp, timeout: Option<Duration>) {
    match timeout {
        // Don't claim to have waited if a nested command gave up before its timeout, or if the
        // timeout is zero and we only tried once.
        Some(timeout) if !timeout.is_zero() && started.plus(timeout).reached(Timestamp::now()) => {
            let waited = times::exact_duration(timeout);
            format::print_status(&format!("gave up after {waited}: {summary}"));
        }
        // We didn't time out, so just say who holds the lock.
        _ => format::print_status(summary),
    }
}

/// Reports that the work didn't run for `period`, and what prevented it.
fn print_period_over(period: &str, info: &LockInfo) {
    let name = &info.name;
    let cause = if !info.holders.is_empty() {
        summary::lock_summary(info)
    } else if info.attempts > 0 {
        format!("{name} has {}", summary::failed_attempts(info))
    } else {
        format!("{name} was not acquired in time")
    };
    format::print_status(&format!("not run, because the period of {period} is over: {cause}"));
}

/// Acquires the lock, unless that means waiting for an outer `leaselock run`, which releases its
/// lock only after we exit.
async fn acquire_unless_deadlocked(
    request: &AcquireRequest,
    timeout: Option<Duration>,
    quiet: bool,
) -> Result<AcquireOutcome, CliError> {
    // `Holder` means that the outer command holds the lock in a way that excludes us. `Waiter`
    // means that we could share the lock, but would queue behind a process that is waiting for the
    // outer command, as a reader queues behind a writer.
    let held = nested::outer_locks();
    if let Some(deadlock) = SelfDeadlock::find(request, &held).await {
        let error = deadlock_error(&deadlock);

        // The work could never run, so "busy" would only make the caller retry forever or skip it
        // every time. Fail unless there is a stored result to return.
        if let AcquireRequest::Once(_) = request {
            // Without one, don't even try: a call with a schedule would turn the outer lock into a
            // key.
            if deadlock.info.done.is_none() {
                return Err(error);
            }
            return match request.acquire(Some(Duration::ZERO)).await? {
                AcquireOutcome::Busy(_) => Err(error),
                outcome => Ok(outcome),
            };
        }

        match (deadlock.blocker, timeout) {
            // This can never succeed, and a caller without a timeout doesn't expect "busy".
            (Blocker::Holder, None) => return Err(error),
            // Waiting would end in "busy", now and in every later run, so explain even with `-q`.
            (Blocker::Holder, Some(_)) => {
                error.print();
                return Ok(AcquireOutcome::Busy(deadlock.info));
            }
            // The waiter may give up. If it doesn't, our timeout ends the deadlock.
            (Blocker::Waiter, Some(timeout)) if !timeout.is_zero() => {}
            // Without a timeout the wait might never end. But that depends on who is in the queue
            // right now, so report "busy" rather than a usage error.
            (Blocker::Waiter, _) => {
                if !quiet {
                    format::print_status(&error.message);
                }
                return Ok(AcquireOutcome::Busy(deadlock.info));
            }
        }
    }
    // The library reads `LEASELOCK_HELD` too, but would miss an outer command hidden by `sudo`.
    let holding = Holding::new().inherited(held.clone());
    tokio::select! {
        biased;
        outcome = holding.scope(Box::pin(acquire_held(request, timeout))) => outcome,
        deadlock = SelfDeadlock::wait_for_holder(request, &held), if timeout.is_none() => {
            Err(deadlock_error(&deadlock))
        }
    }
}

/// Acquires a lease that is still held. If this process was frozen and the lease has run out, no
/// work was done under it, so we try again for what is left of `timeout`.
async fn acquire_held(
    request: &AcquireRequest,
    timeout: Option<Duration>,
) -> Result<AcquireOutcome, CliError> {
    let started = Timestamp::now();
    let mut time_left = timeout;
    loop {
        let guard = match request.acquire(time_left).await? {
            AcquireOutcome::Acquired(guard) if !guard.is_held() => guard,
            outcome => return Ok(outcome),
        };
        let loss = guard.watch().loss_error();
        // If the release fails, the lease expires.
        let _ = guard.release(WorkEnd::Succeeded).await;

        // `--max-hold` would end the next lease too.
        if let Some(error) = loss
            && error.loss_reason() == Some(&LossReason::MaxHold)
        {
            return Err(error.into());
        }
        time_left = timeout.map(|timeout| timeout.saturating_sub(started.elapsed()));
        if time_left == Some(Duration::ZERO) && timeout != time_left {
            let message = "the lease ran out before it could be used, and --wait has passed";
            return Err(CliError::new(exit::UNAVAILABLE, message));
        }
    }
}

fn deadlock_error(deadlock: &SelfDeadlock) -> CliError {
    CliError::new(exit::USAGE, deadlock.message())
        .hint("remove one of the two calls, and let the other cover all the work")
}

/// Releases any locks still held, undoes in-flight acquisitions, and deletes our tickets.
///
/// Don't call this while work may still be running under a lock. The stores refuse all acquisitions
/// afterwards.
///
/// All of these would expire anyway, so we give up after `timeout` or on a termination signal, even
/// if it is the first we've received. A signal within a second of an earlier one counts as a
/// duplicate, and doesn't interrupt the cleanup.
pub(crate) async fn shut_down(stores: &[Store], signals: &mut Signals, timeout: Duration) {
    clean_up(join_all(stores.iter().map(Store::shutdown)), signals, timeout).await;
}

/// Waits for `cleanup`, giving up after `timeout` or on a termination signal that isn't a
/// duplicate.
async fn clean_up(cleanup: impl Future, signals: &mut Signals, timeout: Duration) {
    tokio::select! {
        biased;
        _ = signals.repeated_termination_signal() => {}
        _ = clock::timeout(timeout, cleanup) => {}
    }
}

/// Waits for any running store checks to finish and cache their results.
///
/// A quorum proceeds once a majority of its stores are verified. If short runs always exited before
/// the slowest store was done, each would restart that store's check. This is only an optimisation,
/// so we skip it if the user has asked us to exit.
pub(crate) async fn finish_checks(stores: &[Store], signals: &mut Signals, quiet: bool) {
    // Usually no check is running, and the message below would then be false.
    if signals.asked_to_end() || !stores.iter().any(Store::is_being_checked) {
        return;
    }
    if !quiet {
        format::print_status("finishing the store check: a few seconds, first use only");
    }
    tokio::select! {
        biased;
        _ = signals.termination_signal() => {}
        _ = clock::timeout(CHECK_TIMEOUT, wait_for_checks(stores)) => {}
    }
}

/// Waits until no store check is running, whether they pass or fail. The caller must apply a
/// timeout.
///
/// We poll, because the library has no notification for this. Polling sends no request.
async fn wait_for_checks(stores: &[Store]) {
    while stores.iter().any(Store::is_being_checked) {
        pause(TICK).await;
    }
}

/// Tells the user what we are waiting for, until the future is dropped.
async fn show_holder(stores: &[Store], request: &AcquireRequest) -> Infallible {
    let started = Timestamp::now();

    // Most acquisitions are quick, and shouldn't print anything or cost an extra read.
    pause(DELAY).await;

    // Show the holder until a store check starts. Keep watching for one, because it can start late:
    // it follows the first read, which may be slow, and with a short `--wait` it starts only once
    // the lock is free. If we looked only once, the user might sit through it with no explanation.
    tokio::select! {
        biased;
        () = wait_for_start_of_check(stores) => {}
        never = show_waiting(request, started) => match never {},
    }

    // During the check we're waiting for the store, not for a holder. Afterwards, give the
    // acquisition another `DELAY` to succeed silently, or we would print "waiting" for a free lock.
    format::print_status("checking that the store can hold locks: a few seconds, first use only");
    wait_for_checks(stores).await;
    pause(DELAY).await;
    show_waiting(request, started).await
}

/// Waits for a store check to start, which in most runs never happens. We poll slowly, because a
/// wait can last for days. If we miss a check, it was too quick to need a message.
async fn wait_for_start_of_check(stores: &[Store]) {
    while !stores.iter().any(Store::is_being_checked) {
        pause(DELAY).await;
    }
}

/// Shows who holds the lock, in a spinner or as log lines, until the future is dropped.
async fn show_waiting(request: &AcquireRequest, started: Timestamp) -> Infallible {
    // Use a spinner only in the foreground of a terminal. Anywhere else, its frames would fill a
    // log or overwrite the shell's prompt. The user can move us between foreground and background,
    // so check on every iteration.
    loop {
        if Spinner::is_possible() {
            spin(request, started).await;
        } else {
            format::print_status(&format!("waiting: {}", summary(request).await));
            pause(LOG_INTERVAL).await;
        }
    }
}

/// Shows the holder in a spinner. Returns when this process leaves the foreground, which makes
/// `draw` return false.
async fn spin(request: &AcquireRequest, started: Timestamp) {
    let mut spinner = Spinner::default();
    let mut message = names(request);
    let summary_after = async |time| {
        pause(time).await;
        summary(request).await
    };

    // Keep the read's future across frames, so that a slow store doesn't freeze the spinner and
    // drawing a frame doesn't cancel the read.
    let mut next = pin!(summary_after(Duration::ZERO));
    let waited = || times::duration(started.elapsed());
    while spinner.draw(&format!("{} waiting: {message}", waited())) {
        // If the next frame is due before the new text arrives, draw it with the old text.
        if let Some(new) = clock::timeout(TICK, &mut next).await {
            message = new;
            next.set(summary_after(SPINNER_REFRESH));
        }
    }
}

/// Sleeps for `time`. Unlike a plain timer, this includes time during which the host is suspended.
async fn pause(time: Duration) {
    let end = Timestamp::now().plus(time);
    while !end.reached(Timestamp::now()) {
        clock::sleep(end.left(Timestamp::now()).min(MAX_SLEEP)).await;
    }
}

/// Says in one line what we're waiting for, which is usually the record's holder.
async fn summary(request: &AcquireRequest) -> String {
    // The record says nothing about an early call: it's still in the previous period.
    if let AcquireRequest::Once(once) = request
        && let Some((period, left)) = once.awaited_period()
    {
        let (name, time, left) = (names(request), period.start_text(), times::duration(left));
        return format!("the scheduled time of {name} is {time}, in {left}");
    }

    match clock::timeout(SUMMARY_TIMEOUT, request.summary()).await {
        Some(Ok(text)) => text,
        // This read is only for display, so an error must not end the wait. Show it, though: the
        // acquisition hits the same errors, but may retry for half a minute before reporting them.
        Some(Err(error)) => format::printable(&redact(&error.without_hint())),
        None => format!("the store is slow to say who holds {}", names(request)),
    }
}

/// Formats the request's lock names for a message: comma-separated, without control characters.
fn names(request: &AcquireRequest) -> String {
    format::printable(&request.names().join(", "))
}
