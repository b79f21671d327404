//! stderr, which nobody may be reading: after Ctrl-S, or with a full pipe. A message may be lost, never the work.
//!
//! A thread of its own writes the messages, and is the only one that waits for the reader.

use std::collections::VecDeque;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};

/// How many messages wait for the reader. The oldest are lost first: the last one says how the command ended.
const QUEUE: usize = 1_000;
/// How long the sender waits for its message, so that it comes before the next output of CMD.
const IN_ORDER: Duration = Duration::from_millis(100);
/// How long the last messages may delay the exit.
const AT_EXIT: Duration = Duration::from_secs(2);
/// A pipe that is ready takes this many bytes without a wait: the least `PIPE_BUF` of POSIX.
const PART: usize = 512;

/// The first message is being written.
static MESSAGES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());
static CHANGED: Condvar = Condvar::new();
static MAY_START_THREAD: AtomicBool = AtomicBool::new(false);

/// Call it before a store is opened, and so after the fork of the watchdog. Earlier messages can delay no lease, and
/// a run without later ones needs no thread.
pub(crate) fn allow_thread() {
    MAY_START_THREAD.store(true, Ordering::Relaxed);
}

pub(crate) fn write(text: String) {
    static HAS_THREAD: OnceLock<bool> = OnceLock::new();
    let start = || std::thread::Builder::new().spawn(write_messages).is_ok();
    if !(MAY_START_THREAD.load(Ordering::Relaxed) && *HAS_THREAD.get_or_init(start)) {
        return write_when_ready(&text, IN_ORDER.try_into().unwrap_or(PollTimeout::ZERO));
    }
    let mut messages = messages();
    if messages.len() == QUEUE {
        messages.remove(1);
    }
    messages.push_back(text);
    CHANGED.notify_all();
    if messages.len() == 1 {
        drop(CHANGED.wait_timeout_while(messages, IN_ORDER, |left| !left.is_empty()));
    }
}

/// Call it before the exit.
pub(crate) fn flush() {
    drop(CHANGED.wait_timeout_while(messages(), AT_EXIT, |left| !left.is_empty()));
}

/// Runs a call for which the terminal would stop a background process, and with it the renewals.
pub(crate) fn without_stopping<T>(call: impl FnOnce() -> nix::Result<T>) -> nix::Result<T> {
    let before = SigSet::from(Signal::SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let result = call();
    before.thread_set_mask()?;
    result
}

fn messages() -> MutexGuard<'static, VecDeque<String>> {
    MESSAGES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn write_messages() {
    while let Ok(mut waiting) = CHANGED.wait_while(messages(), |left| left.is_empty()) {
        let text = std::mem::take(&mut waiting[0]);
        drop(waiting);
        write_when_ready(&text, PollTimeout::NONE);
        messages().pop_front();
        CHANGED.notify_all();
    }
}

fn write_when_ready(text: &str, timeout: PollTimeout) {
    let (stderr, mut rest) = (io::stderr(), text.as_bytes());
    let part = if timeout.is_none() { usize::MAX } else { PART };
    while !rest.is_empty()
        && poll(&mut [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)], timeout) != Ok(0)
    {
        match without_stopping(|| nix::unistd::write(&stderr, &rest[..rest.len().min(part)])) {
            Ok(written @ 1..) => rest = &rest[written..],
            Err(Errno::EINTR | Errno::EAGAIN) => {}
            // The reader has gone, as in `leaselock … 2>&1 | head`.
            _ => return,
        }
    }
}
