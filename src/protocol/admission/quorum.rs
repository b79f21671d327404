//! Decisions about one member of a quorum lock. A majority of several stores decides on such a lock.
//!
//! Each member is acquired, renewed, released and taken over like any lock. Only the tokens differ: all
//! entries of one acquisition have the same token.
//!
//! **Invariants.** A vote issues exactly the proposed token, which the member has never issued. A later join
//! issues no token: it enters the acquisition's token, and the member's counter does not fall. Both need a
//! member that is free, or whose lease has expired by the usual rules.

use crate::protocol::expiry::Evidence;
use crate::protocol::lock::{AcquireDecision, AcquireParams, acquire};
use crate::record::Record;
use crate::types::token::FencingToken;

/// Whether a record that [`acquire`] wants to write is a vote for the token after `proposed`. It is none if
/// the member has already issued that token or a larger one.
pub fn is_vote(record: &Record, proposed: FencingToken) -> bool {
    record.token == proposed.next() && record.token > proposed
}

/// Decides whether an acquisition enters a member after a majority has voted for its `token`.
///
/// The intent must have an identity that this member's record has never had. With an earlier identity, a
/// process that watched the old entry would take the new one for it (hazard H2).
pub fn join(
    found: Option<&Record>,
    evidence: &Evidence<'_>,
    intent: &AcquireParams,
    token: FencingToken,
) -> AcquireDecision {
    let mut decision = acquire(found, evidence, intent);
    if let AcquireDecision::Write { record, .. } = &mut decision {
        let issued = found.map_or(FencingToken::ZERO, |found| found.token);
        record.token = issued.max(intent.token_floor).max(token);
        for lease in record.holders.iter_mut().filter(|lease| lease.id == intent.id) {
            lease.token = token;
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

    fn intent(number: u128, above: u64) -> AcquireParams {
        testing::intent(Kind::Lock, number, above)
    }

    fn joined(found: Option<&Record>, intent: &AcquireParams, with: u64) -> AcquireDecision {
        decide_after(found, Duration::ZERO, |found, evidence| {
            join(found, evidence, intent, token(with))
        })
    }

    fn voted(found: Option<&Record>, number: u128, proposed: u64) -> Record {
        let intent = intent(number, proposed);
        acquired(decide_after(found, Duration::ZERO, |found, evidence| {
            acquire(found, evidence, &intent)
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
        // Both contenders have proposed 101. The first one was undone.
        let first = voted(Some(&free(7)), 1, 100);
        let undone = remove(&first, id(1), EndReason::Abandoned, NOW.wall);
        for found in [&undone, &released(&first, 1)] {
            assert_eq!(found.token, token(101));
            assert!(!is_vote(&voted(Some(found), 2, 100), token(100)));
            assert!(is_vote(&voted(Some(found), 2, 101), token(101)));
        }
    }

    #[test]
    fn join_enters_the_acquisitions_token_and_keeps_a_larger_counter() {
        for (issued, counter) in [(0, 50), (49, 50), (50, 50), (51, 51), (200, 200)] {
            let record = acquired(joined(Some(&free(issued)), &intent(1, 0), 50));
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
        let record = acquired(joined(None, &intent(1, 7000), 50));
        assert_eq!((record.token, record.holders[0].token), (token(7000), token(50)));
        let record = acquired(joined(None, &intent(1, 7), 50));
        assert_eq!((record.token, record.holders[0].token), (token(50), token(50)));
    }

    #[test]
    fn member_with_an_undone_vote_for_the_same_token_can_be_joined() {
        // B has proposed 51 here, and lost to A, which got 51 from a majority of the other members.
        let undone = released(&voted(Some(&free(7)), 2, 50), 2);
        let record = acquired(joined(Some(&undone), &intent(1, 0), 51));
        assert_eq!((record.token, record.holders[0].token), (token(51), token(51)));
        assert_eq!(record.history.last().unwrap().token, token(51));
        record.encode().expect("is a record");
    }

    #[test]
    fn join_waits_for_another_holders_lease_to_expire() {
        let held = voted(Some(&free(7)), 2, 100);
        let end = NOW.boot.plus(takeover_delay(TTL));
        let ours = intent(1, 0);
        assert_eq!(joined(Some(&held), &ours, 50), AcquireDecision::BusyUntil(end));
        let decision = decide_after(Some(&held), takeover_delay(TTL), |found, evidence| {
            join(found, evidence, &ours, token(50))
        });
        let AcquireDecision::Write { record, takeover } = decision else { panic!("expired") };
        assert_eq!(takeover, Some(ExpiryRule::Observation));
        assert_eq!((record.token, record.holders[0].token), (token(101), token(50)));
        assert_eq!(record.holders.len(), 1);
    }

    #[test]
    fn landed_join_is_recognised() {
        let record = acquired(joined(Some(&free(7)), &intent(1, 0), 50));
        assert_eq!(joined(Some(&record), &intent(1, 0), 50), AcquireDecision::AlreadyHeld);
    }
}
