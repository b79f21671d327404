//! The charts of the report.

use std::path::Path;

use anyhow::Result;

use super::plot::{self, Line};
use super::summary::{Summary, label};
use crate::competitor::{Competitor, Kind};

/// The notes of each chart in which it matters whether processes wake each other.
const HOSTS: [&str; 2] = [
    "The processes of leaselock poll the store, as they do on separate hosts. Only in the rows marked",
    "\"one host\" does a release wake the waiters, through a local pipe. All use the default settings.",
];

/// A chart that was drawn.
pub struct Chart {
    pub name: &'static str,
    pub file: String,
}

/// Which values a dot chart has first.
#[derive(Clone, Copy)]
enum Best {
    Lowest,
    Highest,
}

/// Draws the charts for which there are results.
pub fn draw(summary: &Summary<'_>, directory: &Path) -> Result<Vec<Chart>> {
    std::fs::create_dir_all(directory)?;
    let mut charts = Vec::new();
    let mut dots =
        |name, file: &str, title: &str, notes: &[&str], best, values: Vec<(Competitor, f64)>| {
            if !values.is_empty() {
                let file = format!("{file}.svg");
                plot::dots(&directory.join(&file), title, notes, &ranked(values, best))?;
                charts.push(Chart { name, file });
            }
            anyhow::Ok(())
        };
    let figures = |scenario, case, name| {
        with_values(summary, scenario, case, |one| summary.figure(scenario, case, one, name))
    };
    let medians = |scenario, case| {
        with_values(summary, scenario, case, |one| summary.percentile(scenario, case, one, 0.5))
    };
    dots(
        "Time to acquire and release a free lock",
        "cycle",
        "Median time to acquire and release a free lock, in µs (less is better)",
        &["Raw requests: the same requests as leaselock's, without the library."],
        Best::Lowest,
        figures("cycle", "warm", "p50_us"),
    )?;
    dots(
        "Acquisitions per second when 32 tasks have a lock each",
        "many-locks",
        "Acquisitions per second by 32 tasks, each with its own lock (more is better)",
        &[],
        Best::Highest,
        figures("many_locks", "32 tasks", "rate_per_s"),
    )?;
    dots(
        "Acquisitions per second when 8 tasks share one lock",
        "one-lock",
        "Acquisitions per second by 8 tasks that share one lock (more is better)",
        &["The tasks are in one process, where leaselock hands the lock on without a request."],
        Best::Highest,
        figures("one_lock", "8 tasks", "rate_per_s"),
    )?;
    for (name, file, case) in [
        (
            "Acquisitions per second when 8 processes share one lock and release it at once",
            "processes-held-0-ms",
            "held 0 ms",
        ),
        (
            "Acquisitions per second when 8 processes share one lock and hold it for 5 ms",
            "processes-held-5-ms",
            "held 5 ms",
        ),
    ] {
        let title =
            format!("Acquisitions per second by 8 processes of one lock, {case} (more is better)");
        dots(name, file, &title, &HOSTS, Best::Highest, figures("processes", case, "rate_per_s"))?;
    }
    dots(
        "Time from a release until the next process has the lock",
        "handoff",
        "Median time from a release to the next holder, in ms (less is better)",
        &[
            "The lock was held for only about 200 ms. A waiter of leaselock polls often at first, but after a",
            "long wait it needs up to 5 s. The Redis client of this test polls every 100 ms.",
            HOSTS[0],
            HOSTS[1],
        ],
        Best::Lowest,
        medians("handoff", "about 200 ms"),
    )?;
    dots(
        "Time from killing the holder until the next process has the lock",
        "takeover",
        "Median time from killing the holder to the next holder, in ms (less is better)",
        &[
            "Leases last 3 s, or 4 s in ZooKeeper. PostgreSQL sees that the connection has ended.",
            "A newcomer is a leaselock that does not wait, but calls try_acquire in a loop after the kill.",
        ],
        Best::Lowest,
        medians("takeover", "from the kill"),
    )?;
    charts.extend(draw_growth(summary, directory)?);
    Ok(charts)
}

/// Rates over the number of contenders.
fn draw_growth(summary: &Summary<'_>, directory: &Path) -> Result<Vec<Chart>> {
    let mut charts = Vec::new();
    for (name, file, title, below, unit, locks) in [
        (
            "Acquisitions per second as more and more tasks have a lock each",
            "growth-locks.svg",
            "A lock for each task",
            "tasks, each with its lock",
            "tasks",
            None,
        ),
        (
            "Acquisitions per second as more and more tasks share one lock",
            "growth-tasks.svg",
            "One lock for all tasks",
            "tasks of one process",
            "tasks",
            Some("1 lock"),
        ),
        (
            "Acquisitions per second as more and more processes share one lock",
            "growth-processes.svg",
            "One lock for all processes",
            "processes; those of leaselock poll, as on separate hosts",
            "processes",
            Some("1 lock"),
        ),
    ] {
        let scenario = if unit == "processes" { "growth_processes" } else { "growth" };
        // Cases such as `8 tasks, 8 locks`.
        let sizes: Vec<(f64, String)> = summary
            .cases(scenario)
            .into_iter()
            .filter_map(|case| {
                let size = case.split(' ').next()?;
                let locks = locks.map_or_else(|| format!("{size} locks"), str::to_owned);
                (case == format!("{size} {unit}, {locks}")).then_some((size.parse().ok()?, case))
            })
            .collect();
        let Some((_, first)) = sizes.first() else { continue };
        let line = |competitor: Competitor| {
            let rate = |case| summary.figure(scenario, case, &competitor, "rate_per_s");
            let points = sizes.iter().filter_map(|(size, case)| Some((*size, rate(case)?)));
            Line { label: label(&competitor), points: points.collect() }
        };
        let lines: Vec<Line> = summary.competitors(scenario, first).into_iter().map(line).collect();
        let title = format!("{title}: acquisitions per second (logarithmic axes)");
        plot::lines(&directory.join(file), &title, below, &lines)?;
        charts.push(Chart { name, file: file.to_owned() });
    }
    Ok(charts)
}

/// The competitors that have a value.
fn with_values(
    summary: &Summary<'_>,
    scenario: &str,
    case: &str,
    value: impl Fn(&Competitor) -> Option<f64>,
) -> Vec<(Competitor, f64)> {
    let competitors = summary.competitors(scenario, case).into_iter();
    competitors.filter_map(|one| value(&one).map(|value| (one, value))).collect()
}

/// The best come first. Processes that wake each other come last, outside the ranking, because
/// a lock between hosts cannot have their figures.
fn ranked(mut values: Vec<(Competitor, f64)>, best: Best) -> Vec<(Competitor, f64)> {
    values.sort_by(|(_, one), (_, other)| match best {
        Best::Lowest => one.total_cmp(other),
        Best::Highest => other.total_cmp(one),
    });
    values.sort_by_key(|(competitor, _)| competitor.kind == Kind::OneMachine);
    values
}
