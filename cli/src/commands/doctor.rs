//! `leaselock doctor`: checks whether a store can hold locks.

use std::io::{self, IsTerminal};
use std::time::Duration;

use leaselock::diagnosis::{Diagnosis, Finding, Verdict};

use crate::args::{DoctorArgs, GlobalArgs};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::stdout;

/// Time to start the other `doctor --meet` by hand.
const MEETING: Duration = Duration::from_secs(120);

pub(crate) async fn doctor(global: &GlobalArgs, args: &DoctorArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    let diagnosis = match &args.meet {
        Some(name) => store.diagnose_together(name, MEETING).await?,
        None => store.diagnose().await?,
    };
    let text = match args.json {
        true => diagnosis.to_json(),
        false => {
            let colours = io::stdout().is_terminal() && format::wants_colour();
            report(store.url(), &diagnosis, colours)
        }
    };
    stdout::print(&text)?;
    match worst(diagnosis) {
        None => Ok(0),
        Some(Finding { error: Some(error), .. }) => Err(error.into()),
        Some(Finding { verdict: Verdict::Unclear, .. }) => {
            let message = "the store gave too few clear answers";
            Err(CliError::new(exit::UNAVAILABLE, message).hint("try again"))
        }
        Some(Finding { check, seen, consequence, .. }) => {
            let message = format!("this store cannot hold locks ({check}: {seen})");
            let consequence = consequence.unwrap_or("locks that do not work");
            Err(CliError::new(exit::CONFIGURATION, message)
                .hint(format!("do not keep locks there; the result would be {consequence}")))
        }
    }
}

/// A failure says more than an unclear answer.
fn worst(diagnosis: Diagnosis) -> Option<Finding> {
    let mut findings = diagnosis.findings;
    let mut first = |wanted| {
        let at = findings.iter().position(|finding| finding.verdict == wanted)?;
        Some(findings.swap_remove(at))
    };
    first(Verdict::Failed).or_else(|| first(Verdict::Unclear))
}

fn report(url: &str, diagnosis: &Diagnosis, colours: bool) -> String {
    let mut lines = vec![url.to_owned()];
    let (skipped, tried): (Vec<_>, Vec<_>) =
        diagnosis.findings.iter().partition(|finding| finding.verdict == Verdict::NotTried);
    lines.extend(tried.into_iter().map(|finding| line(finding, colours)));
    if !skipped.is_empty() {
        lines.push(format!("- {} more steps were not tried because of that", skipped.len()));
    }
    let verdict = match diagnosis.is_fit() {
        true => "it can hold locks",
        false => "it cannot hold locks, or that could not be seen",
    };
    lines.push(verdict.to_owned());
    lines.join("\n")
}

fn line(finding: &Finding, colours: bool) -> String {
    let (mark, colour) = match finding.verdict {
        Verdict::Passed => ('✓', 32),
        Verdict::Warning => ('!', 33),
        Verdict::Failed => ('✗', 31),
        // Later versions of the library may have more verdicts.
        _ => ('?', 33),
    };
    let mark = if colours { format!("\u{1b}[{colour}m{mark}\u{1b}[0m") } else { mark.to_string() };
    let took = format!("{:.1} ms", finding.took.as_secs_f64() * 1000.0);
    let mut line = format!("{mark} {:<38} {took:>10}  {}", finding.check, finding.seen);
    if let Some(consequence) = finding.consequence {
        let follows = if finding.verdict == Verdict::Failed { "would" } else { "may" };
        line.push_str(&format!("\n    what {follows} follow: {consequence}"));
    }
    line
}
