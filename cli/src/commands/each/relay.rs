//! Passes the output of the workers and their children on, through pipes to the parent.
//!
//! There are two reasons not to let them write directly. A program writes when its buffer is full,
//! which is usually in the middle of a line, so the lines of several children would be mixed up. And at
//! a terminal, the parent has to take its bar away before anything is printed.

use std::io::{self, IsTerminal, PipeReader, PipeWriter, Read};
use std::os::fd::AsFd;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{dup2_stderr, dup2_stdout};

use crate::output::exit::CliError;
use crate::output::stderr;
use crate::output::stdout::{self, Delivery, PIPE_BYTES};

/// A longer line is passed on in pieces, so that binary output does not fill our memory.
const MAX_LINE_BYTES: usize = 16 << 20;

pub(super) struct Relay {
    /// Whether there are several workers.
    keeps_lines_whole: bool,
    /// With `--keep-stderr`, a child's stderr arrives a moment late. In a pipe that it shared with
    /// stdout, it could land in the middle of a line.
    is_stderr_late: bool,
    streams: Vec<Stream>,
    buffer: Vec<u8>,
    /// Why some output was lost.
    error: Option<CliError>,
}

/// One pipe from one worker.
struct Stream {
    reader: PipeReader,
    target: Target,
    /// The beginning of a line.
    unfinished: Vec<u8>,
    is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Stdout,
    Stderr,
}

/// A worker's ends of its pipes.
pub(super) struct WorkerOutput {
    stdout: Option<PipeWriter>,
    stderr: PipeWriter,
}

impl Relay {
    pub(super) fn new(workers: usize, is_stderr_late: bool) -> Self {
        Self {
            keeps_lines_whole: workers > 1,
            is_stderr_late,
            streams: Vec::new(),
            buffer: Vec::new(),
            error: None,
        }
    }

    /// Makes the pipes for a worker that is about to be forked.
    pub(super) fn add_worker(&mut self) -> io::Result<WorkerOutput> {
        if stdout::is_also_stderr()? && !self.is_stderr_late {
            // One pipe keeps the order of the two. Only `stdout` tells us when its reader has gone.
            let target = if io::stderr().is_terminal() { Target::Stderr } else { Target::Stdout };
            let stderr = self.add_stream(target)?;
            return Ok(WorkerOutput { stdout: Some(stderr.try_clone()?), stderr });
        }
        let stdout =
            if self.keeps_lines_whole { Some(self.add_stream(Target::Stdout)?) } else { None };
        Ok(WorkerOutput { stdout, stderr: self.add_stream(Target::Stderr)? })
    }

    /// Returns what is ready to be printed after at most `timeout`, which may be nothing. The last call
    /// also returns the unfinished lines.
    pub(super) fn read(&mut self, timeout: Duration, is_last: bool) -> Vec<(Target, Vec<u8>)> {
        self.buffer.resize(PIPE_BYTES, 0);
        let ready = self.poll(timeout);

        let mut output = Vec::new();
        for (stream, is_ready) in self.streams.iter_mut().zip(ready) {
            let mut whole = 0;
            // After an error, such as a signal, the next round reads again.
            if is_ready && let Ok(length) = stream.reader.read(&mut self.buffer) {
                let new = &self.buffer[..length];
                if let Some(newline) = new.iter().rposition(|byte| *byte == b'\n') {
                    whole = stream.unfinished.len() + newline + 1;
                }
                stream.unfinished.extend_from_slice(new);
                stream.is_closed = length == 0;
            }

            let is_too_long = stream.unfinished.len() - whole > MAX_LINE_BYTES;
            if is_last || stream.is_closed || is_too_long || !self.keeps_lines_whole {
                whole = stream.unfinished.len();
            }
            if whole > 0 {
                let rest = stream.unfinished.split_off(whole);
                output.push((stream.target, std::mem::replace(&mut stream.unfinished, rest)));
            }
        }
        self.streams.retain(|stream| !stream.is_closed);
        output
    }

    /// Prints `bytes`, and waits for their reader for as long as it takes.
    pub(super) fn write(&mut self, target: Target, bytes: &[u8]) {
        if target == Target::Stderr {
            return stderr::write_all(bytes);
        }
        match stdout::write(bytes) {
            Ok(Delivery::Written) => return,
            Ok(Delivery::NoReader) => {}
            Err(error) => self.error = Some(error),
        }
        // The children then meet a closed pipe, and their workers start no further item.
        self.streams.retain(|stream| stream.target != Target::Stdout);
    }

    pub(super) fn into_error(self) -> Option<CliError> {
        self.error
    }

    fn add_stream(&mut self, target: Target) -> io::Result<PipeWriter> {
        let (reader, writer) = io::pipe()?;
        self.streams.push(Stream { reader, target, unfinished: Vec::new(), is_closed: false });
        Ok(writer)
    }

    /// For each stream, whether a read would return at once.
    fn poll(&self, timeout: Duration) -> Vec<bool> {
        let readers = self.streams.iter().map(|stream| stream.reader.as_fd());
        let mut ends: Vec<_> =
            readers.map(|reader| PollFd::new(reader, PollFlags::POLLIN)).collect();
        let _ = poll(&mut ends, timeout.try_into().unwrap_or(PollTimeout::ZERO));
        ends.iter().map(|end| end.any() == Some(true)).collect()
    }
}

impl WorkerOutput {
    /// In the worker: sends its output, and that of its children, to the parent.
    pub(super) fn redirect(self) -> io::Result<()> {
        if let Some(stdout) = &self.stdout {
            dup2_stdout(stdout)?;
        }
        Ok(dup2_stderr(&self.stderr)?)
    }
}
