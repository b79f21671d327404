//! [`Summary`]: records which items in one [segment](super::segments) were done when a call
//! read or wrote them.
//!
//! Summaries are stored in the batch's notes as a single base64 string. Each takes 24 bytes: three
//! fields, big-endian. Then two bytes count the valid summaries, which come first. Any others may
//! call an item done although its record has a holder, so we ignore them. A SHA-256 checksum of all
//! those bytes follows. Without the checksum, one flipped bit could mark an item as done even though
//! it has never run.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proto::record::Payload;
use proto::types::time::WallTime;
use sha2::{Digest, Sha256};

use crate::inspect::{LockInfo, LockState};

/// The number of base64-encoded summaries that fit in a payload, leaving 512 bytes for the checksum
/// and the other notes.
pub(super) const MAX_SUMMARIES: usize = (Payload::MAX_BYTES - 512) / 4 * 3 / 24;

/// The expiry time of a result that is kept forever.
pub(super) const NEVER: WallTime = WallTime::from_micros(i64::MAX);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    /// The segment's digest.
    pub(super) digest: u64,
    /// A bitmask with the [`bit`] set for each item that wasn't done.
    not_done: u64,
    /// The earliest time at which a done item's retention ends.
    expires_at: WallTime,
}

impl Summary {
    /// Starts a segment's summary. The caller must call [`on_read`](Self::on_read) for every record
    /// before the summary is valid.
    pub(super) fn new(digest: u64) -> Self {
        Self { digest, not_done: 0, expires_at: NEVER }
    }

    /// Adds the record at `position` in the segment. `done_until` is `None` if its item isn't done,
    /// or if the record has a holder or a waiter.
    pub(super) fn on_read(&mut self, position: usize, done_until: Option<WallTime>) {
        match done_until {
            Some(time) => self.expires_at = self.expires_at.min(time),
            None => self.not_done |= bit(position),
        }
    }

    pub(super) fn is_done(&self, position: usize) -> bool {
        self.not_done & bit(position) == 0
    }

    pub(super) fn has_expired(&self, now: WallTime) -> bool {
        now >= self.expires_at
    }
}

/// Returns the time until which `once` is certain to accept the record's result. Returns `None` if
/// there is no result, or if it may have expired.
///
/// On some stores, a read doesn't report the store's time, so `info.state` can't show that a
/// retention has ended. We therefore also compare the expiry with `now`. That's safe because `once`
/// never expires a result until the caller's own clock agrees.
pub(super) fn done_until(info: &LockInfo, now: WallTime) -> Option<WallTime> {
    let done = info.done.as_ref()?;
    // An expired result makes the state `Free`. Don't require `Done`: a plain hold changes the
    // state but leaves the result valid.
    if info.state == LockState::Free {
        return None;
    }
    let Some(retention) = done.retention else { return Some(NEVER) };

    let succeeded_at = info.last_success().map_or(done.at, |success| success.ended_at());
    let expires_at = WallTime::from(succeeded_at + retention);
    if now < expires_at { Some(expires_at) } else { None }
}

/// Encodes summaries for the batch's notes. Keeps only the first [`MAX_SUMMARIES`].
pub(super) fn encode(summaries: &[Summary]) -> String {
    let summaries = &summaries[..summaries.len().min(MAX_SUMMARIES)];
    let mut bytes = Vec::new();
    for summary in summaries {
        bytes.extend(summary.digest.to_be_bytes());
        bytes.extend(summary.not_done.to_be_bytes());
        bytes.extend(summary.expires_at.micros().to_be_bytes());
    }
    bytes.extend((summaries.len() as u16).to_be_bytes());
    let checksum = Sha256::digest(&bytes);
    bytes.extend(checksum);
    STANDARD.encode(bytes)
}

/// Decodes the summaries in `text`. Returns none if `text` isn't intact output of [`encode`].
pub(super) fn decode(text: &str) -> Vec<Summary> {
    let bytes = STANDARD.decode(text).unwrap_or_default();
    let Some((body, checksum)) = bytes.split_last_chunk::<32>() else { return Vec::new() };
    if Sha256::digest(body) != *checksum {
        return Vec::new();
    }

    let (fields, count) = body.as_chunks::<8>();
    let count = usize::from(count.try_into().map_or(0, u16::from_be_bytes));
    let summary = |fields: &[[u8; 8]; 3]| Summary {
        digest: u64::from_be_bytes(fields[0]),
        not_done: u64::from_be_bytes(fields[1]),
        expires_at: WallTime::from_micros(i64::from_be_bytes(fields[2])),
    };
    fields.as_chunks().0.iter().take(count).map(summary).collect()
}

/// Returns the mask for the record at `position`. In a segment with more than 64 records, several
/// share a bit. If any of those isn't done, workers read them all.
fn bit(position: usize) -> u64 {
    1 << (position % 64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::each::record::Notes;

    fn summaries(count: usize) -> Vec<Summary> {
        let summary = |number: usize| {
            let mut summary = Summary::new(number as u64);
            summary.on_read(number, None);
            summary.on_read(number + 1, Some(WallTime::from_micros(1000)));
            summary
        };
        (0..count).map(summary).collect()
    }

    #[test]
    fn item_that_shares_its_bit_with_done_ones_is_not_done() {
        let mut summary = Summary::new(0);
        summary.on_read(70, None);
        summary.on_read(6, Some(NEVER));
        summary.on_read(7, Some(NEVER));
        assert!(!summary.is_done(70) && summary.is_done(7));
    }

    #[test]
    fn summary_expires_with_its_first_result() {
        let mut summary = Summary::new(0);
        summary.on_read(0, Some(WallTime::from_micros(50)));
        summary.on_read(1, Some(WallTime::from_micros(20)));
        summary.on_read(2, Some(NEVER));
        assert!(!summary.has_expired(WallTime::from_micros(19)));
        assert!(summary.has_expired(WallTime::from_micros(20)));
    }

    #[test]
    fn notes_fit_into_a_payload_and_keep_the_first_summaries() {
        for count in [0, 1, MAX_SUMMARIES, 10 * MAX_SUMMARIES] {
            let all = summaries(count);
            let notes = Notes { list_to_repair: Some("0".repeat(64)), summaries: encode(&all) };
            assert!(Payload::from_serialize(&notes).is_ok(), "{count}");
            assert_eq!(decode(&notes.summaries), all[..count.min(MAX_SUMMARIES)]);
        }
    }

    #[test]
    fn summaries_beyond_the_count_are_absent() {
        let all = summaries(3);
        let with_count = |count: &[u8]| {
            let mut bytes = STANDARD.decode(encode(&all)).unwrap();
            bytes.truncate(3 * 24);
            bytes.extend(count);
            bytes.extend(Sha256::digest(&bytes));
            decode(&STANDARD.encode(bytes))
        };

        assert_eq!(with_count(&[0, 3]), all);
        assert_eq!(with_count(&[0, 2]), all[..2]);
        assert_eq!(with_count(&[]), []);
    }

    #[test]
    fn damaged_text_has_no_summaries() {
        let text = encode(&summaries(3));
        for cut in 1..text.len() {
            assert_eq!(decode(&text[..cut]), []);
            assert_eq!(decode(&text[cut..]), []);
        }

        let bytes = STANDARD.decode(text).unwrap();
        for flipped in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[flipped / 8] ^= 1 << (flipped % 8);
            assert_eq!(decode(&STANDARD.encode(damaged)), []);
        }
    }
}
