//! The *padding* of a fenced object: spaces and tabs that make the body of each write unique.
//!
//! Some stores derive the ETag from the body alone. A claim changes only the metadata, so there it
//! would keep the ETag, and the `If-Match` of an earlier holder would still succeed (hazard H3).
//! On such a store, each body therefore contains the bits of its write id.
//!
//! Other programs read the padding as a part of the file. JSON allows white space around a value,
//! but in CSV, in a file name and in most binary formats every byte counts. Many of those cannot be
//! recognised, so we recognise JSON, and pad nothing else unless the user allows it.

use std::ops::Range;

use serde_json::Deserializer;
use serde_json::value::RawValue;

use crate::record::fence_metadata::WriteId;

/// The length of the padding: one byte for each bit of a write id.
const PADDING_BYTES: usize = 64;

/// Pads `content` if it is JSON or JSON Lines, and returns `None` otherwise.
///
/// The padding goes before the line breaks at the end. After them it would be a further line, which
/// a reader of JSON Lines would try to parse.
pub fn pad_json(content: &[u8], write_id: WriteId) -> Option<Vec<u8>> {
    if !is_json(content) {
        return None;
    }
    let (lines, line_breaks) = content.split_at(end_of_last_line(content));
    Some([lines, &padding(write_id), line_breaks].concat())
}

/// Pads content of an unknown format. Its last byte may only look like a line break, so every byte
/// stays in its place.
pub fn pad_at_end(content: &[u8], write_id: WriteId) -> Vec<u8> {
    [content, &padding(write_id)].concat()
}

/// Where [`pad_json`] or [`pad_at_end`] has put the padding into the `body` of a write, if at all.
///
/// Only the exact padding of that write counts, so the user's own white space stays.
pub fn find_padding(body: &[u8], write_id: WriteId) -> Option<Range<usize>> {
    // The padding contains no line break, so in both places it ends the last line.
    let end = end_of_last_line(body);
    let before = body[..end].strip_suffix(&padding(write_id))?;
    Some(before.len()..end)
}

fn padding(write_id: WriteId) -> [u8; PADDING_BYTES] {
    std::array::from_fn(|index| if (write_id.bits() >> index) & 1 == 0 { b' ' } else { b'\t' })
}

/// The length of `bytes` without the line breaks at their end.
fn end_of_last_line(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |last| last + 1)
}

/// Whether `content` consists of JSON objects and arrays, in any number. It may begin with a byte
/// order mark.
fn is_json(content: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(content) else { return false };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if has_only_objects_and_arrays(text) {
        return true;
    }

    // Python writes these words for numbers that JSON lacks, such as the average of no rows. Within
    // a string the replacement does no harm, and its spaces keep it from joining a digit beside it.
    let finite = text.replace("-Infinity", " 0 ").replace("Infinity", " 0 ").replace("NaN", " 0 ");
    has_only_objects_and_arrays(&finite)
}

/// A bare number or string is valid JSON too, but its readers are seldom parsers of JSON. Iceberg's
/// `version-hint.text` is such a number, and so is each line of a CSV file with one column.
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
