//! Values that a user stores in a record for others to read.
//!
//! A value is checked when it is made, and not when it is written. A record that its readers refuse
//! would block the lock, and a write that we refuse would cost the holder its renewal.
//!
//! We keep a value as the text in which it was written, less its white space. A `serde_json::Value`
//! would sort the members of objects and round large numbers, so a retry of work that runs once
//! would get another answer than the first call.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::record::limits;
use crate::types::error::{Error, ErrorKind, Result};

/// A JSON value of up to 16 KiB that is stored with a lock, such as a leader's address or a cursor.
///
/// A holder sets it when it acquires or renews, and every process can read it with
/// `inspect`. It stays after the release, until a later holder replaces it.
///
/// The result of `Once` is a payload too, of up to 64 KiB.
///
/// A payload is its JSON text without whitespace. So the order of members and the formatting of
/// numbers are kept, and count when two payloads are compared. Only `serde_json` can serialize it.
///
/// ```
/// # use leaselock_proto as leaselock;
/// use leaselock::Payload;
///
/// let payload = Payload::from_serialize(&[3, 4])?;
/// assert_eq!(payload.to_json(), "[3,4]");
/// assert_eq!(payload.deserialize::<Vec<u32>>()?, [3, 4]);
/// # Ok::<(), leaselock::Error>(())
/// ```
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct Payload(Box<RawValue>);

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.0.get() == other.0.get()
    }
}

/// A place in the record where a user's value is stored, and the limits that it has there.
struct Slot {
    /// What error messages call the value.
    name: &'static str,
    max_bytes: usize,
    /// How many JSON objects enclose the value.
    depth: usize,
}

/// The field `payload`.
const PAYLOAD: Slot = Slot { name: "payload", max_bytes: Payload::MAX_BYTES, depth: 1 };
/// The field `done.result`, which the next period moves to `period.last_success.done.result`.
const RESULT: Slot = Slot { name: "result", max_bytes: Payload::MAX_RESULT_BYTES, depth: 4 };

impl Payload {
    /// The largest payload, in bytes of compact JSON.
    pub const MAX_BYTES: usize = 16 * 1024;
    /// The largest result of work that runs once, in bytes of compact JSON: 64 KiB.
    pub const MAX_RESULT_BYTES: usize = limits::MAX_RESULT_BYTES;

    /// Creates a payload from serialized JSON.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if `text` is not JSON, is nested too deeply,
    /// or has more than [`MAX_BYTES`](Self::MAX_BYTES) without its whitespace.
    pub fn from_json_str(text: &str) -> Result<Self> {
        Self::checked(text, &PAYLOAD)
    }

    /// Creates a payload from the JSON form of `value`.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if `value` has no JSON form, or if that is
    /// nested too deeply or has more than [`MAX_BYTES`](Self::MAX_BYTES).
    pub fn from_serialize(value: &impl Serialize) -> Result<Self> {
        let text = serde_json::to_string(value).map_err(|error| PAYLOAD.not_json(error))?;
        Self::checked(&text, &PAYLOAD)
    }

    /// Makes a payload with the larger limit of a result, if readers will get back an equal value.
    ///
    /// JSON changes some values without an error: `Some(f64::NAN)` and `Some(None)` both come back
    /// as `None`, and a skipped field comes back as its default. Later callers of work that runs
    /// once would then get a wrong result, which is worse than a missing one.
    #[doc(hidden)]
    pub fn result_of<T: Serialize + DeserializeOwned + PartialEq>(value: &T) -> Result<Self> {
        let text = serde_json::to_string(value).map_err(|error| RESULT.not_json(error))?;
        let payload = Self::result_from_json(&text)?;
        let comes_back_equal = payload.deserialize::<T>().is_ok_and(|read| read == *value);
        if !comes_back_equal {
            let message = "the result would not come back equal from JSON";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        Ok(payload)
    }

    /// Makes a payload with the larger limit of a result from JSON text.
    #[doc(hidden)]
    pub fn result_from_json(text: &str) -> Result<Self> {
        Self::checked(text, &RESULT)
    }

    /// Wraps the text of a value that has been parsed, such as one in a record.
    pub(super) fn from_valid_json(text: &str) -> serde_json::Result<Self> {
        RawValue::from_string(without_white_space(text)).map(Self)
    }

    /// Accepts `text` if it is JSON that can be stored in `slot`.
    fn checked(text: &str, slot: &Slot) -> Result<Self> {
        let Slot { name, max_bytes, depth } = *slot;
        let invalid = |message: String| Error::new(ErrorKind::InvalidOptions, message);

        // Readers parse a whole record as a `Value`, which refuses more than a `RawValue` does, for
        // example the number 1e400.
        serde_json::from_str::<Value>(text).map_err(|error| slot.not_json(error))?;
        let payload = Self::from_valid_json(text).map_err(|error| slot.not_json(error))?;
        let text = payload.0.get();

        // The parser limits the depth of a whole document, so a value that parses alone could still
        // make its record unreadable. We parse it at the depth that it will have there.
        let nested = format!("{}{text}{}", "[".repeat(depth), "]".repeat(depth));
        if serde_json::from_str::<Value>(&nested).is_err() {
            return Err(invalid(format!("the {name} is nested too deeply")));
        }

        let size = text.len();
        if size > max_bytes {
            let message = format!("a {name} of {size} bytes is over the {max_bytes} allowed");
            return Err(invalid(message));
        }
        Ok(payload)
    }

    /// The payload as compact JSON.
    pub fn to_json(&self) -> String {
        self.0.get().to_owned()
    }

    /// Converts the payload to a `T`.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if the payload does not have the shape of a
    /// `T`.
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_str(self.0.get()).map_err(|error| {
            Error::new(ErrorKind::InvalidOptions, "the payload has another shape").caused_by(error)
        })
    }
}

impl Slot {
    fn not_json(&self, cause: serde_json::Error) -> Error {
        let message = format!("the {} is not JSON", self.name);
        Error::new(ErrorKind::InvalidOptions, message).caused_by(cause)
    }
}

/// Removes the white space between the tokens of `json`, which must be valid.
fn without_white_space(json: &str) -> String {
    let mut compact = String::with_capacity(json.len());
    let mut is_in_string = false;
    let mut characters = json.chars();
    while let Some(character) = characters.next() {
        match character {
            ' ' | '\t' | '\n' | '\r' if !is_in_string => continue,
            '"' => is_in_string = !is_in_string,
            _ => {}
        }
        compact.push(character);
        // An escaped quote does not end its string.
        if character == '\\' {
            compact.extend(characters.next());
        }
    }
    compact
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_may_be_larger_than_a_payload() {
        let text = "x".repeat(Payload::MAX_BYTES);
        assert!(Payload::from_serialize(&text).is_err(), "its quotes count too");
        assert!(Payload::result_of(&text).is_ok());
    }

    #[test]
    fn only_white_space_between_tokens_is_removed() {
        let payload =
            Payload::from_json_str(" {\"b c\\\\\" :\t[1.0, -0, \"\\\" \"],\r\n\"a\": 1E2} ");
        assert_eq!(payload.unwrap().to_json(), r#"{"b c\\":[1.0,-0,"\" "],"a":1E2}"#);
        assert!(Payload::from_json_str("1 2").is_err(), "it must not become 12");
    }

    #[test]
    fn text_that_would_make_its_record_unreadable_is_refused() {
        for text in ["1e400", r#""\ud800""#] {
            assert!(Payload::result_from_json(text).is_err(), "{text}");
        }
    }

    #[test]
    fn result_that_json_would_change_is_refused() {
        assert!(Payload::result_of(&Some(Some(1))).is_ok());
        assert!(Payload::result_of(&Some(None::<u32>)).is_err());
    }
}
