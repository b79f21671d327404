//! `--metrics`: the counters of this process. A thread adds them to the file, which may fail or hang.
//!
//! Counters belong to the process that the user started. The watchdog only counts a crash.

use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use metrics::{
    Counter, CounterFn, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};

use crate::args::GlobalArgs;
use crate::clock::Timestamp;
use crate::metrics::file::Samples;
use crate::output::exit::{self, CliError};
use crate::output::format;

mod file;

pub(crate) const ACQUIRED: &str = "leaselock_command_acquired_total";
pub(crate) const BUSY: &str = "leaselock_command_busy_total";
pub(crate) const LOST: &str = "leaselock_command_lost_total";
pub(crate) const WAIT_SECONDS: &str = "leaselock_command_wait_seconds_total";
pub(crate) const HOLD_SECONDS: &str = "leaselock_command_hold_seconds_total";
const ERRORS: &str = "leaselock_command_errors_total";
/// The library counts it. Its other metrics count leases, of which one lock may need several.
const REQUESTS: &str = "leaselock_store_requests_total";

/// The time between two updates of the file. Prometheus usually reads it every 15 s to 60 s.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long the last update may delay the exit.
const AT_EXIT: Duration = Duration::from_secs(5);

static COUNTERS: Mutex<Option<Counters>> = Mutex::new(None);

struct Counters {
    /// The value of the label `lock`, escaped.
    lock: String,
    totals: Samples,
    /// The metric of the running stopwatch, and the start of the time that it lacks.
    running: Option<(&'static str, Timestamp)>,
    /// Asks for the last update. The thread drops the message afterwards.
    finish: Sender<Sender<()>>,
}

/// Starts a thread, so call it after the fork of the watchdog.
pub(crate) fn start(global: &GlobalArgs, lock: &str) {
    let Some(path) = global.metrics.as_ref().map(PathBuf::from) else { return };
    let lock = lock.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let (finish, finished) = mpsc::channel();
    let mut counters = Counters { lock, totals: Samples::new(), running: None, finish };
    // Prometheus sees no increase in a counter that appears with 1.
    for name in [ACQUIRED, BUSY, LOST, WAIT_SECONDS, HOLD_SECONDS, ERRORS] {
        counters.add(name, "", 0.0);
    }
    *COUNTERS.lock().unwrap_or_else(PoisonError::into_inner) = Some(counters);
    // No other recorder exists.
    let _ = metrics::set_global_recorder(RequestRecorder);
    if let Err(error) = thread::Builder::new().spawn(move || update_file(path, &finished)) {
        format::print_status(&format!("cannot write metrics: {error}"));
    }
}

pub(crate) fn count(name: &str) {
    with_counters(|counters| counters.add(name, "", 1.0));
}

pub(crate) fn count_failure(failure: &CliError) {
    count(if matches!(failure.code, exit::LOST | exit::OVERRUN) { LOST } else { ERRORS });
}

/// Call it before the exit. Later calls do nothing.
pub(crate) fn finish() {
    let (updating, updated) = mpsc::channel();
    with_counters(|counters| counters.finish.send(updating));
    if updated.recv_timeout(AT_EXIT) == Err(mpsc::RecvTimeoutError::Timeout) {
        format::print_status("cannot write metrics: their directory is locked, or does not answer");
    }
    *COUNTERS.lock().unwrap_or_else(PoisonError::into_inner) = None;
}

/// Adds the seconds until its drop to a metric. One runs at a time.
pub(crate) struct Stopwatch(());

impl Stopwatch {
    pub(crate) fn start(name: &'static str) -> Self {
        with_counters(|counters| counters.lap(Some(name)));
        Self(())
    }
}

impl Drop for Stopwatch {
    fn drop(&mut self) {
        with_counters(|counters| counters.lap(None));
    }
}

/// Does nothing without `--metrics`.
fn with_counters<T>(call: impl FnOnce(&mut Counters) -> T) -> Option<T> {
    COUNTERS.lock().unwrap_or_else(PoisonError::into_inner).as_mut().map(call)
}

impl Counters {
    fn add(&mut self, name: &str, labels: &str, value: f64) {
        let series = format!("{name}{{lock=\"{}\"{labels}}}", self.lock);
        *self.totals.entry(series).or_default() += value;
    }

    /// Adds the time of the running stopwatch, and continues with `next`.
    fn lap(&mut self, next: Option<&'static str>) {
        let now = Timestamp::now();
        if let Some((name, since)) = self.running {
            self.add(name, "", now.boot.saturating_sub(since.boot).as_secs_f64());
        }
        self.running = next.map(|name| (name, now));
    }

    fn read(&mut self) -> Samples {
        self.lap(self.running.map(|(name, _)| name));
        self.totals.clone()
    }
}

fn update_file(path: PathBuf, finished: &Receiver<Sender<()>>) {
    let (mut written, mut has_warned, mut last) = (Samples::new(), false, None);
    while let Some(totals) = with_counters(Counters::read) {
        match file::add_increase(&path, &written, &totals) {
            Ok(()) => written = totals,
            Err(_) if has_warned => {}
            Err(error) => {
                has_warned = true;
                format::print_status(&format!(
                    "cannot write metrics to {}: {error}",
                    path.display()
                ));
            }
        }
        if last.is_some() {
            return;
        }
        last = finished.recv_timeout(INTERVAL).ok();
    }
}

struct RequestRecorder;

impl Recorder for RequestRecorder {
    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let labels = key.labels().map(|label| format!(",{}=\"{}\"", label.key(), label.value()));
        match key.name() {
            REQUESTS => Counter::from_arc(Arc::new(RequestCounter { labels: labels.collect() })),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }

    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
}

struct RequestCounter {
    labels: String,
}

impl CounterFn for RequestCounter {
    fn increment(&self, value: u64) {
        with_counters(|counters| counters.add(REQUESTS, &self.labels, value as f64));
    }

    fn absolute(&self, _: u64) {}
}
