//! Decisions about latches.
//!
//! **Invariants.** A latch opens only when as many different members have arrived as it waits for. It stays open.
//! A member counts once, so an arrival with an unknown outcome is safe to repeat (hazards H1, H6).

use crate::record::{Arrival, Kind, Record};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// Whether this is the record of an open latch.
pub fn is_open(record: &Record) -> bool {
    record.arrived.len() >= record.limit as usize
}

/// The record of a latch after the arrival of `member`. `None` if the latch is open, or has the member. Without a
/// record, the new latch waits for `needed` members.
pub fn arrive(found: Option<&Record>, needed: u32, member: &str, now: WallTime) -> Option<Record> {
    let new = || Record::free(Kind::Latch, needed, FencingToken::ZERO);
    let mut record = found.cloned().unwrap_or_else(new);
    if is_open(&record) || record.arrived.iter().any(|arrival| arrival.member == member) {
        return None;
    }
    record.arrived.push(Arrival::new(member.to_owned(), now));
    Some(record)
}
