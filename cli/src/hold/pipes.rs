//! stdin and stdout of `hold`. Each has a thread, so a program that does not read or write delays nothing.

use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use crate::clock;
use crate::output;

/// How long the last events wait for their reader.
const AT_EXIT: Duration = Duration::from_secs(2);
/// Bytes. A longer line is unknown.
const LONGEST_LINE: u64 = 100;

pub(super) enum Line {
    Confirm,
    Release,
    Unknown,
}

pub(super) struct Pipes {
    lines: mpsc::Receiver<Line>,
    events: mpsc::UnboundedSender<Value>,
    printed: oneshot::Receiver<()>,
}

impl Pipes {
    pub(super) fn open() -> io::Result<Self> {
        let (to_lines, lines) = mpsc::channel(64);
        let (events, mut unprinted) = mpsc::unbounded_channel::<Value>();
        let (printing, printed) = oneshot::channel();
        thread::Builder::new().spawn(move || read_lines(&to_lines))?;
        thread::Builder::new().spawn(move || {
            // `Input` reports a broken pipe, after the lines that came before.
            while unprinted.blocking_recv().is_some_and(|it| output::print(&it.to_string()).is_ok())
            {
            }
            drop(printing);
        })?;
        Ok(Self { lines, events, printed })
    }

    /// `None` if stdin or stdout has closed or failed. Cancel safe.
    pub(super) async fn next_line(&mut self) -> Option<Line> {
        tokio::select! {
            biased;
            line = self.lines.recv() => line,
            () = self.events.closed() => None,
        }
    }

    pub(super) fn send(&self, event: Value) {
        // `next_line` reports a failure.
        let _ = self.events.send(event);
    }

    pub(super) async fn close(self) {
        drop(self.events);
        clock::within(AT_EXIT, self.printed).await;
    }
}

fn read_lines(lines: &mpsc::Sender<Line>) -> io::Result<()> {
    let mut input = BufReader::new(Input);
    loop {
        let mut text = Vec::new();
        input.by_ref().take(LONGEST_LINE).read_until(b'\n', &mut text)?;
        let line = match text.trim_ascii() {
            _ if text.is_empty() => return Ok(()),
            _ if !text.ends_with(b"\n") && input.skip_until(b'\n')? > 0 => Line::Unknown,
            b"" => continue,
            b"confirm" => Line::Confirm,
            b"release" => Line::Release,
            _ => Line::Unknown,
        };
        lines.blocking_send(line).map_err(io::Error::other)?;
    }
}

/// stdin, which also ends when stdout has no reader: no program could learn of a loss.
struct Input;

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (stdin, stdout) = (io::stdin(), io::stdout());
        // In this order, the kernel sees the last line of a program whose exit has closed stdout.
        let mut ends = [
            PollFd::new(stdout.as_fd(), PollFlags::POLLHUP),
            PollFd::new(stdin.as_fd(), PollFlags::POLLIN),
        ];
        poll(&mut ends, PollTimeout::NONE)?;
        match ends[1].any() {
            Some(false) => Ok(0),
            _ => Ok(nix::unistd::read(&stdin, buffer)?),
        }
    }
}
