//! Forwards the library's `tracing` events to the thread that writes Python's log.
//!
//! Events often come from a thread that renews leases, which must not wait for the GIL. The
//! emitting thread therefore only formats the message and queues it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};

use leaselock::{LockEvent, format_event};
use pyo3::prelude::*;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::calls::queue::Queue;

pub(super) static LOG: Queue<Line> = Queue::new();

/// A message's level, its text, and the attributes for its `LogRecord`.
type Line = (u8, String, BTreeMap<&'static str, Option<Value>>);

#[derive(IntoPyObject)]
pub(crate) enum Value {
    Flag(bool),
    Number(u64),
    Text(String),
}

/// Events below this Python `logging` level aren't forwarded.
static MIN_LEVEL: AtomicU8 = AtomicU8::new(python_level(Level::WARN));

/// Forwards the library's messages at or above `level`, which is a Python `logging` level.
#[pyfunction]
pub(crate) fn set_log_level(level: u8) {
    // Only the first call can install the subscriber. Even that fails if a program that embeds
    // Python has installed its own subscriber, which then receives the events.
    let _ = tracing::subscriber::set_global_default(PythonSubscriber);

    MIN_LEVEL.store(level, Ordering::Relaxed);
    // `tracing` caches whether each call site is enabled, and the cache reflects the old level.
    tracing::callsite::rebuild_interest_cache();
}

/// Returns the next queued message, or `None` if `Queue::pop` does.
#[pyfunction]
pub(crate) fn next_log_line(py: Python<'_>, wait: bool) -> Option<Line> {
    py.detach(|| LOG.pop(wait))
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
        LOG.push(Some((level, format_event(event), attributes_of(event))));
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
