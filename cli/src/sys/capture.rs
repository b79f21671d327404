//! Passes the output of the child on, and remembers its end for `--keep-output`.
//!
//! The child writes to pipes, which are made before the watchdog is forked and serve all its children. In
//! the supervisor, a thread for each pipe copies from it to our own stdout or stderr. Only these threads
//! ever wait for a reader of our output. The pipe then fills up and the child waits too, as it would have
//! without us, while the lease is renewed and the child can be stopped.
//!
//! We never wait for the end of a pipe, because a process that the child has left behind may hold it open.
//! When the child has ended, all that it wrote is either read or in the pipe, and one more read gets that.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::sync::Notify;

use crate::output::stdout::PIPE_BYTES;
use crate::output::{stderr, stdout};

/// How often an idle thread looks whether its reader has gone, or we have read its pipe for it.
const IDLE_MILLISECONDS: u8 = 100;

/// The supervisor's ends of the pipes.
#[derive(Clone, Debug)]
pub(crate) struct Capture(Arc<Shared>);

/// The watchdog's ends of the pipes.
#[derive(Debug)]
pub(crate) struct ChildOutput {
    stdout: PipeWriter,
    stderr: PipeWriter,
}

#[derive(Debug)]
struct Shared {
    /// Nothing that can block is done while this is locked.
    state: Mutex<State>,
    /// Notified when a thread has passed something on, or has ended.
    progress: Notify,
}

#[derive(Debug)]
struct State {
    /// The first one is stdout. There is no second if stderr leads to the same place.
    streams: Vec<Stream>,
    /// The last bytes of all streams, in the order in which we have read them.
    end: Vec<u8>,
    max_bytes: usize,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct Stream {
    /// `None` once its thread has ended. The child then meets a closed pipe.
    pipe: Option<Arc<PipeReader>>,
    /// Our own stdout or stderr.
    target: Arc<OwnedFd>,
    /// What has been read, and not yet taken by the thread.
    unsent: Vec<u8>,
    bytes_read: u64,
    bytes_sent: u64,
    /// Why some output was lost although it has a reader, for example because a disk is full.
    error: Option<Errno>,
}

/// Makes the pipes. The capture remembers the last `max_bytes` that pass through them.
pub(crate) fn pipes(max_bytes: usize) -> io::Result<(Capture, ChildOutput)> {
    let mut streams = Vec::new();
    let mut add_stream = |target: OwnedFd| -> io::Result<PipeWriter> {
        let (reader, writer) = io::pipe()?;
        streams.push(Stream {
            pipe: Some(Arc::new(reader)),
            target: Arc::new(target),
            unsent: Vec::new(),
            bytes_read: 0,
            bytes_sent: 0,
            error: None,
        });
        Ok(writer)
    };

    let stdout = add_stream(io::stdout().as_fd().try_clone_to_owned()?)?;
    // One pipe keeps the order of the two.
    let stderr = if stdout::is_also_stderr()? {
        stdout.try_clone()?
    } else {
        add_stream(io::stderr().as_fd().try_clone_to_owned()?)?
    };

    let state = State { streams, end: Vec::new(), max_bytes, buffer: vec![0; PIPE_BYTES] };
    let shared = Shared { state: Mutex::new(state), progress: Notify::new() };
    Ok((Capture(Arc::new(shared)), ChildOutput { stdout, stderr }))
}

impl ChildOutput {
    /// Lets `command` write to the pipes.
    pub(crate) fn attach(&self, command: &mut Command) -> io::Result<()> {
        command.stdout(self.stdout.try_clone()?).stderr(self.stderr.try_clone()?);
        Ok(())
    }
}

impl Capture {
    /// Starts the threads. Call it once, after the fork of the watchdog.
    pub(crate) fn start(&self) -> io::Result<()> {
        let count = self.state().streams.len();
        for number in 0..count {
            let capture = self.clone();
            thread::Builder::new().spawn(move || {
                capture.pass_on(number);
                capture.state().streams[number].pipe = None;
                capture.0.progress.notify_one();
            })?;
        }
        Ok(())
    }

    /// Returns the end of what was written since the last call. It never waits.
    pub(crate) fn take_end(&self) -> String {
        let mut state = self.state();
        for number in 0..state.streams.len() {
            state.read(number);
        }
        String::from_utf8_lossy(&std::mem::take(&mut state.end)).into_owned()
    }

    /// Waits until all that has been read so far is passed on, or has no reader any more.
    ///
    /// # Errors
    /// Some of the child's stdout could not be written.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn flush(&self) -> nix::Result<()> {
        // A process that was left behind may write without end, so later output does not count.
        let goals: Vec<_> = self.state().streams.iter().map(|stream| stream.bytes_read).collect();
        for (number, goal) in goals.into_iter().enumerate() {
            while !self.has_sent(number, goal) {
                self.0.progress.notified().await;
            }
        }
        self.state().streams[0].error.take().map_or(Ok(()), Err)
    }

    fn has_sent(&self, number: usize, bytes: u64) -> bool {
        let stream = &self.state().streams[number];
        stream.pipe.is_none() || stream.bytes_sent >= bytes
    }

    /// The main function of a thread. It returns when the pipe has no writer or our output no reader.
    fn pass_on(&self, number: usize) {
        let (pipe, target) = {
            let stream = &self.state().streams[number];
            (stream.pipe.clone().expect("only this thread closes it"), Arc::clone(&stream.target))
        };

        while !stdout::is_closed_pipe(target.as_fd()) {
            let (bytes, is_open) = {
                let mut state = self.state();
                let is_open = state.read(number);
                (std::mem::take(&mut state.streams[number].unsent), is_open)
            };
            if bytes.is_empty() {
                if !is_open {
                    return;
                }
                is_readable(&pipe, IDLE_MILLISECONDS.into());
                continue;
            }

            let written = stderr::write_to(target.as_fd(), &bytes, None);
            let stream = &mut self.state().streams[number];
            match written {
                Ok(()) => {}
                Err(Errno::EPIPE | Errno::ECONNRESET) => return,
                // We read on, because a closed pipe would kill a job whose only trouble is a full log.
                Err(error) => stream.error = Some(error),
            }
            stream.bytes_sent += bytes.len() as u64;
            self.0.progress.notify_one();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Empties the pipe of a stream without waiting, and returns whether more may come.
    fn read(&mut self, number: usize) -> bool {
        let stream = &mut self.streams[number];
        let Some(mut pipe) = stream.pipe.as_deref() else { return false };
        // Nobody reads without the mutex, so what the poll has found is still there.
        if !is_readable(pipe, PollTimeout::ZERO) {
            return true;
        }
        // After an error, such as a signal, the next round reads again.
        let Ok(length) = pipe.read(&mut self.buffer) else { return true };

        let new = &self.buffer[..length];
        stream.unsent.extend_from_slice(new);
        stream.bytes_read += length as u64;
        self.end.extend_from_slice(&new[length.saturating_sub(self.max_bytes)..]);
        self.end.drain(..self.end.len().saturating_sub(self.max_bytes));
        length > 0
    }
}

/// Whether a read would return at once, after waiting up to `timeout` for that.
fn is_readable(pipe: &PipeReader, timeout: PollTimeout) -> bool {
    poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], timeout) == Ok(1)
}
