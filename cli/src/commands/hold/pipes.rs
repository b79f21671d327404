//! The two pipes between `hold` and its program: lines come in on stdin, and events go out on
//! stdout.
//!
//! Each has a thread of its own, because both can block. A program that neither reads nor writes
//! must not keep us from noticing a signal or the loss of the lease.

use std::io::{self, BufRead, BufReader, Read};
use std::thread;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use crate::clock;
use crate::commands::hold::line::Line;
use crate::output::stdout;

/// How long the last events wait for their reader. Without a limit, a program that has stopped
/// reading would keep us from exiting.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// In bytes. A result has at most 64 KiB as compact JSON, but escapes and spaces can make its line
/// much longer. Without a limit, input that has no newline would fill our memory.
const MAX_LINE_LENGTH: u64 = 1024 * 1024;
/// How many lines we read ahead. A program that writes faster than we answer then has to wait. The
/// number only bounds our memory.
const MAX_QUEUED_LINES: usize = 64;

pub(super) struct Pipes {
    lines: mpsc::Receiver<Line>,
    /// Unbounded, so that sending an event never waits for the program.
    events: mpsc::UnboundedSender<String>,
    /// Completes when the thread that prints the events has ended.
    printer_ended: oneshot::Receiver<()>,
}

impl Pipes {
    /// Starts both threads.
    pub(super) fn open() -> io::Result<Self> {
        let (line_sender, lines) = mpsc::channel(MAX_QUEUED_LINES);
        thread::Builder::new().spawn(move || read_lines(&line_sender))?;

        let (events, mut event_receiver) = mpsc::unbounded_channel();
        let (printer_alive, printer_ended) = oneshot::channel();
        thread::Builder::new().spawn(move || {
            print_events(&mut event_receiver);
            drop(printer_alive);
        })?;
        Ok(Self { lines, events, printer_ended })
    }

    /// The program's next line, or `None` if stdin or stdout has closed or failed.
    ///
    /// # Cancel safety
    /// No line is lost if the future is dropped.
    pub(super) async fn next_line(&mut self) -> Option<Line> {
        tokio::select! {
            // A `release` that has arrived counts, even if stdout has failed since.
            biased;
            line = self.lines.recv() => line,
            () = self.events.closed() => None,
        }
    }

    /// Queues an event for the program.
    pub(super) fn send(&self, event: impl Serialize) {
        let line = serde_json::to_string(&event).expect("every event can be written as JSON");
        // If stdout has failed, `next_line` reports that.
        let _ = self.events.send(line);
    }

    /// Waits until the queued events are printed, but not for long. The exit would lose them.
    /// Dropping the sender is what lets the printer end after the last one.
    pub(super) async fn close(self) {
        drop(self.events);
        clock::timeout(EXIT_TIMEOUT, self.printer_ended).await;
    }
}

/// Prints events until there are no more, or stdout fails.
fn print_events(events: &mut mpsc::UnboundedReceiver<String>) {
    while let Some(event) = events.blocking_recv() {
        // For a closed pipe, `print` returns `Ok`, and we go on. If we stopped, `next_line` could
        // report the end before the program's last line has been read. `Input` reports it after
        // that line instead. After any other failure we return, which closes the channel, and so
        // tells `next_line` that the program can no longer hear of a loss.
        if stdout::print(&event).is_err() {
            return;
        }
    }
}

/// Parses and forwards lines until the input ends. Blank lines are skipped.
///
/// Nobody looks at the result. Any return closes the channel, so `next_line` reports an error like
/// the end of the input.
fn read_lines(lines: &mpsc::Sender<Line>) -> io::Result<()> {
    let mut input = BufReader::new(Input);
    loop {
        let mut text = Vec::new();
        input.by_ref().take(MAX_LINE_LENGTH).read_until(b'\n', &mut text)?;
        // Even a blank line has its newline, so this is the end of the input.
        if text.is_empty() {
            return Ok(());
        }

        // Without a newline, either the input has ended or the line is too long. We discard the
        // rest of a long line, which would otherwise be taken for a line of its own.
        let discarded = if text.ends_with(b"\n") { 0 } else { input.skip_until(b'\n')? };
        let line = if discarded > 0 {
            Line::parse_truncated(&text)
        } else if text.trim_ascii().is_empty() {
            continue;
        } else {
            Line::parse(&text)
        };
        lines.blocking_send(line).map_err(io::Error::other)?;
    }
}

/// stdin, except that it also ends when stdout has no reader. Nobody could learn of a loss then, so
/// we must not go on holding the lock for them.
struct Input;

#[cfg(unix)]
impl Read for Input {
    /// Blocks until stdin has something or stdout is closed. For the latter it returns 0, like the
    /// end of the input, but only once nothing is left to read.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        use std::os::fd::AsFd;

        use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

        let stdin = io::stdin();
        let stdout = io::stdout();

        // The kernel looks at them in this order. A program writes its last line and then exits, so
        // if the kernel finds stdout closed, it also finds that line. In the other order it could
        // miss the line, and a `release` would be lost.
        let mut ends = [
            PollFd::new(stdout.as_fd(), PollFlags::POLLHUP),
            PollFd::new(stdin.as_fd(), PollFlags::POLLIN),
        ];
        poll(&mut ends, PollTimeout::NONE)?;

        let [_, stdin_end] = &ends;
        match stdin_end.any() {
            // There is nothing to read, so it was stdout that woke us up.
            Some(false) => Ok(0),
            // stdin has data, has ended or has flags that `nix` does not know. The read tells
            // which.
            _ => Ok(nix::unistd::read(&stdin, buffer)?),
        }
    }
}

/// Windows cannot wait for the reader of a pipe to go away, so only the end of stdin counts there.
/// A program that dies closes both pipes.
#[cfg(windows)]
impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        io::stdin().read(buffer)
    }
}
