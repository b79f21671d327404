//! Waits for a lock, and shows the holder meanwhile.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures::future::join_all;
use leaselock::Store;

use crate::acquire::nested::SelfDeadlock;
use crate::acquire::request::{AcquireOutcome, AcquireRequest};
use crate::clock::{self, Timestamp};
use crate::metrics::{self, Stopwatch};
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::spinner::{DELAY, Spinner, TICK};
use crate::sys::signals::Signals;

/// The time between two requests for the holder.
const BETWEEN_REQUESTS: Duration = Duration::from_secs(5);
/// The same without a spinner.
const BETWEEN_LINES: Duration = Duration::from_secs(60);
/// The longest sleep between two readings of the clocks: timers pause during suspend.
const SLICE: Duration = Duration::from_secs(1);
/// The timeout of a request for the holder.
const ANSWER: Duration = Duration::from_secs(10);
/// The limit for the rest of a store's check. Its races end after 30 s.
const CHECK: Duration = Duration::from_secs(45);
/// The limit for undoing an acquisition after a signal.
pub(crate) const WITHDRAWAL: Duration = Duration::from_secs(5);
/// The limit for requests after the release: to end a session, or to release a lock at a slow store of a
/// quorum. The rest expires by itself.
pub(crate) const CLEANUP: Duration = Duration::from_secs(2);

/// Acquires what `request` asks for. A limit of zero does not wait; `None` waits forever.
pub(crate) async fn acquire(
    stores: &[Store],
    request: &AcquireRequest,
    limit: Option<Duration>,
    signals: &mut Signals,
    quiet: bool,
) -> Result<AcquireOutcome, CliError> {
    let begun = Timestamp::now();
    let _waiting = Stopwatch::start(metrics::WAIT_SECONDS);
    let show_holder = async {
        match quiet {
            true => std::future::pending().await,
            false => show_holder(stores, request).await,
        }
    };
    let outcome = tokio::select! {
        biased;
        signal = signals.termination_signal() => AcquireOutcome::Interrupted(signal),
        outcome = acquire_unless_held_outside(request, limit, quiet) => outcome?,
        never = show_holder => match never {},
    };
    if matches!(outcome, AcquireOutcome::Busy(_)) {
        metrics::count(metrics::BUSY);
    }
    match &outcome {
        AcquireOutcome::Acquired(_) => metrics::count(metrics::ACQUIRED),
        AcquireOutcome::Busy(info) if !quiet => {
            let waited = limit
                .filter(|limit| !limit.is_zero() && begun.plus(*limit).reached(Timestamp::now()));
            let gave_up =
                waited.map(|time| format!("gave up after {}: ", format::exact_duration(time)));
            format::print_status(&(gave_up.unwrap_or_default() + &format::lock_summary(info)));
        }
        // The library may still be acquiring the lock.
        AcquireOutcome::Interrupted(_) => shut_down(stores, signals, WITHDRAWAL).await,
        _ => {}
    }
    Ok(outcome)
}

/// Does not wait for a lock that this process runs under.
async fn acquire_unless_held_outside(
    request: &AcquireRequest,
    limit: Option<Duration>,
    quiet: bool,
) -> Result<AcquireOutcome, CliError> {
    if let Some(conflict) = SelfDeadlock::find(request).await {
        let text = conflict.text();
        match (limit, conflict.is_held) {
            // The waiter in the queue may give up in time.
            (Some(time), false) if !time.is_zero() => {}
            (None, true) => {
                let hint = "remove one of the two, or give the inner one another name";
                return Err(CliError::new(exit::USAGE, text).hint(hint));
            }
            _ => {
                if !quiet {
                    format::print_status(&text);
                }
                return Ok(AcquireOutcome::Busy(conflict.info));
            }
        }
    }
    Ok(request.acquire(limit).await?)
}

/// Undoes acquisitions that are under way, and ends sessions. Stops at the limit, or at a repeated request to
/// end.
pub(crate) async fn shut_down(stores: &[Store], signals: &mut Signals, limit: Duration) {
    tokio::select! {
        biased;
        _ = signals.repeated_termination_signal() => {}
        _ = clock::timeout(limit, join_all(stores.iter().map(Store::shutdown))) => {}
    }
}

/// Lets running checks leave their notes: a quorum does not wait for those of a minority. A request to end
/// stops the wait.
pub(crate) async fn finish_checks(stores: &[Store], signals: &mut Signals, quiet: bool) {
    if signals.asked_to_end() || !stores.iter().any(Store::is_being_checked) {
        return;
    }
    if !quiet {
        format::print_status("finishing the check of a store: some seconds, once in 30 days");
    }
    tokio::select! {
        biased;
        _ = signals.termination_signal() => {}
        _ = clock::timeout(CHECK, checks_end(stores)) => {}
    }
}

async fn checks_end(stores: &[Store]) {
    while stores.iter().any(Store::is_being_checked) {
        pause(TICK).await;
    }
}

async fn show_holder(stores: &[Store], request: &AcquireRequest) -> Infallible {
    let begun = Timestamp::now();
    pause(DELAY).await;
    if stores.iter().any(Store::is_being_checked) {
        format::print_status(
            "checking that the store can hold locks: some seconds, once in 30 days",
        );
        checks_end(stores).await;
        pause(DELAY).await;
    }
    loop {
        if Spinner::is_possible() {
            spin(request, begun).await;
        } else {
            format::print_status(&format!("waiting: {}", summary(request).await));
            pause(BETWEEN_LINES).await;
        }
    }
}

/// Shows a moving line, which disappears at the end. Returns when this process leaves the foreground.
async fn spin(request: &AcquireRequest, begun: Timestamp) {
    let (mut spinner, mut message) = (Spinner::default(), names(request));
    let summary_after = async |time| {
        pause(time).await;
        summary(request).await
    };
    let mut next = pin!(summary_after(Duration::ZERO));
    let waited = || format::duration(Timestamp::now().boot.saturating_sub(begun.boot));
    while spinner.draw(&format!("{} waiting: {message}", waited())) {
        if let Some(new) = clock::timeout(TICK, &mut next).await {
            message = new;
            next.set(summary_after(BETWEEN_REQUESTS));
        }
    }
}

async fn pause(time: Duration) {
    let end = Timestamp::now().plus(time);
    while !end.reached(Timestamp::now()) {
        clock::sleep(end.left(Timestamp::now()).min(SLICE)).await;
    }
}

async fn summary(request: &AcquireRequest) -> String {
    match clock::timeout(ANSWER, request.summary()).await {
        Some(Ok(text)) => text,
        // The acquisition itself reports errors, or outlasts them.
        _ => format!("the store does not say who holds {}", names(request)),
    }
}

fn names(request: &AcquireRequest) -> String {
    format::printable(&request.names().join(", "))
}
