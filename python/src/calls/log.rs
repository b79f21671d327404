//! Forwards the library's `tracing` events to the thread that writes Python's log.
//!
//! Events often come from a thread that renews leases, which must not wait for the GIL. The
//! emitting thread therefore only formats the message and queues it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

use leaselock::{LockEvent, format_event};
use pyo3::prelude::*;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::calls::queue::Queue;

pub(super) static LOG: Queue<Entry, Backlog> = Queue::new();

/// How far a slow handler may fall behind before messages below a warning are dropped. That many
/// lines take about 7 MB. Warnings have as much room again, so only other warnings displace them.
const MAX_BACKLOG: usize = 10_000;

pub(super) enum Entry {
    Line(Line),
    /// Stands for a warning that counts the lines dropped since the previous such warning.
    Dropped,
}

#[derive(Default)]
pub(super) struct Backlog {
    /// The entries that are queued or being written.
    unwritten: AtomicUsize,
    /// The dropped lines that no warning has counted yet.
    dropped: AtomicUsize,
}

/// A message's level, its text, and the attributes for its `LogRecord`.
type Line = (u8, String, BTreeMap<&'static str, Option<Value>>);

#[derive(IntoPyObject)]
pub(crate) enum Value {
    Flag(bool),
    Number(u64),
    Text(String),
}

/// Events below this Python `logging` level aren't forwarded. Importing the package sets it.
static MIN_LEVEL: AtomicU8 = AtomicU8::new(u8::MAX);

/// Forwards the library's messages at or above `level`, which is a Python `logging` level.
#[pyfunction]
pub(crate) fn set_log_level(level: u8) {
    // Python calls this for every lock, and the level rarely changes.
    if MIN_LEVEL.swap(level, Ordering::Relaxed) == level {
        return;
    }

    // Only the first call can install the subscriber. Even that fails if a program that embeds
    // Python has installed its own subscriber, which then receives the events.
    let _ = tracing::subscriber::set_global_default(PythonSubscriber);
    // `tracing` caches whether each call site is enabled, and the cache reflects the old level.
    tracing::callsite::rebuild_interest_cache();
}

/// Returns the next queued message, or `None` if `Queue::pop` does. The caller must follow each
/// message with [`end_log_line`].
#[pyfunction]
pub(crate) fn next_log_line(py: Python<'_>, wait: bool) -> Option<Line> {
    match py.detach(|| LOG.pop(wait))? {
        Entry::Line(line) => Some(line),
        Entry::Dropped => {
            let count = LOG.state().dropped.swap(0, Ordering::SeqCst);
            let text = format!("dropped {count} log messages, because a log handler is too slow");
            Some((python_level(Level::WARN), text, BTreeMap::new()))
        }
    }
}

/// Called when Python has written or dropped a message.
#[pyfunction]
pub(crate) fn end_log_line(was_dropped: bool) {
    if was_dropped {
        count_dropped_line();
    }
    LOG.state().unwritten.fetch_sub(1, Ordering::SeqCst);
}

/// Returns how many messages are queued or being written.
#[pyfunction]
pub(crate) fn log_backlog() -> usize {
    LOG.state().unwritten.load(Ordering::SeqCst)
}

fn push(entry: Entry) {
    LOG.state().unwritten.fetch_add(1, Ordering::SeqCst);
    LOG.push(Some(entry));
}

fn count_dropped_line() {
    if LOG.state().dropped.fetch_add(1, Ordering::SeqCst) == 0 {
        push(Entry::Dropped);
    }
}

struct PythonSubscriber;

impl Subscriber for PythonSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // `logging` has no spans, and we don't report our dependencies' events.
        metadata.is_event()
            && metadata.target().starts_with("leaselock")
            && python_level(*metadata.level()) >= MIN_LEVEL.load(Ordering::Relaxed)
    }

    fn event(&self, event: &Event<'_>) {
        let level = python_level(*event.metadata().level());
        let limit = if level < python_level(Level::WARN) { MAX_BACKLOG } else { 2 * MAX_BACKLOG };
        if log_backlog() < limit {
            push(Entry::Line((level, format_event(event), attributes_of(event))));
        } else {
            count_dropped_line();
        }
    }

    // No span is ever enabled, so the remaining methods have nothing to do.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// Returns the fields of one of a lock's four events, and its name as `lock_event`. Other events
/// get no attributes, because their fields could have names that `LogRecord` reserves.
fn attributes_of(event: &Event<'_>) -> BTreeMap<&'static str, Option<Value>> {
    let Some(LockEvent { name, mut fields }) = LockEvent::parse(event) else {
        return BTreeMap::new();
    };
    fields.insert("lock_event", name.into());
    fields.into_iter().map(|(field, value)| (field, to_python(value))).collect()
}

fn to_python(value: serde_json::Value) -> Option<Value> {
    match value {
        serde_json::Value::Bool(flag) => Some(Value::Flag(flag)),
        serde_json::Value::String(text) => Some(Value::Text(text)),
        number_or_null => number_or_null.as_u64().map(Value::Number),
    }
}

/// Converts `level` to a `logging` level. `logging` has no `TRACE`, so we put it below `DEBUG`.
const fn python_level(level: Level) -> u8 {
    match level {
        Level::ERROR => 40,
        Level::WARN => 30,
        Level::INFO => 20,
        Level::DEBUG => 10,
        Level::TRACE => 5,
    }
}
