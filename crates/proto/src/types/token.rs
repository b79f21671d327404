//! Fencing tokens.
//!
//! A token has two upper bounds. [`FencingToken::MAX`] is the bound of the type, and
//! [`FencingToken::LAST`] the lower one of a valid record. Arithmetic saturates at the former, so a
//! counter that has run out never wraps around. It yields a token that no record may contain, and
//! the write is refused.

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

/// A fencing token: a number that increases with every acquisition of a lock.
///
/// The tokens of one lock are strictly increasing, across releases, crashes, takeovers and breaks.
/// They also increase after somebody deletes the record, because a new record starts at the store's
/// time in microseconds.
///
/// Pass the token along with every write that the lock protects. The receiver must reject a token
/// that is smaller than the largest one so far. Only that check stops a process that paused between
/// the check of its guard and its write.
///
/// The value fits into 53 bits, so JSON and JavaScript keep it exactly.
///
/// The idea is Chubby's *sequencer* (Burrows 2006). The name is from Kleppmann (2016).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct FencingToken(u64);

impl FencingToken {
    /// The largest value: 2^53 − 1, the last integer that every JSON reader keeps. No lock issues
    /// it.
    pub const MAX: Self = Self((1 << 53) - 1);

    /// The largest token that a lock issues: 2^52, which is the year 2112 in microseconds. No clock
    /// shows a later time, so a record with a larger token counts as corrupt.
    pub const LAST: Self = Self(1 << 52);

    /// Smaller than every issued token.
    #[doc(hidden)]
    pub const ZERO: Self = Self(0);

    /// The token with this value, or `None` above [`FencingToken::MAX`].
    pub const fn new(value: u64) -> Option<Self> {
        if value <= Self::MAX.0 { Some(Self(value)) } else { None }
    }

    /// The value.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// The next larger token, at most [`FencingToken::MAX`]. A token after [`FencingToken::LAST`]
    /// is never written, and so never issued.
    #[doc(hidden)]
    pub const fn next(self) -> Self {
        self.plus(1)
    }

    /// The token larger by `count`, at most [`FencingToken::MAX`].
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
