//! Tickets as other processes see them: whether one is alive, and how to end it or leave it a
//! message.
//!
//! A *ticket* is a lease in a record of its own. Its *owner* renews that lease, and so keeps its
//! place in the queue, and after its admission its entries in the lock's record. Others may remove
//! those once the ticket has *ended*, which means that its record has no holder or is gone.
//!
//! An ended ticket never becomes valid again: its id is used once, only its owner acquires it, and
//! a renewal never creates a record. An expired ticket that nobody has ended yet still can.
//!
//! A renewal of the ticket reads no other record. So whoever has to tell the owner something
//! writes into the ticket's record. The owner's next renewal then conflicts, and it reads the
//! message. Each record returned here must be written with a compare-and-swap on `current`.

use std::time::Duration;

use crate::protocol::expiry::{Evidence, TicketStatus, check_expiry};
use crate::record::{EndReason, HolderEntry, Kind, PendingBreak, Record};
use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The status of the ticket whose record is `current`, or which has no record if that is `None`.
pub fn status(current: Option<&Record>, evidence: &Evidence<'_>) -> TicketStatus {
    match current.and_then(|record| record.holders.first()) {
        Some(entry) => TicketStatus::Open(check_expiry(entry, evidence)),
        None => how_ended(current),
    }
}

/// The status of a ticket that has no holder. An owner deletes its ticket, or releases it.
pub fn how_ended(current: Option<&Record>) -> TicketStatus {
    let last_hold = current.and_then(|record| record.history.last());
    match last_hold.map(|hold| &hold.ended) {
        Some(EndReason::Expired) => TicketStatus::Ended,
        _ => TicketStatus::Closed,
    }
}

/// A record to use in place of the corrupt record of `ticket`: a lease that is never renewed.
///
/// Without it, one corrupt ticket would block its lock until an operator came (hazard
/// H10). The owner only writes over versions that it can read, so no renewal is applied after the
/// corruption. A contender that has seen the same corrupt version for a whole lease may therefore
/// end the ticket. It takes `ttl` from the ticket's name.
pub fn placeholder(ticket: HolderId, ttl: Duration, now: WallTime) -> Record {
    let token = FencingToken::ZERO.next();
    let mut entry = HolderEntry::acquired(ticket, token, ttl, now, Owner::default());
    // We do not know the owner's times, so we put in the widest bounds.
    entry.renewed_at = WallTime::from_micros(0);
    entry.expires_at = WallTime::from_micros(i64::MAX);

    let mut record = Record::free(Kind::Ticket, 1, token);
    record.holders.push(entry);
    record
}

/// Ends a ticket, because it has expired or because an operator replaces a corrupt record.
///
/// A contender must write this before it removes an entry under the ticket. The ticket and the lock
/// are different objects, so taking the lock would not stop a renewal that is still in flight, and
/// the owner would go on trusting its entry. This write does: either that renewal comes first and
/// this write fails, or no renewal can be applied any more (hazard H25).
pub fn end(current: &Record, now: WallTime) -> Record {
    let mut record = current.clone();
    record.move_holders_to_history(|_| Some(EndReason::Expired), now);
    record
}

/// Tells the owner of an open ticket that entries under it were broken.
///
/// After this write, the owner cannot renew the ticket without reading the breaks (hazard H48).
/// Returns `None` if the record has them all already.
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
        // The last time that a record can express.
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
