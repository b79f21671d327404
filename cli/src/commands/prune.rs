//! `leaselock prune`: deletes old records, and reports what it kept and why.
//!
//! The library decides what can be deleted, and we show its progress. We print its counts however
//! the run ends, because an operator needs to know what an interrupted or failed run has already
//! deleted.

use std::convert::Infallible;
use std::time::Duration;

use leaselock::prune::{KeptReason, PruneOptions, PruneProgress, PruneReport, PrunedKind};

use crate::args::{Also, GlobalArgs, PruneArgs};
use crate::clock;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::spinner::{DELAY, Spinner, TICK};
use crate::output::{format, stdout, times};
use crate::sys::signals::{self, Signals};

/// Interval between progress lines when stderr isn't a terminal. A run can take an hour, and the
/// job's log should show that it's still alive.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Prunes the store and prints the report. The exit code is 0 only if every object was handled, so
/// that a script doesn't mistake a partial run for a complete one.
pub(crate) async fn prune(global: &GlobalArgs, args: &PruneArgs) -> Result<u8, CliError> {
    let mut signals = Signals::listen()?;
    let store = open::open(global).await?;
    let prefix = args.prefix.as_deref().unwrap_or_default();
    let progress = PruneProgress::new();
    let options = PruneOptions::new()
        .progress(&progress)
        .older_than(args.older_than)
        .payloads(args.also.contains(&Also::Payloads))
        .crashes(args.also.contains(&Also::Crashes))
        .dry_run(args.dry_run);

    // On a signal we just drop the future. That's safe because every in-flight delete is
    // conditional.
    let ended = tokio::select! {
        biased;
        ended = store.prune(prefix, &options) => {
            ended.map_err(CliError::from)
        }
        signal = signals.termination_signal() => Err(interruption(signal)),
        never = show_progress(&progress), if !global.quiet => match never {},
    };

    let report = progress.report();
    // After an early failure, "deleted nothing, kept nothing" would suggest that the store is
    // empty.
    let has_news = ended.is_ok() || objects_seen(&report) > 0;
    if args.json {
        stdout::print_json(&report)?;
    } else if has_news && !global.quiet {
        stdout::print(&lines(&report, args.older_than).join("\n"))?;
    }

    let report = ended?;
    if let Some(unfit) = report.unfit {
        return Err(unfit.into());
    }
    if report.unknown > 0 {
        let message = format!("the store gave no clear response for {}", objects(report.unknown));
        return Err(CliError::new(exit::UNAVAILABLE, message)
            .hint("this is harmless; run the command again to delete what is left"));
    }
    Ok(0)
}

fn interruption(signal: i32) -> CliError {
    let message = format!("stopped by {} before the end", signals::name(signal));
    CliError::new(exit::for_signal(signal), message)
        .hint("this is harmless; run the command again to delete the rest")
}

/// Shows the counts on stderr until the future is dropped. Dropping it also erases the spinner.
async fn show_progress(progress: &PruneProgress) -> Infallible {
    let mut spinner = Spinner::default();
    clock::sleep(DELAY).await;
    while spinner.draw(&progress_line(&progress.report())) {
        clock::sleep(TICK).await;
    }

    // There's no terminal, or we've been moved to the background, so fall back to log lines.
    loop {
        clock::sleep(LOG_INTERVAL).await;
        format::print_status(&progress_line(&progress.report()));
    }
}

fn progress_line(report: &PruneReport) -> String {
    if objects_seen(report) == 0 {
        return "pruning: testing the store, and listing it".to_owned();
    }
    let deleted = if report.is_dry_run { "to delete" } else { "deleted" };
    format!("pruning: {} {deleted}, {} kept", report.total_deleted(), report.total_kept())
}

fn objects_seen(report: &PruneReport) -> u64 {
    report.total_deleted() + report.total_kept() + report.unknown
}

/// Formats the human-readable report: each total, followed by a breakdown by kind or reason.
fn lines(report: &PruneReport, older_than: Duration) -> Vec<String> {
    let width = objects_seen(report).to_string().len();
    let row = |count: u64, text: &str| format!("  {count:>width$}  {text}");
    let deleted = if report.is_dry_run { "would delete" } else { "deleted" };
    let kept = if report.is_dry_run { "would keep" } else { "kept" };

    let mut lines = vec![format!("{deleted} {}", objects(report.total_deleted()))];
    for (&kind, &count) in &report.deleted {
        lines.push(row(count, kind_text(kind)));
    }
    lines.push(format!("{kept} {}", objects(report.total_kept())));
    for (&reason, &count) in &report.kept {
        lines.push(row(count, &reason_text(reason, older_than)));
    }
    if report.unknown > 0 {
        lines.push(format!("got no clear response for {}", objects(report.unknown)));
    }
    lines
}

fn objects(count: u64) -> String {
    format::counted(usize::try_from(count).unwrap_or(usize::MAX), "object", "objects")
}

fn kind_text(kind: PrunedKind) -> &'static str {
    match kind {
        PrunedKind::Lock => "locks",
        PrunedKind::Once => "--once keys",
        PrunedKind::Ticket => "tickets of dead waiters",
        PrunedKind::Scratch => "scratch objects",
        // A kind added in a later version of the library.
        other => other.as_str(),
    }
}

/// Explains why objects were kept and, if the user can do anything about it, how to delete them.
fn reason_text(reason: KeptReason, older_than: Duration) -> String {
    let text = match reason {
        KeptReason::Recent => {
            return format!("used within the last {}", times::exact_duration(older_than));
        }
        KeptReason::Held => "may still be held",
        KeptReason::ResultRetained => "succeeded, and the retention has not expired",
        KeptReason::ResultForever => "succeeded, without a retention (see `leaselock forget`)",
        KeptReason::Cursor => "with the cursor of a scheduled job",
        KeptReason::Payload => "with a payload (see --also payloads)",
        KeptReason::Crashed => "last holder crashed, failed or was stopped (see --also crashes)",
        KeptReason::Resized => "semaphores whose limit `leaselock resize` has changed",
        KeptReason::TokenAhead => "fencing token too close to the store's time (try again later)",
        KeptReason::NoTime => "age unknown, as the store's timestamps are missing or inconsistent",
        KeptReason::Unreadable => "unreadable, or written by a newer version of leaselock",
        KeptReason::UnfitStore => "old, but this store cannot delete safely",
        KeptReason::Snapshots => "old, but with blob snapshots (delete the snapshots first)",
        // A reason added in a later version of the library.
        other => other.as_str(),
    };
    text.to_owned()
}
