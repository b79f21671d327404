//! Decodes and validates a JSON object one field at a time.
//!
//! Records are decoded by hand rather than with `#[derive(Deserialize)]` for two reasons. An
//! operator repairing a record needs the exact path of the bad value, such as `holders[0].ttl_ms`.
//! And the values allowed in one field can depend on other fields.
//!
//! Each part of a record has a `decode` function that receives its object as [`Fields`]. Reading a
//! field removes it, so any fields left at the end are unknown to this version. Decoding stops at
//! the first error. Where a method has a `range` parameter, it describes the allowed range for the
//! error message.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::str::FromStr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::record::error::{RecordError, out_of_range, too_large, unexpected};
use crate::record::json::UnknownFields;
use crate::record::limits::{MAX_CURSOR, MAX_TEXT, MAX_TTL, MIN_TTL, TOKEN_RANGE};
use crate::record::payload::Payload;
use crate::types::holder::HolderId;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// Maximum bytes in a keyword, digest or timestamp. Error messages quote strings up to this length.
const MAX_WORD: usize = 64;
/// Maximum bytes in a string that we try to parse as an id or nonce.
const MAX_PARSED: usize = 128;

pub(super) type Decoded<T> = Result<T, RecordError>;

/// The fields of one JSON object that have not been read yet.
pub(super) struct Fields {
    /// The object's path in the document. Empty for the root.
    path: String,
    unread: UnknownFields,
    /// The whole document, kept so that user values can be extracted verbatim.
    document: Rc<[u8]>,
}

impl Fields {
    /// Parses a document, which must be a JSON object.
    pub(super) fn parse(document: &[u8]) -> Decoded<Self> {
        let value = serde_json::from_slice(document)
            .map_err(|error| RecordError::new("", format!("not JSON: {error}")))?;
        Self::new(String::new(), value, document.into())
    }

    /// Wraps `value`, which is located at `path` and must be an object.
    fn new(path: String, value: Value, document: Rc<[u8]>) -> Decoded<Self> {
        match value {
            Value::Object(unread) => Ok(Self { path, unread, document }),
            other => Err(RecordError::new(path, unexpected("an object", describe(&other)))),
        }
    }

    /// Finishes decoding, and returns the fields that were never read.
    pub(super) fn into_unknown(self) -> UnknownFields {
        // An emptied map keeps its allocation, which is larger than the rest of an entry.
        if self.unread.is_empty() { UnknownFields::new() } else { self.unread }
    }

    /// Returns the path of the field `key` in the document.
    pub(super) fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    /// Creates an error about the field `key`.
    pub(super) fn error(&self, key: &str, fault: impl Into<String>) -> RecordError {
        RecordError::new(self.path_of(key), fault)
    }

    /// Takes a required field of any type.
    pub(super) fn required(&mut self, key: &str) -> Decoded<Value> {
        self.unread.remove(key).ok_or_else(|| self.error(key, "missing"))
    }

    /// Takes a field that may be absent or null, and decodes any other value with `read`.
    pub(super) fn optional<T>(
        &mut self,
        key: &str,
        read: impl FnOnce(&mut Self, &str) -> Decoded<T>,
    ) -> Decoded<Option<T>> {
        match self.unread.get(key) {
            None => Ok(None),
            Some(Value::Null) => {
                // Remove the null, or it would be kept as an unknown field. If the field were later
                // set, we would then write its key twice.
                self.unread.remove(key);
                Ok(None)
            }
            Some(_) => read(self, key).map(Some),
        }
    }

    /// Takes a field only if `read` accepts its value.
    ///
    /// Any other value isn't an error. It's kept as an unknown field and written back.
    pub(super) fn lenient<T>(
        &mut self,
        key: &str,
        read: impl FnOnce(&Value) -> Option<T>,
    ) -> Option<T> {
        let value = read(self.unread.get(key)?)?;
        self.unread.remove(key);
        Some(value)
    }

    /// Takes a nested object.
    pub(super) fn object(&mut self, key: &str) -> Decoded<Self> {
        Self::new(self.path_of(key), self.required(key)?, Rc::clone(&self.document))
    }

    /// Takes a user's value as it's written in the document. The field must not be inside a list.
    pub(super) fn payload(&mut self, key: &str) -> Decoded<Payload> {
        self.required(key)?;
        let text = text_at(&self.document, &self.path_of(key));
        let payload = text.and_then(|text| Payload::from_valid_json(text).ok());
        payload.ok_or_else(|| self.error(key, "not JSON"))
    }

    /// Takes a list of at most `max_len` objects, and decodes each with `read`.
    pub(super) fn list<T>(
        &mut self,
        key: &str,
        max_len: usize,
        range: &str,
        mut read: impl FnMut(Self) -> Decoded<T>,
    ) -> Decoded<Vec<T>> {
        let path = self.path_of(key);
        match self.required(key)? {
            Value::Array(values) if values.len() > max_len => {
                Err(self.error(key, out_of_range(values.len(), range)))
            }
            Value::Array(values) => values
                .into_iter()
                .enumerate()
                .map(|(index, value)| {
                    read(Self::new(format!("{path}[{index}]"), value, Rc::clone(&self.document))?)
                })
                .collect(),
            other => Err(self.error(key, unexpected("a list", describe(&other)))),
        }
    }

    /// Takes an integer within `allowed`.
    pub(super) fn integer(
        &mut self,
        key: &str,
        allowed: RangeInclusive<u64>,
        range: &str,
    ) -> Decoded<u64> {
        let value = self.required(key)?;
        if !value.is_number() {
            return Err(self.error(key, unexpected("a whole number", describe(&value))));
        }
        match value.as_u64() {
            Some(number) if allowed.contains(&number) => Ok(number),
            // This includes negative numbers and fractions.
            _ => Err(self.error(key, out_of_range(describe(&value), range))),
        }
    }

    /// Takes an integer from 1 to `max`.
    pub(super) fn count(&mut self, key: &str, max: u32, range: &str) -> Decoded<u32> {
        let count = self.integer(key, 1..=u64::from(max), range)?;
        Ok(u32::try_from(count).unwrap_or(max))
    }

    /// Takes a duration in milliseconds, which must be within `allowed`.
    pub(super) fn millis(
        &mut self,
        key: &str,
        allowed: RangeInclusive<Duration>,
        range: &str,
    ) -> Decoded<Duration> {
        let shortest = allowed.start().as_millis() as u64;
        let longest = allowed.end().as_millis() as u64;
        self.integer(key, shortest..=longest, range).map(Duration::from_millis)
    }

    /// Takes the TTL of a lease.
    pub(super) fn ttl(&mut self, key: &str) -> Decoded<Duration> {
        self.millis(key, MIN_TTL..=MAX_TTL, "1000 to 86400000")
    }

    /// Takes a fencing token in the range that a lock can issue.
    pub(super) fn token(&mut self, key: &str) -> Decoded<FencingToken> {
        let value = self.integer(key, 0..=FencingToken::LAST.get(), TOKEN_RANGE)?;
        Ok(FencingToken::ZERO.plus(value))
    }

    /// Takes a fencing token that is at most the record's `counter`.
    ///
    /// The next token is derived from the counter. If an issued token exceeded the counter, the
    /// next token could be equal to it or smaller.
    pub(super) fn token_up_to(
        &mut self,
        key: &str,
        counter: FencingToken,
    ) -> Decoded<FencingToken> {
        let token = self.token(key)?;
        if token > counter {
            return Err(self.error(key, out_of_range(token, "up to the record's own token")));
        }
        Ok(token)
    }

    /// Takes a string of at most `max_bytes`.
    pub(super) fn text(&mut self, key: &str, max_bytes: usize) -> Decoded<String> {
        match self.required(key)? {
            Value::String(text) if text.len() <= max_bytes => Ok(text),
            Value::String(text) => Err(self.error(key, too_large(text.len(), max_bytes))),
            other => Err(self.error(key, unexpected("a text", describe(&other)))),
        }
    }

    /// Takes a free-form string, such as a reason.
    pub(super) fn free_text(&mut self, key: &str) -> Decoded<String> {
        self.text(key, MAX_TEXT)
    }

    /// Takes a scheduled job's cursor.
    pub(super) fn cursor(&mut self, key: &str) -> Decoded<Box<str>> {
        self.text(key, MAX_CURSOR).map(String::into_boxed_str)
    }

    /// Takes a short string, such as a keyword.
    pub(super) fn word(&mut self, key: &str) -> Decoded<String> {
        self.text(key, MAX_WORD)
    }

    /// Takes a string and parses it. `expected` describes the format for the error message.
    pub(super) fn parsed<T: FromStr>(&mut self, key: &str, expected: &'static str) -> Decoded<T> {
        let text = self.text(key, MAX_PARSED)?;
        text.parse().map_err(|_| self.error(key, unexpected(expected, format!("{text:?}"))))
    }

    /// Takes the id of an acquisition.
    pub(super) fn id(&mut self, key: &str) -> Decoded<HolderId> {
        self.parsed(key, "a UUID")
    }

    /// Takes an RFC 3339 timestamp.
    pub(super) fn time(&mut self, key: &str) -> Decoded<WallTime> {
        let text = self.word(key)?;
        from_word(&text)
            .ok_or_else(|| self.error(key, unexpected("an RFC 3339 time", format!("{text:?}"))))
    }
}

/// Deserialises a type that is represented as a JSON string, such as an enum of keywords.
pub(super) fn from_word<T: DeserializeOwned>(word: &str) -> Option<T> {
    T::deserialize(Value::from(word)).ok()
}

/// Describes a value for an error message. A long value is described only by its type.
fn describe(value: &Value) -> String {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::String(text) if text.len() <= MAX_WORD => format!("{text:?}"),
        Value::String(_) => "a text".to_owned(),
        Value::Array(_) => "a list".to_owned(),
        Value::Object(_) => "an object".to_owned(),
    }
}

/// Returns the raw JSON of the value at a dotted `path`, such as `done.result`.
fn text_at<'a>(document: &'a [u8], path: &str) -> Option<&'a str> {
    let mut text = str::from_utf8(document).ok()?;
    for key in path.split('.') {
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(text).ok()?;
        text = members.get(key)?.get();
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn fields(object: Value) -> Fields {
        Fields::parse(object.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn fault_in_a_list_is_reported_with_its_whole_path() {
        let mut fields = fields(json!({ "holders": [{ "ttl_ms": 1000 }, { "ttl_ms": 5 }] }));

        let error = fields.list("holders", 2, "two", |mut entry| entry.ttl("ttl_ms")).unwrap_err();

        assert_eq!(error.to_string(), "holders[1].ttl_ms: 5 is out of range (1000 to 86400000)");
    }

    #[test]
    fn optional_field_may_be_absent_or_null_but_not_wrong() {
        let mut fields = fields(json!({ "null": null, "wrong": 7 }));

        assert_eq!(fields.optional("absent", Fields::word), Ok(None));
        assert_eq!(fields.optional("null", Fields::word), Ok(None));
        assert!(fields.optional("wrong", Fields::word).is_err());
        assert!(fields.into_unknown().is_empty());
    }

    #[test]
    fn lenient_field_with_an_unexpected_value_stays_unknown() {
        let mut fields = fields(json!({ "good": 1, "odd": "one" }));

        assert_eq!(fields.lenient("good", Value::as_u64), Some(1));
        assert_eq!(fields.lenient("odd", Value::as_u64), None);
        assert_eq!(Value::Object(fields.into_unknown()), json!({ "odd": "one" }));
    }
}
