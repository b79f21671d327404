//! The error for a record that can't be read or written, and helpers for its messages.

use std::fmt::Display;

use crate::types::text::operand;

/// Why a record can't be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}{}{fault}", if .path.is_empty() { "" } else { ": " })]
pub struct RecordError {
    /// The path of the bad value, such as `holders[0].ttl_ms`. Empty for the whole document.
    pub path: String,
    /// A human-readable description of the problem.
    pub fault: String,
    /// Whether other processes, such as those running a newer version, may consider the record
    /// valid.
    ///
    /// A corrupt record is unusable for every process. But if only we can't read the record, it may
    /// be in use, and must not be replaced as if it were corrupt.
    pub may_be_newer: bool,
}

impl RecordError {
    /// Creates an error for a corrupt record.
    pub(super) fn new(path: impl Into<String>, fault: impl Into<String>) -> Self {
        Self { path: path.into(), fault: fault.into(), may_be_newer: false }
    }

    /// Creates an error for a record that its writer reached by the path `written`, but that we
    /// reached by the path `own` (hazard H56).
    ///
    /// The record is valid for the processes using it, so it's protected in the same way as a
    /// record from a newer version.
    pub fn other_place(written: &str, own: &str) -> Self {
        let fault = format!(
            "the record was written as {written:?}, but this process reaches it as {own:?}, \
             through another prefix, link or spelling"
        );
        Self { may_be_newer: true, ..Self::new("place", fault) }
    }

    /// Whether the record is valid, but [was written through a different path](Self::other_place).
    pub fn is_other_place(&self) -> bool {
        // A `place` that isn't a string is ordinary corruption, and doesn't set `may_be_newer`.
        self.may_be_newer && self.path == "place"
    }

    /// Returns advice on what an operator should do about the record of the lock `name`.
    ///
    /// A forced break replaces the record and frees the lock immediately. We can't tell whether the
    /// lock is held, so we never suggest one without a warning.
    pub fn hint(&self, name: &str) -> String {
        let hint = if self.is_other_place() {
            "use the same store URL and the same name everywhere, so that all processes agree on \
             where the prefix ends and the name begins"
        } else if self.is_oversized() {
            "the object is too large for a record, so do not break the lock: if it is another \
             program's file, use another lock name or prefix; otherwise update leaselock on this \
             host, because a newer version may be holding the lock"
        } else if self.may_be_newer {
            "update leaselock on this host, and do not break the lock: a newer version may have \
             written the record, and may be holding it"
        } else {
            return format!(
                "the record is damaged or is another tool's lock, and may be held; only when you \
                 are sure that no holder is still working, replace the record with a forced break, \
                 from a library or with `leaselock break --force {}`",
                operand(name)
            );
        };
        hint.to_owned()
    }

    /// Creates an error for a document of `size` bytes that exceeds `limit`.
    ///
    /// We don't parse such a document, so we can't rule out a newer format with a higher limit.
    pub fn oversized(size: impl Display, limit: usize) -> Self {
        Self { may_be_newer: true, ..Self::new("", too_large(size, limit)) }
    }

    /// Whether this error is [`oversized`](Self::oversized). Every other sign of a newer version
    /// is in a field, and so has a path.
    fn is_oversized(&self) -> bool {
        self.may_be_newer && self.path.is_empty()
    }
}

pub(super) fn too_large(size: impl Display, limit: usize) -> String {
    format!("{size} bytes is over the {limit} allowed")
}

pub(super) fn unexpected(expected: &str, found: impl Display) -> String {
    format!("expected {expected}, found {found}")
}

pub(super) fn out_of_range(found: impl Display, range: &str) -> String {
    format!("{found} is out of range ({range})")
}

#[cfg(test)]
mod tests {
    use crate::record::Record;

    #[test]
    fn large_foreign_file_is_protected_but_not_blamed_on_a_newer_version_alone() {
        let large = Record::decode("id,city\n".repeat(250_000).as_bytes()).unwrap_err();
        let newer = Record::decode(br#"{"format": 99}"#).unwrap_err();

        assert!(large.may_be_newer && newer.may_be_newer);
        assert_ne!(large.hint("a"), newer.hint("a"));
    }
}
