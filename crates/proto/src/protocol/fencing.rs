//! Fenced objects: whether a holder may write one, and whether its write was applied.
//!
//! A holder can be paused after checking its lease, and write long after it has lost the lock. An
//! object store cannot compare fencing tokens, but it can compare versions. So a holder first
//! *claims* an object: it writes the object back unchanged, with its token in the metadata. Every
//! write is a compare-and-swap on the version from which it was decided, and that gives us fencing:
//!
//! 1. The claim replaces the version that earlier holders expect, so the store refuses their
//!    writes, however late they arrive.
//! 2. An earlier holder that reads the object again finds the larger token, and gives up. No write
//!    lowers the token.
//!
//! The metadata also lists the random ids of the last writes. A writer that got no clear response
//! looks for its id there.

use crate::record::{FenceMetadata, MAX_WRITE_IDS, WriteId};
use crate::types::token::FencingToken;

/// The next step of a holder that wants to change an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// Nothing has to be written, because the object has the holder's token already.
    AlreadyClaimed,
    /// Write the object back unchanged, with this metadata.
    Write(FenceMetadata),
    /// Give up, because a later holder has claimed the object with this token.
    Fenced(FencingToken),
}

/// The token of a later holder than that of `token`, if one has claimed the object.
pub fn fenced_by(current: Option<&FenceMetadata>, token: FencingToken) -> Option<FencingToken> {
    current.map(|metadata| metadata.token).filter(|claimed| *claimed > token)
}

/// Decides how the holder of `token` claims an object.
///
/// `current` is the object's fence metadata. It is `None` both for an absent object and for one
/// that was written without a fence, and `exists` tells these apart.
pub fn claim(
    current: Option<&FenceMetadata>,
    exists: bool,
    token: FencingToken,
    write_id: WriteId,
) -> Claim {
    if let Some(later_token) = fenced_by(current, token) {
        return Claim::Fenced(later_token);
    }
    if current.is_some_and(|metadata| metadata.token == token) {
        return Claim::AlreadyClaimed;
    }

    // An absent object must be claimed too, or an earlier holder could still create it. Readers
    // should not take that placeholder for content, however many holders claim it in turn.
    let empty = !exists || is_empty(current);
    Claim::Write(FenceMetadata { empty, ..next(current, token, write_id) })
}

/// The metadata for a write of content over an object that has the metadata `base`.
///
/// A larger token in `base` stays. A writer without a lock passes the token zero, and would
/// otherwise let earlier holders claim the object again.
pub fn next(base: Option<&FenceMetadata>, token: FencingToken, write_id: WriteId) -> FenceMetadata {
    FenceMetadata {
        token: base.map_or(token, |base| base.token.max(token)),
        write_ids: [write_id].iter().chain(write_ids(base)).take(MAX_WRITE_IDS).copied().collect(),
        empty: false,
    }
}

/// Whether the object exists only to carry a claim, and has no content yet.
pub fn is_empty(current: Option<&FenceMetadata>) -> bool {
    current.is_some_and(|metadata| metadata.empty)
}

/// The ids of an object's last writes, newest first.
fn write_ids(metadata: Option<&FenceMetadata>) -> &[WriteId] {
    metadata.map_or(&[], |metadata| &metadata.write_ids)
}

/// What has become of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FencedWrite {
    /// It was applied. Later writes may have replaced it.
    Applied,
    /// It was not applied, and never will be.
    Refused,
    /// We cannot tell, because too many writes have followed, or one without a fence.
    Unknown,
}

/// Finds out what has become of the write `write_id`, which was sent over the metadata `base`.
///
/// The object must have another version by now, so that the write can no longer be applied, and
/// `current` is the metadata of that version. A conflict alone does not prove that the write
/// failed: a duplicate of the request may have conflicted with the request itself (hazard H1).
pub fn outcome(
    write_id: WriteId,
    base: Option<&FenceMetadata>,
    current: Option<&FenceMetadata>,
) -> FencedWrite {
    let listed = write_ids(current);
    if listed.contains(&write_id) {
        return FencedWrite::Applied;
    }

    // Each write puts its id in front of those that it found, and the oldest drop out. So a missing
    // id only proves something if the list reaches back to the version that we wrote over.
    let reaches_back = match base.and_then(FenceMetadata::last_write) {
        Some(write_before_ours) => listed.contains(&write_before_ours),
        // The list began after `base`, and has dropped nothing unless it is full.
        None => listed.len() < MAX_WRITE_IDS,
    };
    if reaches_back { FencedWrite::Refused } else { FencedWrite::Unknown }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::testing::token;

    fn write_id(number: u128) -> WriteId {
        WriteId::from_random(number)
    }

    fn metadata(claimed: u64, write_ids: std::ops::Range<u128>) -> FenceMetadata {
        FenceMetadata {
            token: token(claimed),
            write_ids: write_ids.rev().map(write_id).collect(),
            empty: false,
        }
    }

    #[test]
    fn later_holder_fences_out_an_earlier_one() {
        let current = metadata(5, 0..2);
        assert_eq!(claim(Some(&current), true, token(4), write_id(9)), Claim::Fenced(token(5)));
        assert_eq!(claim(Some(&current), true, token(5), write_id(9)), Claim::AlreadyClaimed);
        let Claim::Write(written) = claim(Some(&current), true, token(6), write_id(9)) else {
            panic!("a larger token may claim")
        };
        assert_eq!(written.token, token(6));
        assert_eq!(written.write_ids, [9, 1, 0].map(write_id));
        assert!(!written.empty);
    }

    #[test]
    fn claimed_object_stays_empty_until_a_write_with_content() {
        let Claim::Write(absent) = claim(None, false, token(1), write_id(1)) else { panic!() };
        assert!(absent.empty);
        let Claim::Write(claimed) = claim(Some(&absent), true, token(2), write_id(2)) else {
            panic!()
        };
        assert!(claimed.empty);
        assert!(!next(Some(&claimed), token(2), write_id(3)).empty);
        let Claim::Write(plain) = claim(None, true, token(1), write_id(1)) else { panic!() };
        assert!(!plain.empty);
    }

    #[test]
    fn write_never_lowers_the_token() {
        assert_eq!(next(Some(&metadata(7, 0..1)), FencingToken::ZERO, write_id(3)).token, token(7));
        assert_eq!(next(None, token(3), write_id(3)).token, token(3));
    }

    #[test]
    fn only_the_last_write_ids_are_kept() {
        let full = next(Some(&metadata(1, 0..24)), token(1), write_id(24));
        assert_eq!(full.write_ids, metadata(1, 1..25).write_ids);
    }

    /// Tests every history of up to thirty later writes, after a write that was applied or not.
    #[test]
    fn outcome_is_correct_or_unknown() {
        let ours = write_id(1000);
        for has_base in [false, true] {
            for applied in [false, true] {
                let base = has_base.then(|| metadata(1, 0..3));
                let mut current = base.clone();
                if applied {
                    current = Some(next(current.as_ref(), token(1), ours));
                }
                for later in 0..30 {
                    if applied || later > 0 {
                        let told = outcome(ours, base.as_ref(), current.as_ref());
                        let truth =
                            if applied { FencedWrite::Applied } else { FencedWrite::Refused };
                        assert!(
                            told == truth || (told == FencedWrite::Unknown && later >= 24),
                            "{later}"
                        );
                    }
                    current = Some(next(current.as_ref(), token(1), write_id(2000 + later)));
                }
            }
        }
    }

    #[test]
    fn removed_metadata_makes_the_outcome_unknown() {
        assert_eq!(outcome(write_id(9), Some(&metadata(1, 0..1)), None), FencedWrite::Unknown);
        assert_eq!(outcome(write_id(9), None, None), FencedWrite::Refused);
    }
}
