//! When a latch is open, and what an arriving member writes.
//!
//! A latch waits for a number of members, its `limit`. Its record lists the names of those that
//! have arrived, and it is open when the list is full. Nobody is ever removed, so it stays open.

use crate::record::{Arrival, Kind, Record};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// Whether all members of this latch have arrived.
pub fn is_open(record: &Record) -> bool {
    record.arrived.len() >= record.limit as usize
}

/// Adds `member` to the latch, and returns the record to write over `current`.
///
/// If there is no record, it creates a latch that waits for `needed` members. It returns `None` if
/// there is nothing to write.
pub fn arrive(
    current: Option<&Record>,
    needed: u32,
    member: &str,
    now: WallTime,
) -> Option<Record> {
    let mut record = match current {
        Some(current) => current.clone(),
        None => Record::free(Kind::Latch, needed, FencingToken::ZERO),
    };

    // Readers refuse a latch with more members than its limit.
    if is_open(&record) {
        return None;
    }
    // A member repeats its arrival if it does not know whether the write was applied (hazards H1,
    // H6). Counting it twice would open the latch too early.
    if record.arrived.iter().any(|arrival| arrival.member == member) {
        return None;
    }

    record.arrived.push(Arrival::new(member.to_owned(), now));
    Some(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::testing::NOW;

    #[test]
    fn latch_opens_when_enough_different_members_have_arrived() {
        let one = arrive(None, 2, "a", NOW.wall).unwrap();
        assert!(!is_open(&one));
        assert_eq!(arrive(Some(&one), 2, "a", NOW.wall), None, "a member counts once");

        let two = arrive(Some(&one), 2, "b", NOW.wall).unwrap();
        assert!(is_open(&two));
        assert_eq!(arrive(Some(&two), 2, "c", NOW.wall), None, "a latecomer is not listed");
    }
}
