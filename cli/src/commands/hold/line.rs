//! The lines that a program writes to `hold`.
//!
//! A line is a word, which for `finish`, `fail` and `interrupt` may be followed by an argument. The word
//! `finish` says that the work is done. Nothing after it may make the line invalid, or no success
//! would be recorded, and the next caller would do the work again. A result that we cannot store is
//! therefore recorded as missing.

/// The text that the work has returned, or why that cannot be stored.
pub(super) type WorkResult = Result<String, String>;

#[derive(Debug, PartialEq)]
pub(super) enum Line {
    /// Asks us to read the record, and to say whether it still names this holder.
    Confirm,
    /// The work has stopped, so the lock can go to the next holder.
    Release,
    /// The work of `--once` has succeeded.
    Finish(WorkResult),
    /// The work has failed, for this reason.
    Fail(Option<String>),
    /// The work was stopped before its end, for this reason.
    Interrupt(Option<String>),
    Unknown,
}

impl Line {
    /// Parses a line with its newline. Only the last line of the input may lack one.
    pub(super) fn parse(line: &[u8]) -> Self {
        match split_word(line) {
            // Work need not have a result. Parsed as JSON, the empty text would count as a
            // malformed one.
            (b"finish", b"") => Self::Finish(Ok("null".to_owned())),
            // Without a newline, the program may have died in the middle of the line. Every other
            // JSON value shows where it ends, but 12 may be the beginning of 1200.
            (b"finish", _) if line.last().is_some_and(u8::is_ascii_digit) => {
                Self::Finish(Err("the input ended within the result".to_owned()))
            }
            (b"finish", json) => Self::Finish(decode_result(json)),
            (b"fail", b"") => Self::Fail(None),
            (b"fail", reason) => Self::Fail(Some(String::from_utf8_lossy(reason).into_owned())),
            (b"interrupt", b"") => Self::Interrupt(None),
            (b"interrupt", reason) => {
                Self::Interrupt(Some(String::from_utf8_lossy(reason).into_owned()))
            }
            // These take no argument. A line such as `release later` may not mean that the work has
            // stopped, so it must not free the lock.
            (b"confirm", b"") => Self::Confirm,
            (b"release", b"") => Self::Release,
            _ => Self::Unknown,
        }
    }

    /// Parses the beginning of a line that was too long to keep.
    pub(super) fn parse_truncated(beginning: &[u8]) -> Self {
        match Self::parse(beginning) {
            // Even if the beginning is valid JSON, it may not be the whole result. A reason is only
            // for the history, so its beginning will do.
            Self::Finish(_) => Self::Finish(Err("the result is too large".to_owned())),
            line @ (Self::Fail(_) | Self::Interrupt(_)) => line,
            // These take no argument, and we have not seen whether the rest of the line has one.
            Self::Confirm | Self::Release | Self::Unknown => Self::Unknown,
        }
    }
}

/// Splits a line into its leading letters and the rest, both without surrounding white space. No
/// space is needed between them, so `finish{}` still counts as a success. A line of letters alone
/// has an empty rest.
fn split_word(line: &[u8]) -> (&[u8], &[u8]) {
    let text = line.trim_ascii();
    let end = text.iter().position(|byte| !byte.is_ascii_alphabetic()).unwrap_or(text.len());
    let (word, rest) = text.split_at(end);
    (word, rest.trim_ascii())
}

/// The text after `finish`. The library checks that it is JSON, and stores it as it is written.
fn decode_result(json: &[u8]) -> WorkResult {
    String::from_utf8(json.to_vec()).map_err(|error| format!("the result is not JSON: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_word_releases() {
        assert_eq!(Line::parse(b" release\r\n"), Line::Release);
        assert_eq!(Line::parse(b"release later\n"), Line::Unknown);
        assert_eq!(Line::parse_truncated(b"release   "), Line::Unknown);
    }

    #[test]
    fn finish_is_a_success_whatever_follows() {
        assert_eq!(Line::parse(b"finish 12\n"), Line::Finish(Ok("12".into())));

        for line in [b"finish 12", b"finish \xff\n"] {
            assert!(matches!(Line::parse(line), Line::Finish(Err(_))), "{line:?}");
        }
        assert!(matches!(Line::parse_truncated(b"finish true"), Line::Finish(Err(_))));
    }
}
