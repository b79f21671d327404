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
use crate::output::format;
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

    let text = if args.json { diagnosis.to_json() } else { report(store.url(), &diagnosis) };
    stdout::print(&text)?;

    match worst_finding(diagnosis) {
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

/// The first failure, or else the first unclear finding. `None` means that the store is fit. A
/// failure comes first because it is final, and the user should not be told to try again. Its error
/// becomes our message and exit code. Among unclear findings any would do, but the first is the
/// nearest to the cause.
fn worst_finding(diagnosis: Diagnosis) -> Option<Finding> {
    let mut first_unclear = None;
    for finding in diagnosis.findings {
        match finding.verdict {
            Verdict::Failed => return Some(finding),
            Verdict::Unclear if first_unclear.is_none() => first_unclear = Some(finding),
            // A pass, a warning, a step that was not tried, or a further unclear finding.
            _ => {}
        }
    }
    first_unclear
}

/// The findings for people, between the store's URL and the overall verdict.
fn report(url: &str, diagnosis: &Diagnosis) -> String {
    let mut lines = vec![url.to_owned()];
    // If the store does not even accept a create or an update, the later steps are not tried. We
    // only count those, since a line for each would bury the failure.
    let (skipped, tried): (Vec<_>, Vec<_>) =
        diagnosis.findings.iter().partition(|finding| finding.verdict == Verdict::NotTried);
    lines.extend(tried.into_iter().map(finding_line));
    if !skipped.is_empty() {
        lines.push(format!("- {} more steps were not tried because of that", skipped.len()));
    }

    let verdict = if diagnosis.is_fit() {
        "it can hold locks"
    } else {
        "it cannot hold locks, or that could not be seen"
    };
    lines.push(verdict.to_owned());
    lines.join("\n")
}

/// A check's mark, name, duration and what it saw. If it has found a problem, a second line says
/// what that means for locks.
fn finding_line(finding: &Finding) -> String {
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
    // In a file or a pipe, the escape sequences would be noise. `wants_colour` obeys `NO_COLOR`.
    let mark = if io::stdout().is_terminal() && format::wants_colour() {
        format!("\u{1b}[{colour}m{mark}\u{1b}[0m")
    } else {
        mark.to_string()
    };

    let took = format!("{:.1} ms", finding.took.as_secs_f64() * 1000.0);
    let mut line = format!("{mark} {:<38} {took:>10}  {}", finding.check, finding.seen);
    if let Some(consequence) = finding.consequence {
        // Only a failure has shown that the consequence is real.
        let follows = if finding.verdict == Verdict::Failed { "would" } else { "may" };
        line.push_str(&format!("\n    what {follows} follow: {consequence}"));
    }
    line
}
