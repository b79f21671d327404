//! The tables of the report.

use super::summary::{Summary, kind_name, label, store_name};
use super::table::{Table, number, ratio};
use crate::competitor::{Competitor, Kind};
use crate::test_store::TestStore;

/// The tables for which there are results.
pub fn all(summary: &Summary<'_>) -> Vec<String> {
    let tables = [
        competitors(summary),
        raw_requests(summary),
        latency(summary),
        contention(summary),
        shared(summary),
        in_memory(summary),
        held(summary),
    ];
    tables.iter().filter_map(Table::markdown).collect()
}

fn competitors(summary: &Summary<'_>) -> Table {
    let mut table = Table::new([
        "medians",
        "acquire and release, µs",
        "32 tasks, 32 locks, per s",
        "8 tasks, 1 lock, per s",
        "8 processes, 1 lock, per s (Jain)",
        "hand-off, ms (longest)",
        "takeover, ms",
    ]);
    let stores = TestStore::reported().into_iter().filter(TestStore::is_shared);
    let leaselock = stores.map(|store| Competitor::on(Kind::Leaselock, &store));
    let naive = Competitor::on(Kind::Naive, &TestStore::Emulator("ministack".to_owned()));
    let all = leaselock.chain([naive]).chain(Kind::PEERS.map(Competitor::peer));
    for competitor in all {
        let figure = |scenario, case, name| summary.figure(scenario, case, &competitor, name);
        let sample = |scenario, case, part| summary.percentile(scenario, case, &competitor, part);
        let cells = [
            (figure("cycle", "warm", "p50_us"), None),
            (figure("many_locks", "32 tasks", "rate_per_s"), None),
            (figure("one_lock", "8 tasks", "rate_per_s"), None),
            (
                figure("processes", "held 5 ms", "rate_per_s"),
                figure("processes", "held 5 ms", "jain"),
            ),
            (sample("handoff", "about 200 ms", 0.5), sample("handoff", "about 200 ms", 1.0)),
            (sample("takeover", "from the kill", 0.5), None),
        ];
        if cells.iter().any(|(value, _)| value.is_some()) {
            let cells = cells.map(|(value, detail)| match detail {
                None => number(value),
                Some(_) => format!("{} ({})", number(value), number(detail)),
            });
            table.row(std::iter::once(label(&competitor)).chain(cells));
        }
    }
    table
}

fn raw_requests(summary: &Summary<'_>) -> Table {
    let mut table = Table::new([
        "leaselock on",
        "acquire and release, over its raw requests",
        "the same for a new lock",
    ]);
    for store in TestStore::reported().into_iter().filter(TestStore::is_shared) {
        let leaselock = Competitor::on(Kind::Leaselock, &store);
        let baseline = Competitor::on(Kind::Baseline, &store);
        let over = |case| summary.ratio("cycle", case, (&leaselock, &baseline), "p50_us");
        if let Some(warm) = over("warm") {
            table.row([store_name(&store), ratio(Some(warm)), ratio(over("cold"))]);
        }
    }
    table
}

fn latency(summary: &Summary<'_>) -> Table {
    let measured = summary.competitors("latency", "warm").into_iter();
    let measured: Vec<Competitor> = measured.filter(|one| one.kind == Kind::Leaselock).collect();
    let delays = measured.iter().filter_map(|one| match &one.store {
        Some(TestStore::Delayed(delay)) => Some(format!("{delay} ms")),
        _ => None,
    });
    let head = "leaselock on ministack, each request delayed by".to_owned();
    let mut table = Table::new(std::iter::once(head).chain(delays));
    if measured.is_empty() {
        return table;
    }
    let mut row = |name: &str, value: &dyn Fn(&Competitor) -> Option<f64>| {
        let cells = measured.iter().map(|competitor| number(value(competitor)));
        table.row(std::iter::once(name.to_owned()).chain(cells));
    };
    let millis = |case: &'static str| {
        move |one: &Competitor| Some(summary.figure("latency", case, one, "p50_us")? / 1e3)
    };
    row("acquire and release, ms", &millis("warm"));
    row("the same for a new lock, ms", &millis("cold"));
    row("open the store, acquire and release, ms", &millis("first"));
    let naive =
        |one: &Competitor| millis("first")(&Competitor { kind: Kind::Naive, ..one.clone() });
    row("the same with create and delete, ms", &naive);
    row("hand-off, ms", &|one| summary.percentile("latency", "hand-off", one, 0.5));
    table
}

/// Only the cases without a hold: they show the lock's own time.
fn contention(summary: &Summary<'_>) -> Table {
    let mut table = Table::new([
        "8 processes, 1 lock, high-latency store",
        "per s",
        "of the baton's rate",
        "Jain",
        "wait, ms: median (longest)",
        "requests each",
    ]);
    for scenario in ["contention", "throttled"] {
        for case in summary.cases(scenario) {
            let Some(cloud) = case.strip_suffix(", held 0 ms") else { continue };
            for competitor in summary.competitors(scenario, &case) {
                let figure = |name| summary.figure(scenario, &case, &competitor, name);
                let baton = Competitor { kind: Kind::Baton, ..competitor.clone() };
                let [median, longest] = ["wait_p50_ms", "wait_max_ms"].map(figure).map(number);
                table.row([
                    format!("{cloud}: {}", kind_name(competitor.kind)),
                    number(figure("rate_per_s")),
                    ratio(summary.ratio(scenario, &case, (&competitor, &baton), "rate_per_s")),
                    ratio(figure("jain")),
                    format!("{median} ({longest})"),
                    number(figure("requests")),
                ]);
            }
        }
    }
    table
}

fn shared(summary: &Summary<'_>) -> Table {
    let title = "100 tasks at once, store 50 ms away: requests (seconds)";
    builds(summary, "shared", title, ["requests", "time_s"])
}

fn in_memory(summary: &Summary<'_>) -> Table {
    builds(
        summary,
        "in_memory",
        "1 lock in memory: acquisitions per s (Jain)",
        ["rate_per_s", "jain"],
    )
}

fn held(summary: &Summary<'_>) -> Table {
    let title = "10,000 held locks: bytes each (requests per s)";
    builds(summary, "held", title, ["bytes_each", "requests_per_s"])
}

/// A row for each case, and a column for each build of leaselock.
fn builds(summary: &Summary<'_>, scenario: &str, title: &str, figures: [&str; 2]) -> Table {
    let cases = summary.cases(scenario);
    let builds = cases.first().map(|case| summary.competitors(scenario, case)).unwrap_or_default();
    let names = builds.iter().map(|build| kind_name(build.kind));
    let mut table = Table::new(std::iter::once(title).chain(names));
    for case in &cases {
        let cells = builds.iter().map(|build| {
            let [value, detail] = figures.map(|name| summary.figure(scenario, case, build, name));
            format!("{} ({})", number(value), number(detail))
        });
        table.row(std::iter::once(case.clone()).chain(cells));
    }
    table
}
