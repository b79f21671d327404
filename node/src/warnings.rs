//! Collects the library's warnings for `ts/warnings.ts`.
//!
//! A warning often comes from the thread that renews the leases, which must not wait for an event
//! loop. So it only goes into the inbox of a JavaScript thread, which takes it out when it has time.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};

use napi_derive::napi;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::listener::{Listener, Notifier, notifier};

/// The targets of the events that no error and no guard reports, each with its code in Node.js.
/// The command prints the same ones.
const CODES: [(&str, &str); 6] = [
    ("leaselock::store_check", "LEASELOCK_STORE_CHECK"),
    ("leaselock::schedule", "LEASELOCK_SCHEDULE"),
    ("leaselock::resized", "LEASELOCK_RESIZED"),
    ("leaselock::release", "LEASELOCK_RELEASE"),
    ("leaselock::unrecorded", "LEASELOCK_UNRECORDED"),
    ("leaselock::proxy", "LEASELOCK_PROXY"),
];

/// The inbox of each JavaScript thread that has loaded the addon.
static INBOXES: LazyLock<Mutex<HashMap<ThreadId, Inbox>>> = LazyLock::new(Mutex::default);

/// The arguments of `process.emitWarning`.
#[napi(object, object_from_js = false)]
#[derive(Clone, PartialEq)]
pub struct Warning {
    pub message: String,
    pub code: String,
}

/// Empties the inbox of this thread.
#[napi(catch_unwind)]
pub fn take_warnings() -> Vec<Warning> {
    match inboxes().get_mut(&thread::current().id()) {
        Some(inbox) => std::mem::take(&mut inbox.warnings),
        None => Vec::new(),
    }
}

/// Has `listener` called after each warning, in place of this thread's last one. It does not keep
/// the process alive.
#[napi(catch_unwind)]
pub fn listen_for_warnings(listener: Listener<true>) {
    if let Some(inbox) = inboxes().get_mut(&thread::current().id()) {
        inbox.notifier = Some(notifier(listener));
    }
}

/// Begins to collect warnings for this thread.
pub(crate) fn open_inbox() {
    // This fails if another thread came first, whose subscriber serves us too.
    let _ = tracing::subscriber::set_global_default(Collector);
    inboxes().insert(thread::current().id(), Inbox::default());
}

pub(crate) fn close_inbox() {
    inboxes().remove(&thread::current().id());
}

fn inboxes() -> MutexGuard<'static, HashMap<ThreadId, Inbox>> {
    INBOXES.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Inbox {
    warnings: Vec<Warning>,
    notifier: Option<Notifier>,
}

impl Inbox {
    fn deliver(&mut self, warning: Warning) {
        // Some warnings come at each acquisition, and would pile up for a thread that never looks.
        if self.warnings.contains(&warning) {
            return;
        }
        self.warnings.push(warning);
        if let Some(notify) = &self.notifier {
            notify();
        }
    }
}

fn code_of(metadata: &Metadata<'_>) -> Option<&'static str> {
    let (_, code) = CODES.iter().find(|(target, _)| *target == metadata.target())?;
    Some(code)
}

struct Collector;

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::WARN && code_of(metadata).is_some()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let Some(code) = code_of(event.metadata()) else { return };
        let mut message = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => message.insert_str(0, &format!("{value:?}")),
            name => message.push_str(&format!(" {name}={value:?}")),
        });
        let warning = Warning { message, code: code.to_owned() };

        let mut inboxes = inboxes();
        if let Some(own) = inboxes.get_mut(&thread::current().id()) {
            own.deliver(warning);
        } else {
            // The library's thread works for all JavaScript threads, and does not say for which.
            for inbox in inboxes.values_mut() {
                inbox.deliver(warning.clone());
            }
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
