//! Reads and validates the items of `each` from stdin.

use std::io::{self, BufRead, IsTerminal};

use leaselock::each::{Items, shorten};

use crate::acquire::nested;
use crate::output::exit::{self, CliError};
use crate::output::format;

/// Linux won't start a program if an argument or environment variable reaches 128 KiB. This limit
/// leaves some space for the text around the `{}` placeholder.
const MAX_ITEM_BYTES: usize = 100_000;

/// Reads all items from stdin, skipping empty ones. Items are terminated by NUL if
/// `is_null_separated`, and by a newline otherwise.
///
/// Under an outer `--once`, fails if stdin has no bytes at all. That's what a failed program leaves
/// in a pipe, and our success would be recorded and block the retry.
pub(super) fn read(is_null_separated: bool) -> Result<Items, CliError> {
    // The user may have forgotten the pipe, and would mistake our silence for a slow store.
    if io::stdin().is_terminal() {
        format::print_status("reading the items from the terminal: end them with Ctrl-D");
    }
    let separator = if is_null_separated { b'\0' } else { b'\n' };

    let mut pieces = (1..).zip(io::stdin().lock().split(separator)).peekable();
    if pieces.peek().is_none() && nested::is_under_outer_once() {
        return Err(no_list_error(is_null_separated));
    }

    // Stream the items into the list, because buffering all the input first would double the memory
    // use. If any item can't be passed to a command, reject the whole list: no rerun could ever
    // complete it.
    let mut refusal = None;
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

fn no_list_error(is_null_separated: bool) -> CliError {
    let message = "stdin is empty, so the program that makes the list may have failed: not counted \
                   as a success for the outer --once, --once-per or `each`";
    let empty_item = if is_null_separated { r"printf '\0'" } else { "echo" };
    CliError::new(exit::UNFINISHED, message).hint(format!(
        "if the list may be empty, end it with `{empty_item}`, as in `{{ ./make-list && {empty_item}; }} | leaselock each …`"
    ))
}

/// Validates and decodes one item. `number` is its 1-based position, for error messages.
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

    // Strip the CR of a Windows line ending, so that we get the same keys as a program that reads
    // the list line by line.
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
