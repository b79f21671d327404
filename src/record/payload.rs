//! Values that a user stores in a record for others to read.
//!
//! A value is checked when it is made, and not when it is written. A record that its readers refuse
//! would block the lock, and a write that we refuse would cost the holder its renewal.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::record::limits;
use crate::types::error::{Error, ErrorKind, Result};

/// A JSON value of up to 16 KiB that is stored with a lock, such as a leader's address or a cursor.
///
/// A holder sets it when it acquires or renews, and every process can read it with
/// [`inspect`](crate::Lock::inspect). It stays after the release, until a later holder replaces it.
///
/// The result of [`Once`](crate::once::Once) is a payload too, of up to 64 KiB.
///
/// ```
/// use leaselock::Payload;
///
/// let payload = Payload::from_serialize(&[3, 4])?;
/// assert_eq!(payload.to_json(), "[3,4]");
/// assert_eq!(payload.deserialize::<Vec<u32>>()?, [3, 4]);
/// # Ok::<(), leaselock::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(transparent)]
pub struct Payload(Value);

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
/// The field `done.result`.
const RESULT: Slot = Slot { name: "result", max_bytes: Payload::MAX_RESULT_BYTES, depth: 2 };

impl Payload {
    /// The largest payload, in bytes of compact JSON.
    pub const MAX_BYTES: usize = 16 * 1024;
    /// The largest result of work that runs once, in bytes of compact JSON: 64 KiB.
    pub const MAX_RESULT_BYTES: usize = limits::MAX_RESULT_BYTES;

    /// Makes a payload from JSON text.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if `text` is not JSON, is nested too deeply,
    /// or has more than [`MAX_BYTES`](Self::MAX_BYTES) without its white space.
    pub fn from_json_str(text: &str) -> Result<Self> {
        Self::checked(serde_json::from_str(text), &PAYLOAD)
    }

    /// Makes a payload from the JSON form of `value`.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if `value` has no JSON form, or if that is
    /// nested too deeply or has more than [`MAX_BYTES`](Self::MAX_BYTES).
    pub fn from_serialize(value: &impl Serialize) -> Result<Self> {
        Self::checked(serde_json::to_value(value), &PAYLOAD)
    }

    /// Makes a payload with the larger limit of a result, if readers will get back an equal value.
    ///
    /// JSON changes some values without an error: `Some(f64::NAN)` and `Some(None)` both come back
    /// as `None`, and a skipped field comes back as its default. Later callers of work that runs
    /// once would then get a wrong result, which is worse than a missing one.
    pub(crate) fn result_of<T: Serialize + DeserializeOwned + PartialEq>(
        value: &T,
    ) -> Result<Self> {
        let payload = Self::checked(serde_json::to_value(value), &RESULT)?;
        let comes_back_equal = T::deserialize(&payload.0).is_ok_and(|read| read == *value);
        if !comes_back_equal {
            let message = "the result would not come back equal from JSON";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        Ok(payload)
    }

    /// Wraps a value that was read from a record. The size of that record has been checked.
    pub(super) fn from_stored(value: Value) -> Self {
        Self(value)
    }

    /// Accepts the outcome of a conversion to JSON, if the value can be stored in `slot`.
    fn checked(converted: serde_json::Result<Value>, slot: &Slot) -> Result<Self> {
        let Slot { name, max_bytes, depth } = *slot;
        let invalid = |message: String| Error::new(ErrorKind::InvalidOptions, message);

        let value = converted
            .map_err(|error| invalid(format!("the {name} is not JSON")).caused_by(error))?;
        let payload = Self(value);
        let text = payload.to_json();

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
        self.0.to_string()
    }

    /// Converts the payload to a `T`.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if the payload does not have the shape of a
    /// `T`.
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T> {
        T::deserialize(&self.0).map_err(|error| {
            Error::new(ErrorKind::InvalidOptions, "the payload has another shape").caused_by(error)
        })
    }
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
    fn result_that_json_would_change_is_refused() {
        assert!(Payload::result_of(&Some(Some(1))).is_ok());
        assert!(Payload::result_of(&Some(None::<u32>)).is_err());
    }
}
