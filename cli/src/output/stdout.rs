//! stdout, for programs and people.

use std::io::{self, Write};

use crate::output::exit::{self, CliError};

/// Prints a line. Returns false if nobody reads it any more, as in `leaselock ls | head`.
pub(crate) fn print(line: &str) -> Result<bool, CliError> {
    write(format!("{line}\n").as_bytes())
}

pub(crate) fn write(bytes: &[u8]) -> Result<bool, CliError> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(CliError::new(exit::INTERNAL, format!("cannot print: {error}"))),
    }
}
