//! Decides whether a holder may write a fenced object, and whether its write was applied.
//!
//! A holder can freeze after checking its lease, and then write long after it has lost the lock. An
//! object store can't compare fencing tokens, but it can compare versions. A holder therefore first
//! *claims* the object, by writing it back unchanged with its token in the metadata. Every write is
//! a compare-and-swap on the version that it was based on. Together, these fence out earlier
//! holders:
//!
//! 1. The claim replaces the version that earlier holders expect, so the store refuses their
//!    writes, however late they arrive.
//! 2. An earlier holder that rereads the object finds the larger token and gives up. No write ever
//!    lowers the token.
//!
//! The metadata also lists the random ids of the most recent writes, so that after an ambiguous
//! response, a writer can look for its own id. The id of the object's first write is kept forever.
//! Otherwise a writer that tried to create the object couldn't tell, after many later writes,
//! whether it was the one that created it.

use crate::record::{FenceMetadata, MAX_WRITE_IDS, WriteId};
use crate::types::token::FencingToken;

/// What a holder must do next before it can modify an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// No write is needed, because the object already has the holder's token.
    AlreadyClaimed,
    /// Write the object back unchanged, with this metadata.
    Write(FenceMetadata),
    /// Give up, because a later holder has claimed the object with this token.
    Fenced(FencingToken),
}

/// If a later holder than `token`'s has claimed the object, returns that holder's token.
pub fn fenced_by(current: Option<&FenceMetadata>, token: FencingToken) -> Option<FencingToken> {
    current.map(|metadata| metadata.token).filter(|claimed| *claimed > token)
}

/// Decides how the holder of `token` should claim an object.
///
/// `current` is the object's fence metadata. It's `None` both if the object is missing and if it
/// was written without a fence. `exists` distinguishes the two cases.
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

    // A missing object must be claimed too, or an earlier holder could still create it. Mark the
    // placeholder as empty, and keep that mark across later claims, so that readers don't mistake
    // it for content.
    let empty = !exists || is_empty(current);
    Claim::Write(FenceMetadata { empty, ..next(current, token, write_id) })
}

/// Returns the metadata for writing new content over an object whose metadata is `base`.
///
/// If `base` has a larger token, that token is kept. A writer without a lock passes token zero, and
/// lowering the token would let earlier holders claim the object again.
pub fn next(base: Option<&FenceMetadata>, token: FencingToken, write_id: WriteId) -> FenceMetadata {
    FenceMetadata {
        token: base.map_or(token, |base| base.token.max(token)),
        write_ids: with_write(write_id, write_ids(base), MAX_WRITE_IDS),
        empty: false,
    }
}

/// Prepends `write_id` to the `earlier` ids. If that exceeds `limit`, drops the second oldest id,
/// so that the first write's id is kept.
fn with_write(write_id: WriteId, earlier: &[WriteId], limit: usize) -> Vec<WriteId> {
    let mut write_ids = [&[write_id], earlier].concat();
    if write_ids.len() > limit {
        write_ids.remove(limit - 1);
    }
    debug_assert!(write_ids.len() <= limit);
    write_ids
}

/// Returns whether the object is just a placeholder that carries a claim and has no content yet.
pub fn is_empty(current: Option<&FenceMetadata>) -> bool {
    current.is_some_and(|metadata| metadata.empty)
}

/// Returns the write ids in an object's metadata, newest first.
fn write_ids(metadata: Option<&FenceMetadata>) -> &[WriteId] {
    metadata.map_or(&[], |metadata| &metadata.write_ids)
}

/// The outcome of a write to a fenced object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FencedWrite {
    /// The write was applied, though later writes may have replaced it.
    Applied,
    /// The write wasn't applied, and never will be.
    Refused,
    /// We can't tell, because it was followed by too many writes, or by a write without a fence.
    Unknown,
}

/// Determines the outcome of the write `write_id`, which was based on the metadata `base`.
///
/// Call this only once the object has a different version, so that the write can no longer be
/// applied. `current` is that version's metadata.
///
/// A conflict alone doesn't prove that the write failed: the request may have been duplicated, and
/// conflicted with its own first copy (hazard H1).
pub fn outcome(
    write_id: WriteId,
    base: Option<&FenceMetadata>,
    current: Option<&FenceMetadata>,
) -> FencedWrite {
    outcome_by_ids(write_id, write_ids(base), write_ids(current), MAX_WRITE_IDS)
}

/// Implements [`outcome`] for lists of at most `limit` ids.
fn outcome_by_ids(
    write_id: WriteId,
    base: &[WriteId],
    listed: &[WriteId],
    limit: usize,
) -> FencedWrite {
    if listed.contains(&write_id) {
        return FencedWrite::Applied;
    }

    // Old ids are dropped from the list, so our id's absence is conclusive only if the list reaches
    // back, without a gap, to the version that we tried to replace.
    let reaches_back = match base.first() {
        // Ignore the last slot of a full list. It holds the first write's id, and ours may have
        // been dropped from just before it (hazard H81).
        Some(write_before_ours) => listed.iter().take(limit - 1).any(|id| id == write_before_ours),
        // Our write would have been the first, and the first write's id is never dropped.
        None => true,
    };
    if reaches_back { FencedWrite::Refused } else { FencedWrite::Unknown }
}

/// Returns whether another program has overwritten or deleted the object since its metadata was
/// `base`.
///
/// Every fenced write preserves the first write's id, so this works even if fenced writes have
/// since started a new list.
pub fn was_erased(base: Option<&FenceMetadata>, current: Option<&FenceMetadata>) -> bool {
    base.is_some() && write_ids(base).last() != write_ids(current).last()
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
    fn last_write_ids_and_the_first_are_kept() {
        let full = next(Some(&metadata(1, 0..25)), token(1), write_id(25));
        assert_eq!(full.write_ids[..24], metadata(1, 2..26).write_ids);
        assert_eq!(full.write_ids[24..], [write_id(0)]);
    }

    /// Hazard H81. The model checker's scenarios are too small to fill the list of ids. This test
    /// instead tries every sequence of ten fenced writes and plain uploads, and checks each write's
    /// outcome against every later version.
    #[test]
    fn gap_in_a_list_of_three_ids_causes_no_wrong_outcome() {
        const LIMIT: usize = 3;
        const STEPS: usize = 10;

        let mut writes_in_the_gap = 0;
        for plain_uploads in 0..1 << STEPS {
            let mut versions = vec![Vec::new()];
            for step in 0..STEPS {
                if plain_uploads & (1 << step) == 0 {
                    versions.push(with_write(write_id(step as u128), &versions[step], LIMIT));
                } else {
                    versions.push(Vec::new());
                }
            }

            for (first, last) in (0..STEPS).flat_map(|a| (a + 1..=STEPS).map(move |b| (a, b))) {
                let (base, current) = (&versions[first], &versions[last]);
                let since = &versions[first + 1..=last];
                let was_erased = since.iter().any(Vec::is_empty);
                let may_be_unknown = !base.is_empty() && (was_erased || since.len() >= LIMIT - 1);
                let check = |id, truth| {
                    let told = outcome_by_ids(id, base, current, LIMIT);
                    let is_right =
                        told == truth || (told == FencedWrite::Unknown && may_be_unknown);
                    assert!(is_right, "{id} is {told:?} after {base:?} and {since:?}");
                };

                check(write_id(1000), FencedWrite::Refused);

                let Some(&winner) = since[0].first() else { continue };
                // If the first write was erased, it leaves no trace, however long the list is.
                if base.is_empty() && was_erased {
                    continue;
                }
                check(winner, FencedWrite::Applied);
                if current.last() == base.first() && !current.contains(&winner) {
                    writes_in_the_gap += 1;
                }
            }
        }
        assert!(writes_in_the_gap > 0);
    }

    /// Checks the outcome of both an applied and a refused write, after up to thirty later writes.
    #[test]
    fn outcome_is_correct_or_unknown() {
        let ours = write_id(1000);
        for earlier in [0, 1, 3, 25] {
            let has_base = earlier > 0;
            for applied in [false, true] {
                let base = has_base.then(|| metadata(1, 0..earlier));
                let mut current = base.clone();
                if applied {
                    current = Some(next(current.as_ref(), token(1), ours));
                }
                for later in 0..30 {
                    if applied || later > 0 {
                        let told = outcome(ours, base.as_ref(), current.as_ref());
                        let truth =
                            if applied { FencedWrite::Applied } else { FencedWrite::Refused };
                        let is_forgotten = has_base && later >= 24;
                        let expected = if is_forgotten { FencedWrite::Unknown } else { truth };
                        assert_eq!(told, expected, "{earlier} earlier and {later} later writes");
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
