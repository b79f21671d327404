//! The members that have arrived at a latch: their list in an open record, and the names of their
//! arrival objects.
//!
//! A closed latch has no list `arrived`, and that of an open one has as many entries as its `limit`.
//! Members are told apart by their names, so the list must not have one name twice, or two names
//! that only look the same.

use std::collections::HashSet;

use serde::Serialize;

use crate::record::error::unexpected;
use crate::record::fields::{Decoded, Fields};
use crate::record::json::UnknownFields;
use crate::record::key::look_alike;
use crate::record::limits::MAX_MEMBER;
use crate::types::time::WallTime;

/// The digits of Base32 (RFC 4648), in lower case.
const BASE32: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// A member that has arrived.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Arrival {
    /// Its name: 1 to 128 bytes without control characters.
    pub member: String,
    /// The time of the arrival by the store's clock, for people. Many stores round it to seconds.
    /// A [`ConditionalStore`](crate::conditional_store::ConditionalStore) lists no times, so there it is the time at
    /// which the member was counted.
    pub at: WallTime,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl Arrival {
    pub(crate) fn new(member: String, at: WallTime) -> Self {
        Self { member, at, unknown: UnknownFields::new() }
    }

    /// Says why `member` cannot be the name of a member, or returns `None` if it can.
    pub(crate) fn fault(member: &str) -> Option<&'static str> {
        match member.len() {
            0 => Some("an empty text"),
            bytes if bytes > MAX_MEMBER => Some("more than 128 bytes"),
            _ if member.contains(char::is_control) => Some("a control character"),
            // Two spellings of one name would count twice, and open the latch too early.
            _ => look_alike(member),
        }
    }

    /// Reads the list `arrived` of a latch that waits for `limit` members.
    pub(super) fn decode_list(latch: &mut Fields, limit: u32) -> Decoded<Vec<Self>> {
        if latch.peek("arrived").is_none() {
            return Ok(Vec::new());
        }

        let mut seen = HashSet::new();
        let arrivals =
            latch.list("arrived", limit as usize, "at most `limit` members", |mut fields| {
                let member = fields.text("member", MAX_MEMBER)?;
                if let Some(fault) = Self::fault(&member) {
                    return Err(fields.error("member", unexpected("a member's name", fault)));
                }
                let is_new = seen.insert(member.clone());
                if !is_new {
                    let fault = unexpected("another member", format!("{member:?} again"));
                    return Err(fields.error("member", fault));
                }
                Ok(Self { member, at: fields.time("at")?, unknown: fields.into_unknown() })
            })?;

        // Waiters go on as soon as the record has the list, so it must not lack a member.
        if arrivals.len() < limit as usize {
            let fault = unexpected("`limit` members", arrivals.len().to_string());
            return Err(latch.error("arrived", fault));
        }
        Ok(arrivals)
    }
}

/// The name of the arrival object of `member`: its bytes in Base32, without padding.
///
/// Percent-encoding could make the name too long for a file, while this has at most 205 bytes. And
/// with Base64, two members could share an object in a directory that ignores case.
pub fn arrival_name(member: &str) -> String {
    let digits = regroup_bits(member.as_bytes(), 8, 5);
    digits.into_iter().map(|digit| char::from(BASE32[usize::from(digit)])).collect()
}

/// The member for which [`arrival_name`] returns `name`, or `None` if there is no such member.
pub fn member_of_arrival(name: &str) -> Option<String> {
    let mut digits = Vec::new();
    for letter in name.bytes() {
        digits.push(BASE32.iter().position(|digit| *digit == letter)? as u8);
    }
    let mut bytes = regroup_bits(&digits, 5, 8);
    bytes.truncate(digits.len() * 5 / 8);

    let member = String::from_utf8(bytes).ok()?;
    let is_valid = Arrival::fault(&member).is_none() && arrival_name(&member) == name;
    is_valid.then_some(member)
}

/// Joins `groups` of `from` bits each, and splits them into groups of `to` bits. The last one is
/// filled up with zeros.
fn regroup_bits(groups: &[u8], from: usize, to: usize) -> Vec<u8> {
    let mut regrouped = vec![0; (groups.len() * from).div_ceil(to)];
    for index in 0..groups.len() * from {
        let bit = (groups[index / from] >> (from - 1 - index % from)) & 1;
        regrouped[index / to] |= bit << (to - 1 - index % to);
    }
    regrouped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_become_names_and_back() {
        // From the test vectors of RFC 4648.
        for (member, name) in [("f", "my"), ("foob", "mzxw6yq"), ("foobar", "mzxw6ytboi")] {
            assert_eq!(arrival_name(member), name);
        }
        for member in ["a", "A", "..", "a/b.lock", "größe 100%", &"é".repeat(64)] {
            let name = arrival_name(member);
            assert!(name.len() <= 205);
            assert_eq!(member_of_arrival(&name).as_deref(), Some(member));
        }
    }

    #[test]
    fn other_names_are_no_members() {
        for name in ["", "m", "mz", "MY", "my.tmp", &arrival_name("a\n")] {
            assert_eq!(member_of_arrival(name), None, "{name:?}");
        }
    }
}
