//! Operations on another process's ticket: checking whether it's alive, ending it, and notifying
//! its owner.
//!
//! A *ticket* is a lease in its own record. Its *owner* renews that lease to keep its place in the
//! queue and, once admitted, to keep its entries in the lock's record alive. Other processes may
//! remove those entries once the ticket has *ended*, meaning that its record has no holder or has
//! been deleted.
//!
//! Ending a ticket is permanent, because its id is never reused, only its owner acquires it, and a
//! renewal never creates a record. By contrast, a ticket that has expired but hasn't been ended can
//! still be renewed.
//!
//! The owner reads no other record when it renews the ticket. To notify the owner, a process must
//! therefore write to the ticket's record. The owner's next renewal then conflicts, which makes it
//! read the record and find the message.
//!
//! Every record returned by this module must be written with a compare-and-swap on `current`.

use std::time::Duration;

use crate::protocol::expiry::{Evidence, TicketStatus, check_expiry};
use crate::record::{EndReason, HolderEntry, Kind, PendingBreak, Record};
use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// Returns the status of a ticket, given its `current` record (`None` if it has no record).
pub fn status(current: Option<&Record>, evidence: &Evidence<'_>) -> TicketStatus {
    match current.and_then(|record| record.holders.first()) {
        Some(entry) => TicketStatus::Open(check_expiry(entry, evidence)),
        None => how_ended(current),
    }
}

/// Returns the status of a ticket that has no holder. A ticket that was deleted or released counts
/// as closed by its owner.
pub fn how_ended(current: Option<&Record>) -> TicketStatus {
    let last_hold = current.and_then(|record| record.history.last());
    match last_hold.map(|hold| &hold.ended) {
        Some(EndReason::Expired) => TicketStatus::Ended,
        _ => TicketStatus::Closed,
    }
}

/// Returns a stand-in for the corrupt record of `ticket`, containing a lease that is never renewed.
/// `ttl` comes from the ticket's name.
///
/// Without this, one corrupt ticket would block its lock until an operator intervened (hazard H10).
/// The owner only overwrites versions that it can read, so no renewal is applied after the
/// corruption. A contender that has seen the same corrupt version for a full lease may therefore
/// end the ticket.
pub fn placeholder(ticket: HolderId, ttl: Duration, now: WallTime) -> Record {
    let token = FencingToken::ZERO.next();
    let mut entry = HolderEntry::acquired(ticket, token, ttl, now, Owner::default());
    // The owner's timestamps are unknown, so use the widest possible bounds.
    entry.renewed_at = WallTime::from_micros(0);
    entry.expires_at = WallTime::from_micros(i64::MAX);

    let mut record = Record::free(Kind::Ticket, 1, token);
    record.holders.push(entry);
    record
}

/// Ends a ticket, either because it has expired or because an operator is replacing a corrupt
/// record.
///
/// A contender must write the result before removing an entry under the ticket. The ticket and the
/// lock are separate objects, so taking over the lock wouldn't stop a ticket renewal that is still
/// in flight, and the owner would keep trusting its entry. This write closes that gap: either the
/// renewal is applied first and this write fails, or no renewal can ever be applied again (hazard
/// H25).
pub fn end(current: &Record, now: WallTime) -> Record {
    let mut record = current.clone();
    record.move_holders_to_history(|_| Some(EndReason::Expired), now);
    record
}

/// Adds `breaks` to an open ticket's record, to notify its owner that entries under it were broken.
/// Returns `None` if the record already has all of them.
///
/// Once this is written, the owner can't renew the ticket without seeing the breaks (hazard H48).
pub fn add_breaks(current: &Record, breaks: &[PendingBreak]) -> Option<Record> {
    let mut record = current.clone();
    let mut has_changed = false;
    for pending in breaks {
        has_changed |= record.add_break(pending);
    }
    has_changed.then_some(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::expiry::{
        Expiry, ExpiryRule, Observations, TicketStatuses, takeover_delay,
    };
    use crate::protocol::lock::{EntryLost, OwnEntry};
    use crate::protocol::testing::{NOW, TTL, decide_after, id, own, renewal};
    use crate::types::time::ClockReading;

    fn open() -> Record {
        let token = FencingToken::ZERO.next();
        let mut record = Record::free(Kind::Ticket, 1, token);
        record.holders.push(HolderEntry::acquired(id(1), token, TTL, NOW.wall, Owner::default()));
        record
    }

    fn seen_for(current: Option<&Record>, watched: Duration) -> TicketStatus {
        decide_after(current, watched, status)
    }

    #[test]
    fn expired_ticket_stays_open_until_it_is_ended() {
        let until = NOW.boot.plus(takeover_delay(TTL));
        let record = open();
        let alive = TicketStatus::Open(Expiry::AliveUntil(until));
        assert_eq!(seen_for(Some(&record), Duration::ZERO), alive);
        let expired = TicketStatus::Open(Expiry::Expired(ExpiryRule::Observation));
        assert_eq!(seen_for(Some(&record), takeover_delay(TTL)), expired);
        assert_eq!(seen_for(Some(&record), takeover_delay(TTL) * 1_000), expired);
        let ended = end(&record, NOW.wall);
        assert_eq!(seen_for(Some(&ended), Duration::ZERO), TicketStatus::Ended);
        assert_eq!(seen_for(None, Duration::ZERO), TicketStatus::Closed);
    }

    #[test]
    fn ended_ticket_cannot_be_renewed() {
        let (record, ended) = (open(), end(&open(), NOW.wall));
        let own = OwnEntry { has_ambiguous_renewal: true, ..own(1) };
        assert_eq!(renewal(&ended, own), Err(EntryLost::TakenOver(None)));
        assert_eq!(ended.token, record.token);
    }

    #[test]
    fn corrupt_ticket_expires_by_observation_only() {
        let record = placeholder(id(1), TTL, NOW.wall);
        let wait = takeover_delay(TTL);
        let alive = TicketStatus::Open(Expiry::AliveUntil(NOW.boot.plus(wait)));
        assert_eq!(seen_for(Some(&record), Duration::ZERO), alive);
        assert_eq!(seen_for(Some(&record), wait - Duration::from_nanos(1)), alive);
        let expired = TicketStatus::Open(Expiry::Expired(ExpiryRule::Observation));
        assert_eq!(seen_for(Some(&record), wait), expired);
        let mut observations = Observations::default();
        observations.observe(&record, NOW.boot);
        // The latest time that a record can represent.
        let wall = WallTime::from_micros(253_402_300_799_999_999);
        let (now, tickets) = (ClockReading { wall, ..NOW }, &TicketStatuses::new());
        let evidence = Evidence { now, observations: &observations, store: None, tickets };
        assert_eq!(status(Some(&record), &evidence), alive);
        assert_eq!(seen_for(Some(&end(&record, NOW.wall)), Duration::ZERO), TicketStatus::Ended);
    }

    #[test]
    fn second_end_of_a_ticket_changes_nothing() {
        let twice = end(&end(&open(), NOW.wall), NOW.wall);
        assert_eq!((twice.holders.len(), twice.history.len()), (0, 1));
        assert_eq!(twice.history[0].ended, EndReason::Expired);
    }

    #[test]
    fn break_stays_in_the_ticket_until_its_owner_renews() {
        let breaks = [PendingBreak { id: id(7), by: None, reason: None }];

        let with_break = add_breaks(&open(), &breaks).unwrap();

        assert_eq!(with_break.breaks, breaks);
        assert_eq!(add_breaks(&with_break, &breaks), None);
        assert!(renewal(&with_break, own(1)).unwrap().breaks.is_empty());
    }
}
