//! Escapes arbitrary text for use in a name.
//!
//! The naming rules (see `key`) reject much of what appears in user data. [`escape`] maps every
//! non-empty input to a string that they accept. It must never map two inputs to the same string,
//! or unrelated work would share a lock or be skipped as already done.

use proto::record::fingerprint::sha256_hex;
use proto::types::error::{Error, ErrorKind, Result};

/// Maximum length of an escaped part, in bytes. This leaves space for some extra text in the same
/// segment, and lets three such parts fit in a name under a short prefix.
const MAX_ESCAPED: usize = 150;

/// Escapes a string or bytes for use as part of a lock name or key.
///
/// Different inputs never produce the same part. Use this for names built from user input: a URL or
/// email address may contain slashes, spaces or invisible characters, and would otherwise be
/// rejected or split into several parts.
///
/// ```
/// use leaselock::escape;
///
/// assert_eq!(format!("users/{}", escape("ana@example.com")?), "users/ana@example.com");
/// assert_eq!(escape("https://example.com/a b")?, "https=3A=2F=2Fexample.com=2Fa=20b");
/// # Ok::<(), leaselock::Error>(())
/// ```
///
/// These rules will not change, because programs that escaped differently would not exclude each
/// other:
///
/// - ASCII letters, digits, `-`, `_` and `@` are unchanged. Case is significant, and Unicode is not
///   normalised.
/// - A dot is unchanged too, unless it is the first or last byte, or starts a trailing `.lock`.
/// - Every other byte becomes `=` followed by two upper-case hexadecimal digits.
/// - A result longer than 150 bytes is cut to its first 84, followed by `==` and the SHA-256 digest
///   of the input in lower-case hexadecimal. Two such inputs can only share a part through a
///   SHA-256 collision.
///
/// Separate escaped parts with a slash. With a separator that can occur inside a part, such as `-`,
/// the pairs (`a-b`, `c`) and (`a`, `b-c`) would get the same name. One escaped part fits under
/// any prefix, two under a 187-byte prefix, and three under a 36-byte prefix.
///
/// # Errors
/// Returns [`InvalidName`](ErrorKind::InvalidName) if the input is empty. That usually indicates a
/// missing value, such as a header that wasn't sent, and all callers without one would share a key.
pub fn escape(text: impl AsRef<[u8]>) -> Result<String> {
    let bytes = text.as_ref();
    if bytes.is_empty() {
        let message =
            "the string to escape is empty, so unrelated callers could end up sharing one name";
        return Err(Error::new(ErrorKind::InvalidName, message)
            .with_hint("check that the variable or field that supplies the string is set"));
    }

    // Escape with `=` rather than `%`, because keys are percent-encoded on their way to the store.
    // Encoding twice could push a part past the 255-byte limit on file names.
    let mut part = String::new();
    for (index, &byte) in bytes.iter().enumerate() {
        let stays = match byte {
            // A part can't be `.leaselock` or end with a dot. Before a slash, it also can't end in
            // `.lock`, the suffix of record keys.
            b'.' => index > 0 && !matches!(&bytes[index..], b"." | b".lock"),
            b'-' | b'_' | b'@' => true,
            _ => byte.is_ascii_alphanumeric(),
        };
        if stays {
            part.push(char::from(byte));
        } else {
            part.push_str(&format!("={byte:02X}"));
        }
    }

    if part.len() > MAX_ESCAPED {
        // Untruncated parts never contain `==`, so no input can be crafted to imitate this form.
        let digest = format!("=={}", sha256_hex(bytes));
        part.truncate(MAX_ESCAPED - digest.len());
        part.push_str(&digest);
    }
    Ok(part)
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use object_store::path::Path;
    use proto::record::Kind;

    use super::*;
    use crate::storage::key::key_of;

    /// Returns every sequence of up to four pieces that the naming or escaping rules treat
    /// specially.
    fn awkward_texts() -> Vec<Vec<u8>> {
        let long = "x".repeat(MAX_ESCAPED - 1);
        let texts =
            ["a", "A", ".", "/", "=", "2F", " ", "\0", ".lock", "é", "e\u{301}", "\u{200b}"];
        let pieces: Vec<&[u8]> =
            texts.iter().map(|text| text.as_bytes()).chain([long.as_bytes(), b"\xff"]).collect();

        let mut all = Vec::new();
        let mut longest = vec![Vec::new()];
        for _ in 0..4 {
            longest = longest
                .iter()
                .flat_map(|text: &Vec<u8>| {
                    pieces.iter().map(|piece| [text.as_slice(), piece].concat())
                })
                .collect();
            all.extend(longest.iter().cloned());
        }
        all
    }

    #[test]
    fn every_text_gets_a_valid_part_of_its_own() {
        let mut owners = HashMap::new();
        for text in awkward_texts() {
            let part = escape(&text).unwrap();
            let name = format!("{part}/{part}/{part}");
            let key = key_of(Kind::Once, &Path::default(), &name).unwrap();
            assert_eq!(key.as_ref(), format!("{name}.lock"), "the key needs no further encoding");

            let owner = owners.entry(part).or_insert_with(|| text.clone());
            assert_eq!(*owner, text);
        }
        assert!(owners.keys().any(|part| part.contains("==")), "some texts were too long");
    }

    #[test]
    fn escaping_a_part_again_gives_another_part() {
        for text in ["a/b", &"x".repeat(500)] {
            let part = escape(text).unwrap();
            assert_ne!(escape(&part).unwrap(), part);
        }
    }

    #[test]
    fn empty_text_is_refused() {
        assert_eq!(escape("").unwrap_err().kind(), ErrorKind::InvalidName);
    }

    #[test]
    fn the_rules_do_not_change() {
        assert_eq!(escape(".a.b.").unwrap(), "=2Ea.b=2E");
        assert_eq!(escape("Cargo.lock").unwrap(), "Cargo=2Elock");
        assert_eq!(escape("größe").unwrap(), "gr=C3=B6=C3=9Fe");
        assert_eq!(escape("a".repeat(150)).unwrap(), "a".repeat(150));
        // A test vector of FIPS 180-2, appendix B.3.
        let digest = "cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0";
        assert_eq!(escape("a".repeat(1_000_000)).unwrap(), format!("{}=={digest}", "a".repeat(84)));
    }
}
