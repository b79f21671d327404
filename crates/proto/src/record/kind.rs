//! The kinds of primitive that a record can belong to, and the modes in which it can be held.

use serde::{Deserialize, Serialize};

use crate::record::error::{RecordError, unexpected};
use crate::record::fields::{Decoded, Fields, from_word};
use crate::record::limits::MAX_PERMITS;

/// The kind of primitive that a name in the store is used for.
///
/// A name's kind is fixed by its first use. For example, opening a semaphore's name as a lock is an
/// error, and doesn't create a second object. The exception is a [`Lock`](Self::Lock), which
/// becomes a [`Once`](Self::Once) the first time that it's used as a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Kind {
    /// A lock with one holder at a time.
    Lock,
    /// A lock with one writer or several readers.
    RwLock,
    /// A pool of permits shared by several holders.
    Semaphore,
    /// Run-once work and its result. It can also be held as a plain lock, which keeps the work from
    /// running.
    Once,
    /// A waiter's place in a lock's queue. The library creates tickets automatically.
    Ticket,
}

impl Kind {
    /// Returns the name stored in records, such as `rwlock`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::RwLock => "rwlock",
            Self::Semaphore => "semaphore",
            Self::Once => "once",
            Self::Ticket => "ticket",
        }
    }

    /// Whether both kinds map a given name to the same object in the store.
    ///
    /// Only [`Ticket`](Self::Ticket) has a separate namespace.
    pub(crate) fn shares_keys_with(self, other: Self) -> bool {
        (self == Self::Ticket) == (other == Self::Ticket)
    }

    /// Whether a caller that asks for `wanted` can hold a record of this kind. A lock and a key
    /// with the same name refer to the same job, so `Lock` and `Once` accept each other.
    #[doc(hidden)]
    pub fn accepts(self, wanted: Self) -> bool {
        let is_job = |kind| matches!(kind, Self::Lock | Self::Once);
        self == wanted || (is_job(self) && is_job(wanted))
    }

    /// Whether a record of this kind can have a queue. Tickets are never contended, so have none.
    pub(crate) const fn has_queue(self) -> bool {
        !matches!(self, Self::Ticket)
    }

    /// Whether this combination of `mode` and `permits` is valid for a holder of this kind.
    #[doc(hidden)]
    pub fn allows(self, mode: Mode, permits: u32) -> bool {
        match self {
            Self::Semaphore => mode == Mode::Shared,
            Self::RwLock => permits == 1,
            _ => mode == Mode::Exclusive && permits == 1,
        }
    }

    /// Returns the maximum size of a record of this kind, in bytes of JSON.
    ///
    /// Kinds that share object keys must have the same limit, because a reader checks the size
    /// before it knows the kind.
    #[doc(hidden)]
    pub const fn max_bytes(self) -> usize {
        match self {
            Self::Ticket => 64 * 1024,
            Self::Lock | Self::RwLock | Self::Semaphore | Self::Once => 1024 * 1024,
        }
    }

    /// Returns a noun phrase for error messages, such as "a semaphore".
    #[doc(hidden)]
    pub const fn described(self) -> &'static str {
        match self {
            Self::Lock => "a lock",
            Self::RwLock => "a read-write lock",
            Self::Semaphore => "a semaphore",
            Self::Once => "work that is run once",
            Self::Ticket => "a ticket",
        }
    }

    /// Decodes the `kind` field of a record stored at an object key for the kind `expected`.
    ///
    /// Accepts any kind that can be stored at that key. A user who opens a semaphore as a lock is
    /// then told that the kind is wrong, rather than that the record is corrupt.
    pub(super) fn decode(fields: &mut Fields, expected: Self) -> Decoded<Self> {
        let word = fields.word("kind")?;
        let kind = from_word::<Self>(&word);
        if let Some(kind) = kind
            && kind.shares_keys_with(expected)
        {
            return Ok(kind);
        }

        // An unknown kind may have been added by a newer version.
        let fault = format!("this is a {word:?}, not {}", expected.described());
        Err(RecordError { may_be_newer: kind.is_none(), ..fields.error("kind", fault) })
    }

    /// Decodes a holder's `mode` field, and checks that this kind supports the mode.
    pub(super) fn decode_mode(self, fields: &mut Fields) -> Decoded<Mode> {
        let word = fields.word("mode")?;
        let (allowed, expected): (&[Mode], _) = match self {
            Self::RwLock => (&[Mode::Exclusive, Mode::Shared], "\"exclusive\" or \"shared\""),
            Self::Semaphore => (&[Mode::Shared], "\"shared\""),
            _ => (&[Mode::Exclusive], "\"exclusive\""),
        };
        let mode = allowed.iter().copied().find(|mode| mode.as_str() == word);
        mode.ok_or_else(|| fields.error("mode", unexpected(expected, format!("{word:?}"))))
    }

    /// Decodes a holder's `permits` field, which can exceed 1 only for a semaphore.
    ///
    /// The value may exceed the semaphore's current limit, which can be lowered at any time.
    pub(super) fn decode_permits(self, fields: &mut Fields) -> Decoded<u32> {
        match self {
            Self::Semaphore => fields.count("permits", MAX_PERMITS, "1 to 65536"),
            _ => fields.count("permits", 1, "1"),
        }
    }
}

/// Whether a lock is held exclusively or shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// No other holder is allowed. Used by a lock's holder, and by the writer of a read-write lock.
    Exclusive,
    /// Other shared holders are allowed. Used by readers, and by holders of semaphore permits.
    Shared,
}

impl Mode {
    /// Returns the name stored in records: `exclusive` or `shared`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Exclusive => "exclusive",
            Self::Shared => "shared",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found_at_a_locks_key(word: &str) -> Decoded<Kind> {
        let mut fields = Fields::parse(format!(r#"{{"kind":"{word}"}}"#).as_bytes()).unwrap();
        Kind::decode(&mut fields, Kind::Lock)
    }

    #[test]
    fn semaphore_can_be_found_at_a_locks_key_but_a_ticket_cannot() {
        assert_eq!(found_at_a_locks_key("semaphore"), Ok(Kind::Semaphore));
        assert!(!found_at_a_locks_key("ticket").unwrap_err().may_be_newer);
    }

    #[test]
    fn unknown_kind_may_be_of_a_newer_version() {
        assert!(found_at_a_locks_key("turnstile").unwrap_err().may_be_newer);
    }
}
