//! The four events of a lock: *waiting*, *acquired*, *released* and *lost*.
//!
//! Each is a `tracing` event with a target of its own. The Python and Node.js packages subscribe to
//! these targets, and pass on the fields of each [`LockEvent`].
//!
//! The events describe what a caller experiences, not what happens to records. A primitive begins a
//! [`Call`], and reports `acquired` when it's about to return a guard. A ticket, a quorum's member
//! and a lock that `lock_all` gives back never reach that point, so they have no events.
//!
//! **Invariant.** Each `acquired` is followed by exactly one `released` or `lost`. Reporting
//! `acquired` creates a [`Hold`], and only dropping that emits one of the other two.
//!
//! **Invariant.** Only `acquired` is emitted directly, in the caller's future. The others can arise
//! on the library's thread or under a mutex, so they go through the [`log_queue`].

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use leaselock_io::runtime::clock::{Clock, ClockReading};
use leaselock_io::runtime::log_queue;
use proto::lease::LossReason;
use proto::types::error::Error;
use proto::types::holder::Owner;
use proto::types::text::printable;
use proto::types::token::FencingToken;
use serde_json::Value;
use tracing::field::{Field, Visit, display};
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Event, Level, Span, dispatcher, event_enabled, info, warn};

const WAITING: &str = "leaselock::events::waiting";
const ACQUIRED: &str = "leaselock::events::acquired";
const RELEASED: &str = "leaselock::events::released";
const LOST: &str = "leaselock::events::lost";

/// One call that acquires a lock, and whose events have a listener.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    /// The caller's subscriber and span. Another thread would have different ones.
    subscriber: Dispatch,
    span: Span,
    began: ClockReading,
    wants_waiting: bool,
    wants_released: bool,
}

impl Call {
    /// Returns `None` if nothing listens to any of the events. That check is then their only cost.
    pub(crate) fn begin(clock: &dyn Clock) -> Option<Self> {
        if LevelFilter::current() < LevelFilter::WARN {
            return None;
        }
        let wants_waiting = event_enabled!(target: WAITING, Level::INFO);
        let wants_released = event_enabled!(target: RELEASED, Level::INFO);
        let has_listener = wants_waiting
            || wants_released
            || event_enabled!(target: ACQUIRED, Level::INFO)
            || event_enabled!(target: LOST, Level::WARN);
        if !has_listener {
            return None;
        }

        Some(Self {
            subscriber: dispatcher::get_default(Dispatch::clone),
            span: Span::current(),
            began: clock.now(),
            wants_waiting,
            wants_released,
        })
    }

    /// Whether it's worth finding out if the call has to wait.
    pub(crate) fn wants_waiting(&self) -> bool {
        self.wants_waiting
    }

    /// Reports that the call has to wait for `lock`. There is no `holder` if only other waiters are
    /// in the way.
    pub(crate) fn report_waiting(&self, lock: &str, holder: Option<Owner>) {
        let (call, lock) = (self.clone(), lock.to_owned());
        log_queue::push(move || {
            let holder = holder.map(display);
            // Don't shorten this to `%lock`. After `parent:`, tracing 0.1.37 ignores that `%`.
            call.emit(|span| info!(target: WAITING, parent: span, lock = %lock, holder, "waiting"));
        });
    }

    /// Reports that the caller gets a guard. Blocks for as long as the subscriber does.
    pub(super) fn report_acquired(
        &self,
        lock: &Arc<str>,
        token: FencingToken,
        now: ClockReading,
    ) -> Hold {
        let token = token.get();
        let waited_ms = milliseconds(now.since(self.began));
        // The previous holder in this process may have a `released` in the queue.
        log_queue::flush();
        self.emit(
            |span| info!(target: ACQUIRED, parent: span, lock = %lock, token, waited_ms, "acquired"),
        );

        let (call, lock) = (Some(self.clone()), Arc::clone(lock));
        Hold { call, lock, token, held: Duration::ZERO, end: End::Released }
    }

    fn emit(&self, event: impl FnOnce(&Span)) {
        let in_span = || self.span.in_scope(|| event(&self.span));
        // A subscriber's panic must not cost the caller its guard (hazard H31).
        let _ =
            catch_unwind(AssertUnwindSafe(|| dispatcher::with_default(&self.subscriber, in_span)));
    }
}

/// How a hold ended.
#[derive(Clone, Debug)]
pub(crate) enum End {
    Released,
    /// The guard has ended, but its lease stays in the record for another process.
    Detached,
    Lost(LossReason),
    /// The release found that the lease was lost. Its caller is told, so this is no warning.
    FoundLost(LossReason),
}

impl End {
    /// Returns the end of a hold whose release had this `error`.
    pub(crate) fn of_release(error: Option<&Error>) -> Self {
        error.and_then(Error::loss_reason).cloned().map_or(Self::Released, Self::FoundLost)
    }
}

/// A hold that was reported as acquired. Dropping it reports its end, without blocking.
#[derive(Debug)]
pub(super) struct Hold {
    /// Always `Some` until `drop`.
    call: Option<Call>,
    lock: Arc<str>,
    token: u64,
    held: Duration,
    end: End,
}

impl Hold {
    /// Called when the guard stops trusting its lease, which is before the store has the release.
    pub(super) fn set_duration(&mut self, held: Duration) {
        self.held = held;
    }

    pub(super) fn report(mut self, end: End) {
        self.end = end;
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let Some(call) = self.call.take() else { return };
        // Closing a span calls the subscriber too, so a span always goes through the queue.
        let is_lost = matches!(self.end, End::Lost(_) | End::FoundLost(_));
        if !call.wants_released && !is_lost && call.span.is_disabled() {
            return;
        }

        let (lock, token, end) = (Arc::clone(&self.lock), self.token, self.end.clone());
        let held_ms = milliseconds(self.held);
        log_queue::push(move || {
            call.emit(|span| match end {
                End::Released | End::Detached if !call.wants_released => {}
                End::Released | End::Detached => {
                    let detached = matches!(end, End::Detached).then_some(true);
                    info!(target: RELEASED, parent: span, lock = %lock, token, held_ms, detached, "released");
                }
                End::Lost(cause) => {
                    let reason = display(cause.as_str());
                    warn!(target: LOST, parent: span, lock = %lock, token, held_ms, reason, %cause, "the lease is lost");
                }
                End::FoundLost(cause) => {
                    let reason = display(cause.as_str());
                    info!(target: LOST, parent: span, lock = %lock, token, held_ms, reason, %cause, "the lease is lost");
                }
            });
        });
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// One of the four events, as a subscriber receives it.
#[derive(Debug)]
#[doc(hidden)]
pub struct LockEvent {
    /// The end of the event's target, such as `acquired`.
    pub name: &'static str,
    /// Every field except the message. A field without a value is null.
    pub fields: BTreeMap<&'static str, Value>,
}

impl LockEvent {
    /// The start of the four targets.
    pub const TARGET_PREFIX: &str = "leaselock::events::";

    /// Reads `event`. Returns `None` if it isn't one of the four.
    pub fn parse(event: &Event<'_>) -> Option<Self> {
        let name = event.metadata().target().strip_prefix(Self::TARGET_PREFIX)?;
        let fields = event.fields().map(|field| (field.name(), Value::Null)).collect();
        let mut parsed = Self { name, fields };
        event.record(&mut parsed);
        parsed.fields.remove("message");
        Some(parsed)
    }
}

impl Visit for LockEvent {
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.fields.insert(field.name(), value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.fields.insert(field.name(), value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.fields.insert(field.name(), format!("{value:?}").into());
    }
}

/// Formats any event as one printable line: its message, then its other fields as ` name=value`.
#[doc(hidden)]
pub fn format_event(event: &Event<'_>) -> String {
    let mut text = String::new();
    event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
        "message" => text.insert_str(0, &format!("{value:?}")),
        name => text.push_str(&format!(" {name}={value:?}")),
    });
    printable(&text)
}
