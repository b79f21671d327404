//! The table that `status` prints.

use leaselock::status::{Health, JobStatus, LockStatus, Overview, PeriodOutcome};
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::output::layout::{self, Table};
use crate::output::{format, times};

const HEADING: [&str; 5] = ["JOB", "STATE", "PERIODS", "LAST SUCCESS", "WHY"];
const LOCK_HEADING: [&str; 3] = ["LOCK", "STATE", "WHY"];
const LEGEND: &str = "+ success, x failed, > running, . not run";

/// How many lines of a job's output we show. `show` prints the rest.
const OUTPUT_LINES: usize = 3;
const QUOTE: &str = "    | ";

/// Renders a table of jobs and one of locks, or returns `None` if there is nothing to show.
///
/// `quiet` hides whatever is healthy, so that cron only sends mail if something is wrong.
pub(super) fn render(overview: &Overview, quiet: bool) -> Option<String> {
    let jobs: Vec<_> = overview.jobs.iter().filter(|job| !job.is_ok || !quiet).collect();
    let locks: Vec<_> = overview.locks.iter().filter(|lock| !lock.is_ok || !quiet).collect();

    let mut tables = Vec::new();
    if !jobs.is_empty() {
        tables.push(job_table(&jobs));
    }
    if !locks.is_empty() {
        let mut rows = vec![LOCK_HEADING.map(str::to_owned)];
        rows.extend(locks.into_iter().map(lock_cells));
        tables.push(layout::table(&rows));
    }
    if tables.is_empty() {
        return None;
    }

    let mut last_line = tally(overview);
    if jobs.iter().any(|job| !job.periods.is_empty()) {
        last_line += &format!("  ({LEGEND})");
    }
    Some(format!("{}\n{last_line}", tables.join("\n\n")))
}

fn job_table(shown: &[&JobStatus]) -> String {
    let mut rows = vec![HEADING.map(str::to_owned)];
    rows.extend(shown.iter().map(|job| cells(job)));

    // Job output is printed between the rows, so we format them one at a time. Pass them all in
    // first to fix the column widths.
    let mut table = Table::new(layout::stdout_width());
    table.lines(&rows);

    let mut lines = table.lines(&rows[..1]);
    for (job, row) in shown.iter().zip(rows[1..].chunks(1)) {
        lines.extend(table.lines(row));
        lines.extend(end_of_output(job));
    }
    lines.join("\n")
}

/// Returns a job's cells, in the order of [`HEADING`].
pub(super) fn cells(job: &JobStatus) -> [String; 5] {
    let age = job.age.map_or("-".to_owned(), |age| format!("{} ago", times::duration(age)));
    let is_waiting = job.health == Health::Running && !job.waiting_for.is_empty();
    let state = if is_waiting { "waiting".to_owned() } else { job.health.to_string() };
    [job.name.clone(), state, period_symbols(job), age, job.why.clone().unwrap_or_default()]
}

/// Returns a lock's cells, in the order of [`LOCK_HEADING`].
pub(super) fn lock_cells(lock: &LockStatus) -> [String; 3] {
    [lock.name.clone(), lock.health.to_string(), lock.why.clone().unwrap_or_default()]
}

/// Formats a summary such as `5 of 7 need attention`.
pub(super) fn tally(overview: &Overview) -> String {
    let Overview { jobs, locks, .. } = overview;
    let needing_attention = jobs.iter().filter(|job| !job.is_ok).count()
        + locks.iter().filter(|lock| !lock.is_ok).count();
    let total = jobs.len() + locks.len();

    let mut checked = Vec::new();
    if !jobs.is_empty() {
        checked.push(format::counted(jobs.len(), "job", "jobs"));
    }
    if !locks.is_empty() {
        checked.push(format::counted(locks.len(), "lock", "locks"));
    }
    match needing_attention {
        0 if !overview.is_ok => "no scheduled job was found".to_owned(),
        0 => format!("{}, none needs attention", checked.join(" and ")),
        1 => format!("1 of {total} needs attention"),
        several => format!("{several} of {total} need attention"),
    }
}

/// Returns one symbol for each recent period.
fn period_symbols(job: &JobStatus) -> String {
    if job.periods.is_empty() {
        return "-".to_owned();
    }
    job.periods.iter().map(|period| symbol(period.outcome)).collect()
}

pub(super) fn symbol(outcome: PeriodOutcome) -> char {
    match outcome {
        PeriodOutcome::Succeeded => '+',
        PeriodOutcome::Failed => 'x',
        PeriodOutcome::Running => '>',
        _ => '.',
    }
}

/// Formats the last lines of a job's output as a quoted block.
///
/// Long lines are wrapped rather than truncated, because the cause of a failure is often at the
/// end. Unlike a name, this text can be split anywhere.
fn end_of_output(job: &JobStatus) -> Vec<String> {
    let width = layout::stdout_width();
    let mut lines = Vec::new();
    for text in last_lines(job.output.as_deref().unwrap_or_default()) {
        let mut line = QUOTE.to_owned();
        for character in text.chars() {
            if line.width() + character.width().unwrap_or(0) > width {
                lines.push(line);
                line = QUOTE.to_owned();
            }
            line.push(character);
        }
        lines.push(line);
    }
    lines
}

/// Returns the last non-blank lines of a job's output, ready to print.
pub(super) fn last_lines(output: &str) -> Vec<String> {
    let lines: Vec<_> = output.lines().filter(|line| !line.trim().is_empty()).collect();
    let last = &lines[lines.len().saturating_sub(OUTPUT_LINES)..];
    last.iter().map(|line| format::printable(line)).collect()
}
