//! Decisions about sessions: their status, and the end of expired ones.
//!
//! A session is a lease on a record of its own. Its owner writes that record, and so does the process that ends it.
//! Other processes only add [news](notify) and [breaks](tell).
//!
//! **Invariant.** A session that has ended, or whose record is gone, never becomes valid again. Its name is
//! used once, only its owner acquires it, and a renewal never creates a record.

use std::time::Duration;

use crate::protocol::expiry::{Evidence, SessionStatus, check_expiry};
use crate::record::{EndReason, HolderEntry, Kind, PendingBreak, Record};
use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The status of a session. `found` is `None` if it has no record.
pub fn status(found: Option<&Record>, evidence: &Evidence<'_>) -> SessionStatus {
    match found.and_then(|record| record.holders.first()) {
        None => SessionStatus::Ended,
        Some(lease) => SessionStatus::Open(check_expiry(lease, evidence)),
    }
}

/// The substitute for a damaged record of `session`: a lease of `ttl` without renewals. The entries and
/// tickets under the session contain this TTL (hazard H10).
///
/// The owner only writes over versions that it knows, so no renewal lands after the damage. The owner has
/// counted its trust from an earlier time. A contender that has seen the same damage for a whole lease may
/// therefore end the session. The times in the substitute prove nothing.
pub fn placeholder(session: HolderId, ttl: Duration, now: WallTime) -> Record {
    let token = FencingToken::ZERO.next();
    let mut lease = HolderEntry::acquired(session, token, ttl, now, Owner::default());
    (lease.renewed_at, lease.expires_at) =
        (WallTime::from_micros(0), WallTime::from_micros(i64::MAX));
    let mut record = Record::free(Kind::Session, 1, token);
    record.holders.push(lease);
    record
}

/// The record that ends a session, because it has expired or because an operator replaces a damaged record. It
/// must replace the version that was judged. If a renewal has landed, the store refuses this write.
/// Otherwise, no renewal can land any more (hazard H25).
pub fn end(found: &Record, now: WallTime) -> Record {
    let mut record = found.clone();
    record.push_history(|_| Some(EndReason::Expired), now);
    record
}

/// The record of an open session with the breaks of entries under it. No later renewal lands before its owner
/// has read them (hazard H48). `None` if it has them all.
pub fn add_breaks(found: &Record, marks: &[PendingBreak]) -> Option<Record> {
    let mut record = found.clone();
    let added = marks.iter().filter(|mark| record.add_break(mark)).count();
    (added > 0).then_some(record)
}

/// The record of an open session with news for its owner, which reads them with its next renewal. They only tell it
/// to read another record. `None` if the session has ended, or if its owner may be dead by its own clock: this
/// write would restart the time of the store-clock rule (hazard H39).
pub fn nudge(found: &Record, now: WallTime) -> Option<Record> {
    let lease = found.holders.first()?;
    let due = lease.renews_at.unwrap_or(lease.expires_at).plus(lease.ttl / 10);
    let mut record = (now < due).then(|| found.clone())?;
    record.wanted_since = Some(now);
    Some(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::expiry::{Expiry, ExpiryRule, Observations, Sessions, takeover_delay};
    use crate::protocol::lock::{EntryLost, OwnEntry};
    use crate::protocol::testing::{NOW, TTL, decide_after, id, own, renewal};
    use crate::types::time::ClockReading;

    fn open() -> Record {
        let token = FencingToken::ZERO.next();
        let mut record = Record::free(Kind::Session, 1, token);
        record.holders.push(HolderEntry::acquired(id(1), token, TTL, NOW.wall, Owner::default()));
        record
    }

    fn seen_for(found: Option<&Record>, watched: Duration) -> SessionStatus {
        decide_after(found, watched, status)
    }

    #[test]
    fn expired_session_stays_open_until_it_is_ended() {
        let until = NOW.boot.plus(takeover_delay(TTL));
        let record = open();
        let alive = SessionStatus::Open(Expiry::AliveUntil(until));
        assert_eq!(seen_for(Some(&record), Duration::ZERO), alive);
        let run_out = SessionStatus::Open(Expiry::Expired(ExpiryRule::Observation));
        assert_eq!(seen_for(Some(&record), takeover_delay(TTL)), run_out);
        assert_eq!(seen_for(Some(&record), takeover_delay(TTL) * 1_000), run_out);
        let ended = end(&record, NOW.wall);
        assert_eq!(seen_for(Some(&ended), Duration::ZERO), SessionStatus::Ended);
        assert_eq!(seen_for(None, Duration::ZERO), SessionStatus::Ended);
    }

    #[test]
    fn news_reach_the_owner_with_its_next_renewal_and_change_nothing_else() {
        let record = open();
        let told = nudge(&record, NOW.wall).unwrap();
        assert_eq!(told.holders, record.holders);
        let renewed = renewal(&told, own(1)).unwrap();
        assert_eq!(renewed.waited_for_since(), Some(NOW.wall));
        assert_eq!(nudge(&end(&record, NOW.wall), NOW.wall), None);
        let dead = NOW.wall.plus(TTL * 2);
        assert_eq!(nudge(&record, dead), None, "its lease would seem younger");
    }

    #[test]
    fn ended_session_cannot_be_renewed() {
        let (record, ended) = (open(), end(&open(), NOW.wall));
        let own = OwnEntry { has_ambiguous_renewal: true, ..own(1) };
        assert_eq!(renewal(&ended, own), Err(EntryLost::TakenOver(None)));
        assert_eq!(ended.token, record.token);
    }

    #[test]
    fn damaged_session_expires_by_observation_only() {
        let record = placeholder(id(1), TTL, NOW.wall);
        let wait = takeover_delay(TTL);
        let alive = SessionStatus::Open(Expiry::AliveUntil(NOW.boot.plus(wait)));
        assert_eq!(seen_for(Some(&record), Duration::ZERO), alive);
        assert_eq!(seen_for(Some(&record), wait - Duration::from_nanos(1)), alive);
        let run_out = SessionStatus::Open(Expiry::Expired(ExpiryRule::Observation));
        assert_eq!(seen_for(Some(&record), wait), run_out);
        let mut observations = Observations::default();
        observations.observe(&record, NOW.boot);
        // The last time that a record can express.
        let wall = WallTime::from_micros(253_402_300_799_999_999);
        let (now, sessions) = (ClockReading { wall, ..NOW }, &Sessions::new());
        let evidence =
            Evidence { now, observations: &observations, store: None, identity: None, sessions };
        assert_eq!(status(Some(&record), &evidence), alive);
        assert_eq!(seen_for(Some(&end(&record, NOW.wall)), Duration::ZERO), SessionStatus::Ended);
    }

    #[test]
    fn second_end_of_a_session_changes_nothing() {
        let twice = end(&end(&open(), NOW.wall), NOW.wall);
        assert_eq!((twice.holders.len(), twice.history.len()), (0, 1));
        assert_eq!(twice.history[0].ended, EndReason::Expired);
    }
}
