//! Log messages of the library, for `logging`.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU8, Ordering};

use pyo3::prelude::*;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::greenlets::{are_locks_patched, loaded};
use crate::{callbacks, gil};

/// The lowest level that is passed on, as a number of `logging`.
static LOWEST: AtomicU8 = AtomicU8::new(30);

/// Passes messages of the library from this level on, a number of `logging`, to the logger `leaselock`.
#[pyfunction]
pub(crate) fn log_to_python(level: u8) {
    // Later calls fail, and so does the first one if a program that embeds Python has a subscriber.
    let _ = tracing::subscriber::set_global_default(Forward);
    LOWEST.store(level, Ordering::Relaxed);
    tracing::callsite::rebuild_interest_cache();
}

struct Forward;

impl Subscriber for Forward {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && metadata.target().starts_with("leaselock")
            && number(*metadata.level()) >= LOWEST.load(Ordering::Relaxed)
    }

    fn event(&self, event: &Event<'_>) {
        let level = number(*event.metadata().level());
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => text.insert_str(0, &format!("{value:?}")),
            name => text.push_str(&format!(" {name}={value:?}")),
        });
        callbacks::log(move || {
            gil::attach(|py| {
                // Nothing cancels this thread, and nobody could catch its errors. In doubt, it avoids the locks.
                if are_locks_patched(py).unwrap_or(true) {
                    // One write without a lock: a forked child would inherit that of Rust's `stderr`.
                    let line = format!("leaselock: {text}\n").into_bytes();
                    if let Ok(Some(write)) = loaded(py, "posix", "write") {
                        drop(write.call1((2, line)));
                    }
                    return;
                }
                let logger = py
                    .import("logging")
                    .and_then(|logging| logging.call_method1("getLogger", ("leaselock",)));
                // Python reports handlers that raise.
                drop(logger.and_then(|logger| logger.call_method1("log", (level, "%s", text))));
            });
        });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

fn number(level: Level) -> u8 {
    match level {
        Level::ERROR => 40,
        Level::WARN => 30,
        Level::INFO => 20,
        Level::DEBUG => 10,
        Level::TRACE => 5,
    }
}
