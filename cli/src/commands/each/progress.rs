//! Shows how far `each` has got: in a bar on a terminal, and otherwise in a line now and then.
//!
//! A child that wrote to the terminal would continue the line of the bar, and the next frame would
//! erase an unfinished line of the child. So while there is a bar, what the workers and their
//! children print goes through a pipe to the parent, which takes the bar away before it passes that
//! on. A thread of its own does both, because a write to a paused terminal blocks.

use std::io::{self, IsTerminal, PipeReader, PipeWriter, Read};
use std::os::fd::AsFd;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{dup2_stderr, dup2_stdout};
use rustix::fs::fstat;

use crate::clock::Timestamp;
use crate::commands::each::worker::Progress;
use crate::output::spinner::{DELAY, Spinner, TICK};
use crate::output::{format, stderr};
use crate::supervisor::job::Job;

/// How often we print the progress without a bar. Each time adds a line to someone's log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The width of the bar, in characters.
const BAR_WIDTH: usize = 24;
/// The most that a pipe usually holds, so that one last read empties it.
const BUFFER_BYTES: usize = 1 << 20;

/// The pipe that stands in for the terminal.
pub(super) struct Relay {
    reader: PipeReader,
    /// The parent keeps it open too, so that a read never meets the end of the pipe.
    writer: PipeWriter,
}

impl Relay {
    /// `None` if we cannot draw a bar. Call it before the workers are forked.
    pub(super) fn for_terminal() -> io::Result<Option<Self>> {
        if !Spinner::is_possible() {
            return Ok(None);
        }
        let (reader, writer) = io::pipe()?;
        Ok(Some(Self { reader, writer }))
    }

    /// In a worker: sends to the parent whatever would have gone to the terminal of the bar.
    pub(super) fn redirect_output(self) -> io::Result<()> {
        if io::stdout().is_terminal()
            && fstat(io::stdout())?.st_rdev == fstat(io::stderr())?.st_rdev
        {
            dup2_stdout(&self.writer)?;
        }
        Ok(dup2_stderr(&self.writer)?)
    }

    /// The main function of the thread. It ends when `updates` is closed.
    fn run(mut self, updates: &Receiver<Progress>) {
        let started = Timestamp::now();
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut spinner = Spinner::default();
        let mut progress = Progress::default();
        let mut is_at_start_of_line = true;

        loop {
            // We ask before the read, so that the last one finds all that the workers have written.
            let is_last_round = loop {
                match updates.try_recv() {
                    Ok(update) => progress = update,
                    Err(error) => break error == TryRecvError::Disconnected,
                }
            };

            let timeout = if is_last_round { Duration::ZERO } else { TICK };
            let output = self.read(&mut buffer, timeout);
            if let Some(last_byte) = output.last() {
                // Dropping the spinner erases its line.
                spinner = Spinner::default();
                stderr::write_all(output);
                is_at_start_of_line = *last_byte == b'\n';
            }

            if is_last_round {
                return;
            }
            if is_at_start_of_line && started.elapsed() >= DELAY {
                let time = format::duration(started.elapsed());
                spinner.draw(&format!("{} {}, {time}", bar(progress), counts(progress)));
            }
        }
    }

    /// Returns what arrives within `timeout`, which may be nothing.
    fn read<'a>(&mut self, buffer: &'a mut [u8], timeout: Duration) -> &'a [u8] {
        let timeout = timeout.try_into().unwrap_or(PollTimeout::ZERO);
        let ready = poll(&mut [PollFd::new(self.reader.as_fd(), PollFlags::POLLIN)], timeout);
        // Either call can be interrupted by a signal, and the next round then repeats it.
        let length = if ready == Ok(1) { self.reader.read(buffer).unwrap_or(0) } else { 0 };
        &buffer[..length]
    }
}

pub(super) enum Display {
    Bar { updates: Sender<Progress>, thread: JoinHandle<()> },
    Log { last_line: Timestamp },
}

impl Display {
    /// Draws a bar if there is a `relay`.
    pub(super) fn start(relay: Option<Relay>) -> io::Result<Self> {
        let Some(relay) = relay else { return Ok(Self::Log { last_line: Timestamp::now() }) };
        let (updates, receiver) = mpsc::channel();
        let thread = thread::Builder::new().spawn(move || relay.run(&receiver))?;
        Ok(Self::Bar { updates, thread })
    }

    /// Call it at every change, and at least once in a [`TICK`].
    pub(super) fn update(&mut self, job: &Job<'_>, progress: Progress) {
        match self {
            Self::Bar { updates, .. } => {
                // The thread receives until `finish`, so this cannot fail.
                let _ = updates.send(progress);
            }
            Self::Log { last_line } => {
                if last_line.elapsed() >= LOG_INTERVAL {
                    *last_line = Timestamp::now();
                    job.inform(&counts(progress));
                }
            }
        }
    }

    /// Passes the last output on, and removes the bar.
    pub(super) fn finish(self) {
        if let Self::Bar { updates, thread } = self {
            drop(updates);
            let _ = thread.join();
        }
    }
}

/// `[######------]`. An item that was given up counts, since no more time is spent on it.
fn bar(progress: Progress) -> String {
    let settled = progress.done + progress.failed;
    let filled = (settled * BAR_WIDTH).checked_div(progress.total).unwrap_or(0);
    format!("[{:-<BAR_WIDTH$}]", "#".repeat(filled))
}

/// `120 of 2000 done, 3 failed`
fn counts(progress: Progress) -> String {
    let mut text = format!("{} of {} done", progress.done, progress.total);
    if progress.failed > 0 {
        text.push_str(&format!(", {} failed", progress.failed));
    }
    text
}
