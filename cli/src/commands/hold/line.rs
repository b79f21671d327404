//! Parses the lines that a program writes to `hold`.
//!
//! Each line is a word. `finish`, `fail` and `interrupt` also take an optional argument.
//!
//! `finish` means that the work is done, so a bad argument must never make that line invalid. If it
//! did, no success would be recorded and the next caller would repeat the work. Instead, a result
//! that we can't store is recorded as missing.

use std::io;

use leaselock::text_file;

use crate::acquire::work_end::WorkEnd;

/// The work's result as text, or the reason why it can't be stored.
pub(super) type WorkResult = Result<String, String>;

#[derive(Debug, PartialEq)]
pub(super) enum Line {
    /// Asks us to read the record and report whether it still lists this holder.
    Confirm,
    /// `release`, `fail` or `interrupt`: the work has stopped, so the lock can pass to the next
    /// holder.
    Release(WorkEnd),
    /// The `--once` work succeeded.
    Finish(WorkResult),
    Unknown,
}

impl Line {
    /// Parses a line, including its newline. Only the last line of the input may lack one.
    pub(super) fn parse(line: &[u8]) -> Self {
        match split_word(line) {
            // The result is optional. Substitute `null`, because an empty string is invalid JSON.
            (b"finish", b"") => Self::Finish(Ok("null".to_owned())),
            // There's no newline, so the program may have died mid-line. Truncation is detectable
            // in any other JSON value, but 12 could be the start of 1200.
            (b"finish", _) if line.last().is_some_and(u8::is_ascii_digit) => {
                Self::Finish(Err("the input ended within the result".to_owned()))
            }
            (b"finish", json) => Self::Finish(decode_result(json)),
            (b"fail", text) => Self::Release(WorkEnd::Failed(decode_reason(text))),
            (b"interrupt", text) => Self::Release(WorkEnd::Interrupted(decode_reason(text))),
            // These take no argument. A line such as `release later` might not mean that the work
            // has stopped, so it must not release the lock.
            (b"confirm", b"") => Self::Confirm,
            (b"release", b"") => Self::Release(WorkEnd::Succeeded),
            _ => Self::Unknown,
        }
    }

    /// Parses the start of a line that was too long to keep in full.
    pub(super) fn parse_truncated(beginning: &[u8]) -> Self {
        match Self::parse(beginning) {
            // Even if the prefix is valid JSON, it may not be the whole result. A truncated reason
            // is fine, because it only goes into the history.
            Self::Finish(_) => Self::Finish(Err("the result is too large".to_owned())),
            line @ Self::Release(WorkEnd::Failed(_) | WorkEnd::Interrupted(_)) => line,
            // These take no argument, and the discarded part of the line may have contained one.
            Self::Confirm | Self::Release(WorkEnd::Succeeded) | Self::Unknown => Self::Unknown,
        }
    }
}

/// Splits a line into its leading letters and the remainder (which may be empty), both trimmed of
/// whitespace. No separator is required, so `finish{}` still counts as a success.
fn split_word(line: &[u8]) -> (&[u8], &[u8]) {
    let text = line.trim_ascii();
    let end = text.iter().position(|byte| !byte.is_ascii_alphabetic()).unwrap_or(text.len());
    let (word, rest) = text.split_at(end);
    (word, rest.trim_ascii())
}

/// Returns the reason to record in the history, with a default if the program gave none.
fn decode_reason(text: &[u8]) -> String {
    if text.is_empty() {
        "no reason was given".into()
    } else {
        String::from_utf8_lossy(text).into()
    }
}

/// Decodes the text after `finish`. The library validates it as JSON and stores it as written.
///
/// The text may begin with a byte order mark, as in `echo "finish $(cat result.json)"`.
fn decode_result(json: &[u8]) -> WorkResult {
    io::read_to_string(text_file::decode(json))
        .map_err(|error| format!("the result is not JSON: {error}"))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn only_the_exact_word_releases() {
        assert_eq!(Line::parse(b" release\r\n"), Line::Release(WorkEnd::Succeeded));
        assert_eq!(Line::parse(b"release later\n"), Line::Unknown);
        assert_eq!(Line::parse_truncated(b"release   "), Line::Unknown);
    }

    #[test]
    fn finish_is_a_success_whatever_follows() {
        assert_eq!(Line::parse(b"finish 12\n"), Line::Finish(Ok("12".into())));

        for line in [b"finish 12", b"finish \xff\n"] {
            assert_matches!(Line::parse(line), Line::Finish(Err(_)), "{line:?}");
        }
        assert_matches!(Line::parse_truncated(b"finish true"), Line::Finish(Err(_)));
    }
}
