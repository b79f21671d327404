//! Fencing tokens.
//!
//! Tokens have two upper bounds. [`FencingToken::MAX`] is the largest value of the type, and the
//! smaller [`FencingToken::LAST`] is the largest allowed in a record. Arithmetic saturates at
//! `MAX`, so an exhausted counter never wraps around. Instead it produces a token that no record
//! may contain, and the write is refused.

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

/// A fencing token: a number that increases with every acquisition of a lock.
///
/// A lock's tokens are strictly increasing across releases, crashes, takeovers and breaks. They
/// keep increasing even if the record is deleted, because a new record starts at the store's time
/// in microseconds.
///
/// Pass the token with every write that the lock protects. The receiver must reject any token
/// smaller than the largest that it has seen. Only this check can stop a process that froze between
/// checking its guard and writing.
///
/// The value fits in 53 bits, so JSON and JavaScript represent it exactly.
///
/// The idea comes from Chubby's *sequencer* (Burrows 2006), and the name from Kleppmann (2016).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct FencingToken(u64);

impl FencingToken {
    /// The largest value of this type, which no lock ever issues.
    ///
    /// It's 2^53 − 1, the largest integer that every JSON parser represents exactly.
    pub const MAX: Self = Self((1 << 53) - 1);

    /// The largest token that a lock can issue.
    ///
    /// It's 2^52, which is in the year 2112 when read as a time in microseconds. No clock shows a
    /// later time, so a record with a larger token is treated as corrupt.
    pub const LAST: Self = Self(1 << 52);

    /// A token smaller than any that a lock issues.
    #[doc(hidden)]
    pub const ZERO: Self = Self(0);

    /// Creates a token, or returns `None` if `value` exceeds [`FencingToken::MAX`].
    pub const fn new(value: u64) -> Option<Self> {
        if value <= Self::MAX.0 { Some(Self(value)) } else { None }
    }

    /// Returns the token as an integer.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the next token, saturating at [`FencingToken::MAX`]. A token above
    /// [`FencingToken::LAST`] is never written, and so never issued.
    #[doc(hidden)]
    pub const fn next(self) -> Self {
        self.plus(1)
    }

    /// Adds `count`, saturating at [`FencingToken::MAX`].
    #[doc(hidden)]
    pub const fn plus(self, count: u64) -> Self {
        let sum = self.0.saturating_add(count);
        if sum < Self::MAX.0 { Self(sum) } else { Self::MAX }
    }
}

// A derived implementation would accept numbers above `MAX`.
impl<'de> Deserialize<'de> for FencingToken {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = u64::deserialize(deserializer)?;
        Self::new(value).ok_or_else(|| D::Error::custom("a token is below 2^53"))
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<FencingToken> for u64 {
    fn from(token: FencingToken) -> Self {
        token.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_survives_a_round_trip() {
        let token = FencingToken::new(1_795_227_959_644_000).unwrap();
        assert_eq!(token.to_string().parse().ok(), Some(token));
    }

    #[test]
    fn tokens_that_json_readers_round_are_refused() {
        assert_eq!(FencingToken::new(1 << 53), None);
        for text in ["9007199254740992", "-1", "1.0", "", "one"] {
            assert!(text.parse::<FencingToken>().is_err(), "{text}");
        }
    }

    #[test]
    fn next_token_is_larger_below_the_maximum() {
        let token = FencingToken::new(41).unwrap();
        assert!(token.next() > token);
        assert_eq!(FencingToken::MAX.next(), FencingToken::MAX);
    }
}
