//! The stamp of a fenced object: the metadata that names its writer.
//!
//! Each name is one lower-case word. Azure accepts only identifiers, S3 ignores case, and some proxies drop
//! headers with an underscore.

use std::fmt;

use crate::record::RecordError;
use crate::record::error::unexpected;
use crate::types::token::FencingToken;

/// The token of the last holder that wrote the object.
const TOKEN: &str = "leaselocktoken";
/// The ids of the last writes, newest first.
const WRITE_IDS: &str = "leaselockmarks";
/// Present if the object was claimed and has no content yet.
const EMPTY: &str = "leaselockempty";

/// The number of writes that an object remembers. With the token, they take 450 of the 2,048 bytes of
/// metadata that S3 allows.
pub const MAX_WRITE_IDS: usize = 24;
/// The length of the [`padding`] that makes a body unique.
const PAD_BYTES: usize = 64;

/// 64 random bits that identify one write of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(u64);

impl WriteId {
    /// A write id from the last of these random bits.
    pub const fn from_random(bits: u128) -> Self {
        Self(bits as u64)
    }

    fn parse(text: &str) -> Option<Self> {
        let is_hex = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        u64::from_str_radix(text, 16).ok().filter(|_| is_hex).map(Self)
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The writers of an object.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FenceMetadata {
    /// The fencing token of the last holder that claimed the object. Zero if it was never claimed.
    pub token: FencingToken,
    /// The ids of the last writes, newest first. At least one, at most [`MAX_WRITE_IDS`].
    pub write_ids: Vec<WriteId>,
    /// Whether the object has no content yet and counts as absent.
    pub empty: bool,
}

impl FenceMetadata {
    /// The id of the last write.
    pub fn last_write(&self) -> Option<WriteId> {
        self.write_ids.first().copied()
    }

    /// Decodes the stamp of an object. `metadata` looks up a value by its name. Returns `None` if there is no
    /// stamp.
    ///
    /// # Errors
    /// When the stamp is damaged: the fault, with the name of the metadata.
    pub(crate) fn decode<'a>(
        metadata: impl Fn(&'static str) -> Option<&'a str>,
    ) -> Result<Option<Self>, RecordError> {
        let (token, write_ids) = match (metadata(TOKEN), metadata(WRITE_IDS)) {
            (None, None) => return Ok(None),
            (Some(token), Some(write_ids)) => (token, write_ids),
            (None, Some(_)) => return Err(fault(TOKEN, "metadata", "nothing")),
            (Some(_), None) => return Err(fault(WRITE_IDS, "metadata", "nothing")),
        };
        // A token above all that locks issue would fence out every writer forever.
        let issued = token.trim().parse().ok().filter(|token| *token <= FencingToken::LAST);
        let token = issued.ok_or_else(|| fault(TOKEN, "a fencing token up to 2^52", token))?;
        let wanted = "one to 24 marks of 16 hexadecimal digits";
        let parsed: Option<Vec<_>> = write_ids.split_whitespace().map(WriteId::parse).collect();
        let parsed = parsed.filter(|ids| (1..=MAX_WRITE_IDS).contains(&ids.len()));
        let write_ids = parsed.ok_or_else(|| fault(WRITE_IDS, wanted, write_ids))?;
        Ok(Some(Self { token, write_ids, empty: metadata(EMPTY).is_some() }))
    }

    /// The stamp as metadata.
    pub(crate) fn encode(&self) -> Vec<(&'static str, String)> {
        let write_ids: Vec<_> = self.write_ids.iter().map(WriteId::to_string).collect();
        let mut metadata = vec![(TOKEN, self.token.to_string()), (WRITE_IDS, write_ids.join(" "))];
        if self.empty {
            metadata.push((EMPTY, "true".to_owned()));
        }
        metadata
    }

    /// Whether this metadata belongs to the stamp.
    pub(crate) fn owns(name: &str) -> bool {
        [TOKEN, WRITE_IDS, EMPTY].contains(&name)
    }
}

fn fault(name: &str, expected: &'static str, found: &str) -> RecordError {
    RecordError::new(format!("metadata.{name}"), unexpected(expected, format!("{found:?}")))
}

/// The padding at the end of an object: its write id as blanks and tabs. Used on stores whose ETags are
/// digests of bodies.
///
/// On such a store, two writes of equal bytes have one ETag, whatever their metadata. A paused writer's
/// `If-Match` would then hold again (hazard H3). JSON, YAML and most other texts allow blanks at their end.
pub(crate) fn padding(write_id: WriteId) -> [u8; PAD_BYTES] {
    std::array::from_fn(|index| if write_id.0 >> index & 1 == 0 { b' ' } else { b'\t' })
}

/// The length of the content in `body`, without padding.
pub(crate) fn content_length(body: &[u8], stamp: &FenceMetadata) -> usize {
    let padded = stamp.last_write().is_some_and(|write_id| body.ends_with(&padding(write_id)));
    if padded { body.len() - PAD_BYTES } else { body.len() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(count: u128, empty: bool) -> FenceMetadata {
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
    fn stamp_survives_a_round_trip() {
        for stamp in [stamp(1, false), stamp(24, true)] {
            let written = stamp.encode();
            let metadata: Vec<_> = written.iter().map(|(k, v)| (*k, v.as_str())).collect();
            assert_eq!(decode(&metadata).unwrap(), Some(stamp));
        }
        assert_eq!(decode(&[("author", "me")]).unwrap(), None);
    }

    #[test]
    fn largest_stamp_leaves_room_for_the_users_metadata() {
        let size: usize = stamp(24, true).encode().iter().map(|(k, v)| k.len() + v.len()).sum();
        assert!(size < 500, "{size}");
    }

    #[test]
    fn each_fault_is_reported_with_its_name() {
        let good = "0123456789abcdef";
        let many = [good; 25].join(" ");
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

    #[test]
    fn padding_is_blank_and_depends_on_the_write_id() {
        let pads: std::collections::BTreeSet<_> =
            (0..64).map(|bit| padding(WriteId::from_random(1 << bit))).collect();
        assert_eq!(pads.len(), 64);
        assert!(pads.iter().flatten().all(u8::is_ascii_whitespace));
    }

    #[test]
    fn only_the_padding_of_the_last_write_is_removed() {
        let stamp = stamp(2, false);
        let pad = padding(stamp.write_ids[0]);
        let padded = [b"content".as_slice(), &pad].concat();
        assert_eq!(content_length(&padded, &stamp), 7);
        assert_eq!(content_length(b"content", &stamp), 7);
        let other = [b"content".as_slice(), &padding(stamp.write_ids[1])].concat();
        assert_eq!(content_length(&other, &stamp), 7 + PAD_BYTES);
    }
}
