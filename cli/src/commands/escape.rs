//! `leaselock escape`: turns any text into a valid part of a name.

use crate::args::EscapeArgs;
use crate::output::exit::CliError;
use crate::output::stdout;

/// Prints the escaped text, so that a script can make a lock's name or a key from a path or an id
/// that has forbidden characters. The text need not be UTF-8.
pub(crate) fn escape(args: &EscapeArgs) -> Result<u8, CliError> {
    stdout::print(&leaselock::escape(args.text.as_encoded_bytes())?)?;
    Ok(0)
}
