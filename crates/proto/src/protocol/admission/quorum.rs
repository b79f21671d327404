//! The rules for acquiring one member of a quorum lock.
//!
//! A quorum lock has a record on each of several independent stores, its *members*. A process holds
//! the lock while it has entries on a majority of them. Each member is acquired, renewed, released
//! and taken over like any other lock. Only the tokens differ: all entries of one acquisition must
//! have the same token, although each member has its own counter.
//!
//! There are two ways to get an entry on a member:
//!
//! - A *vote* is an ordinary acquisition that issues exactly the token that the contender proposed.
//!   A member never votes for the same token twice, and any two majorities share a member.
//!   Successive holders therefore get increasing tokens, like ballot numbers in Paxos.
//! - A *join* adds another member after a majority has voted, to restore redundancy. It doesn't
//!   issue a new token, but writes the one that the holder has already won.
//!
//! Either way, the member must be free, or its lease must have expired by the usual rules.

use crate::protocol::expiry::Evidence;
use crate::protocol::lock::{AcquireDecision, AcquireParams, acquire};
use crate::record::Record;
use crate::types::token::FencingToken;

/// Returns whether `record` is a vote for the token immediately after `token_floor`. `record` must
/// be what [`acquire`] returned for that floor.
///
/// Returns `false` if the member has already issued that token or a larger one. In that case
/// `acquire` chose a larger token than the other members will, and the record must not be written.
pub fn is_vote(record: &Record, token_floor: FencingToken) -> bool {
    // The second test is needed because `next` saturates at the largest token.
    record.token == token_floor.next() && record.token > token_floor
}

/// Decides how to add an entry on this member after a majority has voted for `token`.
///
/// The id in `params` must never have appeared in this member's record. Otherwise a contender that
/// has been timing the old entry would mistake the new one for it, and remove it too early (hazard
/// H2).
pub fn join(
    current: Option<&Record>,
    evidence: &Evidence<'_>,
    params: &AcquireParams,
    token: FencingToken,
) -> AcquireDecision {
    let mut decision = acquire(current, evidence, params);

    // `acquire` issued the member's next token. Undo that, and use the quorum's token instead.
    if let AcquireDecision::Write { record, .. } = &mut decision {
        // The counter must never decrease, or the member could vote for a token twice. It must also
        // be at least `token`, because readers reject an entry whose token exceeds the counter.
        let counter = current.map_or(FencingToken::ZERO, |current| current.token);
        record.token = counter.max(params.token_floor).max(token);

        for entry in record.holders.iter_mut().filter(|entry| entry.id == params.id) {
            entry.token = token;
        }
    }
    decision
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::expiry::{ExpiryRule, takeover_delay};
    use crate::protocol::lock::remove;
    use crate::protocol::testing::{self, NOW, TTL, acquired, decide_after, id, released, token};
    use crate::record::{EndReason, Kind};

    fn params(number: u128, token_floor: u64) -> AcquireParams {
        testing::intent(Kind::Lock, number, token_floor)
    }

    fn joined(current: Option<&Record>, params: &AcquireParams, with: u64) -> AcquireDecision {
        decide_after(current, Duration::ZERO, |current, evidence| {
            join(current, evidence, params, token(with))
        })
    }

    fn voted(current: Option<&Record>, number: u128, proposed: u64) -> Record {
        let params = params(number, proposed);
        acquired(decide_after(current, Duration::ZERO, |current, evidence| {
            acquire(current, evidence, &params)
        }))
    }

    fn free(at: u64) -> Record {
        Record::free(Kind::Lock, 1, token(at))
    }

    #[test]
    fn vote_is_valid_only_for_the_proposed_token() {
        for (issued, is) in [(0, true), (99, true), (100, true), (101, false), (200, false)] {
            assert_eq!(is_vote(&voted(Some(&free(issued)), 1, 100), token(100)), is, "{issued}");
        }
        assert!(is_vote(&voted(None, 1, 100), token(100)));
        let last = FencingToken::MAX;
        assert!(!is_vote(&voted(Some(&free(1)), 1, last.get()), last), "there is none after it");
    }

    #[test]
    fn member_issues_a_proposed_token_once() {
        // Both contenders proposed 101, and the first one's vote was undone.
        let first = voted(Some(&free(7)), 1, 100);
        let undone = remove(&first, id(1), EndReason::Abandoned, NOW.wall);
        for current in [&undone, &released(&first, 1)] {
            assert_eq!(current.token, token(101));
            assert!(!is_vote(&voted(Some(current), 2, 100), token(100)));
            assert!(is_vote(&voted(Some(current), 2, 101), token(101)));
        }
    }

    #[test]
    fn join_writes_the_acquisitions_token_and_keeps_a_larger_counter() {
        for (issued, counter) in [(0, 50), (49, 50), (50, 50), (51, 51), (200, 200)] {
            let record = acquired(joined(Some(&free(issued)), &params(1, 0), 50));
            assert_eq!((record.token, record.holders[0].token), (token(counter), token(50)));
            assert_eq!(record.holders[0].id, id(1));
            record.encode().expect("is a record");
            // The next holder gets a larger token.
            let freed = released(&record, 1);
            assert_eq!(voted(Some(&freed), 2, counter).token, token(counter + 1));
            assert!(!is_vote(&voted(Some(&freed), 2, 49), token(49)));
        }
    }

    #[test]
    fn join_of_a_deleted_record_starts_at_the_larger_token() {
        let record = acquired(joined(None, &params(1, 7000), 50));
        assert_eq!((record.token, record.holders[0].token), (token(7000), token(50)));
        let record = acquired(joined(None, &params(1, 7), 50));
        assert_eq!((record.token, record.holders[0].token), (token(50), token(50)));
    }

    #[test]
    fn member_with_an_undone_vote_for_the_same_token_can_be_joined() {
        // B proposed 51 on this member, but lost to A, which won 51 on a majority of the others.
        let undone = released(&voted(Some(&free(7)), 2, 50), 2);
        let record = acquired(joined(Some(&undone), &params(1, 0), 51));
        assert_eq!((record.token, record.holders[0].token), (token(51), token(51)));
        assert_eq!(record.history.last().unwrap().token, token(51));
        record.encode().expect("is a record");
    }

    #[test]
    fn join_waits_for_another_holders_lease_to_expire() {
        let held = voted(Some(&free(7)), 2, 100);
        let end = NOW.boot.plus(takeover_delay(TTL));
        let ours = params(1, 0);
        assert_eq!(joined(Some(&held), &ours, 50), AcquireDecision::BusyUntil(end));
        let decision = decide_after(Some(&held), takeover_delay(TTL), |current, evidence| {
            join(current, evidence, &ours, token(50))
        });
        let AcquireDecision::Write { record, takeover } = decision else { panic!("expired") };
        assert_eq!(takeover, Some(ExpiryRule::Observation));
        assert_eq!((record.token, record.holders[0].token), (token(101), token(50)));
        assert_eq!(record.holders.len(), 1);
    }

    #[test]
    fn applied_join_is_recognised() {
        let record = acquired(joined(Some(&free(7)), &params(1, 0), 50));
        assert_eq!(joined(Some(&record), &params(1, 0), 50), AcquireDecision::AlreadyHeld);
    }
}
