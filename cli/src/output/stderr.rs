//! Writes to stderr without blocking for long on its reader.
//!
//! A write to stderr blocks after Ctrl-S, or when its pipe is full. If that stalled a thread that
//! renews the lease or forwards signals, a slow log reader could cost us the lock. We'd rather lose
//! a message.
//!
//! Messages therefore go into a bounded queue, and only a dedicated *writer* thread blocks on the
//! reader. That thread must not exist when we fork the watchdog, so until [`allow_thread`] is
//! called, each message is written directly, for as long as stderr is ready to accept it.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// Maximum number of queued messages. When the queue is full we drop the oldest, because the newest
/// says how the command ended.
pub(crate) const MAX_QUEUED: usize = 1_000;
/// How long a sender waits for its message to be written, so that it normally appears before the
/// child's next output. Also the timeout for a direct write. Both stall the sender, so this is
/// short.
const ORDERING_TIMEOUT: Duration = Duration::from_millis(100);
/// How long pending messages may delay our exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The message queue. A message keeps its slot at the front while it's being written, so an empty
/// queue means that everything has been written.
static MESSAGES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());
/// Notified whenever a message is added to [`MESSAGES`] or has been written.
static CHANGED: Condvar = Condvar::new();
static MAY_START_THREAD: AtomicBool = AtomicBool::new(false);
static DIVERSION: Mutex<Option<Diversion>> = Mutex::new(None);

/// Takes over the printing of messages. It's called on any thread, and must not block.
pub(crate) type Diversion = Box<dyn Fn(String) + Send>;

/// Allows the next message to start the writer thread.
///
/// Call this after forking the watchdog and before opening a store. Until a store is open, there's
/// no lease that a blocked message could hold up.
pub(crate) fn allow_thread() {
    MAY_START_THREAD.store(true, Ordering::Relaxed);
}

/// Passes all further [messages](write_message) to `diversion`, or with `None`, stops doing so.
pub(crate) fn divert(diversion: Option<Diversion>) {
    *DIVERSION.lock().unwrap_or_else(PoisonError::into_inner) = diversion;
}

/// Like [`write()`], but for a whole line of our own, which may be [diverted](divert).
pub(crate) fn write_message(line: String) {
    if let Some(diversion) = &*DIVERSION.lock().unwrap_or_else(PoisonError::into_inner) {
        return diversion(line);
    }
    write(line);
}

/// Writes `text`, waiting only briefly for the write to complete.
///
/// If the reader is too far behind, an older message is dropped. If there's no writer thread, the
/// rest of this message is dropped instead.
pub(crate) fn write(text: String) {
    // It's too early to start the writer, or it failed to start, so nothing would drain the queue.
    if !ensure_writer() {
        write_when_ready(text.as_bytes(), Some(ORDERING_TIMEOUT));
        return;
    }

    let mut messages = messages();
    if messages.len() == MAX_QUEUED {
        // Skip the front message, which the writer will remove once it's written.
        messages.remove(1);
    }
    messages.push_back(text);
    CHANGED.notify_all();

    // Don't wait if there's a backlog: the reader is slow, and every message would cost the full
    // timeout.
    if messages.len() == 1 {
        wait_until_written(messages, ORDERING_TIMEOUT);
    }
}

/// Writes `text` directly, blocking for as long as the reader takes. Only use this in a process
/// that holds no lease.
pub(crate) fn write_all(text: &[u8]) {
    write_when_ready(text, None);
}

/// Waits up to `EXIT_TIMEOUT` for queued messages to be written. Call this before exiting, or
/// they'll be lost.
pub(crate) fn flush() {
    wait_until_written(messages(), EXIT_TIMEOUT);
}

/// Starts the writer thread if needed, and returns whether there is one.
///
/// The writer can't start before [`allow_thread`], because a forked watchdog wouldn't have the
/// thread and might inherit its locks. If spawning fails we don't retry, and all messages are
/// written directly.
fn ensure_writer() -> bool {
    static HAS_WRITER: OnceLock<bool> = OnceLock::new();

    if !MAY_START_THREAD.load(Ordering::Relaxed) {
        return false;
    }
    *HAS_WRITER.get_or_init(|| std::thread::Builder::new().spawn(run_writer).is_ok())
}

/// Waits until the queue is empty or `timeout` elapses, unlocking the mutex in the meantime. On
/// timeout, the remaining messages stay queued.
fn wait_until_written(messages: MutexGuard<'_, VecDeque<String>>, timeout: Duration) {
    let _messages = CHANGED.wait_timeout_while(messages, timeout, |queue| !queue.is_empty());
}

/// Locks the queue. We ignore poisoning, because a panic in another thread must not make every
/// later message panic too.
fn messages() -> MutexGuard<'static, VecDeque<String>> {
    MESSAGES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The writer thread's main function. The loop ends only if a panic poisons the mutex. Later
/// messages are then lost, but their senders still don't block.
fn run_writer() {
    while let Ok(mut queue) = CHANGED.wait_while(messages(), |queue| queue.is_empty()) {
        let text = std::mem::take(&mut queue[0]);
        // Unlock first: the write may block, and must not hold up senders.
        drop(queue);
        write_when_ready(text.as_bytes(), None);

        messages().pop_front();
        CHANGED.notify_all();
    }
}

/// Writes `text`, dropping the remainder if at any point stderr isn't ready within `timeout`.
#[cfg(unix)]
fn write_when_ready(text: &[u8], timeout: Option<Duration>) {
    use std::os::fd::AsFd;

    // There is nowhere to report a failure.
    let _ = super::descriptor::write(io::stderr().as_fd(), text, timeout);
}

/// Writes `text` with no timeout, because Windows can't tell whether a write would block. A direct
/// write can therefore stall its sender, but the writer thread takes over once a store is open.
#[cfg(windows)]
fn write_when_ready(text: &[u8], _timeout: Option<Duration>) {
    use std::io::Write;

    // There is nowhere to report a failure.
    let _ = io::stderr().write_all(text);
}
