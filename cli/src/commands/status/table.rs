//! The table of `status`, which fits into 80 columns.

use leaselock::each::BatchState;
use leaselock::status::{PeriodOutcome, Verdict};
use unicode_width::UnicodeWidthStr;

use crate::output::format::{self, DEFAULT_COLUMNS};

const HEADER: [&str; 4] = ["JOB", "STATE", "PERIODS", "LAST SUCCESS"];
pub(super) const LEGEND: &str = "+ success, x failed, > running, . not run";

/// A longer name gets a line of its own, so that the other rows keep their room.
const MAX_NAME_WIDTH: usize = 24;
/// How much of a job's output we show. `show` has the rest.
const OUTPUT_LINES: usize = 3;
const INDENT: &str = "    ";

/// The table of the `shown` jobs, of `total` that were judged.
pub(super) fn render(shown: &[&Verdict], total: usize) -> String {
    let rows: Vec<_> = shown.iter().map(|job| cells(job)).collect();
    let mut widths = HEADER.map(str::len);
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            if cell.width() <= MAX_NAME_WIDTH {
                *width = cell.width().max(*width);
            }
        }
    }

    let mut lines = vec![pad(&HEADER.map(str::to_owned), widths) + "WHY"];
    for (job, mut row) in shown.iter().zip(rows) {
        if row[0].width() > MAX_NAME_WIDTH {
            lines.push(std::mem::take(&mut row[0]));
        }
        let start = pad(&row, widths);
        let why = format::printable(job.why.as_deref().unwrap_or_default());
        if start.width() + why.width() <= DEFAULT_COLUMNS {
            lines.push(format!("{start}{why}").trim_end().to_owned());
        } else {
            lines.push(start.trim_end().to_owned());
            lines.extend(indented(&why));
        }
        lines.extend(end_of_output(job));
    }

    let mut last_line = tally(shown.iter().filter(|job| !job.is_ok).count(), total);
    if shown.iter().any(|job| !job.periods.is_empty()) {
        last_line += &format!("  ({LEGEND})");
    }
    lines.push(last_line);
    lines.join("\n")
}

/// The cells of a job below the [`HEADER`].
pub(super) fn cells(job: &Verdict) -> [String; 4] {
    let age = job.age.map_or("-".to_owned(), |age| format!("{} ago", format::duration(age)));
    [format::printable(&job.name), job.health.to_string(), strip(job), age]
}

/// Such as `5 of 7 need attention`.
pub(super) fn tally(needing_attention: usize, total: usize) -> String {
    match needing_attention {
        0 => format!("{}, none needs attention", format::counted(total, "job", "jobs")),
        1 => format!("1 of {total} needs attention"),
        several => format!("{several} of {total} need attention"),
    }
}

/// A sign for each of the latest periods, or for a batch, how many of its items are done.
fn strip(job: &Verdict) -> String {
    match &job.batch {
        // Its workers only count when they end.
        Some(batch) if batch.state == BatchState::Unfinished => format!("?/{}", batch.total),
        Some(batch) => format!("{}/{}", batch.done, batch.total),
        None if job.periods.is_empty() => "-".to_owned(),
        None => job.periods.iter().map(|period| sign(period.outcome)).collect(),
    }
}

fn sign(outcome: PeriodOutcome) -> char {
    match outcome {
        PeriodOutcome::Succeeded => '+',
        PeriodOutcome::Failed => 'x',
        PeriodOutcome::Running => '>',
        _ => '.',
    }
}

fn pad(row: &[String; 4], widths: [usize; 4]) -> String {
    let mut line = String::new();
    for (cell, width) in row.iter().zip(widths) {
        line += cell;
        line += &" ".repeat(width.saturating_sub(cell.width()) + 2);
    }
    line
}

/// `text` on lines of its own, below the row that it belongs to.
fn indented(text: &str) -> Vec<String> {
    let lines = format::wrap(text.split(' '), " ", DEFAULT_COLUMNS - INDENT.len());
    lines.iter().map(|line| format::cut(format!("{INDENT}{}", line.trim_start()), 0)).collect()
}

fn end_of_output(job: &Verdict) -> Vec<String> {
    let lines = last_lines(job.output.as_deref().unwrap_or_default());
    let quote = |line| format::cut(format!("{INDENT}| {}", format::printable(line)), 0);
    lines.into_iter().map(quote).collect()
}

/// The last lines of a job's output that are not blank.
pub(super) fn last_lines(output: &str) -> Vec<&str> {
    let mut lines: Vec<_> = output.lines().filter(|line| !line.trim().is_empty()).collect();
    lines.split_off(lines.len().saturating_sub(OUTPUT_LINES))
}
