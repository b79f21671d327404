//! Values that a holder writes into the record for others to read.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::record::{HolderEntry, OwnerEntry, UnknownFields, ms};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// A JSON value of up to 16 KiB. A holder sets it when it acquires or renews, and every process can read it
/// with [`inspect`](crate::Lock::inspect). It stays after the release until the next holder replaces it.
///
/// The result of [`Once`](crate::Once) is a payload too, of up to 64 KiB.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(transparent)]
pub struct Payload(pub(super) Value);

impl Payload {
    /// The largest payload, in bytes of compact JSON.
    pub const MAX_BYTES: usize = 16 * 1024;
    /// The largest result of `once` work, in bytes of compact JSON.
    pub const MAX_RESULT_BYTES: usize = 64 * 1024;

    /// A payload from JSON text.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) when `text` is not JSON, or too large.
    pub fn from_json_str(text: &str) -> Result<Self> {
        Self::checked(serde_json::from_str(text), "payload", Self::MAX_BYTES, 1)
    }

    /// A payload from `value`.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) when `value` has no JSON form, or is too large.
    pub fn from_serialize(value: &impl Serialize) -> Result<Self> {
        Self::checked(serde_json::to_value(value), "payload", Self::MAX_BYTES, 1)
    }

    /// The result of `once` work, if later callers will read back an equal value.
    ///
    /// JSON changes some values without an error: `Some(f64::NAN)` and `Some(None)` both come back as `None`,
    /// and a skipped field comes back as its default. A wrong receipt is worse than a missing one.
    pub(crate) fn result_of<T: Serialize + DeserializeOwned + PartialEq>(
        value: &T,
    ) -> Result<Self> {
        let payload =
            Self::checked(serde_json::to_value(value), "result", Self::MAX_RESULT_BYTES, 2)?;
        if !T::deserialize(&payload.0).is_ok_and(|read_back| read_back == *value) {
            let message = "the result would not come back equal from JSON";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        Ok(payload)
    }

    fn checked(
        value: serde_json::Result<Value>,
        what: &str,
        most: usize,
        depth: usize,
    ) -> Result<Self> {
        let invalid = |message: String| Error::new(ErrorKind::InvalidOptions, message);
        let payload = Self(
            value.map_err(|error| invalid(format!("the {what} is not JSON")).caused_by(error))?,
        );
        let text = payload.to_json();
        // Parsed at the depth that it has in the record: a reader refuses values with too many levels.
        let nested = format!("{}{text}{}", "[".repeat(depth), "]".repeat(depth));
        if serde_json::from_str::<Value>(&nested).is_err() {
            return Err(invalid(format!("the {what} is nested too deeply")));
        }
        let size = text.len();
        if size > most {
            return Err(invalid(format!("a {what} of {size} bytes is over the {most} allowed")));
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
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) when the payload has another form.
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T> {
        T::deserialize(&self.0).map_err(|error| {
            Error::new(ErrorKind::InvalidOptions, "the payload has another shape").caused_by(error)
        })
    }
}

/// What finished work has left for later callers.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub enum StoredResult {
    /// The value that the work returned.
    #[serde(rename = "result")]
    Value(Payload),
    /// The value could not be stored, for this reason. The work is done all the same.
    #[serde(rename = "result_missing")]
    Missing(String),
}

impl StoredResult {
    /// The value, unless it is missing.
    pub fn value(&self) -> Option<&Payload> {
        match self {
            Self::Value(value) => Some(value),
            Self::Missing(_) => None,
        }
    }
}

/// The success of work that has run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct OnceResult {
    /// The result.
    #[serde(flatten)]
    pub result: StoredResult,
    /// The digest of the request for which the work ran, if the runner gave one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The time of the record by the runner's wall clock, for people.
    pub at: WallTime,
    /// The fencing token of the run.
    pub token: FencingToken,
    /// The runner's description.
    pub owner: OwnerEntry,
    /// How long the result is valid by the store's clock. Then the work may run again. `None` means forever.
    #[serde(
        rename = "retention_ms",
        serialize_with = "ms",
        skip_serializing_if = "Option::is_none"
    )]
    pub retention: Option<Duration>,
    #[serde(flatten)]
    pub(super) unknown: UnknownFields,
}

impl OnceResult {
    /// The result that the holder of `lease` records at `at`.
    pub(crate) fn new(
        lease: &HolderEntry,
        result: StoredResult,
        fingerprint: Option<String>,
        retention: Option<Duration>,
        at: WallTime,
    ) -> Self {
        let (token, owner) = (lease.token, lease.owner.clone().without_note());
        Self { result, fingerprint, at, token, owner, retention, unknown: UnknownFields::new() }
    }
}
