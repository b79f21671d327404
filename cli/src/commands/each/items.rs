//! Reads the items of `each`.

use std::io::{self, IsTerminal, Read};

use leaselock::each::Items;

use crate::output::exit::{self, CliError};
use crate::output::format;

/// Linux refuses to start a program with an argument or a variable of 128 KiB. The difference
/// leaves room for the text around the placeholder.
const MAX_ITEM_BYTES: usize = 100_000;

/// Reads stdin to its end. Items end with NUL if `is_null_separated`, and are lines otherwise.
pub(super) fn read(is_null_separated: bool) -> Result<Items, CliError> {
    // The user may have forgotten the pipe, and would take our silence for a slow store.
    if io::stdin().is_terminal() {
        format::print_status("reading the items from the terminal: end them with Ctrl-D");
    }
    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input).map_err(|error| {
        CliError::new(exit::USAGE, format!("cannot read the items from stdin: {error}"))
    })?;
    Ok(Items::new(parse(&input, is_null_separated)?)?)
}

/// Skips empty items, and refuses the whole list if one cannot be passed to a command. We would
/// rather do that before any work than leave a list that no repetition can finish.
fn parse(input: &[u8], is_null_separated: bool) -> Result<Vec<&str>, CliError> {
    let (separator, noun) = if is_null_separated { (b'\0', "item") } else { (b'\n', "line") };

    let mut items = Vec::new();
    for (index, mut bytes) in input.split(|byte| *byte == separator).enumerate() {
        let refusal = |problem: &str, hint: &str| {
            let message = format!("{noun} {} of stdin {problem}", index + 1);
            CliError::new(exit::USAGE, message).hint(hint)
        };

        // A list from Windows must give the same keys as it does to a program that reads lines.
        if !is_null_separated {
            bytes = bytes.strip_suffix(b"\r").unwrap_or(bytes);
        }
        if bytes.contains(&0) {
            return Err(refusal("contains a NUL byte", "if NUL separates the items, add -0"));
        }
        if bytes.len() > MAX_ITEM_BYTES {
            let problem = format!("has more than {MAX_ITEM_BYTES} bytes, too many for an argument");
            return Err(refusal(&problem, "put the data into files, and list their names"));
        }
        let Ok(item) = str::from_utf8(bytes) else {
            let problem = format!("is not UTF-8: {:?}", String::from_utf8_lossy(bytes));
            return Err(refusal(&problem, "rename it, or convert the list with iconv"));
        };
        if !item.is_empty() {
            items.push(item);
        }
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_keep_their_spaces_and_lose_their_endings() {
        assert_eq!(parse(b" a b \r\n\n\r\nlast", false).unwrap(), [" a b ", "last"]);
        assert_eq!(parse(b"a\nb\r\0\0c\0", true).unwrap(), ["a\nb\r", "c"]);
    }
}
