//! stdin and stdout of `hold`. Each has a thread, so a program that does not read or write delays nothing.

use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use crate::clock;
use crate::output::stdout;

/// How long the last events wait for their reader.
const AT_EXIT: Duration = Duration::from_secs(2);
/// Bytes. A result has at most 64 KiB as compact JSON, but escapes and spaces can make its line much longer.
const LONGEST_LINE: u64 = 1024 * 1024;

/// What the work has returned, or why that cannot be stored.
pub(super) type WorkResult = Result<Value, String>;

pub(super) enum Line {
    Confirm,
    Release,
    /// The work of `--once` has succeeded.
    Finish(WorkResult),
    /// The work of `--once` has failed, for this reason.
    Fail(Option<String>),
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
            while unprinted.blocking_recv().is_some_and(|it| stdout::print(&it.to_string()).is_ok())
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
        clock::timeout(AT_EXIT, self.printed).await;
    }
}

fn read_lines(lines: &mpsc::Sender<Line>) -> io::Result<()> {
    let mut input = BufReader::new(Input);
    loop {
        let mut text = Vec::new();
        input.by_ref().take(LONGEST_LINE).read_until(b'\n', &mut text)?;
        if text.is_empty() {
            return Ok(());
        }

        let is_cut = !text.ends_with(b"\n") && input.skip_until(b'\n')? > 0;
        if is_cut || !text.trim_ascii().is_empty() {
            lines.blocking_send(parse(&text, is_cut)).map_err(io::Error::other)?;
        }
    }
}

/// `is_cut` says that `line` is only the beginning of a line that was too long.
fn parse(line: &[u8], is_cut: bool) -> Line {
    let text = line.trim_ascii();
    let end_of_word =
        text.iter().position(|byte| !byte.is_ascii_alphabetic()).unwrap_or(text.len());
    let (word, rest) = text.split_at(end_of_word);
    let rest = rest.trim_ascii();

    // The word `finish` says that the work is done. Nothing that follows may turn it into an unknown line, or the
    // next caller would do the work again.
    match (word, rest) {
        (b"finish", _) if is_cut => Line::Finish(Err("the result is too large".to_owned())),
        (b"finish", b"") => Line::Finish(Ok(Value::Null)),
        // Every other value shows where it ends, but 12 may be the beginning of 1200.
        (b"finish", _) if line.last().is_some_and(u8::is_ascii_digit) => {
            Line::Finish(Err("the input ended within the result".to_owned()))
        }
        (b"finish", json) => Line::Finish(parse_result(json)),
        (b"fail", b"") => Line::Fail(None),
        (b"fail", reason) => Line::Fail(Some(String::from_utf8_lossy(reason).into_owned())),
        (b"confirm", b"") if !is_cut => Line::Confirm,
        (b"release", b"") if !is_cut => Line::Release,
        _ => Line::Unknown,
    }
}

fn parse_result(json: &[u8]) -> WorkResult {
    let value =
        serde_json::from_slice(json).map_err(|error| format!("the result is not JSON: {error}"))?;
    if has_huge_number(&value) {
        return Err("the result has a number beyond 64 bits: write it as a string".to_owned());
    }
    Ok(value)
}

/// The parser rounds an integer that does not fit into 64 bits, so later callers would get another one.
fn has_huge_number(value: &Value) -> bool {
    match value {
        Value::Number(number) if number.is_f64() => {
            number.as_f64().is_some_and(|float| float.abs() >= 2_f64.powi(63))
        }
        Value::Array(items) => items.iter().any(has_huge_number),
        Value::Object(fields) => fields.values().any(has_huge_number),
        _ => false,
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
