//! The tables of the report.

use super::prose::wrapped;
use super::summary::{Summary, kind_name, label, store_name};
use super::table::{Table, number, ratio};
use crate::competitor::{Competitor, Kind};
use crate::test_store::TestStore;

/// A section for each table that has results: a heading, the paragraphs that explain the table, and
/// the table.
pub fn all(summary: &Summary<'_>) -> Vec<String> {
    let sections = [
        ("leaselock beside lock servers", COMPETITORS, competitors(summary)),
        ("What leaselock adds to its requests", RAW_REQUESTS, raw_requests(summary)),
        ("A store that is further away (`latency`)", LATENCY, latency(summary)),
        (
            "A busy lock on a distant store (`contention`, `throttled`)",
            CONTENTION,
            contention(summary),
        ),
        ("Many holders of one lock (`shared`)", SHARED, shared(summary)),
        ("The library's own speed (`in_memory`)", IN_MEMORY, in_memory(summary)),
        ("Holding many locks (`held`)", HELD, held(summary)),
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
    "The first rows of this table show leaselock on a directory and on local servers that stand \
     in for the clouds. *Create/delete* is the simplest possible lock on a bucket: create an \
     object to acquire it, and delete the object to release it. It has no figure for a takeover, \
     because a holder that crashes keeps that lock forever. The other rows are locks that need a \
     server. leaselock has its default settings, and all figures are medians.",
    "The columns about *tasks* measure async tasks inside one process. When such tasks share a \
     lock, leaselock passes it from one task to the next without any request to the store. In \
     the column about *processes*, 8 separate processes each hold the lock for 5 ms at a time. \
     The *fairness* in brackets (Jain's index) is 1 if all 8 get the lock equally often, and \
     falls to 1/8 if one gets it every time.",
    "*Hand-off* is the time from a release until a waiting process has the lock. In this \
     measurement, the holder keeps the lock for about 200 ms before it releases it. The table \
     gives the median, and the longest time in brackets. For leaselock, Redis and Redlock (a \
     lock over several Redis servers), this time depends on how often the waiter asks for the \
     lock. leaselock asks often at first, and less often as its wait grows. Here the Redis client \
     asks every 100 ms, and the Redlock client pauses for up to 300 ms between attempts.",
    "*Takeover* is the time from killing the holder with SIGKILL until the next process has the \
     lock. Leases last 3 s here, or 4 s in ZooKeeper. PostgreSQL is so quick because it sees \
     the holder's connection close, which it would not see if the holder's host lost power.",
];

fn competitors(summary: &Summary<'_>) -> Table {
    let mut table = Table::new([
        "lock",
        "acquire and release a free lock, µs",
        "32 tasks with a lock each: acquisitions per s",
        "8 tasks share a lock: acquisitions per s",
        "8 processes share a lock: acquisitions per s (fairness)",
        "hand-off, ms (longest)",
        "takeover, ms",
    ]);
    for competitor in Competitor::compared() {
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

const RAW_REQUESTS: &[&str] =
    &["This table shows how much time leaselock adds to the requests that any lock on a store \
     needs. Acquiring and releasing take one write each, plus one read if the process has not \
     used the lock before. Each figure is leaselock's time to acquire and release, divided by the \
     time that those requests take without leaselock. A ratio of 1 means that leaselock adds \
     nothing."];

fn raw_requests(summary: &Summary<'_>) -> Table {
    let mut table = Table::new([
        "leaselock on",
        "ratio for a lock that the process has used before",
        "ratio for a new lock",
    ]);
    for store in TestStore::shared() {
        let leaselock = Competitor::on(Kind::Leaselock, &store);
        let baseline = Competitor::on(Kind::Baseline, &store);
        let over = |case| summary.ratio("cycle", case, (&leaselock, &baseline), "p50_us");
        if let Some(warm) = over("warm") {
            table.row([store_name(&store), ratio(Some(warm)), ratio(over("cold"))]);
        }
    }
    table
}

const LATENCY: &[&str] =
    &["A real bucket is further away than an emulator on the same host. To imitate that, a proxy \
     in front of ministack, the emulator of S3, delays each request. The table shows median \
     times for each delay. Two rows include the time to open the store, which a short program \
     such as a cron job has to do on every run. The row that creates and deletes an object \
     shows the simplest possible lock, for comparison. All other rows show leaselock."];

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
    let naive =
        |one: &Competitor| millis("first")(&Competitor { kind: Kind::Naive, ..one.clone() });
    row("open the store, then create and delete an object, ms", &naive);
    row("hand-off to a process on another host, ms", &|one| {
        summary.percentile("latency", "hand-off", one, 0.5)
    });
    table
}

const CONTENTION: &[&str] = &[
    "Here 8 processes want one lock all the time, and release it as soon as they have it. The \
     rows marked *fair* use a fair lock, which serves waiters in their order of arrival.",
    "The store is ministack, an emulator of S3, behind a proxy that imitates a cloud in one of \
     four ways. In the rows marked *50 ms*, the proxy delays each request by 50 ms, and does \
     not limit writes. For *S3*, it delays each request by 60 ms, and accepts 15 writes a \
     second to one object. *Strict S3* is the same, except that writes which the store refuses \
     also count towards that limit. For *GCS* (Google Cloud Storage), it delays each request by \
     500 ms, and accepts one write a second.",
    "The rows marked *baton* use no lock, and are there for comparison. The processes take turns \
     in a fixed order, like runners in a relay, and each ends its turn with one write that names \
     the next process. These rows show how many turns a second the store allows if a turn costs \
     only one write. A relative rate of 1 means that a lock is as fast as the baton. Fairness is \
     1 if all processes get equally many turns.",
];

fn contention(summary: &Summary<'_>) -> Table {
    let mut table = Table::new([
        "store: lock",
        "acquisitions per s",
        "rate relative to the baton",
        "fairness",
        "wait, ms: median (longest)",
        "requests per acquisition",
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

const SHARED: &[&str] =
    &["Here 100 tasks of one process all acquire the same lock at the same moment, and later all \
     release it together. They are either the *readers* of a read-write lock, or each takes one \
     of the *permits* of a semaphore. Each request to the store takes 50 ms. A cell gives the \
     number of requests for all 100 tasks, and in brackets the seconds that they took. There can \
     be far fewer requests than tasks, because one write carries the changes of many tasks."];

fn shared(summary: &Summary<'_>) -> Table {
    let title = "requests of all 100 tasks (seconds taken)";
    cases(summary, "shared", title, ["requests", "time_s"])
}

const IN_MEMORY: &[&str] =
    &["Here the tasks of one process take turns with one lock in a store that is kept in memory. \
     There is no network and no disk, so the table shows the speed of the library itself. \
     Fairness is 1 if all tasks get equally many turns."];

fn in_memory(summary: &Summary<'_>) -> Table {
    cases(summary, "in_memory", "acquisitions per s (fairness)", ["rate_per_s", "jain"])
}

const HELD: &[&str] =
    &["Here one process holds 10,000 locks. A cell gives the bytes of memory that each lock \
     takes, and in brackets the requests per second that are needed to keep all the locks."];

fn held(summary: &Summary<'_>) -> Table {
    let title = "bytes per lock (requests per s for all locks)";
    cases(summary, "held", title, ["bytes_each", "requests_per_s"])
}

/// A row for each case of a scenario that measures only leaselock.
fn cases(summary: &Summary<'_>, scenario: &str, title: &str, figures: [&str; 2]) -> Table {
    let mut table = Table::new([title, "leaselock"]);
    for case in summary.cases(scenario) {
        for competitor in summary.competitors(scenario, &case) {
            let figure = |name| number(summary.figure(scenario, &case, &competitor, name));
            let [value, detail] = figures.map(figure);
            table.row([case.clone(), format!("{value} ({detail})")]);
        }
    }
    table
}
