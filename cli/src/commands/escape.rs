//! `leaselock escape`: turns arbitrary text into a valid name component.

use crate::args::EscapeArgs;
use crate::output::exit::CliError;
use crate::output::stdout;

/// Prints the escaped text, which doesn't have to be UTF-8.
///
/// Scripts use this to build a lock name or key from a path or id that contains forbidden
/// characters.
pub(crate) fn escape(args: &EscapeArgs) -> Result<u8, CliError> {
    stdout::print_exact(&leaselock::escape(args.text.as_encoded_bytes())?)?;
    Ok(0)
}
