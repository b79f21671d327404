//! Reads the items of `each`.

use std::io::{self, BufRead, IsTerminal};

use leaselock::each::{Items, shorten};

use crate::output::exit::{self, CliError};
use crate::output::format;

/// Linux refuses to start a program with an argument or a variable of 128 KiB. The difference
/// leaves room for the text around the placeholder.
const MAX_ITEM_BYTES: usize = 100_000;

/// Reads stdin to its end. Items end with NUL if `is_null_separated`, and are lines otherwise. Empty
/// ones are skipped.
pub(super) fn read(is_null_separated: bool) -> Result<Items, CliError> {
    // The user may have forgotten the pipe, and would take our silence for a slow store.
    if io::stdin().is_terminal() {
        format::print_status("reading the items from the terminal: end them with Ctrl-D");
    }
    let separator = if is_null_separated { b'\0' } else { b'\n' };

    // The items go into the list one by one, because a copy of all input would double the memory. One that
    // cannot be passed to a command refuses the whole list, which no repetition could finish.
    let mut refusal = None;
    let mut pieces = (1..).zip(io::stdin().lock().split(separator));
    let texts = std::iter::from_fn(|| {
        let (number, piece) = pieces.next()?;
        match parse(piece, number, is_null_separated) {
            Ok(text) => Some(text),
            Err(error) => {
                refusal = Some(error);
                None
            }
        }
    });
    let items = Items::new(texts.filter(|text| !text.is_empty()))?;
    refusal.map_or(Ok(items), Err)
}

/// The text of the piece of stdin that has this `number`, from 1.
fn parse(
    piece: io::Result<Vec<u8>>,
    number: usize,
    is_null_separated: bool,
) -> Result<String, CliError> {
    let mut bytes = piece.map_err(|error| {
        CliError::new(exit::USAGE, format!("cannot read the items from stdin: {error}"))
    })?;
    let noun = if is_null_separated { "item" } else { "line" };
    let refusal = |problem: &str, hint: &str| {
        CliError::new(exit::USAGE, format!("{noun} {number} of stdin {problem}")).hint(hint)
    };

    // A list from Windows must give the same keys as it does to a program that reads lines.
    if !is_null_separated && bytes.ends_with(b"\r") {
        bytes.pop();
    }
    if bytes.contains(&0) {
        return Err(refusal("contains a NUL byte", "if NUL separates the items, add -0"));
    }
    if bytes.len() > MAX_ITEM_BYTES {
        let problem = format!("has more than {MAX_ITEM_BYTES} bytes, too many for an argument");
        return Err(refusal(&problem, "put the data into files, and list their names"));
    }
    String::from_utf8(bytes).map_err(|error| {
        let problem =
            format!("is not UTF-8: {:?}", shorten(&String::from_utf8_lossy(error.as_bytes())));
        refusal(&problem, "rename it, or convert the list with iconv")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_keep_their_spaces_and_lose_their_endings() {
        assert_eq!(parse(Ok(" a b \r".into()), 1, false).unwrap(), " a b ");
        assert_eq!(parse(Ok("a\nb\r".into()), 1, true).unwrap(), "a\nb\r");
    }
}
