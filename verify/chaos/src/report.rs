//! Formats the results as tables, and checks that the test exercised enough to prove anything.

use std::fmt::Write;
use std::sync::mpsc;
use std::time::Duration;

use leaselock_history::NotLinearizable;
use leaselock_test_support::emulators::Backend;

use crate::emulators::{is_emulated, keeps_records};
use crate::lock_kind::LockKind;
use crate::pruner;
use crate::section::{CalmWait, SectionResults};
use crate::store_run::{ProcessFault, StoreRun};
use crate::tally::{Counts, NamedCounts};

/// How far a wait may exceed the promised bound, to allow for a busy host.
const SLACK: Duration = Duration::from_secs(10);
/// Timeout for checking a history. A linearizable history takes only moments.
const CHECK_TIMEOUT: Duration = Duration::from_mins(2);

/// The results for one store.
#[derive(Debug)]
pub(crate) struct Outcome {
    backend: Backend,
    counts: Counts,
    events: usize,
    sections: Vec<(LockKind, SectionResults)>,
    pub(crate) violations: Vec<String>,
    /// Required events that never occurred. Without them, the test proves nothing.
    pub(crate) missing: Vec<String>,
}

impl Outcome {
    /// Collects the results and checks the histories.
    pub(crate) fn of(store: &StoreRun) -> Self {
        let counts = store.tally.counts().clone();
        let mut violations = counts.violations.clone();
        let (mut events, mut sections) = (0, Vec::new());
        for section in store.sections() {
            events += section.events();
            sections.push((section.kind(), section.results.clone()));
            violations.extend(section.results.violations.iter().cloned());
            // Skip histories with an overlap: they aren't linearizable, and the search wouldn't
            // finish.
            if section.results.overlaps == 0
                && let Err(fault) = check(section.check())
            {
                violations.push(format!("the history of {}: {fault}", section.name()));
            }
        }
        let (backend, missing) = (store.backend, Vec::new());
        let mut this = Self { backend, counts, events, sections, violations, missing };
        // The bound assumes that the store responds immediately, but a real bucket may throttle.
        if let Some(CalmWait { waited, bound }) = this.calm_wait()
            && backend != Backend::Bucket
            && waited > bound + SLACK
        {
            let text = format!("the next holder acquired {waited:?} after a crash, not {bound:?}");
            this.violations.push(text);
        }
        if keeps_records(backend) && this.counts.records_deleted > 0 {
            this.violations.push("a holder found its record deleted".to_owned());
        }
        this.missing = this.missing_events();
        this
    }

    fn sum(&self, count: fn(&SectionResults) -> u64) -> u64 {
        self.sections.iter().map(|(_, results)| count(results)).sum()
    }

    fn calm_wait(&self) -> Option<CalmWait> {
        let waits = self.sections.iter().filter_map(|(_, results)| results.calm_wait);
        waits.max_by_key(CalmWait::beyond)
    }

    fn longest_wait(&self) -> Duration {
        self.sections.iter().map(|(_, results)| results.longest_wait).max().unwrap_or_default()
    }

    fn missing_events(&self) -> Vec<String> {
        let counts = &self.counts;
        let mut wanted = vec![
            ("acquisition", self.sum(|results| results.acquisitions)),
            ("piece of work", self.sum(|results| results.work)),
            ("takeover", counts.takeovers),
        ];
        // The test on a real bucket is too short and slow for the other events to occur reliably.
        if self.backend == Backend::Bucket {
            return absent(&wanted).collect();
        }
        wanted.extend([
            ("completed run", counts.completed),
            ("loss", counts.losses),
            ("command with a wrong clock", counts.wrong_clocks),
            ("crash followed by an entry", u64::from(!self.longest_wait().is_zero())),
        ]);
        for fault in ProcessFault::ALL {
            let count = counts.process_faults.get(fault.name()).copied().unwrap_or_default();
            wanted.push((fault.name(), count));
        }
        if self.backend.is_http() {
            wanted.push(("restart of the emulator", counts.restarts));
            wanted.push(("ambiguous write resolved", counts.resolved));
            for (what, includes) in NETWORK {
                let faults = counts.network_faults.iter().filter(|(fault, _)| includes(fault));
                wanted.push((what, faults.map(|(_, count)| count).sum()));
            }
        }
        absent(&wanted).collect()
    }

    fn entries(&self) -> String {
        let each = self.sections.iter().map(|(kind, results)| {
            let more = match kind {
                LockKind::RwLock | LockKind::Semaphore => format!(" ({} shared)", results.together),
                LockKind::Election => format!(" ({} again)", results.again),
                LockKind::TwoLocks => format!(" ({} with both)", results.both),
                _ => String::new(),
            };
            format!("{} {}{more}", kind.name(), results.acquisitions)
        });
        each.collect::<Vec<_>>().join(", ")
    }

    fn row(&self) -> [String; 12] {
        let counts = &self.counts;
        let sum = |count| self.sum(count);
        let seconds = |time: Duration| format!("{:.1}", time.as_secs_f64());
        let calm_wait = self.calm_wait().map_or("-".to_owned(), |calm| {
            format!("{} of {}", seconds(calm.waited), seconds(calm.bound))
        });
        [
            self.backend.name().to_owned(),
            sum(|results| results.acquisitions).to_string(),
            counts.takeovers.to_string(),
            counts.losses.to_string(),
            format!("{}/{}", counts.resolved, counts.ambiguous),
            sum(|results| results.stale).to_string(),
            format!("{}+{}", sum(|results| results.outlived), sum(|results| results.after_loss)),
            sum(|results| results.overlaps).to_string(),
            format!("{}+{}", sum(|results| results.recorded), sum(|results| results.already_done)),
            calm_wait,
            seconds(self.longest_wait()),
            self.events.to_string(),
        ]
    }
}

fn absent(wanted: &[(&str, u64)]) -> impl Iterator<Item = String> {
    wanted.iter().filter(|(_, count)| *count == 0).map(|(what, _)| format!("no {what}"))
}

/// Returns the required events that occurred on no store. These are counted across all stores,
/// because a single store may not see them all in one minute.
pub(crate) fn missing(outcomes: &[Outcome], time: Duration) -> Vec<String> {
    if outcomes.iter().all(|outcome| outcome.backend == Backend::Bucket) {
        return Vec::new();
    }
    let sum = |count: fn(&SectionResults) -> u64| outcomes.iter().map(|one| one.sum(count)).sum();
    let of = |kind: LockKind, count: fn(&SectionResults) -> u64| {
        let sections = outcomes.iter().flat_map(|outcome| &outcome.sections);
        sections.filter(|(of, _)| *of == kind).map(|(_, results)| count(results)).sum()
    };
    let mut wanted = vec![
        ("stale work", sum(|results| results.stale)),
        ("recorded result", sum(|results| results.recorded)),
        ("run that found a result", sum(|results| results.already_done)),
        ("two readers at once", of(LockKind::RwLock, |results| results.together)),
        ("two holders of permits at once", of(LockKind::Semaphore, |results| results.together)),
        ("leader that was elected again", of(LockKind::Election, |results| results.again)),
        ("run with two locks", of(LockKind::TwoLocks, |results| results.both)),
        (
            "run with one of the two locks",
            of(LockKind::TwoLocks, |results| results.acquisitions - results.both),
        ),
    ];
    // MinIO ignores the precondition on a delete, so its records are never pruned.
    let can_be_pruned = outcomes.iter().any(|outcome| outcome.backend != Backend::Minio);
    if can_be_pruned && time >= pruner::ENOUGH_TIME {
        wanted.push(("pruned record", outcomes.iter().map(|outcome| outcome.counts.pruned).sum()));
    }
    let unused = |kind: &LockKind| of(*kind, |results| results.acquisitions) == 0_u64;
    let unused = LockKind::ALL.into_iter().filter(unused);
    absent(&wanted).chain(unused.map(|kind| format!("no acquisition of {}", kind.name()))).collect()
}

/// Runs a linearizability check, giving up after [`CHECK_TIMEOUT`].
fn check(
    history: impl FnOnce() -> Result<(), NotLinearizable> + Send + 'static,
) -> Result<(), String> {
    let (answer, answered) = mpsc::channel();
    // On timeout, the thread is abandoned and keeps searching until this process exits.
    std::thread::spawn(move || answer.send(history().map_err(|fault| fault.to_string())));
    answered.recv_timeout(CHECK_TIMEOUT).unwrap_or_else(|error| Err(error.to_string()))
}

/// A group's name, and a predicate that matches the names of its faults.
type FaultGroup = (&'static str, fn(&str) -> bool);

/// The groups of network faults. Each must occur for the test to prove anything.
const NETWORK: [FaultGroup; 5] = [
    ("refusal by a store", |fault| fault == "Status"),
    ("response lost after a commit", |fault| {
        fault.starts_with("CommitThen") && fault != "CommitThenDelay"
    }),
    ("delay", |fault| fault.contains("Delay")),
    ("cut connection", |fault| matches!(fault, "Cut" | "CloseBefore" | "ResetBefore")),
    ("outage", |fault| fault == "Outage"),
];

const HEAD: [&str; 12] = [
    "store",
    "acquired",
    "takeovers",
    "losses",
    "resolved",
    "stale",
    "outlived",
    "overlaps",
    "once",
    "wait, calm",
    "wait, any",
    "events",
];

const LEGEND: &str = "\
acquired   entries that the checker accepted by their tokens
takeovers  expired leases that a waiter took over, from the logs of the commands
losses     lost leases, from the logs of their holders
resolved   writes without a clear response whose outcome the command found out / all such writes
stale      entries and pieces of work that the checker refused by their tokens, or because other
           workers had taken the capacity
outlived   allowed: workers that were alive when a successor entered, because both guards were
           frozen or killed + because the store had lost the record
overlaps   workers that were alive and guarded when a successor entered without capacity: must be 0
once       work that runs once: recorded results + runs that found a result and did not work
wait       longest time in seconds from the kill of a holder to the next entry: without network
           faults, with the promised bound (1.02 x TTL + 50 ms, twice where a waiter watches two
           records, + one poll of 5 s, and all of that again for each waiter that is killed
           meanwhile); and with any fault
events     length of the histories that were checked for linearizability";

/// Returns the results table, its legend, and a summary line for each store.
pub(crate) fn print(outcomes: &[Outcome]) -> String {
    let mut rows = vec![HEAD.map(str::to_owned)];
    rows.extend(outcomes.iter().map(Outcome::row));
    let mut text = table(&rows);
    let _ = writeln!(text, "\n{LEGEND}\n");
    for outcome in outcomes {
        let counts = &outcome.counts;
        let list = |counts: &NamedCounts| {
            let each = counts.iter().map(|(what, count)| format!("{what} {count}"));
            each.collect::<Vec<_>>().join(", ")
        };
        let records = match (is_emulated(&outcome.backend), keeps_records(outcome.backend)) {
            (false, _) => "",
            (true, true) => " (records kept)",
            (true, false) => " (records lost)",
        };
        let _ = writeln!(
            text,
            "{}: {}; {} commands, {} completed, {} with wrong clocks; {} pieces of work; {}; \
             {} restarts{records}; {} crashes; {} pruners, {} refused the store, {} records \
             pruned{}{}",
            outcome.backend,
            outcome.entries(),
            counts.runs,
            counts.completed,
            counts.wrong_clocks,
            outcome.sum(|results| results.work),
            list(&counts.process_faults),
            counts.restarts,
            outcome.sum(|results| results.crashes),
            counts.pruners,
            counts.pruners_refused,
            counts.pruned,
            if counts.network_faults.is_empty() { "" } else { "; network: " },
            list(&counts.network_faults),
        );
    }
    text
}

fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let mut text = String::new();
    for row in rows {
        let cells = row.iter().enumerate().map(|(column, cell)| match column {
            0 => format!("{cell:<0$}", width(column)),
            _ => format!("{cell:>0$}", width(column)),
        });
        let _ = writeln!(text, "{}", cells.collect::<Vec<_>>().join("  "));
    }
    text
}
