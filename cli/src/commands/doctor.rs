//! `leaselock doctor`: checks whether a store can hold locks.
//!
//! The library runs the checks, and returns a *finding* for each check and a status for each
//! feature. We print all of them. The exit code comes from the diagnosis's *obstacle*, a feature
//! that jobs may need but that isn't known to work. With only warnings, it's 0.

use std::io::{self, IsTerminal};
use std::time::Duration;

use leaselock::ErrorKind;
use leaselock::diagnosis::{Diagnosis, Feature, Finding, Status, Support, Verdict};
use serde::Serialize;

use crate::args::{DoctorArgs, GlobalArgs};
use crate::config::open;
use crate::output::exit::CliError;
use crate::output::layout::{self, CONTINUATION, DEFAULT_COLUMNS};
use crate::output::{format, stdout};

/// How long `--meet` waits for the other `doctor`, which may have to be started by hand.
const MEETING_TIMEOUT: Duration = Duration::from_mins(2);

/// Runs the checks and prints the findings. The checks write scratch objects to the store. With
/// `--meet`, they run together with a second `doctor` that was given the same name.
pub(crate) async fn doctor(global: &GlobalArgs, args: &DoctorArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    let diagnosis = match &args.meet {
        Some(name) => store.diagnose_together(name, MEETING_TIMEOUT).await?,
        None if args.force => store.diagnose_after_repair().await?,
        None => store.diagnose().await?,
    };

    let endpoint = open::builder(global, open::only_url(global)?).endpoint()?;
    if args.json {
        stdout::print_json(&Report { diagnosis: &diagnosis, endpoint })?;
    } else {
        let mut heading = vec![store.url().to_owned()];
        if let Some(endpoint) = endpoint {
            heading.extend(wrapped(
                "Endpoint:",
                &format!("{}, from {}", endpoint.url, endpoint.origin),
            ));
        }
        // The report may have colours.
        stdout::print_exact(&report(heading, &diagnosis))?;
    }

    match diagnosis.obstacle().and_then(|obstacle| obstacle.problems.first()) {
        None => Ok(0),
        Some(problem) => Err(problem.clone().into()),
    }
}

/// The output of `--json`.
#[derive(Serialize)]
struct Report<'a, E> {
    #[serde(flatten)]
    diagnosis: &'a Diagnosis,
    endpoint: Option<E>,
}

/// Formats the human-readable report. After the heading's `lines` come the findings, the features
/// and the verdict.
fn report(mut lines: Vec<String>, diagnosis: &Diagnosis) -> String {
    // If the store rejects even a create or an update, the later steps are skipped. Print only
    // their count, since a line for each would bury the failure.
    let (skipped, tried): (Vec<_>, Vec<_>) =
        diagnosis.findings.iter().partition(|finding| finding.verdict == Verdict::NotTried);
    lines.extend(tried.into_iter().map(finding_lines));
    if !skipped.is_empty() {
        lines.push(format!(
            "- {} more steps were not tried because of the problem above",
            skipped.len()
        ));
    }

    lines.push("\nWith these credentials:".to_owned());
    lines.extend(diagnosis.features.iter().map(feature_lines));

    lines.push(String::new());
    lines.extend(wrapped("Verdict:", &verdict(diagnosis)));
    lines.join("\n")
}

/// Returns the overall verdict, written for someone who reads only the last line.
///
/// It mentions any warnings, because a warning can mean that a lock could have two holders. It
/// blames the store only if the store failed a check, since missing credentials or an outage say
/// nothing about whether it's safe.
fn verdict(diagnosis: &Diagnosis) -> String {
    let Some(obstacle) = diagnosis.obstacle() else { return verdict_without_obstacle(diagnosis) };
    let kind = obstacle.problems.first().map(leaselock::Error::kind);
    let text = match (obstacle.status, obstacle.feature, kind) {
        (Status::Unclear, ..) => "UNKNOWN. The store gave too few clear responses, so try again.",
        (_, Feature::PlainLocks, Some(ErrorKind::UnfitStore)) => {
            "NOT SAFE. Do not keep locks in this store (see ✗ above)."
        }
        (_, Feature::PlainLocks, _) => {
            "NOT USABLE as it is set up, because a request failed (marked ✗ above)."
        }
        _ => "ONLY PARTLY USABLE. Some features do not work (marked ✗ above).",
    };
    text.to_owned()
}

fn verdict_without_obstacle(diagnosis: &Diagnosis) -> String {
    let has = |status| diagnosis.features.iter().any(|support| support.status == status);
    let warnings = diagnosis.findings.iter().filter(|it| it.verdict == Verdict::Warning).count();

    let mut text = "this store can hold locks".to_owned();
    if warnings > 0 {
        text += &format!(
            ", with {} (marked ! above)",
            format::counted(warnings, "warning", "warnings")
        );
    }
    text += ".";
    if has(Status::Limited) {
        text += " Your policy decides which names you may use, if any.";
    }
    // Pruning is the only feature that can fail without being an obstacle.
    if has(Status::Fails) {
        text += " Pruning does not work.";
    }
    text
}

/// Formats one check: its mark, name, observation and duration. If it found a problem, an extra
/// line explains the consequence for locks.
fn finding_lines(finding: &Finding) -> String {
    let mark = match finding.verdict {
        Verdict::Passed => Mark::GOOD,
        Verdict::Warning => Mark::WARNING,
        Verdict::Failed => Mark::BAD,
        // An unclear finding, or a verdict added in a later version of the library.
        _ => Mark::UNCLEAR,
    };
    let Finding { check, seen, .. } = finding;
    let took = finding.took.as_secs_f64() * 1000.0;
    // Join the number and its unit with a no-break space, but only while wrapping.
    let lines = wrapped(mark.sign, &format!("{check}: {seen} ({took:.1}\u{a0}ms)"));
    let mut lines: Vec<_> = lines.iter().map(|line| line.replace("\u{a0}ms)", " ms)")).collect();

    if let Some(consequence) = finding.consequence {
        // Only a failed check proves that the consequence is real.
        let follows = if finding.verdict == Verdict::Failed { "would" } else { "may" };
        lines.extend(wrapped(&format!("    what {follows} follow:"), consequence));
    }
    mark.colour_in(&lines)
}

/// Formats one feature: its mark, name and status, followed by each problem and its remedy.
fn feature_lines(support: &Support) -> String {
    let (mark, status) = match support.status {
        Status::Works => (Mark::GOOD, "yes"),
        Status::Limited => (Mark::WARNING, "only for the names that your policy allows"),
        Status::Fails => (Mark::BAD, "NO"),
        _ => (Mark::UNCLEAR, "unknown"),
    };
    let mut lines = wrapped(mark.sign, &format!("{}: {status}", support.feature));
    for problem in &support.problems {
        lines.extend(wrapped("    why:", problem.message()));
        if let Some(remedy) = problem.hint() {
            lines.extend(wrapped("    what to do:", remedy));
        }
    }
    mark.colour_in(&lines)
}

/// Wraps `text` into lines, with `start` at the beginning of the first.
fn wrapped(start: &str, text: &str) -> Vec<String> {
    let line = format!("{start} {}", format::printable(text));
    layout::fold(&line, CONTINUATION.len(), DEFAULT_COLUMNS).lines().map(str::to_owned).collect()
}

/// The symbol at the start of a line, and its ANSI colour code.
struct Mark {
    sign: &'static str,
    colour: u8,
}

impl Mark {
    const GOOD: Self = Self { sign: "✓", colour: 32 };
    const WARNING: Self = Self { sign: "!", colour: 33 };
    const UNCLEAR: Self = Self { sign: "?", colour: 33 };
    const BAD: Self = Self { sign: "✗", colour: 31 };

    /// Joins `lines`, and colours the leading symbol.
    ///
    /// Call this after wrapping, because escape sequences have no width on screen. Colour is
    /// omitted in a file or pipe, where it would be noise, and `wants_colour` honours `NO_COLOR`.
    fn colour_in(&self, lines: &[String]) -> String {
        let (Self { sign, colour }, text) = (self, lines.join("\n"));
        if io::stdout().is_terminal() && format::wants_colour() {
            text.replacen(sign, &format!("\u{1b}[{colour}m{sign}\u{1b}[0m"), 1)
        } else {
            text
        }
    }
}
