//! The two pipes between `hold` and its program: lines come in on stdin, and events go out on
//! stdout.
//!
//! Both can block, so each has its own thread. A program that neither reads nor writes must not
//! stop us from noticing a signal or a lost lease.

use std::io::{self, BufRead, BufReader, Read};
use std::thread;
use std::time::Duration;

use leaselock::text_file;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use crate::clock;
use crate::commands::hold::line::Line;
use crate::output::stdout;

/// How long to wait at exit for the program to read the remaining events. Without a timeout, a
/// program that had stopped reading would prevent us from exiting.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum line length in bytes, so that input without newlines can't exhaust our memory. A result
/// is at most 64 KiB as compact JSON, but escapes and whitespace can make its line much longer.
const MAX_LINE_LENGTH: u64 = 1024 * 1024;
/// How many lines we read ahead before a fast-writing program has to wait. This only serves to
/// bound our memory use.
const MAX_QUEUED_LINES: usize = 64;

pub(super) struct Pipes {
    lines: mpsc::Receiver<Line>,
    /// Unbounded, so that sending an event never blocks on the program.
    events: mpsc::UnboundedSender<String>,
    /// Completes when the printer thread exits.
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

    /// Returns the program's next line, or `None` if stdin or stdout has closed or failed.
    ///
    /// # Cancel safety
    /// No line is lost if the future is dropped.
    pub(super) async fn next_line(&mut self) -> Option<Line> {
        tokio::select! {
            // Prefer a `release` that has already arrived, even if stdout has since failed.
            biased;
            line = self.lines.recv() => line,
            () = self.events.closed() => None,
        }
    }

    /// Queues an event for the program.
    pub(super) fn send(&self, event: impl Serialize) {
        let line = serde_json::to_string(&event).expect("every event can be written as JSON");
        // If stdout has failed, `next_line` will report it.
        let _ = self.events.send(line);
    }

    /// Waits up to `EXIT_TIMEOUT` for the queued events to be printed, since exiting would lose
    /// them. Dropping the sender lets the printer thread exit after the last one.
    pub(super) async fn close(self) {
        drop(self.events);
        clock::timeout(EXIT_TIMEOUT, self.printer_ended).await;
    }
}

/// Prints events until there are no more, or stdout fails.
fn print_events(events: &mut mpsc::UnboundedReceiver<String>) {
    while let Some(event) = events.blocking_recv() {
        // `print` returns `Ok` for a closed pipe, and we deliberately keep going. If we stopped,
        // `next_line` could return `None` before the program's last line had been read. `Input`
        // reports the closed pipe after that line instead.
        //
        // On any other failure we return. That closes the channel, which tells `next_line` that the
        // program can no longer be told about a loss.
        if stdout::print_exact(&event).is_err() {
            return;
        }
    }
}

/// Parses and forwards lines until EOF, skipping blank ones.
///
/// The return value is ignored. Returning closes the channel, so `next_line` treats an error the
/// same as EOF.
fn read_lines(lines: &mpsc::Sender<Line>) -> io::Result<()> {
    let mut input = BufReader::new(decoded_input()?);
    loop {
        let mut text = Vec::new();
        input.by_ref().take(MAX_LINE_LENGTH).read_until(b'\n', &mut text)?;
        // Even a blank line contains a newline, so this is EOF.
        if text.is_empty() {
            return Ok(());
        }

        // No newline means either EOF or an overlong line. Discard the rest of an overlong line, so
        // that it isn't parsed as a separate one.
        let discarded = if text.ends_with(b"\n") { 0 } else { input.skip_until(b'\n')? };
        // A program that encodes each line separately puts a byte order mark before each.
        let text = text_file::read_unvalidated(&text[..], u64::MAX)?;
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

/// Returns [`Input`] as text, without ever holding back a complete line.
fn decoded_input() -> io::Result<Box<dyn Read>> {
    // `chain` remembers an early end, or a terminal would need a second Ctrl-D.
    let mut input = BufReader::new(Input.chain(io::empty()));
    let mut start = Vec::new();
    let length = input.by_ref().take(3).read_until(b'\n', &mut start)?;
    let whole = io::Cursor::new(start).chain(input);
    // The decoder would wait for a third byte. A shorter line has no room for a byte order mark.
    Ok(if length < 3 { Box::new(whole) } else { Box::new(text_file::decode(whole)) })
}

/// Reads stdin, but also reports EOF once stdout has no reader. At that point we can't tell the
/// program about a loss, so we must not keep holding the lock for it.
struct Input;

#[cfg(unix)]
impl Read for Input {
    /// Blocks until stdin is readable or stdout is closed. A closed stdout is reported as EOF (0),
    /// but only once stdin has been drained.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        use std::os::fd::AsFd;

        use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

        let stdin = io::stdin();
        let stdout = io::stdout();

        // The order matters, because the kernel checks these in sequence. A program writes its last
        // line before it exits, so if the kernel sees stdout closed, it will then also see that
        // line. In the opposite order it could miss the line, and we'd lose a `release`.
        let mut ends = [
            PollFd::new(stdout.as_fd(), PollFlags::POLLHUP),
            PollFd::new(stdin.as_fd(), PollFlags::POLLIN),
        ];
        poll(&mut ends, PollTimeout::NONE)?;

        let [_, stdin_end] = &ends;
        match stdin_end.any() {
            // There's nothing to read, so stdout must have woken us.
            Some(false) => Ok(0),
            // stdin has data, is at EOF, or has flags that `nix` doesn't know. The read will tell
            // us which.
            _ => Ok(nix::unistd::read(&stdin, buffer)?),
        }
    }
}

/// Windows can't wait for a pipe's reader to go away, so only EOF on stdin counts there. A program
/// that dies closes both pipes.
#[cfg(windows)]
impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        io::stdin().read(buffer)
    }
}
