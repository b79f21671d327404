//! Turns the bytes of a user's file or list into text.
//!
//! Spreadsheets and Windows tools begin a file with a byte order mark, and some write UTF-16. Every
//! reader of such input starts here, so that all of them accept the same files.

use std::io::{self, ErrorKind, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Some Windows programs, such as `copy`, end a text file with this character.
pub const CTRL_Z: u8 = 0x1A;

/// Returns `source` without its byte order mark, converted to UTF-8 if the mark says UTF-16.
///
/// All other bytes pass through, and the caller must validate them. If the decoder replaced invalid
/// bytes instead, the Latin-1 words `Köln` and `Käln` would become the same text.
///
/// The first read waits until `source` has delivered three bytes or has ended.
pub fn decode(source: impl Read) -> impl Read {
    // The decoder reads again after the end of a short input. `chain` remembers the end, or a
    // terminal would need a second Ctrl-D.
    let source = source.chain(io::empty());
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}

/// Reads all of `source` through [`decode`], without validating it.
///
/// # Errors
/// Fails with [`ErrorKind::FileTooLarge`] as soon as the text exceeds `limit` bytes.
pub fn read_unvalidated(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let length = decode(source).take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
    if length as u64 > limit {
        let cause = match limit / 1024 {
            kib @ ..1024 => format!("it is larger than {kib} KiB"),
            kib => format!("it is larger than {} MiB", kib / 1024),
        };
        return Err(io::Error::new(ErrorKind::FileTooLarge, cause));
    }
    Ok(bytes)
}

/// Reads all of `source` as text. An error quotes none of it, since it may be a secret.
///
/// # Errors
/// Fails like [`read_unvalidated`], or with [`ErrorKind::InvalidData`] if a line isn't text.
pub fn read(source: impl Read, limit: u64) -> io::Result<String> {
    let mut bytes = read_unvalidated(source, limit)?;
    bytes.pop_if(|byte| *byte == CTRL_Z);
    let mut text = String::with_capacity(bytes.len());
    for (line, number) in bytes.split_inclusive(|byte| *byte == b'\n').zip(1..) {
        match str::from_utf8(line) {
            // UTF-16 without a mark is valid UTF-8, with a NUL beside each letter.
            Ok(line) if !line.contains('\0') => text.push_str(line),
            _ => {
                let cause = format!("line {number} is not UTF-8 text: save the file as UTF-8");
                return Err(io::Error::new(ErrorKind::InvalidData, cause));
            }
        }
    }
    Ok(text)
}

/// Returns a value without the mark and line ending that it keeps from a file, as in `"$(cat id)"`.
pub fn trim(value: &str) -> &str {
    value.trim_start_matches('\u{feff}').trim_ascii()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn marked_files_give_the_text_of_a_clean_one() {
        let marked = "\u{feff}Köln\n";
        for bytes in [
            "Köln\n\x1a".into(),
            marked.into(),
            utf16(marked, u16::to_le_bytes),
            utf16(marked, u16::to_be_bytes),
        ] {
            assert_eq!(read(&bytes[..], 1024).unwrap(), "Köln\n");
        }
    }

    #[test]
    fn other_encodings_are_refused() {
        let marked_latin_1 = b"\xef\xbb\xbfK\xf6ln".to_vec();
        for bytes in [b"K\xf6ln".to_vec(), marked_latin_1, utf16("Bonn", u16::to_le_bytes)] {
            assert_eq!(read(&bytes[..], 1024).unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }

    #[test]
    fn short_input_is_not_read_beyond_its_end() {
        /// Like a terminal, can deliver more after reporting an end.
        struct Terminal(std::vec::IntoIter<&'static str>);
        impl Read for Terminal {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                self.0.next().unwrap_or_default().as_bytes().read(buffer)
            }
        }
        assert_eq!(read(Terminal(vec!["a\n", "", "b\n"].into_iter()), 1024).unwrap(), "a\n");
    }

    #[test]
    fn endless_input_is_refused_at_the_limit() {
        assert_eq!(read(io::repeat(b'a').take(1024), 1024).unwrap().len(), 1024);
        assert_eq!(read(io::repeat(b'a'), 1024).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
}
