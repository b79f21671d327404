//! Waits for a lock on behalf of a user, and cleans up after the wait.
//!
//! The library does the acquisition. This module adds what a command needs around it: a termination
//! signal ends the wait, a nested command does not wait for its own parent, and stderr shows who
//! holds the lock in the meantime.
//!
//! Before it first uses a store, the library *checks* that the store's conditional writes work.
//! That can take some seconds, so the result is cached in the store.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures::future::join_all;
use leaselock::inspect::LockInfo;
use leaselock::{Holding, Store};

use crate::acquire::nested::{self, Blocker, SelfDeadlock};
use crate::acquire::request::{AcquireOutcome, AcquireRequest};
use crate::clock::{self, Timestamp};
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::redact::redact;
use crate::output::spinner::{DELAY, Spinner, TICK};
use crate::sys::signals::Signals;

/// How often the spinner reads the record to show the current holder.
const SPINNER_REFRESH: Duration = Duration::from_secs(5);
/// How often we print the holder without a spinner. Each time adds a line to someone's log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The longest sleep between two looks at the clocks. Timers pause during suspend, so one long
/// sleep could end much too late.
const MAX_SLEEP: Duration = Duration::from_secs(1);
/// The timeout for reading the record to show its holder. Without it, a store that hangs would
/// leave the user without any message.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for the rest of a store's check, whose races end after 30 s. Without it, a store
/// that hangs would keep a finished command from exiting.
const CHECK_TIMEOUT: Duration = Duration::from_secs(45);
/// The timeout for the cleanup after a wait that has ended without the lock. It trades a prompt exit
/// against the risk that our ticket, or a write in flight, keeps the lock from others for a TTL.
pub(crate) const WITHDRAWAL: Duration = Duration::from_secs(5);
/// The timeout of [`shut_down`] after a release. What is not done by then expires by itself.
pub(crate) const CLEANUP: Duration = Duration::from_secs(2);

/// Acquires what `request` asks for. A `timeout` of zero does not wait, and `None` waits forever.
///
/// # Errors
/// The acquisition failed, or it would wait forever for the command that this one runs under.
pub(crate) async fn acquire(
    stores: &[Store],
    request: &AcquireRequest,
    timeout: Option<Duration>,
    signals: &mut Signals,
    quiet: bool,
) -> Result<AcquireOutcome, CliError> {
    let started = Timestamp::now();
    // With `quiet` this never completes either, because that would end the `select!` below.
    let show_holder = async {
        if quiet { std::future::pending().await } else { show_holder(stores, request).await }
    };
    let outcome = tokio::select! {
        // The signal comes first, so that we start no work after the user has asked us to end.
        biased;
        signal = signals.termination_signal() => AcquireOutcome::Interrupted(signal),
        outcome = acquire_unless_deadlocked(request, timeout, quiet) => outcome?,
        never = show_holder => match never {},
    };

    match &outcome {
        AcquireOutcome::Busy(info) => {
            // A period without a run is a missed job and no ordinary "busy", so even `-q` reports it.
            if let Some(period) = &info.ended_period {
                print_period_over(period, info);
            } else if !quiet {
                print_busy(&request.busy_summary(info), started, timeout);
            }
            // If we exited with our ticket in the queue, those behind it would wait for its expiry.
            clean_up(request.leave_queue(), signals, WITHDRAWAL).await;
        }
        // We have dropped the acquisition, but it may have a ticket, or a write in flight. If we
        // exited now, either could take the lock for nobody, until the lease expires (hazard H2).
        AcquireOutcome::Interrupted(_) => shut_down(stores, signals, WITHDRAWAL).await,
        AcquireOutcome::Acquired(_) | AcquireOutcome::Done(_) => {}
    }
    Ok(outcome)
}

/// Prints the `summary` of the lock that we did not get, and for how long we have waited.
fn print_busy(summary: &str, started: Timestamp, timeout: Option<Duration>) {
    match timeout {
        // A nested command gives up before its timeout, and must not claim to have waited. Nor must
        // one with a timeout of zero, which has only tried once.
        Some(timeout) if !timeout.is_zero() && started.plus(timeout).reached(Timestamp::now()) => {
            let waited = format::exact_duration(timeout);
            format::print_status(&format!("gave up after {waited}: {summary}"));
        }
        // We have not waited for a timeout to pass, so we only say who has the lock.
        _ => format::print_status(summary),
    }
}

/// Says that the work was not run for `period`, and what was in its way.
fn print_period_over(period: &str, info: &LockInfo) {
    let name = &info.name;
    let cause = if !info.holders.is_empty() {
        format::lock_summary(info)
    } else if info.attempts > 0 {
        format!("{name} has {}", format::failed_attempts(info))
    } else {
        format!("{name} was not acquired in time")
    };
    format::print_status(&format!("not run, because the period of {period} is over: {cause}"));
}

/// Acquires the lock, unless that means waiting for the `leaselock run` that this process runs
/// under. That one releases its lock only after we have ended.
async fn acquire_unless_deadlocked(
    request: &AcquireRequest,
    timeout: Option<Duration>,
    quiet: bool,
) -> Result<AcquireOutcome, CliError> {
    // `Holder` means that the outer command holds the lock in a way that excludes us. `Waiter`
    // means that we could share it, but would queue behind someone who waits for the outer command,
    // as a reader does behind a writer.
    let held = nested::outer_locks();
    if let Some(deadlock) = SelfDeadlock::find(request, &held).await {
        let hint = "remove one of the two calls, and let the other cover all the work";
        let error = CliError::new(exit::USAGE, deadlock.message()).hint(hint);

        // The work could never run, so "busy" would only make its caller try again for ever, or skip
        // it every time. Only a stored result can answer the call.
        if let AcquireRequest::Once(_) = request {
            // We do not even try, because a call with a schedule would turn the outer lock into a key.
            if deadlock.into_info().done.is_none() {
                return Err(error);
            }
            return match request.acquire(Some(Duration::ZERO)).await? {
                AcquireOutcome::Busy(_) => Err(error),
                outcome => Ok(outcome),
            };
        }

        match (deadlock.blocker(), timeout) {
            // This can never succeed, and the caller is not prepared for "busy".
            (Blocker::Holder, None) => return Err(error),
            // The wait would end with "busy", now and in every later run, so even `-q` says why.
            (Blocker::Holder, Some(_)) => {
                error.print();
                return Ok(AcquireOutcome::Busy(deadlock.into_info()));
            }
            // The waiter may give up, and if it does not, our timeout ends the deadlock.
            (Blocker::Waiter, Some(timeout)) if !timeout.is_zero() => {}
            // Without a timeout the wait might never end, but that depends on who is in the queue
            // right now, so it is no error of usage.
            (Blocker::Waiter, _) => {
                if !quiet {
                    format::print_status(&error.message);
                }
                return Ok(AcquireOutcome::Busy(deadlock.into_info()));
            }
        }
    }
    // The library reads `LEASELOCK_HELD` too, but would not learn of an outer command through `sudo`.
    Ok(Holding::new().inherited(held).scope(Box::pin(request.acquire(timeout))).await?)
}

/// Releases what is still held, undoes acquisitions that are in flight, and deletes our tickets.
///
/// All of that would also expire by itself, so we stop after `timeout`, or at a termination signal.
/// That may be the first one that we get. But one within a second of an earlier one counts as its
/// duplicate, and does not cut the cleanup short. Do not call this while work may still go on under
/// a lock. The stores refuse all acquisitions afterwards.
pub(crate) async fn shut_down(stores: &[Store], signals: &mut Signals, timeout: Duration) {
    clean_up(join_all(stores.iter().map(Store::shutdown)), signals, timeout).await;
}

/// Waits for `cleanup`, but only until `timeout` is over or a termination signal asks us to skip it.
async fn clean_up(cleanup: impl Future, signals: &mut Signals, timeout: Duration) {
    tokio::select! {
        biased;
        _ = signals.repeated_termination_signal() => {}
        _ = clock::timeout(timeout, cleanup) => {}
    }
}

/// Waits until the checks of all stores have ended and their results are cached.
///
/// A quorum goes ahead once a majority is checked. If short runs always exited before the slowest
/// store was done, each would begin its check anew. This only saves time, so we do not wait if the
/// user has asked us to end.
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

/// Waits until no store is being checked, whether the checks pass or fail. We poll, because the
/// library has no notification for that. Asking sends no request. The caller must bound the wait.
async fn wait_for_checks(stores: &[Store]) {
    while stores.iter().any(Store::is_being_checked) {
        pause(TICK).await;
    }
}

/// Tells the user what we are waiting for, until the future is dropped.
async fn show_holder(stores: &[Store], request: &AcquireRequest) -> Infallible {
    let started = Timestamp::now();

    // Most acquisitions are quick. They should print nothing, and cost no additional read.
    pause(DELAY).await;

    // We show the holder until a check begins, which can be late. The check follows the first read,
    // which may be slow, and with a short `--wait` it begins only once the lock is free. If we
    // looked only once, the user might sit through the check without being told of it.
    tokio::select! {
        biased;
        () = wait_for_start_of_check(stores) => {}
        never = show_waiting(request, started) => match never {},
    }

    // During a check we wait for the store and not for a holder. Afterwards the acquisition gets
    // the same time to succeed silently. Otherwise we would print "waiting" for a lock that is
    // free.
    format::print_status("checking that the store can hold locks: a few seconds, first use only");
    wait_for_checks(stores).await;
    pause(DELAY).await;
    show_waiting(request, started).await
}

/// Waits until some store is being checked, which in most runs never happens. We poll slowly,
/// because a wait can last for days. A check that we miss was too quick to need a message.
async fn wait_for_start_of_check(stores: &[Store]) {
    while !stores.iter().any(Store::is_being_checked) {
        pause(DELAY).await;
    }
}

/// Says who holds the lock, in a spinner or in lines of a log, until the future is dropped.
async fn show_waiting(request: &AcquireRequest, started: Timestamp) -> Infallible {
    // The user can move us between foreground and background, so we decide again each time. A
    // spinner needs a terminal in whose foreground we are. Anywhere else its frames would fill a
    // log or overwrite the shell's prompt.
    loop {
        if Spinner::is_possible() {
            spin(request, started).await;
        } else {
            format::print_status(&format!("waiting: {}", summary(request).await));
            pause(LOG_INTERVAL).await;
        }
    }
}

/// Shows the holder in a spinner. Returns when `draw` refuses, because this process has left the
/// foreground.
async fn spin(request: &AcquireRequest, started: Timestamp) {
    let mut spinner = Spinner::default();
    let mut message = names(request);
    let summary_after = async |time| {
        pause(time).await;
        summary(request).await
    };

    // The read outlives each frame, so that a slow store does not freeze the spinner, and a frame
    // does not cancel the read.
    let mut next = pin!(summary_after(Duration::ZERO));
    let waited = || format::duration(started.elapsed());
    while spinner.draw(&format!("{} waiting: {message}", waited())) {
        // `None` means that the next frame is due before the new text, so it shows the old one.
        if let Some(new) = clock::timeout(TICK, &mut next).await {
            message = new;
            next.set(summary_after(SPINNER_REFRESH));
        }
    }
}

/// Sleeps for `time`. Unlike a plain timer, this counts the time in which the host is suspended.
async fn pause(time: Duration) {
    let end = Timestamp::now().plus(time);
    while !end.reached(Timestamp::now()) {
        clock::sleep(end.left(Timestamp::now()).min(MAX_SLEEP)).await;
    }
}

/// Reads the record, and describes its holder in one line.
async fn summary(request: &AcquireRequest) -> String {
    match clock::timeout(SUMMARY_TIMEOUT, request.summary()).await {
        Some(Ok(text)) => text,
        // This read is only for display, so it must not end the wait. The acquisition meets the
        // same errors, but may retry them for half a minute before the user learns of their cause.
        Some(Err(error)) => format::printable(&redact(&error.without_hint())),
        None => format!("the store is slow to say who holds {}", names(request)),
    }
}

/// The names of the request's locks for a message, with commas between them and without control
/// characters.
fn names(request: &AcquireRequest) -> String {
    format::printable(&request.names().join(", "))
}
