//! Writes results to stdout.
//!
//! `println!` panics if the reader has gone, as in `leaselock ls | head`. This module treats that
//! as a normal outcome, which most callers ignore.

use std::io;
#[cfg(unix)]
use std::os::fd::AsFd;

use leaselock::text::printable;
use serde::Serialize;

use crate::output::exit::{self, CliError};

/// The usual maximum capacity of a pipe, so that a single read of this size drains it.
pub(crate) const PIPE_BYTES: usize = 1 << 20;

/// The outcome of a write to stdout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Written,
    /// The reader closed the pipe, so there's no point in printing more.
    NoReader,
}

/// Prints `text` for people to read, making each of its lines [`printable`].
pub(crate) fn print(text: &str) -> Result<Delivery, CliError> {
    let lines: Vec<_> = text.split('\n').map(printable).collect();
    print_exact(&lines.join("\n"))
}

/// Prints `text` and a newline, for a program that needs it unchanged.
pub(crate) fn print_exact(text: &str) -> Result<Delivery, CliError> {
    write(format!("{text}\n").as_bytes())
}

/// Prints `result` as indented JSON.
pub(crate) fn print_json(result: &impl Serialize) -> Result<Delivery, CliError> {
    print_exact(&serde_json::to_string_pretty(result).map_err(not_json)?)
}

/// Prints `result` as a single line of JSON.
pub(crate) fn print_json_line(result: &impl Serialize) -> Result<Delivery, CliError> {
    print_exact(&serde_json::to_string(result).map_err(not_json)?)
}

fn not_json(error: serde_json::Error) -> CliError {
    CliError::new(exit::INTERNAL, error.to_string())
}

/// Writes and flushes `bytes`. Blocks for as long as the reader isn't reading.
///
/// # Errors
/// Fails on any I/O error other than a closed pipe, such as a full disk.
pub(crate) fn write(bytes: &[u8]) -> Result<Delivery, CliError> {
    match write_all(bytes) {
        Ok(()) => Ok(Delivery::Written),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Delivery::NoReader),
        Err(error) => Err(CliError::new(exit::CANNOT_WRITE, format!("cannot print: {error}"))),
    }
}

/// Unlike the standard library, also waits if another program has made stdout non-blocking.
#[cfg(unix)]
fn write_all(bytes: &[u8]) -> io::Result<()> {
    let out = io::stdout().lock();
    Ok(super::descriptor::write(out.as_fd(), bytes, None)?)
}

#[cfg(windows)]
fn write_all(bytes: &[u8]) -> io::Result<()> {
    use std::io::Write;

    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()
}
