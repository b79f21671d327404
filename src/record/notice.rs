//! A *notice*: a small object by which a caller tells operators that it waits, and what it holds
//! meanwhile.
//!
//! Tickets cannot say that. A process has one ticket for all its tasks, a task that waits for
//! another task of its process has none, and neither has a caller of work that runs once. No
//! acquisition ever reads a notice, so one that is lost or stale can only mislead a person.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::record::kind::{Kind, Mode};
use crate::types::holder::Owner;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The body of a notice.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Notice {
    /// The lock or the key that is waited for.
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) mode: Mode,
    pub(crate) permits: u32,
    pub(crate) owner: Owner,
    pub(crate) holds: Vec<HeldLock>,
    /// The start and the timeout of the wait, by the waiter's wall clock.
    pub(crate) since: WallTime,
    pub(crate) until: Option<WallTime>,
    /// The time of this write by the waiter's wall clock, for stores that do not date objects.
    pub(crate) written_at: WallTime,
    /// A notice that has not been rewritten for this long is that of a waiter that has died.
    pub(crate) ttl_ms: u32,
}

impl Notice {
    /// The most locks that a notice names as held.
    pub(crate) const MAX_HOLDS: usize = 256;
    /// The largest notice that we read. That is enough for as many of the longest names.
    pub(crate) const MAX_BYTES: usize = 256 * 1024;

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms.into())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("texts and numbers can be written as JSON")
    }

    /// Returns `None` for anything but a notice that this version understands.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }
}

/// A lock, or a key of work that runs once, that a caller holds while it waits for another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HeldLock {
    /// The lock's name, or the work's key.
    pub name: String,
    /// The fencing token of the hold.
    pub token: FencingToken,
    /// Whether the lock stays held until the wait has ended. Otherwise the caller has acquired it,
    /// but may have passed its guard to somebody who will release it.
    #[serde(rename = "certain")]
    pub is_certain: bool,
}

impl HeldLock {
    /// Parses the lines `NAME=TOKEN` of the variable `LEASELOCK_HELD`, in which `leaselock run` tells
    /// its child what it runs under. Any other line is skipped.
    pub fn from_lines(text: &str) -> Vec<Self> {
        let parse = |line: &str| {
            // A name may contain `=`, but a token does not.
            let (name, token) = line.rsplit_once('=')?;
            let token = FencingToken::new(token.parse().ok()?)?;
            Some(Self { name: name.to_owned(), token, is_certain: true })
        };
        text.lines().filter_map(parse).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_a_name_and_a_token() {
        let held = HeldLock::from_lines("\netl\netl=\nday=1/etl=7\netl=x");

        let held: Vec<_> = held.iter().map(|it| (it.name.as_str(), it.token.get())).collect();
        assert_eq!(held, [("day=1/etl", 7)]);
    }
}
