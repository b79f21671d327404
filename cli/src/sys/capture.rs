//! Passes the stderr of the child on, and remembers its end for `--keep-stderr`.
//!
//! The child writes to a pipe, which is made before the watchdog is forked and serves all its children. In
//! the supervisor, a thread copies from it to our own stderr. Only that thread ever waits for the reader
//! of our stderr. The pipe then fills up and the child waits too, as it would have without us, while the
//! lease is renewed and the child can be stopped.
//!
//! We never wait for the end of the pipe, because a process that the child has left behind may hold it open.
//! When the child has ended, all that it wrote is either read or in the pipe, and one more read gets that.
//!
//! Stdout is never captured. It may carry the job's data, which has to be written under the lock, and
//! the job has to learn if that write fails.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::sync::Notify;

use crate::output::stdout::PIPE_BYTES;
use crate::output::{stderr, stdout};

/// How often the idle thread looks whether its reader has gone, or we have read the pipe for it.
const IDLE_MILLISECONDS: u8 = 100;

/// The supervisor's end of the pipe.
#[derive(Clone, Debug)]
pub(crate) struct Capture(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Nothing that can block is done while this is locked.
    state: Mutex<State>,
    /// Notified when the thread has passed something on, or has ended.
    progress: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// `None` once the thread has ended. The child then meets a closed pipe.
    pipe: Option<Arc<PipeReader>>,
    buffer: Vec<u8>,
    /// What has been read, and not yet taken by the thread.
    unsent: Vec<u8>,
    bytes_read: u64,
    bytes_sent: u64,
    /// The last `max_bytes` that have been read.
    end: Vec<u8>,
    max_bytes: usize,
}

/// Makes the pipe. The capture remembers the last `max_bytes` that pass through it.
pub(crate) fn pipe(max_bytes: usize) -> io::Result<(Capture, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    let pipe = Some(Arc::new(reader));
    let state = State { pipe, buffer: vec![0; PIPE_BYTES], max_bytes, ..State::default() };
    let shared = Shared { state: Mutex::new(state), progress: Notify::new() };
    Ok((Capture(Arc::new(shared)), writer))
}

impl Capture {
    /// Starts the thread. Call it once, after the fork of the watchdog.
    pub(crate) fn start(&self) -> io::Result<()> {
        let capture = self.clone();
        thread::Builder::new().spawn(move || {
            capture.pass_on();
            capture.state().pipe = None;
            capture.0.progress.notify_one();
        })?;
        Ok(())
    }

    /// Returns the end of what was written since the last call. It never waits.
    pub(crate) fn take_end(&self) -> String {
        let mut state = self.state();
        state.read();
        String::from_utf8_lossy(&std::mem::take(&mut state.end)).into_owned()
    }

    /// Waits until all that has been read so far is passed on, or has no reader any more.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn flush(&self) {
        // A process that was left behind may write without end, so later output does not count.
        let goal = self.state().bytes_read;
        while !self.has_sent(goal) {
            self.0.progress.notified().await;
        }
    }

    fn has_sent(&self, bytes: u64) -> bool {
        let state = self.state();
        state.pipe.is_none() || state.bytes_sent >= bytes
    }

    /// The main function of the thread. It returns when the pipe has no writer or our stderr no reader.
    fn pass_on(&self) {
        let pipe = self.state().pipe.clone().expect("only this thread closes it");
        let target = io::stderr();

        while !stdout::is_closed_pipe(target.as_fd()) {
            let (bytes, is_open) = {
                let mut state = self.state();
                let is_open = state.read();
                (std::mem::take(&mut state.unsent), is_open)
            };
            if bytes.is_empty() {
                if !is_open {
                    return;
                }
                is_readable(&pipe, IDLE_MILLISECONDS.into());
                continue;
            }

            // After any other error we read on, because a closed pipe would kill a job whose only
            // trouble is a full log.
            let written = stderr::write_to(target.as_fd(), &bytes, None);
            if matches!(written, Err(Errno::EPIPE | Errno::ECONNRESET)) {
                return;
            }
            self.state().bytes_sent += bytes.len() as u64;
            self.0.progress.notify_one();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Empties the pipe without waiting, and returns whether more may come.
    fn read(&mut self) -> bool {
        let Some(mut pipe) = self.pipe.as_deref() else { return false };
        // Nobody reads without the mutex, so what the poll has found is still there.
        if !is_readable(pipe, PollTimeout::ZERO) {
            return true;
        }
        // After an error, such as a signal, the next round reads again.
        let Ok(length) = pipe.read(&mut self.buffer) else { return true };

        let new = &self.buffer[..length];
        self.unsent.extend_from_slice(new);
        self.bytes_read += length as u64;
        self.end.extend_from_slice(&new[length.saturating_sub(self.max_bytes)..]);
        self.end.drain(..self.end.len().saturating_sub(self.max_bytes));
        length > 0
    }
}

/// Whether a read would return at once, after waiting up to `timeout` for that.
fn is_readable(pipe: &PipeReader, timeout: PollTimeout) -> bool {
    poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], timeout) == Ok(1)
}
