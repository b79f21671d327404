//! Values that a user stores in a record for other processes to read.
//!
//! A value is validated when it's created, not when it's written. Writing a record that readers
//! reject would block the lock, and refusing the write would cost the holder its renewal.
//!
//! We store a value as its original JSON text, minus whitespace. A `serde_json::Value` would sort
//! object members and round large numbers, so a retry of run-once work would get a different result
//! from the first call.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::record::limits;
use crate::types::error::{Error, ErrorKind, Result};

/// A JSON value of up to 16 KiB stored with a lock, such as a leader's address.
///
/// A holder sets the payload when it acquires or renews the lock, and any process can read it with
/// `inspect`. It remains after the lock is released, until a later holder replaces it.
///
/// The result of a `Once` is also a payload, but can be up to 64 KiB.
///
/// A payload is stored as JSON text without whitespace. Member order and number formatting are
/// preserved, and matter when two payloads are compared. It can be serialised only with
/// `serde_json`.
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

/// A location in the record that stores a user's value, and the limits that apply there.
struct Slot {
    /// The value's name in error messages.
    name: &'static str,
    max_bytes: usize,
    /// How many JSON objects enclose the value.
    depth: usize,
}

/// The `payload` field.
const PAYLOAD: Slot = Slot { name: "payload", max_bytes: Payload::MAX_BYTES, depth: 1 };
/// The `done.result` field. Its depth allows for the move to `period.last_success.done.result` when
/// the next period starts.
const RESULT: Slot = Slot { name: "result", max_bytes: Payload::MAX_RESULT_BYTES, depth: 4 };

impl Payload {
    /// The maximum size of a payload, in bytes of compact JSON.
    pub const MAX_BYTES: usize = 16 * 1024;
    /// The maximum size of a result of run-once work, in bytes of compact JSON: 64 KiB.
    pub const MAX_RESULT_BYTES: usize = limits::MAX_RESULT_BYTES;

    /// Creates a payload from serialized JSON.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if `text` isn't JSON, is nested too deeply, or
    /// exceeds [`MAX_BYTES`](Self::MAX_BYTES) once whitespace is removed.
    pub fn from_json_str(text: &str) -> Result<Self> {
        Self::checked(text, &PAYLOAD)
    }

    /// Creates a payload by serialising `value` as JSON.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if `value` can't be serialised, or if its JSON
    /// is nested too deeply or exceeds [`MAX_BYTES`](Self::MAX_BYTES).
    pub fn from_serialize(value: &impl Serialize) -> Result<Self> {
        let text = serde_json::to_string(value).map_err(|error| PAYLOAD.not_json(error))?;
        Self::checked(&text, &PAYLOAD)
    }

    /// Creates a payload with the larger size limit for results. Fails unless `value` survives a
    /// round trip through JSON.
    ///
    /// JSON silently changes some values: `Some(f64::NAN)` and `Some(None)` both come back as
    /// `None`, and a skipped field comes back as its default. Later callers of run-once work would
    /// then get a wrong result, which is worse than a missing one.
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

    /// Creates a payload from JSON text, with the larger size limit for results.
    #[doc(hidden)]
    pub fn result_from_json(text: &str) -> Result<Self> {
        Self::checked(text, &RESULT)
    }

    /// Wraps JSON text that has already been parsed successfully, such as a value in a record.
    pub(super) fn from_valid_json(text: &str) -> serde_json::Result<Self> {
        RawValue::from_string(without_white_space(text)).map(Self)
    }

    /// Creates a payload after checking that `text` is JSON within the limits of `slot`.
    fn checked(text: &str, slot: &Slot) -> Result<Self> {
        let Slot { name, max_bytes, depth } = *slot;
        let invalid = |message: String| Error::new(ErrorKind::InvalidOptions, message);

        // Readers parse the whole record as a `Value`, which is stricter than `RawValue`. For
        // example, it rejects the number 1e400.
        serde_json::from_str::<Value>(text).map_err(|error| slot.not_json(error))?;
        let payload = Self::from_valid_json(text).map_err(|error| slot.not_json(error))?;
        let text = payload.0.get();

        // The parser's depth limit applies to the whole document, so a value that parses on its own
        // could still make the record unreadable. Parse it at the depth that it will have there.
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

    /// Returns the payload as compact JSON.
    pub fn to_json(&self) -> String {
        self.0.get().to_owned()
    }

    /// Deserialises the payload as a `T`.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if the payload isn't a valid `T`.
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_str(self.0.get()).map_err(|error| {
            Error::new(ErrorKind::InvalidOptions, "the payload does not match the requested type")
                .caused_by(error)
        })
    }
}

impl Slot {
    fn not_json(&self, cause: serde_json::Error) -> Error {
        let message = format!("the {} is not JSON", self.name);
        Error::new(ErrorKind::InvalidOptions, message).caused_by(cause)
    }
}

/// Removes the whitespace between the tokens of `json`, which must be valid JSON.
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
        // Copy the escaped character as is, so that an escaped quote doesn't end the string.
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
