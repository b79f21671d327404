//! `--metrics`: counts what this process does, and adds that to a file for Prometheus.
//!
//! Counting only changes totals in memory. A *writer* thread adds them to the file every few
//! seconds and once more at the exit, because the file system may fail or hang, and that must not
//! delay a renewal or a signal. Without `--metrics`, all functions here do nothing.
//!
//! The counters belong to the process that the user started. The watchdog only counts a crash.

use std::path::{Path, PathBuf};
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
pub(crate) const FAILED: &str = "leaselock_command_failed_total";
pub(crate) const INTERRUPTED: &str = "leaselock_command_interrupted_total";
pub(crate) const WAIT_SECONDS: &str = "leaselock_command_wait_seconds_total";
pub(crate) const HOLD_SECONDS: &str = "leaselock_command_hold_seconds_total";
const ERRORS: &str = "leaselock_command_errors_total";
pub(crate) const LAST_SUCCESS: &str = "leaselock_check_last_success_timestamp_seconds";
pub(crate) const SUCCESS_LIMIT: &str = "leaselock_check_succeeded_within_seconds";
/// The only metric that we take from the library. Its others count leases, of which one lock may
/// need several.
const REQUESTS: &str = "leaselock_store_requests_total";

/// The time between two updates of the file. Prometheus usually reads it every 15 s to 60 s. More
/// updates would show it nothing new.
const UPDATE_INTERVAL: Duration = Duration::from_secs(10);
/// How long the last update may delay the exit. After that we would rather lose the last counts
/// than hang on a locked directory.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// `None` before [`start`], after [`finish`], and without `--metrics`.
static COUNTERS: Mutex<Option<Counters>> = Mutex::new(None);

struct Counters {
    /// The value of the label `lock` of the counters.
    lock: String,
    totals: Samples,
    stopwatch: Option<RunningStopwatch>,
    /// Asks the writer for its last update.
    finish: Sender<FinishRequest>,
}

#[derive(Clone, Copy)]
struct RunningStopwatch {
    metric: &'static str,
    /// The time up to here is in the totals already.
    counted_until: Timestamp,
}

/// The writer drops this after its last update, which wakes up the receiver of the channel.
type FinishRequest = Sender<()>;

/// Begins to count, with `lock` as the label of all series. It starts a thread, so call it after
/// the fork of the watchdog. Without `--metrics` it leaves [`COUNTERS`] empty, which turns all
/// other functions here off. If the thread cannot start, we only warn, because metrics must not
/// keep the work from running.
pub(crate) fn start(global: &GlobalArgs, lock: &str) {
    let Some(path) = global.metrics.as_ref().map(PathBuf::from) else { return };
    let lock = lock.to_owned();
    let (finish, finish_requests) = mpsc::channel();
    let mut counters = Counters { lock, totals: Samples::new(), stopwatch: None, finish };

    // Prometheus sees no increase in a counter that first appears with 1, so an alert would miss
    // the first loss. We therefore create all of them with 0.
    for name in [ACQUIRED, BUSY, LOST, FAILED, INTERRUPTED, WAIT_SECONDS, HOLD_SECONDS, ERRORS] {
        counters.add(name, "", 0.0);
    }
    *COUNTERS.lock().unwrap_or_else(PoisonError::into_inner) = Some(counters);

    // This fails only if there is a recorder already, and nothing else installs one.
    let _ = metrics::set_global_recorder(RequestRecorder);
    if let Err(error) = thread::Builder::new().spawn(move || run_writer(&path, &finish_requests)) {
        format::print_status(&format!("cannot write metrics: {error}"));
    }
}

/// Adds one to a counter in memory, from where the writer takes it to the file. A count before
/// [`start`] or after [`finish`] is dropped.
pub(crate) fn count(name: &str) {
    with_counters(|counters| counters.add(name, "", 1.0));
}

/// Sets the gauge `name` of `lock`, which replaces the value in the file.
pub(crate) fn set(name: &str, lock: &str, value: f64) {
    debug_assert!(file::is_gauge(name));
    with_counters(|counters| counters.totals.insert(series(name, lock, ""), value));
}

/// Counts the error that ends the command. The two codes that mean a lost lease count as a loss and
/// not as an error, so that an alert on losses sees them.
pub(crate) fn count_failure(failure: &CliError) {
    count(if matches!(failure.code, exit::LOST | exit::OVERRUN) { LOST } else { ERRORS });
}

/// Waits for a last update of the file, but not for long. Call it before the exit, which would kill
/// the writer. Later calls do nothing.
pub(crate) fn finish() {
    let (updating, updated) = mpsc::channel();
    with_counters(|counters| counters.finish.send(updating));

    // The channel closes when the writer is done, and at once if there is no writer.
    if updated.recv_timeout(EXIT_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
        format::print_status("cannot write metrics: their directory is locked, or does not answer");
    }
    *COUNTERS.lock().unwrap_or_else(PoisonError::into_inner) = None;
}

/// Adds the seconds until it is dropped to a metric. Only one may exist at a time.
pub(crate) struct Stopwatch(());

impl Stopwatch {
    /// Starts to count seconds for the metric `name`. There is only one slot, so a second stopwatch
    /// would end the first, and dropping either would stop the counting.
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

/// Runs `call` with the counters locked. Returns `None` and does nothing without `--metrics`,
/// before [`start`] and after [`finish`]. We ignore poisoning, because one panic must not make
/// every later count panic too, which includes those of the requests that renew the lease.
fn with_counters<T>(call: impl FnOnce(&mut Counters) -> T) -> Option<T> {
    COUNTERS.lock().unwrap_or_else(PoisonError::into_inner).as_mut().map(call)
}

fn series(name: &str, lock: &str, labels: &str) -> String {
    // These three must be escaped in a label, or the exporter could not parse the file.
    let lock = lock.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    format!("{name}{{lock=\"{lock}\"{labels}}}")
}

impl Counters {
    /// Adds `value` to the series of `name` for our lock, which starts at 0 if it is new. `labels`
    /// are those after `lock`, each with a leading comma.
    fn add(&mut self, name: &str, labels: &str, value: f64) {
        *self.totals.entry(series(name, &self.lock, labels)).or_default() += value;
    }

    /// Adds the time of the running stopwatch, if there is one, to its metric. It then measures
    /// `next` from now on, or nothing if that is `None`. The boot clock includes suspend, and does
    /// not jump when someone sets the time.
    fn lap(&mut self, next: Option<&'static str>) {
        let now = Timestamp::now();
        if let Some(RunningStopwatch { metric, counted_until }) = self.stopwatch {
            self.add(metric, "", now.boot.saturating_sub(counted_until.boot).as_secs_f64());
        }
        self.stopwatch = next.map(|metric| RunningStopwatch { metric, counted_until: now });
    }

    /// Brings the totals up to date and returns a copy. They include the running stopwatch, or a
    /// hold of many hours would appear only at its end.
    fn collect(&mut self) -> Samples {
        self.lap(self.stopwatch.map(|stopwatch| stopwatch.metric));
        self.totals.clone()
    }
}

/// The main function of the writer. It works on a copy of the totals, so that a file that hangs
/// does not keep [`COUNTERS`] locked.
fn run_writer(path: &Path, finish_requests: &Receiver<FinishRequest>) {
    let mut written = Samples::new();
    let mut has_warned = false;
    let mut finish_request = None;

    // The counters are gone only if `finish` has given up waiting for us.
    while let Some(totals) = with_counters(Counters::collect) {
        // After an error `written` stays as it is, so the next update makes up for this one.
        match file::add_increase(path, &written, &totals) {
            Ok(()) => written = totals,
            // A long run would otherwise repeat the warning at every update.
            Err(_) if has_warned => {}
            Err(error) => {
                has_warned = true;
                let path = path.display();
                format::print_status(&format!("cannot write metrics to {path}: {error}"));
            }
        }

        // This update began after the request, so it has the final totals.
        if finish_request.is_some() {
            return;
        }
        // A timeout gives `None`, and leads to an ordinary update. We keep a request until we
        // return, because dropping it tells `finish` that the process may exit.
        finish_request = finish_requests.recv_timeout(UPDATE_INTERVAL).ok();
    }
}

/// Receives the library's metrics, and ignores all but [`REQUESTS`].
struct RequestRecorder;

impl Recorder for RequestRecorder {
    /// The library asks for a counter when it counts something. For [`REQUESTS`] it gets one that
    /// adds to our totals, with the library's labels. Its other counters are about leases, of which
    /// one lock may need several, so they would contradict ours and get one that does nothing.
    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        // Unlike a lock's name, these labels are fixed words of the library, and need no escapes.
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

/// One series of [`REQUESTS`].
struct RequestCounter {
    labels: String,
}

impl CounterFn for RequestCounter {
    fn increment(&self, value: u64) {
        with_counters(|counters| counters.add(REQUESTS, &self.labels, value as f64));
    }

    // The library only ever increments this counter.
    fn absolute(&self, _: u64) {}
}
