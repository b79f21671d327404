//! The types that identify a lock's holders and a record's writes.
//!
//! - A [`HolderId`] identifies one acquisition. It alone determines whether an entry is ours.
//! - An [`Owner`] is a human-readable description of the holder.
//! - A [`Nonce`] identifies one write.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::types::error::{Error, ErrorKind};
use crate::types::text::printable;
use crate::types::token::FencingToken;

/// The id of one acquisition: a random UUID.
///
/// Every acquisition gets a new id, even within one process. A holder that has lost its lease
/// therefore can't mistake its successor's entry for its own and release it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HolderId(Uuid);

impl HolderId {
    /// An id that sorts after all others.
    pub(crate) const LAST: Self = Self(Uuid::from_u128(u128::MAX));

    /// Creates an id from random bits. Six bits are overwritten to make it a version 4 UUID.
    #[doc(hidden)]
    pub const fn from_random(bits: u128) -> Self {
        Self(uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid())
    }

    /// Creates another id for the same acquisition from random bits.
    ///
    /// An acquisition needs a separate id for each store of a quorum. It also needs a new one
    /// whenever its entry may have been removed, because an id must never return to a record that
    /// it has left. The new id shares its first half with this one, which shows that they're
    /// related.
    #[doc(hidden)]
    pub fn next_incarnation(self, bits: u128) -> Self {
        let Self(random) = Self::from_random(bits);
        let (_, second_half) = random.as_u64_pair();
        Self(Uuid::from_u64_pair(self.first_half(), second_half))
    }

    /// Returns the entry id that the ticket with this id gets when admitted with `token`.
    ///
    /// An outdated listing can show a ticket that has already had its turn, so a ticket may be
    /// admitted twice. Tokens never repeat, so the two entries get different ids, which preserves
    /// the rule that an id never returns to a record (hazard H41).
    ///
    /// The function is its own inverse, so it also maps an entry's id back to its ticket's id.
    #[doc(hidden)]
    pub fn at_token(self, token: FencingToken) -> Self {
        // A token has at most 53 bits, so the UUID's version bits are unaffected.
        Self(Uuid::from_u128(self.0.as_u128() ^ u128::from(token.get())))
    }

    /// Whether both ids are [incarnations](Self::next_incarnation) of one acquisition.
    #[doc(hidden)]
    pub fn is_of_same_acquisition(self, other: Self) -> bool {
        self.first_half() == other.first_half()
    }

    fn first_half(self) -> u64 {
        let (first_half, _) = self.0.as_u64_pair();
        first_half
    }
}

impl fmt::Display for HolderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for HolderId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Uuid::parse_str(text).map(Self).map_err(|_| {
            Error::new(ErrorKind::InvalidOptions, format!("{text:?} is not a holder id (a UUID)"))
        })
    }
}

/// 128 random bits that make every write's body unique.
///
/// On S3, identical bodies have identical ETags, so without a nonce a conditional update would miss
/// that a record had been changed and changed back (hazard H3). A writer that got no response also
/// uses the nonce to recognise its own write (hazard H1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Nonce(u128);

impl Nonce {
    /// Creates a nonce from random bits.
    pub const fn from_random(bits: u128) -> Self {
        Self(bits)
    }
}

impl fmt::Display for Nonce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl Serialize for Nonce {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl FromStr for Nonce {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        // `from_str_radix` alone would also accept fewer digits, and a leading plus sign.
        let is_well_formed = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_well_formed {
            return Err(());
        }
        u128::from_str_radix(text, 16).map(Self).map_err(|_| ())
    }
}

/// A holder's description of itself, used by `dead_if` and by people who inspect the lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Owner {
    /// A name for the work, such as `nightly-etl`. At most 128 bytes.
    pub label: String,
    /// The holder's host name. At most 255 bytes.
    pub host: String,
    /// The process id on that host, or `None` if the record doesn't include one.
    pub pid: Option<u32>,
    /// Free-form text. At most 1,024 bytes.
    pub note: Option<String>,
}

impl Owner {
    /// The maximum length of a label, in bytes.
    pub const MAX_LABEL: usize = 128;
    /// The maximum length of a host name, in bytes.
    pub const MAX_HOST: usize = 255;
    /// The maximum length of a note, in bytes.
    pub const MAX_NOTE: usize = 1024;
    /// Marks the end of a string that was truncated to fit in a ticket's name.
    pub(crate) const CUT: char = '…';
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.label.is_empty() {
            write!(f, "{}", printable(&self.host))?;
        } else {
            write!(f, "{} on {}", printable(&self.label), printable(&self.host))?;
        }
        if let Some(pid) = self.pid {
            write!(f, " (pid {pid})")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_nonces_survive_a_round_trip() {
        let id = HolderId::from_random(0x1234_5678);
        assert_eq!(id.to_string().parse().ok(), Some(id));

        let nonce = Nonce::from_random(7);
        assert_eq!(nonce.to_string().parse(), Ok(nonce));
        assert_eq!(nonce.to_string().len(), 32);
    }

    #[test]
    fn next_incarnation_belongs_to_the_same_acquisition() {
        let id = HolderId::from_random(u128::MAX / 3);
        let another = id.next_incarnation(u128::MAX / 7);
        assert_ne!(id, another);
        assert!(id.is_of_same_acquisition(another) && another.is_of_same_acquisition(id));
        assert_eq!(another.0.get_version_num(), 4);
        assert_eq!(another.to_string().parse().ok(), Some(another));
        assert!(!id.is_of_same_acquisition(HolderId::from_random(u128::MAX / 7)));
    }

    #[test]
    fn invalid_nonces_are_refused() {
        for text in ["", "7", "+0000000000000000000000000000007", &"g".repeat(32), &"0".repeat(33)]
        {
            assert!(text.parse::<Nonce>().is_err(), "{text}");
        }
    }
}
