//! Writes to stderr without ever waiting long for its reader.
//!
//! A write to stderr blocks after Ctrl-S, or when its pipe is full. If that stopped a thread that
//! renews the lease or forwards signals, a slow reader of the log could cost us the lock. We would
//! rather lose a message.
//!
//! So messages go into a bounded queue, and a *writer* thread is the only one that waits for the
//! reader. Before the fork of the watchdog no thread may exist. Until [`allow_thread`], therefore,
//! each message is written directly, as far as stderr is ready for it.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// How many messages may wait for the reader. Beyond that we drop the oldest, because the last one
/// says how the command ended.
const MAX_QUEUED: usize = 1_000;
/// How long a sender waits for its message to be written, so that it normally appears before the
/// child's next output. It is also how long a direct write waits for stderr. Either stalls the
/// sender, so it is short.
const ORDERING_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the last messages may delay the exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// A pipe that is ready takes this many bytes without blocking: the least `PIPE_BUF` of POSIX.
const MIN_PIPE_BUF: usize = 512;

/// The queue. The message that is being written keeps its slot at the front until it is done, so an
/// empty queue means that everything has been written.
static MESSAGES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());
/// Notified whenever a message is added to [`MESSAGES`] or has been written.
static CHANGED: Condvar = Condvar::new();
static MAY_START_THREAD: AtomicBool = AtomicBool::new(false);

/// Lets the next message start the writer. Call it after the fork of the watchdog, and before a
/// store is opened: until then there is no lease that a message could delay.
pub(crate) fn allow_thread() {
    MAY_START_THREAD.store(true, Ordering::Relaxed);
}

/// Writes `text`, and waits for that only briefly. If the reader is too far behind, an older
/// message is dropped, or without a writer, the rest of this one.
pub(crate) fn write(text: String) {
    // It is too early for a thread, or none could be started, so nobody would empty the queue.
    if !ensure_writer() {
        write_when_ready(text.as_bytes(), Some(ORDERING_TIMEOUT));
        return;
    }

    let mut messages = messages();
    if messages.len() == MAX_QUEUED {
        // Not the front, which the writer removes when it is done with it.
        messages.remove(1);
    }
    messages.push_back(text);
    CHANGED.notify_all();

    // If others are still queued, the reader is slow, and each message would cost the full timeout.
    if messages.len() == 1 {
        wait_until_written(messages, ORDERING_TIMEOUT);
    }
}

/// Writes `text` directly, and waits for the reader for as long as it takes. It is only for a
/// process that holds no lease.
pub(crate) fn write_all(text: &[u8]) {
    write_when_ready(text, None);
}

/// Waits for the queued messages, but not for long. Call it before the exit, which would lose them.
pub(crate) fn flush() {
    wait_until_written(messages(), EXIT_TIMEOUT);
}

/// Starts the writer if that is allowed and has not been tried. Returns whether there is one. It is
/// not allowed before [`allow_thread`], because a forked watchdog would lack the thread and might
/// inherit its locks. If the system refuses a thread, we do not try again, and all messages are
/// written directly.
fn ensure_writer() -> bool {
    static HAS_WRITER: OnceLock<bool> = OnceLock::new();

    if !MAY_START_THREAD.load(Ordering::Relaxed) {
        return false;
    }
    *HAS_WRITER.get_or_init(|| std::thread::Builder::new().spawn(run_writer).is_ok())
}

/// Waits until the queue is empty, with the mutex unlocked meanwhile. After `timeout` we go on
/// regardless, and the rest stays queued, so a stalled reader delays us no longer than that.
fn wait_until_written(messages: MutexGuard<'_, VecDeque<String>>, timeout: Duration) {
    let _messages = CHANGED.wait_timeout_while(messages, timeout, |queue| !queue.is_empty());
}

/// Runs `call` with TTOU blocked. The terminal sends that signal to a background process that
/// changes its settings, or writes to it under `stty tostop`. It would stop our renewals too. While
/// it is blocked, the terminal lets the call through instead. Only this thread's mask changes, and
/// only for the call.
#[cfg(unix)]
pub(crate) fn without_stopping<T>(call: impl FnOnce() -> nix::Result<T>) -> nix::Result<T> {
    use nix::sys::signal::{SigSet, SigmaskHow, Signal};

    let before = SigSet::from(Signal::SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let result = call();
    before.thread_set_mask()?;
    result
}

/// Locks the queue. We ignore poisoning, because a panic in another thread must not make every
/// later message panic too.
fn messages() -> MutexGuard<'static, VecDeque<String>> {
    MESSAGES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The main function of the writer. The loop ends only if a panic has poisoned the mutex. Later
/// messages are then lost, but their senders still do not block.
fn run_writer() {
    while let Ok(mut queue) = CHANGED.wait_while(messages(), |queue| queue.is_empty()) {
        let text = std::mem::take(&mut queue[0]);
        // The write may block, and senders must not block on the mutex meanwhile.
        drop(queue);
        write_when_ready(text.as_bytes(), None);

        messages().pop_front();
        CHANGED.notify_all();
    }
}

/// Writes `text`, and drops the rest of it as soon as stderr is not ready within `timeout`.
#[cfg(unix)]
fn write_when_ready(text: &[u8], timeout: Option<Duration>) {
    use std::os::fd::AsFd;

    // There is nowhere to report a failure.
    let _ = write_to(io::stderr().as_fd(), text, timeout);
}

/// Like [`write_when_ready`], for any `output`.
///
/// We poll instead of making it non-blocking, because the child shares that flag with us.
#[cfg(unix)]
pub(crate) fn write_to(
    output: std::os::fd::BorrowedFd<'_>,
    text: &[u8],
    timeout: Option<Duration>,
) -> nix::Result<()> {
    use nix::errno::Errno;
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    let timeout = match timeout {
        Some(timeout) => timeout.try_into().unwrap_or(PollTimeout::ZERO),
        None => PollTimeout::NONE,
    };
    // A larger write could block in spite of the poll, which only matters if there is a timeout.
    let max_chunk = if timeout.is_none() { usize::MAX } else { MIN_PIPE_BUF };

    let mut rest = text;
    while !rest.is_empty() {
        let ready = poll(&mut [PollFd::new(output, PollFlags::POLLOUT)], timeout);
        // The timeout has passed. After an error of the poll we try the write, which decides.
        if ready == Ok(0) {
            return Err(Errno::ETIMEDOUT);
        }

        let chunk = &rest[..rest.len().min(max_chunk)];
        match without_stopping(|| nix::unistd::write(output, chunk)) {
            Ok(written @ 1..) => rest = &rest[written..],
            // A signal has interrupted us, or another process has made it non-blocking. The
            // reader is still there, so we poll again.
            Err(Errno::EINTR | Errno::EAGAIN) => {}
            // The reader has gone, as in `leaselock … 2>&1 | head`, or the output takes nothing
            // for another reason. Trying again could loop forever.
            Ok(0) => return Err(Errno::EIO),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Windows cannot tell whether a write would block, so this waits for as long as it takes. A direct
/// write then delays its sender, but once a store is open the writer takes over.
#[cfg(windows)]
fn write_when_ready(text: &[u8], _timeout: Option<Duration>) {
    use std::io::Write;

    // There is nowhere to report a failure.
    let _ = io::stderr().write_all(text);
}
