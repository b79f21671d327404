//! The identity of holders.

use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::types::error::{Error, ErrorKind};

/// The identity of one acquisition. Each call that acquires gets a new one, so a restarted process cannot
/// release its successor's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HolderId(Uuid);

impl HolderId {
    /// An identity from these random bits.
    pub const fn from_random(bits: u128) -> Self {
        Self(uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid())
    }

    /// Another identity of the same acquisition, for its entry at another store, or for a new entry after the
    /// old one was removed. Both have the same first half.
    pub(crate) fn next_incarnation(self, bits: u128) -> Self {
        let (ours, _) = self.0.as_u64_pair();
        let (_, new) = Self::from_random(bits).0.as_u64_pair();
        Self(Uuid::from_u64_pair(ours, new))
    }

    /// Whether both belong to one acquisition.
    pub(crate) fn is_of_same_acquisition(self, other: Self) -> bool {
        self.0.as_u64_pair().0 == other.0.as_u64_pair().0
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
        let fault = || format!("{text:?} is not a holder id (a UUID)");
        Uuid::parse_str(text).map(Self).map_err(|_| Error::new(ErrorKind::InvalidOptions, fault()))
    }
}

/// 128 random bits that make every write's body unique.
///
/// On S3, equal bodies have equal ETags. A conditional update would then miss a record that was changed and
/// changed back (hazard H3). A writer that got no response recognises its own write by the nonce (H1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Nonce(u128);

impl Nonce {
    /// A nonce from these random bits.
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
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl FromStr for Nonce {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if hex { u128::from_str_radix(text, 16).map(Self).map_err(drop) } else { Err(()) }
    }
}

/// A holder's description of itself, for people who read the record, and for `dead_if`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Owner {
    /// A name for the work, such as `nightly-etl`. At most 128 bytes.
    pub label: String,
    /// The holder's host. At most 255 bytes.
    pub host: String,
    /// The process id on that host.
    pub pid: Option<u32>,
    /// Free text. At most 1,024 bytes.
    pub note: Option<String>,
}

impl Owner {
    /// The longest label in bytes.
    pub const MAX_LABEL: usize = 128;
    /// The longest host name in bytes.
    pub const MAX_HOST: usize = 255;
    /// The longest note in bytes.
    pub const MAX_NOTE: usize = 1024;
    /// Ends a label or host that a ticket object had no room for.
    pub(crate) const CUT: char = '…';

    /// This process on this host.
    pub(crate) fn of_this_process(label: String, note: Option<String>) -> Self {
        static HOST: OnceLock<String> = OnceLock::new();
        let host = HOST
            .get_or_init(|| rustix::system::uname().nodename().to_string_lossy().into_owned())
            .clone();
        Self { label, host, pid: Some(std::process::id()), note }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.label.is_empty() {
            write!(f, "{}", self.host)?;
        } else {
            write!(f, "{} on {}", self.label, self.host)?;
        }
        match self.pid {
            Some(pid) => write!(f, " (pid {pid})"),
            None => Ok(()),
        }
    }
}

/// A name under which a program runs one process at a time, and the process that has it now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The name, at most 128 bytes.
    pub name: String,
    /// A random number of the process.
    pub process: HolderId,
}

impl Identity {
    /// The longest name in bytes.
    pub const MAX_NAME: usize = 128;

    /// Whether `other` is an earlier process of the same name.
    pub fn replaces(&self, other: &Self) -> bool {
        self.name == other.name && self.process != other.process
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_belongs_to_the_same_acquisition() {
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
