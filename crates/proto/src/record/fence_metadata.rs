//! The metadata format of a fenced object: a user's object that rejects writes from earlier lock
//! holders.
//!
//! A holder *claims* the object by writing its fencing token into the object's metadata. Each write
//! also adds a random *write id*, so that a writer that got no response can check whether its write
//! was applied. The logic for both is in `protocol::fencing`.
//!
//! Each metadata key is a single lower-case word, because Azure accepts only identifiers, S3
//! ignores case, and some proxies drop headers that contain an underscore.

use std::fmt;

use crate::record::error::{RecordError, unexpected};
use crate::types::token::FencingToken;

/// The metadata key for the fencing token.
const TOKEN: &str = "leaselocktoken";
/// The metadata key for the space-separated write ids.
const WRITE_IDS: &str = "leaselockmarks";
/// A metadata key that is present while the object is claimed but has no content.
const EMPTY: &str = "leaselockempty";

/// How many write ids an object keeps: the last 24, plus the first. Together with the token, they
/// use about 470 of the 2,048 bytes of metadata that S3 allows.
pub const MAX_WRITE_IDS: usize = 25;

/// 64 random bits that identify one write of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(u64);

impl WriteId {
    /// Creates a write id from the low 64 bits of a random number.
    pub const fn from_random(bits: u128) -> Self {
        Self(bits as u64)
    }

    pub(super) fn bits(self) -> u64 {
        self.0
    }

    /// Parses exactly 16 hexadecimal digits.
    fn parse(text: &str) -> Option<Self> {
        // `from_str_radix` alone would also accept a sign or a truncated id.
        if text.len() != 16 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        u64::from_str_radix(text, 16).ok().map(Self)
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A fenced object's current claim and recent writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FenceMetadata {
    /// The fencing token of the last holder to claim the object, or zero if it was never claimed.
    pub token: FencingToken,
    /// Between one and [`MAX_WRITE_IDS`] write ids, newest first. The last element is always the
    /// object's first write, so a full list may have a gap just before it.
    pub write_ids: Vec<WriteId>,
    /// Whether the object exists only to carry a claim. Readers then treat it as absent.
    pub empty: bool,
}

impl FenceMetadata {
    /// Returns the id of the write that created this version of the object.
    pub fn last_write(&self) -> Option<WriteId> {
        self.write_ids.first().copied()
    }

    /// Decodes an object's fence metadata, using `lookup` to get each value by its key.
    ///
    /// Returns `None` if the object was written without a fence.
    ///
    /// # Errors
    /// Fails if the metadata is corrupt or incomplete. Treating such an object as unfenced would
    /// let an earlier holder write to it again.
    pub fn decode<'a>(
        lookup: impl Fn(&'static str) -> Option<&'a str>,
    ) -> Result<Option<Self>, RecordError> {
        match (lookup(TOKEN), lookup(WRITE_IDS)) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(fault(TOKEN, "metadata", "nothing")),
            (Some(_), None) => Err(fault(WRITE_IDS, "metadata", "nothing")),
            (Some(token), Some(write_ids)) => Ok(Some(Self {
                token: parse_token(token)?,
                write_ids: parse_write_ids(write_ids)?,
                empty: lookup(EMPTY).is_some(),
            })),
        }
    }

    /// Returns the key-value pairs to store with the object.
    pub fn encode(&self) -> Vec<(&'static str, String)> {
        let write_ids: Vec<_> = self.write_ids.iter().map(WriteId::to_string).collect();
        let mut metadata = vec![(TOKEN, self.token.to_string()), (WRITE_IDS, write_ids.join(" "))];
        if self.empty {
            metadata.push((EMPTY, "true".to_owned()));
        }
        metadata
    }

    /// Whether the metadata key `name` belongs to the library rather than the user.
    pub fn owns(name: &str) -> bool {
        [TOKEN, WRITE_IDS, EMPTY].contains(&name)
    }
}

fn parse_token(text: &str) -> Result<FencingToken, RecordError> {
    match text.trim().parse::<FencingToken>() {
        // No lock issues a token above `LAST`, so such a token would fence out all writers forever.
        Ok(token) if token <= FencingToken::LAST => Ok(token),
        _ => Err(fault(TOKEN, "a fencing token up to 2^52", text)),
    }
}

fn parse_write_ids(text: &str) -> Result<Vec<WriteId>, RecordError> {
    let parsed: Option<Vec<_>> = text.split_whitespace().map(WriteId::parse).collect();
    match parsed {
        Some(write_ids) if (1..=MAX_WRITE_IDS).contains(&write_ids.len()) => Ok(write_ids),
        _ => Err(fault(WRITE_IDS, "one to 25 marks of 16 hexadecimal digits", text)),
    }
}

/// Creates an error about the metadata key `name`.
fn fault(name: &str, expected: &'static str, found: &str) -> RecordError {
    RecordError::new(format!("metadata.{name}"), unexpected(expected, format!("{found:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(count: u128, empty: bool) -> FenceMetadata {
        let token = FencingToken::new(1_795_227_959_644_000).unwrap();
        let write_ids = (0..count).map(|n| WriteId::from_random(n << 60 | n)).collect();
        FenceMetadata { token, write_ids, empty }
    }

    fn decode(metadata: &[(&str, &str)]) -> Result<Option<FenceMetadata>, RecordError> {
        FenceMetadata::decode(|name| {
            metadata.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
        })
    }

    #[test]
    fn metadata_survives_a_round_trip() {
        for fence in [fence(1, false), fence(25, true)] {
            let written = fence.encode();
            let metadata: Vec<_> = written.iter().map(|(k, v)| (*k, v.as_str())).collect();
            assert_eq!(decode(&metadata).unwrap(), Some(fence));
        }
        assert_eq!(decode(&[("author", "me")]).unwrap(), None);
    }

    #[test]
    fn largest_metadata_leaves_room_for_the_users_own() {
        let size: usize = fence(25, true).encode().iter().map(|(k, v)| k.len() + v.len()).sum();
        assert!(size < 500, "{size}");
    }

    #[test]
    fn each_fault_is_reported_with_its_name() {
        let good = "0123456789abcdef";
        let many = [good; 26].join(" ");
        for (token, write_ids, name) in [
            (None, Some(good), TOKEN),
            (Some("1"), None, WRITE_IDS),
            (Some("one"), Some(good), TOKEN),
            (Some("9007199254740992"), Some(good), TOKEN),
            (Some("1"), Some(""), WRITE_IDS),
            (Some("1"), Some("12"), WRITE_IDS),
            (Some("1"), Some(many.as_str()), WRITE_IDS),
        ] {
            let mut metadata = Vec::new();
            metadata.extend(token.map(|token| (TOKEN, token)));
            metadata.extend(write_ids.map(|write_ids| (WRITE_IDS, write_ids)));
            let error = decode(&metadata).unwrap_err();
            assert_eq!(error.path, format!("metadata.{name}"), "{error}");
        }
    }
}
