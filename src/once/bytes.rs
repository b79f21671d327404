//! Compact encoding for binary results. Serde would write a `Vec<u8>` as an array of numbers, using
//! up to four bytes of JSON per byte.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A binary result of up to 48 KiB, stored in the record as a base64 string.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bytes(pub Vec<u8>);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map(Self).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_stored_as_base64() {
        let bytes = Bytes(vec![0, 255, 7]);
        assert_eq!(serde_json::to_string(&bytes).unwrap(), r#""AP8H""#);
        assert_eq!(serde_json::from_str::<Bytes>(r#""AP8H""#).unwrap(), bytes);
    }
}
