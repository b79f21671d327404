//! Builds the report's tables. Figures that they leave out are only in the results file.

use super::prose::wrapped;
use super::summary::{Summary, kind_name, label};
use super::table::{Table, number, ratio};
use crate::competitor::{Competitor, Kind};
use crate::test_store::TestStore;

/// Renders a section for each table that has results. A section consists of a heading, explanatory
/// paragraphs and the table.
pub fn all(summary: &Summary<'_>) -> Vec<String> {
    let sections = [
        ("leaselock compared with lock servers", COMPETITORS, competitors(summary)),
        ("Network latency", LATENCY, latency(summary)),
        ("Lock contention on a distant store", CONTENTION, contention(summary)),
    ];
    let mut texts = Vec::new();
    for (heading, paragraphs, table) in sections {
        let Some(table) = table.markdown() else { continue };
        let paragraphs: Vec<String> = paragraphs.iter().copied().map(wrapped).collect();
        texts.push(format!("### {heading}\n\n{}\n\n{table}", paragraphs.join("\n\n")));
    }
    texts
}

const COMPETITORS: &[&str] = &[
    "*Create/delete* is the simplest possible lock on a bucket: create an object to acquire it, \
     and delete the object to release it. A holder that crashes keeps that lock forever. \
     leaselock has its default settings, and all figures are medians.",
    "The 8 *processes* each hold the lock for 5 ms at a time. *Fairness* is 1 if all get the lock \
     equally often, and 1/8 if one gets it every time.",
    "*Hand-off* is the time from a release, after a hold of about 200 ms, until a waiting \
     process has the lock. It depends on how often the waiter polls, which Redis's client does \
     every 100 ms here, and Redlock's after up to 300 ms.",
    "*Takeover* is the time from killing the holder until the next process has the lock. Leases \
     last 3 s here, or 4 s in ZooKeeper. PostgreSQL sees the holder's connection close, which \
     it would not if the host lost power.",
    "The lock servers had less to do than in production: etcd and ZooKeeper ran as single nodes, \
     without replication, and Redis wrote nothing to disk.",
];

fn competitors(summary: &Summary<'_>) -> Table {
    let mut table = Table::new([
        "lock",
        "acquire and release a free lock, µs",
        "8 processes share a lock: acquisitions per s (fairness)",
        "hand-off, ms (longest)",
        "takeover, ms",
    ]);
    for competitor in Competitor::compared() {
        let figure = |scenario, case, name| summary.figure(scenario, case, &competitor, name);
        let sample = |scenario, case, part| summary.percentile(scenario, case, &competitor, part);
        let cells = [
            (figure("cycle", "warm", "p50_us"), None),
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

const LATENCY: &[&str] = &[
    "Here a proxy in front of ministack delays each request, and the times are medians. A short \
     program such as a cron job has to open the store on every run.",
];

fn latency(summary: &Summary<'_>) -> Table {
    let measured = summary.competitors("latency", "warm").into_iter();
    let measured: Vec<Competitor> = measured.filter(|one| one.kind == Kind::Leaselock).collect();
    let delays = measured.iter().filter_map(|one| match &one.store {
        Some(TestStore::Delayed(delay)) => Some(format!("{delay} ms")),
        _ => None,
    });
    let head = "delay of each request".to_owned();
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
    row("acquire and release a lock that was used before, ms", &millis("warm"));
    row("acquire and release a new lock, ms", &millis("cold"));
    row("open the store, then acquire and release, ms", &millis("first"));
    row("hand-off to a process on another host, ms", &|one| {
        summary.percentile("latency", "hand-off", one, 0.5)
    });
    table
}

const CONTENTION: &[&str] = &[
    "Here 8 processes want one lock all the time, and release it immediately. For *S3*, a proxy \
     delays each request by 60 ms, and accepts 15 writes a second to one object. For *GCS*, it \
     delays by 500 ms, and accepts one write a second.",
    "The *baton* is not a lock, and shows what the store allows: the processes take turns in a \
     fixed order, and each ends its turn with one write.",
];

fn contention(summary: &Summary<'_>) -> Table {
    let mut table = Table::new([
        "store: lock",
        "acquisitions per s",
        "fairness",
        "wait, ms: median (longest)",
        "requests per acquisition",
    ]);
    for case in summary.cases("contention") {
        let Some(cloud) = case.strip_suffix(", held 0 ms") else { continue };
        for competitor in summary.competitors("contention", &case) {
            let figure = |name| summary.figure("contention", &case, &competitor, name);
            let [median, longest] = ["wait_p50_ms", "wait_max_ms"].map(figure).map(number);
            table.row([
                format!("{cloud}: {}", kind_name(competitor.kind)),
                number(figure("rate_per_s")),
                ratio(figure("jain")),
                format!("{median} ({longest})"),
                number(figure("requests")),
            ]);
        }
    }
    table
}
