//! Reads and validates the items of `each` from stdin.
//!
//! An item's text is its key, so a trace of the file's format in it would make the item run again,
//! or under a wrong name. One bad item rejects the whole list, before anything has run.

use std::io::{self, BufRead, BufReader, IsTerminal, Read};

use leaselock::each::{Items, shorten};
use leaselock::text_file::{self, CTRL_Z};

use crate::acquire::nested;
use crate::output::exit::{self, CliError};
use crate::output::format;

/// Linux won't start a program if an argument or environment variable reaches 128 KiB. This limit
/// leaves some space for the text around the `{}` placeholder.
const MAX_ITEM_BYTES: usize = 100_000;
/// How much of the list we look at before reading its items.
const HEAD_BYTES: u64 = 4096;

const UTF_16_HINT: &str = "save the list as UTF-8; if it has one item per line, leave out -0";

/// Reads all items from stdin, skipping empty ones. If `is_null_separated`, items are terminated by
/// NUL and taken exactly as they are. Otherwise stdin is a text file with one item per line.
///
/// Under an outer `--once`, fails if stdin has no bytes at all. That's what a failed program leaves
/// in a pipe, and our success would be recorded and block the retry.
pub(super) fn read(is_null_separated: bool) -> Result<Items, CliError> {
    // The user may have forgotten the pipe, and would mistake our silence for a slow store.
    if io::stdin().is_terminal() {
        format::print_status("reading the items from the terminal: end them with Ctrl-D");
    }
    // `chain` remembers the end of a short list, or a terminal would need a second Ctrl-D.
    let stdin = io::stdin().lock().chain(io::empty());
    let mut input: Box<dyn Read> =
        if is_null_separated { Box::new(stdin) } else { Box::new(text_file::decode(stdin)) };

    let mut head = Vec::new();
    input.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| read_error(&error))?;
    if head.is_empty() && nested::is_under_outer_once() {
        return Err(no_list_error(is_null_separated));
    }
    if is_null_separated && is_split_into_letters(&head) {
        let message = "stdin has a NUL beside each letter, so it seems to be UTF-16";
        return Err(CliError::new(exit::USAGE, message).hint(UTF_16_HINT));
    }

    // Stream the items into the list, because buffering all the input first would double the memory
    // use.
    let input = BufReader::new(io::Cursor::new(head).chain(input));
    let mut reader = ItemReader { input, is_null_separated, number: 0, total_bytes: 0 };
    Items::try_new(std::iter::from_fn(|| reader.next_item().transpose()))
}

struct ItemReader<R> {
    input: R,
    is_null_separated: bool,
    /// The 1-based position of the last line or item read.
    number: usize,
    total_bytes: usize,
}

impl<R: BufRead> ItemReader<R> {
    /// Returns the next item that isn't empty, or `None` at the end of the list.
    fn next_item(&mut self) -> Result<Option<String>, CliError> {
        let separator = if self.is_null_separated { b'\0' } else { b'\n' };
        loop {
            // If we cut a piece off here, it's too long even after losing two bytes as its ending.
            let mut piece = Vec::new();
            let mut limited = self.input.by_ref().take(MAX_ITEM_BYTES as u64 + 3);
            let length =
                limited.read_until(separator, &mut piece).map_err(|error| read_error(&error))?;
            if length == 0 {
                return Ok(None);
            }
            remove_ending(&mut piece, separator);

            // Count what we skip too, or we'd read an endless stream of empty lines forever.
            self.number += 1;
            self.total_bytes += piece.len();
            Items::check_size(self.number, self.total_bytes)?;

            let item = if self.is_null_separated { parse_item(piece) } else { parse_line(piece) };
            let item = item.map_err(|refusal| self.error(&refusal))?;
            if !item.is_empty() {
                return Ok(Some(item));
            }
        }
    }

    fn error(&self, refusal: &Refusal) -> CliError {
        let noun = if self.is_null_separated { "item" } else { "line" };
        CliError::new(exit::USAGE, format!("{noun} {} of stdin {}", self.number, refusal.problem))
            .hint(refusal.hint)
    }
}

/// Why a line or an item can't be used.
struct Refusal {
    problem: String,
    hint: &'static str,
}

fn refuse(problem: impl Into<String>, hint: &'static str) -> Result<String, Refusal> {
    Err(Refusal { problem: problem.into(), hint })
}

/// Removes the separator, and whatever else Windows puts at the end of a line or a text file.
fn remove_ending(piece: &mut Vec<u8>, separator: u8) {
    let is_terminated = piece.pop_if(|byte| *byte == separator).is_some();
    if separator == b'\n' && !is_terminated {
        piece.pop_if(|byte| *byte == CTRL_Z);
    }
    if separator == b'\n' {
        piece.pop_if(|byte| *byte == b'\r');
    }
}

/// Validates one line, without its ending. A line with only whitespace counts as empty.
fn parse_line(line: Vec<u8>) -> Result<String, Refusal> {
    // Check for other separators first, since they also explain a line that is too long.
    if line.contains(&0) {
        let hint = "if the list is UTF-16, save it as UTF-8; if it is from `find -print0`, add -0";
        return refuse("contains a NUL byte", hint);
    }
    if line.contains(&b'\r') {
        let hint = r"end each line with LF or CRLF, as `tr '\r' '\n'` does, or use -0";
        return refuse("contains a carriage return", hint);
    }
    if line.contains(&CTRL_Z) {
        let hint = r"remove it with `tr -d '\032'`, or use -0";
        return refuse("contains Ctrl-Z, which ends a text file on Windows", hint);
    }

    let text = parse_argument(line, "save the list as UTF-8, or convert it with iconv")?;
    if text.contains('\u{feff}') {
        let hint = "if the list joins several files, save each as UTF-8 without a BOM";
        return refuse(format!("contains a byte order mark: {:?}", shorten(&text)), hint);
    }
    if text.contains(char::REPLACEMENT_CHARACTER) {
        let problem = format!("contains U+FFFD in place of a lost letter: {:?}", shorten(&text));
        return refuse(problem, "export the list again as UTF-8, or use -0 if that is its name");
    }
    Ok(if text.trim_start().is_empty() { String::new() } else { text })
}

/// Validates one item of a NUL-separated list.
fn parse_item(item: Vec<u8>) -> Result<String, Refusal> {
    // In UTF-16, a line ending has a NUL beside it in every language.
    if matches!(item[..], [b'\n' | b'\r']) {
        return refuse("is only a line ending, so stdin may be UTF-16", UTF_16_HINT);
    }
    parse_argument(item, "rename it, or convert the list to UTF-8 with iconv")
}

/// Checks that `bytes` can be both a key and a program's argument.
fn parse_argument(bytes: Vec<u8>, encoding_hint: &'static str) -> Result<String, Refusal> {
    if bytes.len() > MAX_ITEM_BYTES {
        let problem = format!("has more than {MAX_ITEM_BYTES} bytes, too many for an argument");
        return refuse(problem, "check whether the list needs -0, or list the names of files");
    }
    String::from_utf8(bytes).or_else(|error| {
        let shown = shorten(&String::from_utf8_lossy(error.as_bytes()));
        refuse(format!("is not UTF-8: {shown:?}"), encoding_hint)
    })
}

/// Returns whether the `head` of a NUL-separated list is UTF-16 text, whose letters would each run
/// as an item.
///
/// `abc` in UTF-16 has the same bytes as the list `a`, `b`, `c`, which must work. So there has to
/// be a further sign: a path's punctuation, or a word that ends in a two-byte NUL. A letter outside
/// Latin-1 has no NUL beside it, so only most of the pieces are single bytes.
fn is_split_into_letters(head: &[u8]) -> bool {
    let items = head.split(|byte| *byte == 0).filter(|item| !item.is_empty());
    let (letters, longer): (Vec<_>, Vec<_>) = items.partition(|item| item.len() == 1);
    let has_punctuation = letters.iter().any(|letter| br"./\:, -".contains(&letter[0]));
    let has_wide_null =
        head.windows(6).any(|bytes| matches!(bytes, [1..=255, 0, 1..=255, 0, 0, 0]));
    letters.len() > longer.len().max(1) && (has_punctuation || has_wide_null)
}

fn read_error(error: &io::Error) -> CliError {
    CliError::new(exit::USAGE, format!("cannot read the items from stdin: {error}"))
}

fn no_list_error(is_null_separated: bool) -> CliError {
    let message = "stdin is empty, so the program that makes the list may have failed: exiting \
                   with 122, so that the outer --once, --once-per or `each` can fail";
    let empty_item = if is_null_separated { r"printf '\0'" } else { "echo" };
    CliError::new(exit::UNFINISHED, message).hint(format!(
        "if the list may be empty, end it with `{empty_item}`, as in `{{ ./make-list && {empty_item}; }} | leaselock each …`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_item(input: &[u8], is_null_separated: bool) -> Result<Option<String>, CliError> {
        ItemReader { input, is_null_separated, number: 0, total_bytes: 0 }.next_item()
    }

    #[test]
    fn lines_keep_their_spaces_and_lose_their_endings() {
        assert_eq!(first_item(b" a b \r\n", false).unwrap().unwrap(), " a b ");
        assert_eq!(first_item(b"a\nb\r\0", true).unwrap().unwrap(), "a\nb\r");
    }

    #[test]
    fn longest_item_is_whole_with_any_ending_and_a_longer_one_is_refused() {
        let longest = "x".repeat(MAX_ITEM_BYTES);
        for ending in ["", "\n", "\r\n", "\x1a", "\0"] {
            let read = |item: &str| first_item([item, ending].concat().as_bytes(), ending == "\0");
            assert_eq!(read(&longest).unwrap().unwrap(), longest, "{ending:?}");
            assert!(read(&format!("{longest}x")).is_err(), "{ending:?}");
        }
        assert!(first_item(format!("{longest}\r\x1ax").as_bytes(), false).is_err());
    }

    #[test]
    fn skipped_lines_count_towards_the_limits() {
        for (number, total_bytes) in [(Items::MAX_COUNT, 0), (0, Items::MAX_TOTAL_BYTES)] {
            let input = &b" \n"[..];
            let mut reader = ItemReader { input, is_null_separated: false, number, total_bytes };
            assert!(reader.next_item().is_err());
        }
    }
}
