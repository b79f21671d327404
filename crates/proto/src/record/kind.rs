//! Which primitive a record belongs to, and the modes in which it can be held.

use serde::{Deserialize, Serialize};

use crate::record::error::{RecordError, unexpected};
use crate::record::fields::{Decoded, Fields, from_word};
use crate::record::limits::MAX_PERMITS;

/// The primitive that a name on the store is used for.
///
/// The first use of a name decides its kind, so opening a semaphore's name as a lock is an error and
/// does not create a second object. The exception is a [`Lock`](Self::Lock), which becomes a
/// [`Once`](Self::Once) when it is first used as a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Kind {
    /// A lock with one holder at a time.
    Lock,
    /// A lock with one writer or several readers.
    RwLock,
    /// A number of permits that several holders share.
    Semaphore,
    /// Work that runs once, and its result. It can also be held as a plain lock, which keeps the
    /// work from running.
    Once,
    /// A waiter's place in the queue of a lock. The library makes these by itself.
    Ticket,
}

impl Kind {
    /// The kind's name as it is stored, such as `rwlock`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::RwLock => "rwlock",
            Self::Semaphore => "semaphore",
            Self::Once => "once",
            Self::Ticket => "ticket",
        }
    }

    /// Whether the same name leads to the same object on the store for both kinds.
    ///
    /// Only a [`Ticket`](Self::Ticket) has names of its own.
    pub(crate) fn shares_keys_with(self, other: Self) -> bool {
        (self == Self::Ticket) == (other == Self::Ticket)
    }

    /// Whether a caller that asks for the kind `wanted` may hold a record of this kind. A lock and a
    /// key of the same name are one job, so each of the two accepts callers of the other.
    #[doc(hidden)]
    pub fn accepts(self, wanted: Self) -> bool {
        let is_job = |kind| matches!(kind, Self::Lock | Self::Once);
        self == wanted || (is_job(self) && is_job(wanted))
    }

    /// Whether a record of this kind can have a queue. Nobody competes for a ticket.
    pub(crate) const fn has_queue(self) -> bool {
        !matches!(self, Self::Ticket)
    }

    /// Whether a holder of this kind can have this mode and this number of permits.
    #[doc(hidden)]
    pub fn allows(self, mode: Mode, permits: u32) -> bool {
        match self {
            Self::Semaphore => mode == Mode::Shared,
            Self::RwLock => permits == 1,
            _ => mode == Mode::Exclusive && permits == 1,
        }
    }

    /// The largest record of this kind, in bytes of JSON.
    ///
    /// Kinds that share their keys must share this limit too, because a reader checks the size
    /// before it knows which of them it has found.
    #[doc(hidden)]
    pub const fn max_bytes(self) -> usize {
        match self {
            Self::Ticket => 64 * 1024,
            Self::Lock | Self::RwLock | Self::Semaphore | Self::Once => 1024 * 1024,
        }
    }

    /// The kind as a phrase for error messages.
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

    /// Reads the field `kind` of a record that was found at a key of the kind `expected`.
    ///
    /// Every kind that can be stored at that key is accepted, so that a user who has opened a
    /// semaphore as a lock is told just that, and not that the record is corrupt.
    pub(super) fn decode(fields: &mut Fields, expected: Self) -> Decoded<Self> {
        let word = fields.word("kind")?;
        let kind = from_word::<Self>(&word);
        if let Some(kind) = kind
            && kind.shares_keys_with(expected)
        {
            return Ok(kind);
        }

        // A kind that we do not know may be one that a newer version has added.
        let fault = format!("this is a {word:?}, not {}", expected.described());
        Err(RecordError { may_be_newer: kind.is_none(), ..fields.error("kind", fault) })
    }

    /// Reads the field `mode` of a holder, and checks that this kind has that mode.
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

    /// Reads the field `permits` of a holder. Only in a semaphore can it be above 1.
    ///
    /// It may exceed the semaphore's current limit, because that can be lowered at any time.
    pub(super) fn decode_permits(self, fields: &mut Fields) -> Decoded<u32> {
        match self {
            Self::Semaphore => fields.count("permits", MAX_PERMITS, "1 to 65536"),
            _ => fields.count("permits", 1, "1"),
        }
    }
}

/// Whether a holder has a lock to itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// There is no other holder. This is the mode of a lock's holder and of a writer.
    Exclusive,
    /// There may be other holders in this mode. This is the mode of readers, and of those who hold
    /// permits of a semaphore.
    Shared,
}

impl Mode {
    /// The mode's name as it is stored: `exclusive` or `shared`.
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
