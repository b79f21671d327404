//! `leaselock doctor`: checks whether a store can hold locks.
//!
//! The library runs the checks, and returns a *finding* with a verdict for each. We print all of
//! them, and turn the worst into the exit code. Warnings alone leave it at 0.

use std::io::{self, IsTerminal};
use std::time::Duration;

use leaselock::diagnosis::{Diagnosis, Finding, Verdict};

use crate::args::{DoctorArgs, GlobalArgs};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format::{self, DEFAULT_COLUMNS};
use crate::output::stdout;

/// How long `--meet` waits for the other `doctor`, which someone may have to start by hand.
const MEETING_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the checks, which write scratch objects to the store, and prints their findings. With
/// `--meet`, it checks together with a second `doctor` that was given the same name.
pub(crate) async fn doctor(global: &GlobalArgs, args: &DoctorArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    let diagnosis = match &args.meet {
        Some(name) => store.diagnose_together(name, MEETING_TIMEOUT).await?,
        None => store.diagnose().await?,
    };

    if args.json {
        stdout::print_json(&diagnosis)?;
    } else {
        stdout::print(&report(store.url(), &diagnosis))?;
    }

    let worst = worst_finding(&diagnosis);
    match worst.and_then(|index| diagnosis.findings.into_iter().nth(index)) {
        None => Ok(0),
        // An error has its own exit code: missing credentials do not make the store unfit.
        Some(Finding { error: Some(error), .. }) => Err(error.into()),
        // Nothing speaks against the store yet, so a script should try again and not give it up.
        Some(Finding { verdict: Verdict::Unclear, .. }) => {
            let message = "the store gave too few clear answers";
            Err(CliError::new(exit::UNAVAILABLE, message).hint("try again"))
        }
        // The store has answered, and has failed a check.
        Some(Finding { check, seen, consequence, .. }) => {
            let message = format!("this store cannot hold locks ({check}: {seen})");
            let consequence = consequence.unwrap_or("locks that do not work");
            Err(CliError::new(exit::CONFIGURATION, message)
                .hint(format!("do not keep locks there; the result would be {consequence}")))
        }
    }
}

/// The index of the first failure, or else of the first unclear finding. `None` means that the
/// store is fit. A failure comes first because it is final, and the user should not be told to try
/// again. Its error becomes our message and exit code. Among unclear findings any would do, but the
/// first is the nearest to the cause.
fn worst_finding(diagnosis: &Diagnosis) -> Option<usize> {
    let first = |verdict| diagnosis.findings.iter().position(|finding| finding.verdict == verdict);
    first(Verdict::Failed).or(first(Verdict::Unclear))
}

/// The findings for people, between the store's URL and the overall verdict.
fn report(url: &str, diagnosis: &Diagnosis) -> String {
    let mut lines = vec![url.to_owned()];
    // If the store does not even accept a create or an update, the later steps are not tried. We
    // only count those, since a line for each would bury the failure.
    let (skipped, tried): (Vec<_>, Vec<_>) =
        diagnosis.findings.iter().partition(|finding| finding.verdict == Verdict::NotTried);
    lines.extend(tried.into_iter().map(finding_lines));
    if !skipped.is_empty() {
        lines.push(format!("- {} more steps were not tried because of that", skipped.len()));
    }

    lines.push(String::new());
    lines.push(format!("Verdict: {}", verdict(diagnosis)));
    lines.join("\n")
}

/// The conclusion, for someone who reads only the last line. It mentions the warnings, because one
/// of them may be about two holders of a lock. And it blames the store only if that has failed a
/// check, since missing credentials or an outage say nothing about it.
fn verdict(diagnosis: &Diagnosis) -> String {
    let findings = &diagnosis.findings;
    let warnings = findings.iter().filter(|finding| finding.verdict == Verdict::Warning).count();
    match worst_finding(diagnosis).map(|index| &findings[index]) {
        None if warnings == 0 => "this store can hold locks.".to_owned(),
        None => {
            let warnings = format::counted(warnings, "warning", "warnings");
            format!("this store can hold locks, with {warnings} (marked ! above).")
        }
        Some(Finding { verdict: Verdict::Unclear, .. }) => {
            "UNKNOWN. The store gave too few clear answers, so try again.".to_owned()
        }
        Some(Finding { error: Some(_), .. }) => {
            "NOT USABLE as it is set up, because a request failed (marked ✗ above).".to_owned()
        }
        Some(_) => "NOT SAFE. Do not keep locks in this store (see ✗ above).".to_owned(),
    }
}

/// A check's mark and name, what it saw, and its duration. If it has found a problem, a further
/// line says what that means for locks.
fn finding_lines(finding: &Finding) -> String {
    // ANSI colour codes.
    const RED: u8 = 31;
    const GREEN: u8 = 32;
    const YELLOW: u8 = 33;

    let (mark, colour) = match finding.verdict {
        Verdict::Passed => ('✓', GREEN),
        Verdict::Warning => ('!', YELLOW),
        Verdict::Failed => ('✗', RED),
        // An unclear finding, or a verdict of a later version of the library.
        _ => ('?', YELLOW),
    };
    let Finding { check, seen, .. } = finding;
    let took = finding.took.as_secs_f64() * 1000.0;
    let seen = format!("{mark} {check}: {seen}");
    let took = format!("({took:.1} ms)");
    let mut lines = format::wrap(seen.split(' ').chain([&*took]), " ", DEFAULT_COLUMNS);

    if let Some(consequence) = finding.consequence {
        // Only a failure has shown that the consequence is real.
        let follows = if finding.verdict == Verdict::Failed { "would" } else { "may" };
        let start = format!("    what {follows} follow:");
        let words = [&*start].into_iter().chain(consequence.split(' '));
        lines.extend(format::wrap(words, " ", DEFAULT_COLUMNS));
    }

    // The colour comes last, because its escape sequences take no room on the screen. In a file or
    // a pipe they would be noise. `wants_colour` obeys `NO_COLOR`.
    let text = lines.join("\n");
    if io::stdout().is_terminal() && format::wants_colour() {
        text.replacen(mark, &format!("\u{1b}[{colour}m{mark}\u{1b}[0m"), 1)
    } else {
        text
    }
}
