//! `leaselock escape`: turns any text into a valid part of a name.

use crate::args::EscapeArgs;
use crate::output::exit::{self, CliError};
use crate::output::stdout;

/// Prints the escaped text, so that a script can make a lock's name or a key from a path or an id
/// that has forbidden characters. The text need not be UTF-8.
pub(crate) fn escape(args: &EscapeArgs) -> Result<u8, CliError> {
    // The library can escape the empty text too. But here it most likely comes from a variable that
    // is not set, and all such callers would share one valid key.
    if args.text.is_empty() {
        return Err(
            CliError::new(exit::USAGE, "TEXT is empty").hint("check that its variable is set")
        );
    }
    stdout::print(&leaselock::escape(args.text.as_encoded_bytes()))?;
    Ok(0)
}
