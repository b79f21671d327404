//! Collects the library's warnings for `ts/warnings.ts`, and its lock events for `ts/events.ts`.
//!
//! Warnings often come from the thread that renews leases, which must never wait for an event loop.
//! So we only queue each warning in a JavaScript thread's inbox, and that thread drains the inbox
//! when it can.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::mem;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};

use leaselock::{LockEvent, format_event};
use napi_derive::napi;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Level, Metadata, Subscriber};

use crate::listener::{Listener, Notifier, notifier};

/// The `tracing` targets that we forward, each with its Node.js warning code. They cover events
/// that no error or guard reports. The CLI prints them too.
const CODES: [(&str, &str); 7] = [
    ("leaselock::store_check", "LEASELOCK_STORE_CHECK"),
    ("leaselock::schedule", SCHEDULE),
    ("leaselock::resized", "LEASELOCK_RESIZED"),
    ("leaselock::release", "LEASELOCK_RELEASE"),
    ("leaselock::unrecorded", "LEASELOCK_UNRECORDED"),
    ("leaselock::output", "LEASELOCK_OUTPUT"),
    ("leaselock::proxy", "LEASELOCK_PROXY"),
];

/// The code of the only warnings that are logged by the call they concern, and so on its thread.
const SCHEDULE: &str = "LEASELOCK_SCHEDULE";

thread_local! {
    /// Keeps this JavaScript thread's own subscriber installed, once it wants lock events.
    static OWN_SUBSCRIBER: OnceCell<DefaultGuard> = const { OnceCell::new() };
}

/// One inbox for each JavaScript thread that has loaded the addon.
static INBOXES: LazyLock<Mutex<HashMap<ThreadId, Inbox>>> = LazyLock::new(Mutex::default);

/// The arguments for `process.emitWarning`.
#[napi(object, object_from_js = false)]
#[derive(Clone, PartialEq)]
pub struct Warning {
    pub message: String,
    pub code: String,
}

/// Drains this thread's inbox.
#[napi(catch_unwind)]
pub fn take_warnings() -> Vec<Warning> {
    inboxes().get_mut(&thread::current().id()).map_or_default(|it| mem::take(&mut it.warnings))
}

/// Starts collecting the events of the locks that this thread acquires from now on.
///
/// The library sends a lock's events to the subscriber that was current when it was acquired. So a
/// subscriber for each thread keeps the threads' events apart.
#[napi(catch_unwind)]
pub fn collect_events() {
    let collector = Collector { events_for: Some(thread::current().id()) };
    OWN_SUBSCRIBER.with(|own| {
        own.get_or_init(|| tracing::subscriber::set_default(collector));
    });
}

/// Drains this thread's lock events. Each is a JSON object of its fields, with its name as `event`.
#[napi(catch_unwind)]
pub fn take_events() -> Vec<String> {
    inboxes().get_mut(&thread::current().id()).map_or_default(|it| mem::take(&mut it.events))
}

/// Registers `listener` to be called after each warning or event, replacing this thread's previous
/// listener. The listener doesn't keep the process alive.
#[napi(catch_unwind)]
pub fn listen_for_warnings(listener: Listener<true>) {
    if let Some(inbox) = inboxes().get_mut(&thread::current().id()) {
        inbox.notifier = Some(notifier(listener));
    }
}

/// Starts collecting warnings for this thread.
pub(crate) fn open_inbox() {
    // This fails if another thread installed the subscriber first. That's fine: it serves us too.
    let _ = tracing::subscriber::set_global_default(Collector { events_for: None });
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
    events: Vec<String>,
    notifier: Option<Notifier>,
}

impl Inbox {
    fn deliver(&mut self, warning: Warning) {
        // Skip duplicates. Some warnings fire on every acquisition, and would pile up if the thread
        // never drained its inbox.
        if self.warnings.contains(&warning) {
            return;
        }
        self.warnings.push(warning);
        self.notify();
    }

    fn deliver_event(&mut self, event: String) {
        self.events.push(event);
        self.notify();
    }

    fn notify(&self) {
        if let Some(notify) = &self.notifier {
            notify();
        }
    }
}

fn code_of(metadata: &Metadata<'_>) -> Option<&'static str> {
    let (_, code) = CODES.iter().find(|(target, _)| *target == metadata.target())?;
    Some(code)
}

/// Converts one of a lock's four events to JSON. Returns `None` for any other event.
fn lock_event_json(event: &Event<'_>) -> Option<String> {
    let LockEvent { name, mut fields } = LockEvent::parse(event)?;
    fields.retain(|_, value| !value.is_null());
    fields.insert("event", name.into());
    Some(serde_json::json!(fields).to_string())
}

struct Collector {
    /// The JavaScript thread that gets the lock events. `None` collects only warnings.
    events_for: Option<ThreadId>,
}

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.target().starts_with(LockEvent::TARGET_PREFIX) {
            return self.events_for.is_some();
        }
        metadata.is_event() && *metadata.level() <= Level::WARN && code_of(metadata).is_some()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(if self.events_for.is_some() { LevelFilter::INFO } else { LevelFilter::WARN })
    }

    fn event(&self, event: &Event<'_>) {
        if let Some(thread) = self.events_for
            && let Some(json) = lock_event_json(event)
            && let Some(inbox) = inboxes().get_mut(&thread)
        {
            return inbox.deliver_event(json);
        }

        let Some(code) = code_of(event.metadata()) else { return };
        let warning = Warning { message: format_event(event), code: code.to_owned() };

        let mut inboxes = inboxes();
        if code == SCHEDULE
            && let Some(own) = inboxes.get_mut(&thread::current().id())
        {
            own.deliver(warning);
        } else {
            // The warning came through the library's log queue, which any thread may flush. We
            // can't tell which JavaScript thread it's for, so send it to all of them.
            for inbox in inboxes.values_mut() {
                inbox.deliver(warning.clone());
            }
        }
    }

    // Spans are never enabled, so the remaining methods are no-ops.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
