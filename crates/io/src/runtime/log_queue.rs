//! A queue of `tracing` events, for code that must not wait for the user's subscriber.
//!
//! A subscriber runs on the thread that emits the event, and may block, for example on a full pipe.
//! On the library's thread, or under the mutex of a record or a lease, that would delay renewals
//! (hazard H31). Such code [pushes](push) its events here, and a thread that does nothing else
//! emits them in order.
//!
//! Debug events bypass the queue. Queueing ours wouldn't help, because the HTTP client emits its
//! own on the library's thread.
//!
//! A caller [flushes](flush) the queue before it emits an event of its own, which keeps the order,
//! and when a library task has replied to it, because the program may exit next.
//!
//! Threads take turns, one event each. A turn can't be a mutex, because the subscriber may be
//! waiting for the very caller that wants the next turn, for example if that caller has locked
//! stdout. So an event that takes longer than [`MAX_TURN`] is overtaken.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, OnceLock, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

use tracing::field::DisplayValue;

use crate::runtime::mutex::Mutex;
use crate::runtime::process_local::ProcessLocal;
use crate::runtime::tasks::THREAD_NAME;

/// How long to wait for another thread's event. A subscriber that isn't blocked takes microseconds.
const MAX_TURN: Duration = Duration::from_secs(1);

/// The number of events that are queued or being emitted. It only lets [`flush`] return early, so
/// it does no harm that a forked child may inherit too high a count.
static UNFINISHED: AtomicUsize = AtomicUsize::new(0);

static QUEUE: ProcessLocal<Queue> = ProcessLocal::new();

thread_local! {
    /// Whether this thread is in [`flush`]. A subscriber may call the library, which would
    /// otherwise wait for this thread's own turn.
    static IS_FLUSHING: Cell<bool> = const { Cell::new(false) };
}

type Emit = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    turn_ended: Condvar,
    /// Started by the first event. If the system refuses, events wait for the next flush.
    thread: OnceLock<Option<Thread>>,
}

#[derive(Default)]
struct State {
    events: VecDeque<Emit>,
    turns_taken: u64,
    /// The number of the turn that the next event has to wait for.
    current_turn: Option<u64>,
}

impl Queue {
    /// Waits until no event is being emitted, and returns the next one with its turn's number.
    fn take_turn(&self) -> Option<(Emit, u64)> {
        let mut state = self.state.lock();
        while let Some(turn) = state.current_turn {
            let is_same_turn = |state: &mut State| state.current_turn == Some(turn);
            let waited = self.turn_ended.wait_timeout_while(state, MAX_TURN, is_same_turn);
            let (relocked, wait) = waited.unwrap_or_else(PoisonError::into_inner);
            state = relocked;
            if wait.timed_out() {
                state.current_turn = None;
            }
        }

        let emit = state.events.pop_front()?;
        state.turns_taken += 1;
        state.current_turn = Some(state.turns_taken);
        Some((emit, state.turns_taken))
    }

    /// Lets the next event begin, unless one has already overtaken `turn`.
    fn end_turn(&self, turn: u64) {
        let mut state = self.state.lock();
        if state.current_turn == Some(turn) {
            state.current_turn = None;
            self.turn_ended.notify_all();
        }
    }
}

/// Has another thread call `emit`, after everything that was pushed earlier. Never blocks.
pub fn push(emit: impl FnOnce() + Send + 'static) {
    let queue = QUEUE.get_or_init(Queue::default);
    UNFINISHED.fetch_add(1, Ordering::SeqCst);
    queue.state.lock().events.push_back(Box::new(emit));
    if let Some(thread) = queue.thread.get_or_init(start_thread) {
        thread.unpark();
    }
}

/// Blocks until the queued events have been emitted or overtaken. Does nothing on the library's own
/// thread, or while this thread is emitting one of them.
///
/// The caller must not hold the mutex of a record or a lease.
pub fn flush() {
    if UNFINISHED.load(Ordering::SeqCst) == 0 || thread::current().name() == Some(THREAD_NAME) {
        return;
    }
    if IS_FLUSHING.replace(true) {
        return;
    }
    let queue = QUEUE.get_or_init(Queue::default);
    while let Some((emit, turn)) = queue.take_turn() {
        // The event may be another caller's, so don't pass on the subscriber's panic.
        let _ = catch_unwind(AssertUnwindSafe(emit));
        UNFINISHED.fetch_sub(1, Ordering::SeqCst);
        queue.end_turn(turn);
    }
    IS_FLUSHING.set(false);
}

fn start_thread() -> Option<Thread> {
    let started = thread::Builder::new().name("leaselock-log".to_owned()).spawn(|| {
        loop {
            flush();
            thread::park();
        }
    });
    started.ok().map(|handle| handle.thread().clone())
}

/// Returns a field value for [`log_later!`], like `%value` in `tracing`'s macros.
pub fn displayed(value: impl Display) -> DisplayValue<String> {
    tracing::field::display(value.to_string())
}

/// Like `tracing::event!`, but through the queue, so the fields' values must be owned.
#[macro_export]
macro_rules! log_later {
    (
        $level:ident,
        target: $target:expr,
        $($field:ident = $value:expr,)*
        $format:literal $(, $argument:expr)*
    ) => {
        if tracing::event_enabled!(target: $target, tracing::Level::$level) {
            let message = format!($format $(, $argument)*);
            $(let $field = $value;)*
            let subscriber = tracing::dispatcher::get_default(tracing::Dispatch::clone);
            $crate::runtime::log_queue::push(move || {
                tracing::dispatcher::with_default(&subscriber, || {
                    tracing::event!(
                        target: $target,
                        parent: None,
                        tracing::Level::$level,
                        $($field = $field,)*
                        "{message}"
                    );
                });
            });
        }
    };
    ($level:ident, $($rest:tt)*) => {
        $crate::runtime::log_queue::log_later!($level, target: module_path!(), $($rest)*)
    };
}
pub use log_later;
