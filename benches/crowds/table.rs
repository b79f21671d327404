//! Prints the results as a Markdown table. Column widths are fixed, so that each row can be printed
//! as soon as it's measured.

use crate::scenes::Scene;
use crate::simulation::{Outcome, Trial};

/// Each column's title and width.
const COLUMNS: [(&str, usize); 10] = [
    ("scene", 10),
    ("store", 6),
    ("size", 4),
    ("spread", 6),
    ("time", 15),
    ("writes", 13),
    ("reads", 14),
    ("deletions", 9),
    ("at once", 11),
    ("failures", 11),
];

const LEGEND: &str = "\
Times are seconds from the last start, and the starts are spread over `spread` seconds. Requests
are the mean of a process, and `writes` includes listings.";

/// The worst results across all seeds, for one case and one spread of start times.
pub(crate) struct Row {
    pub(crate) scene: &'static Scene,
    pub(crate) trial: Trial,
    pub(crate) current: Outcome,
    pub(crate) baseline: Option<Outcome>,
}

pub(crate) fn print_head(seeds: u64, has_baseline: bool) {
    println!("Each figure is the worst of {seeds} seed(s).");
    if has_baseline {
        println!("A cell with two figures shows this build / the baseline.");
    }
    println!("{LEGEND}\n");
    print_cells(&COLUMNS, COLUMNS.map(|(title, _)| title.to_owned()));
    print_cells(&COLUMNS, COLUMNS.map(|(_, width)| "-".repeat(width)));
}

pub(crate) fn print_row(row: &Row) {
    let both = |show: fn(&Outcome) -> String| match &row.baseline {
        Some(baseline) => format!("{} / {}", show(&row.current), show(baseline)),
        None => show(&row.current),
    };
    print_cells(
        &COLUMNS,
        [
            row.scene.name.to_owned(),
            row.trial.store.name().to_owned(),
            row.trial.size.to_string(),
            row.trial.spread.to_string(),
            both(time),
            both(|outcome| format!("{:.1}", outcome.writes)),
            both(|outcome| format!("{:.1}", outcome.reads)),
            both(|outcome| format!("{:.1}", outcome.deletions)),
            both(|outcome| outcome.most_holders.to_string()),
            both(describe_failures),
        ],
    );
}

pub(crate) fn print_descriptions(scenes: &[&Scene]) {
    for scene in scenes {
        println!("- {}: {}", scene.name, scene.description);
    }
}

/// Prints one table row, padding each cell to the width given in `columns`.
pub(crate) fn print_cells<const N: usize>(columns: &[(&str, usize); N], cells: [String; N]) {
    let pad = |(cell, &(_, width)): (&String, &(&str, usize))| format!("{cell:width$}");
    let cells: Vec<_> = cells.iter().zip(columns).map(pad).collect();
    println!("| {} |", cells.join(" | "));
}

fn time(outcome: &Outcome) -> String {
    if outcome.is_given_up {
        format!("> {:.0}", outcome.time)
    } else {
        format!("{:.1}", outcome.time)
    }
}

fn describe_failures(outcome: &Outcome) -> String {
    let failures = failures(outcome);
    if failures.is_empty() { "none".to_owned() } else { failures.join(", ") }
}

fn failures(outcome: &Outcome) -> Vec<String> {
    let mut failures = Vec::new();
    if let Some(violation) = &outcome.violation {
        failures.push(format!("UNSAFE: {violation}"));
    }
    if outcome.is_given_up {
        failures.push(format!("not done after {:.0} s", outcome.time));
    }
    for (reason, count) in &outcome.failed_calls {
        failures.push(format!("{count} failed ({reason})"));
    }
    if outcome.unconfirmed_releases > 0 {
        failures.push(format!("{} unconfirmed", outcome.unconfirmed_releases));
    }
    failures
}
