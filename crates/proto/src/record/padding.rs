//! *Padding* for fenced objects: spaces and tabs that make the body of each write unique.
//!
//! A holder claims a fenced object by changing only its metadata. On a store that derives the ETag
//! from the body alone, the claim would leave the ETag unchanged, so an earlier holder's `If-Match`
//! would still succeed (hazard H3). On such stores, each body therefore includes its random write
//! id, encoded as whitespace.
//!
//! Other programs see the padding as part of the file. JSON allows whitespace around a value, but
//! every byte matters in CSV, in a file name and in most binary formats. Many of those formats
//! can't be detected, so we detect JSON instead, and pad other content only if the user allows it.

use std::ops::Range;

use serde_json::Deserializer;
use serde_json::value::RawValue;

use crate::record::fence_metadata::WriteId;

/// The length of the padding: one byte for each bit of a write id.
const PADDING_BYTES: usize = 64;

/// Pads `content` if it's JSON or JSON Lines. Returns `None` otherwise.
///
/// The padding goes before any trailing line breaks. If it came after them, it would form an extra
/// line, which a JSON Lines reader would try to parse.
pub fn pad_json(content: &[u8], write_id: WriteId) -> Option<Vec<u8>> {
    if !is_json(content) {
        return None;
    }
    let (lines, line_breaks) = content.split_at(end_of_last_line(content));
    Some([lines, &padding(write_id), line_breaks].concat())
}

/// Appends padding to content of unknown format. A final byte that looks like a line break may be
/// data, so no existing byte is moved.
pub fn pad_at_end(content: &[u8], write_id: WriteId) -> Vec<u8> {
    [content, &padding(write_id)].concat()
}

/// Returns the range of the padding that [`pad_json`] or [`pad_at_end`] added to `body`, if any.
///
/// Only the exact padding for `write_id` matches, so the user's own whitespace is preserved.
pub fn find_padding(body: &[u8], write_id: WriteId) -> Option<Range<usize>> {
    // The padding contains no line breaks, so either function leaves it at the end of the last
    // line.
    let end = end_of_last_line(body);
    let before = body[..end].strip_suffix(&padding(write_id))?;
    Some(before.len()..end)
}

fn padding(write_id: WriteId) -> [u8; PADDING_BYTES] {
    std::array::from_fn(|index| if (write_id.bits() >> index) & 1 == 0 { b' ' } else { b'\t' })
}

/// Returns the length of `bytes`, excluding trailing line breaks.
fn end_of_last_line(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |last| last + 1)
}

/// Whether `content` is a sequence of zero or more JSON objects and arrays, optionally preceded by
/// a byte order mark.
fn is_json(content: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(content) else { return false };
    let text = text.trim_prefix('\u{feff}');
    if has_only_objects_and_arrays(text) {
        return true;
    }

    // Python writes these words for non-finite numbers, such as the average of zero rows, although
    // JSON doesn't allow them. Replacing them inside a string is harmless here. The spaces keep the
    // `0` from merging with an adjacent digit.
    let finite = text.replace("-Infinity", " 0 ").replace("Infinity", " 0 ").replace("NaN", " 0 ");
    has_only_objects_and_arrays(&finite)
}

/// Whether `text` is JSON whose top-level values are all objects or arrays.
///
/// A bare number or string is also valid JSON, but is rarely read with a JSON parser. Examples are
/// Iceberg's `version-hint.text`, and each line of a CSV file with one numeric column.
fn has_only_objects_and_arrays(text: &str) -> bool {
    let mut values = Deserializer::from_str(text).into_iter::<&RawValue>();
    values.all(|value| value.is_ok_and(|value| value.get().starts_with(['{', '['])))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const ID: WriteId = WriteId::from_random(0x0123_4567_89ab_cdef);

    #[test]
    fn json_is_padded_at_the_end_of_its_last_line() {
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        for lines in [
            "",
            " {\n  \"rows\": 3\n} ",
            "{}\r\n[1]\n{}",
            "\u{feff}[]",
            r#"{"NaN": NaN, "range": [-Infinity,Infinity]}"#,
            r#"[1e999, 123456789012345678901234567890, "\udc80"]"#,
            &deep,
        ] {
            for end in ["", "\n", "\r\n", "\n\n"] {
                let body = pad_json(format!("{lines}{end}").as_bytes(), ID).expect(lines);
                assert_eq!(body, [lines.as_bytes(), &padding(ID), end.as_bytes()].concat());
            }
        }
    }

    #[test]
    fn nothing_else_counts_as_json() {
        let bare_values = ["3", "1\n2\n", "\"name\"\n", "null", "NaN", "{}\n3\n"];
        let other_formats = ["a,b\n", "[1],[2]\n", "[table]\n", "{a: 1}", "{\0}\0", "PAR1"];
        let broken = ["{}\n{", "[1NaN]", "[-NaN]", "{NaN: 1}", r#"["\NaN"]"#, "[]\u{feff}"];
        for content in [bare_values, other_formats, broken].concat() {
            assert_eq!(pad_json(content.as_bytes(), ID), None, "{content:?}");
        }
        assert_eq!(pad_json(b"[\"\xff\"]", ID), None);
    }

    #[test]
    fn padding_is_blank_and_depends_on_the_write_id() {
        let paddings: BTreeSet<_> =
            (0..64).map(|bit| padding(WriteId::from_random(1 << bit))).collect();
        assert_eq!(paddings.len(), 64);
        assert!(paddings.iter().flatten().all(u8::is_ascii_whitespace));
    }

    #[test]
    fn only_the_padding_of_the_given_write_is_found() {
        let body = pad_at_end(b"content\n", ID);
        assert_eq!(find_padding(&body, ID), Some(8..body.len()));
        assert_eq!(find_padding(&body, WriteId::from_random(1)), None);
        assert_eq!(find_padding(b"content\n", ID), None);
    }
}
