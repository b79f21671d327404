//! Computes a request's fingerprint: a digest that is the same in every language.
//!
//! Languages serialise equal JSON values differently. They order object members differently, write
//! `5` or `5.0`, and may or may not escape `ö`. If we hashed the raw text, a retry from another
//! service would be rejected as a different request, so we hash a canonical form instead.
//!
//! The canonical form follows RFC 8785, except that numbers keep all their digits. The RFC and the
//! crates that implement it round every number to a double, which could give the same fingerprint
//! to two account numbers above 2^53, or to two amounts with 18 decimal places.

use std::fmt;

use serde::Serialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

/// Maximum nesting depth of arrays and objects. Bounds the recursion on untrusted requests.
const MAX_DEPTH: usize = 128;

/// The digests that identify a caller's request.
#[derive(Clone, Debug)]
pub struct Fingerprint {
    digest: String,
    /// For text that begins with a byte order mark, the digest with that mark. Format 1 allows a
    /// record to have either.
    digest_with_mark: Option<String>,
}

impl Fingerprint {
    /// Returns the fingerprint of text or bytes.
    ///
    /// A byte order mark belongs to the file that the text came from, and not to the request. The
    /// bytes aren't decoded any further, because that could make two binary requests equal.
    pub fn of_text(request: &[u8]) -> Self {
        match str::from_utf8(request).ok().and_then(|text| text.strip_prefix('\u{feff}')) {
            Some(text) => {
                Self { digest: of_text(text.as_bytes()), digest_with_mark: Some(of_text(request)) }
            }
            None => Self { digest: of_text(request), digest_with_mark: None },
        }
    }

    /// Returns the fingerprint of a serialisable value.
    ///
    /// A string is treated as its contents, without quotes, so it has the same fingerprint whether
    /// it's passed as text or as a value.
    ///
    /// # Errors
    /// Fails if the value can't be serialised as JSON.
    pub fn of_value<T: Serialize + ?Sized>(request: &T) -> serde_json::Result<Self> {
        let json = serde_json::value::to_raw_value(request)?;
        if let Ok(text) = serde_json::from_str::<String>(json.get()) {
            return Ok(Self::of_text(text.as_bytes()));
        }
        let canonical = canonical(&json, MAX_DEPTH);
        let digest = sha256_hex(canonical.as_deref().unwrap_or(json.get()).as_bytes());
        Ok(Self { digest, digest_with_mark: None })
    }

    /// Returns the digest to store with a result.
    pub fn into_digest(self) -> String {
        self.digest
    }

    /// Returns whether the digest `stored` belongs to the same request.
    pub fn matches(&self, stored: &str) -> bool {
        self.digest == stored || self.digest_with_mark.as_deref() == Some(stored)
    }
}

/// Returns the digest of text or bytes.
///
/// Only JSON objects and arrays are canonicalised. Other text may be valid JSON by coincidence: the
/// versions `1.1` and `1.10` must not be treated as the same number.
pub fn of_text(request: &[u8]) -> String {
    match serde_json::from_slice::<&RawValue>(request) {
        Ok(json) if json.get().starts_with(['{', '[']) => match canonical(json, MAX_DEPTH) {
            Some(text) => sha256_hex(text.as_bytes()),
            None => sha256_hex(request),
        },
        _ => sha256_hex(request),
    }
}

/// Returns the canonical form of `json`, or `None` if it has none because it:
///
/// - is nested more deeply than `depth`,
/// - has an unpaired surrogate in a string, or
/// - has an exponent that doesn't fit in 32 bits.
fn canonical(json: &RawValue, depth: usize) -> Option<String> {
    let text = json.get();
    match text.as_bytes().first()? {
        b'{' => canonical_object(text, depth.checked_sub(1)?),
        b'[' => canonical_array(text, depth.checked_sub(1)?),
        // serde_json escapes exactly the characters that RFC 8785 requires.
        b'"' => serde_json::to_string(&serde_json::from_str::<String>(text).ok()?).ok(),
        b't' | b'f' | b'n' => Some(text.to_owned()),
        _ => canonical_number(text),
    }
}

fn canonical_object(text: &str, depth: usize) -> Option<String> {
    let mut members = serde_json::Deserializer::from_str(text).deserialize_map(Members).ok()?;
    members.sort_by(|(one, _), (other, _)| one.encode_utf16().cmp(other.encode_utf16()));

    let mut written = Vec::new();
    for (name, value) in members {
        let name = serde_json::to_string(&name).ok()?;
        written.push(format!("{name}:{}", canonical(value, depth)?));
    }
    Some(format!("{{{}}}", written.join(",")))
}

fn canonical_array(text: &str, depth: usize) -> Option<String> {
    let items: Vec<&RawValue> = serde_json::from_str(text).ok()?;
    let written: Option<Vec<_>> = items.iter().map(|item| canonical(item, depth)).collect();
    Some(format!("[{}]", written?.join(",")))
}

/// Formats a JSON number like ECMAScript's `Number::toString`, keeping all significant digits.
fn canonical_number(text: &str) -> Option<String> {
    let (sign, unsigned) = text.strip_prefix('-').map_or(("", text), |rest| ("-", rest));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let exponent = i64::from(exponent.parse::<i32>().ok()?);

    let all_digits = format!("{whole}{fraction}");
    let from_first_digit = all_digits.trim_start_matches('0');
    let digits = from_first_digit.trim_end_matches('0');
    if digits.is_empty() {
        return Some("0".to_owned());
    }

    // The number is 0.DIGITS × 10^point.
    let point = from_first_digit.len() as i64 - fraction.len() as i64 + exponent;
    let places = usize::try_from(point.abs()).ok()?;
    Some(match point {
        1..=21 if places >= digits.len() => format!("{sign}{digits:0<places$}"),
        1..=21 => format!("{sign}{}.{}", &digits[..places], &digits[places..]),
        -5..=0 => format!("{sign}0.{}{digits}", "0".repeat(places)),
        _ if digits.len() == 1 => format!("{sign}{digits}e{:+}", point - 1),
        _ => format!("{sign}{}.{}e{:+}", &digits[..1], &digits[1..], point - 1),
    })
}

/// A visitor that collects all members of an object. A map would drop duplicate keys.
struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = object.next_entry()? {
            members.push(member);
        }
        Ok(members)
    }
}

/// Returns the SHA-256 digest of `bytes` as 64 lower-case hexadecimal digits.
pub fn sha256_hex(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_requests_have_different_fingerprints() {
        for (one, other) in [
            ("[9007199254740992]", "[9007199254740993]"),
            ("[100000000000000000000000001]", "[100000000000000000000000002]"),
            ("[1.000000000000000001]", "[1]"),
            ("[1e400]", "[1e401]"),
            ("[1e99999999999]", "[2e99999999999]"),
            ("[5]", r#"["5"]"#),
            (r#"{"a":1,"a":2}"#, r#"{"a":2}"#),
            (r#"["\ud800"]"#, r#"["\ud801"]"#),
            ("1.10", "1.1"),
        ] {
            assert_ne!(of_text(one.as_bytes()), of_text(other.as_bytes()), "{one}");
        }
    }

    #[test]
    fn marked_text_matches_a_digest_with_or_without_the_mark() {
        let text = "\u{feff}{ \"cents\": 5 }";
        for marked in [Fingerprint::of_text(text.as_bytes()), Fingerprint::of_value(text).unwrap()]
        {
            assert!(marked.matches(&sha256_hex(text.as_bytes())));
            assert!(!marked.matches(&of_text(br#"{"cents":6}"#)));
            assert_eq!(marked.into_digest(), of_text(br#"{"cents":5}"#));
        }
    }

    #[test]
    fn binary_request_is_digested_as_it_is() {
        for bytes in [&b"\xef\xbb\xbf\xff"[..], b"\xff\xfe\x00\xd8"] {
            assert_eq!(Fingerprint::of_text(bytes).into_digest(), sha256_hex(bytes));
        }
    }

    #[test]
    fn request_that_is_nested_too_deeply_is_digested_as_it_is() {
        let nested = |depth, inner| format!("{}{inner}{}", "[".repeat(depth), "]".repeat(depth));
        let deepest = nested(MAX_DEPTH, "1.0");
        assert_eq!(of_text(deepest.as_bytes()), sha256_hex(nested(MAX_DEPTH, "1").as_bytes()));
        let too_deep = nested(MAX_DEPTH + 1, "1.0");
        assert_eq!(of_text(too_deep.as_bytes()), sha256_hex(too_deep.as_bytes()));
    }
}
