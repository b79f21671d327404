//! Why a record cannot be read or written.

use std::fmt::Display;

/// The reason why a record cannot be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}{}{fault}", if .path.is_empty() { "" } else { ": " })]
pub struct RecordError {
    /// The position in the document, such as `holders[0].ttl_ms`. Empty for the whole document.
    pub path: String,
    /// The fault at this position, for people.
    pub fault: String,
    /// Whether the record may be a valid one of a newer version.
    pub may_be_newer: bool,
}

impl RecordError {
    pub(super) fn new(path: impl Into<String>, fault: impl Into<String>) -> Self {
        Self { path: path.into(), fault: fault.into(), may_be_newer: false }
    }

    /// A record whose writer had another prefix. It is valid, so it must not be replaced as if it were damaged.
    pub(crate) fn other_prefix(written: u64, own: u64) -> Self {
        let fault = format!(
            "its users call it by a name of {written} parts and this process by one of {own}, so their \
             stores have different prefixes: open the store with the same URL and prefix everywhere"
        );
        Self { may_be_newer: true, ..Self::new("name_parts", fault) }
    }

    /// A document of `size` bytes. Its format was not read.
    pub(crate) fn oversized(size: impl Display, limit: usize) -> Self {
        Self { may_be_newer: true, ..Self::new("", too_large(size, limit)) }
    }
}

pub(super) fn too_large(size: impl Display, limit: usize) -> String {
    format!("{size} bytes are more than the {limit} allowed")
}

pub(super) fn unexpected(expected: &str, found: impl Display) -> String {
    format!("expected {expected}, found {found}")
}

pub(super) fn out_of_range(found: impl Display, range: &str) -> String {
    format!("{found} is out of range ({range})")
}
