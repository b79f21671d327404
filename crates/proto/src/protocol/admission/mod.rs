//! Whether a contender has room beside the holders of a lock.
//!
//! This is mutual exclusion, and most of the work is to find out which holders are alive. An entry
//! with its own lease expires by time. An entry under a *ticket* lasts as long as that ticket, a
//! lease in another record. Nothing here does I/O, so if a decision depends on tickets that the
//! caller has not read, we ask for them, and the caller decides again.
//!
//! Whether it is also the contender's *turn* is a separate question, which [`queue`] answers. A
//! mistake there makes a lock unfair, but never gives it two holders.

pub mod handoff;
pub mod queue;
pub mod quorum;

use std::time::Duration;

use crate::protocol::expiry::{Evidence, Expiry, ExpiryRule, TicketStatus, check_expiry};
use crate::record::{EndReason, HolderEntry, Mode, Record, Ticket};
use crate::types::time::BootTime;

/// The end of a wait that time alone does not end.
const NEVER: BootTime = BootTime::new(Duration::MAX);

/// How much of a lock a contender wants, and how it waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Access {
    /// Whether it accepts other holders beside it.
    pub mode: Mode,
    /// The number of permits that it wants of a semaphore. Otherwise 1.
    pub permits: u32,
    /// The limit that it expects the semaphore to have. Otherwise 1.
    pub limit: u32,
    /// Whether it is *fair*, and takes a ticket as soon as another process is in its way.
    pub queue: bool,
}

impl Access {
    /// The whole lock, under a lease of its own, and not fair.
    pub const EXCLUSIVE: Self = Self { mode: Mode::Exclusive, permits: 1, limit: 1, queue: false };
}

/// Whether a contender may become a holder.
pub(super) enum Admission {
    /// It may. The caller adds it to `record`, which lacks the entries that have ended.
    Admit {
        record: Box<Record>,
        /// The rule by which the lease of a removed holder has expired, if one has.
        takeover: Option<ExpiryRule>,
    },
    /// Holders are in its way. The first of them expires at `until` unless it renews.
    Blocked { until: BootTime },
    /// The answer depends on these tickets. The caller must read them, and end those that have
    /// expired.
    NeedsTickets(Vec<Ticket>),
}

/// Decides whether a contender with this `access` may become a holder.
pub(super) fn admit(current: &Record, evidence: &Evidence<'_>, access: &Access) -> Admission {
    let has_room = current.has_room(access.mode, access.permits);

    let mut ended = Vec::new();
    let mut unknown = Vec::new();
    let mut takeover = None;
    // This stays `NEVER` if the contender wants more permits than the semaphore has.
    let mut next_expiry = NEVER;
    for entry in &current.holders {
        match holder_liveness(entry, evidence) {
            HolderLiveness::NeedsTicket(ticket) => unknown.push(ticket),
            HolderLiveness::AliveUntil(until) => next_expiry = next_expiry.min(until),
            HolderLiveness::TicketEnded(reason) => ended.push((entry.id, reason)),
            // An expired holder that is in nobody's way may yet continue by a late renewal.
            HolderLiveness::Expired(_) if has_room => {}
            HolderLiveness::Expired(rule) => {
                ended.push((entry.id, EndReason::Expired));
                takeover = Some(rule);
            }
        }
    }

    // Most polls change nothing, so the record is only cloned if that can lead to a write.
    if has_room || !ended.is_empty() {
        // The history is short, and a crash is what the next holder needs to hear of. So crashes
        // go last, where the many holders of a crowd that have simply left cannot push them out.
        ended.sort_by_key(|(_, reason)| *reason == EndReason::Expired);
        let mut record = Box::new(current.clone());
        for (id, reason) in ended {
            // Only the deletion of its ticket gives an entry this reason.
            if reason == EndReason::Released {
                record.move_departed_holder_to_history(id, evidence.now.wall);
            } else {
                record.move_holder_to_history(id, reason, evidence.now.wall);
            }
        }
        if record.has_room(access.mode, access.permits) {
            return Admission::Admit { record, takeover };
        }
    }

    if unknown.is_empty() {
        return Admission::Blocked { until: next_expiry };
    }
    // Many entries can be under one ticket.
    unknown.sort();
    unknown.dedup();
    Admission::NeedsTickets(unknown)
}

/// `current` without the holders whose own leases have expired, and the rule by which one of them has.
/// `None` if there are none. It is a takeover for somebody else, and as safe as one's own.
pub fn without_expired(current: &Record, evidence: &Evidence<'_>) -> Option<(Record, ExpiryRule)> {
    let rule_for = |entry: &HolderEntry| match holder_liveness(entry, evidence) {
        HolderLiveness::Expired(rule) => Some(rule),
        _ => None,
    };
    let rule = current.holders.iter().find_map(rule_for)?;

    let mut record = current.clone();
    let end_reason = |entry: &HolderEntry| rule_for(entry).map(|_| EndReason::Expired);
    record.move_holders_to_history(end_reason, evidence.now.wall);
    Some((record, rule))
}

/// Whether a holder's entry may be removed.
enum HolderLiveness {
    /// No. Unless it or its ticket is renewed, it expires at this time.
    AliveUntil(BootTime),
    /// Yes, because its own lease has expired by this rule.
    Expired(ExpiryRule),
    /// Yes, because its ticket has ended. The history gets this reason.
    TicketEnded(EndReason),
    /// That depends on this ticket.
    NeedsTicket(Ticket),
}

/// Checks the two things that can end an entry: its own lease, and its ticket.
fn holder_liveness(entry: &HolderEntry, evidence: &Evidence<'_>) -> HolderLiveness {
    // An entry without a TTL of its own is never renewed. Checking it by time would take the lock
    // from a holder whose ticket is alive.
    let mut own_end = NEVER;
    if entry.own_ttl().is_some() {
        match check_expiry(entry, evidence) {
            Expiry::Expired(rule) => return HolderLiveness::Expired(rule),
            Expiry::AliveUntil(until) => own_end = until,
        }
    }

    let Some(ticket) = &entry.ticket else { return HolderLiveness::AliveUntil(own_end) };
    match evidence.tickets.get(&ticket.id) {
        Some(TicketStatus::Open(Expiry::AliveUntil(until))) => {
            HolderLiveness::AliveUntil(own_end.min(*until))
        }
        Some(TicketStatus::Ended) => HolderLiveness::TicketEnded(EndReason::Expired),
        Some(TicketStatus::Closed) => HolderLiveness::TicketEnded(reason_for_closing(entry)),
        // Expiry is not enough. A renewal of the ticket may still be in flight, and our write of
        // the lock's record would not stop it, so its owner would go on trusting its entry. The
        // caller must first end the ticket in the ticket's own record (hazard H25).
        Some(TicketStatus::Open(Expiry::Expired(_))) | None => {
            HolderLiveness::NeedsTicket(ticket.clone())
        }
    }
}

/// What the history says about an entry whose ticket was closed by its owner.
pub(crate) fn reason_for_closing(entry: &HolderEntry) -> EndReason {
    // This is how a holder in a crowd releases. Any other holder would have written its release, so
    // this waiter left before it learned of its turn. Calling that a release would hide a crash of
    // the holder before it.
    if entry.was_in_crowd { EndReason::Released } else { EndReason::Abandoned }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::expiry::{StoreTime, TicketStatuses, takeover_delay};
    use crate::protocol::lock::{AcquireDecision, AcquireParams, acquire, resize};
    use crate::protocol::testing::{
        TTL, acquired, admitted, decide_after, id, intent, reader, released, token, writer,
    };
    use crate::record::{Kind, MAX_HISTORY, MAX_HOLDERS, Ticket};

    const SOON: BootTime = BootTime::new(Duration::from_secs(19));
    const ALIVE: TicketStatus = TicketStatus::Open(Expiry::AliveUntil(SOON));

    fn shared(permits: u32, limit: u32) -> Access {
        Access { mode: Mode::Shared, permits, limit, ..Access::EXCLUSIVE }
    }

    /// The decision of the contender `number`, which has seen `current` for the time `watched`.
    fn decide_knowing(
        current: &Record,
        number: u128,
        access: Access,
        tickets: &TicketStatuses,
        watched: Duration,
    ) -> AcquireDecision {
        decide_after(Some(current), watched, |record, evidence| {
            let evidence = Evidence { tickets, ..evidence.clone() };
            let params = AcquireParams { access, ..intent(current.kind, number, 0) };
            acquire(record, &evidence, &params)
        })
    }

    fn decide(current: &Record, number: u128, access: Access) -> AcquireDecision {
        decide_knowing(current, number, access, &TicketStatuses::new(), Duration::ZERO)
    }

    /// The decision of a writer that has read these `tickets`.
    fn decide_as_writer(current: &Record, tickets: &TicketStatuses) -> AcquireDecision {
        decide_knowing(current, 99, Access::EXCLUSIVE, tickets, Duration::ZERO)
    }

    /// A semaphore whose holders have one permit each, under leases of their own.
    fn semaphore(limit: u32, holders: u128) -> Record {
        let mut record = Record::free(Kind::Semaphore, limit, token(0));
        for number in 0..holders {
            record = acquired(decide(&record, number, shared(1, limit)));
        }
        record
    }

    /// A read-write lock whose holders are under these tickets.
    fn held_under(tickets: &[Ticket]) -> Record {
        admitted(&Record::free(Kind::RwLock, 1, token(0)), tickets)
    }

    #[test]
    fn entry_under_a_ticket_lasts_until_that_ticket_has_been_ended() {
        let ticket = writer(1);
        let record = held_under(&[writer(1)]);
        let decide = |status| decide_as_writer(&record, &[(ticket.id, status)].into());
        let check = AcquireDecision::CheckTickets(vec![ticket.clone()]);

        let long = takeover_delay(TTL) * 2;
        assert_eq!(
            decide_knowing(&record, 99, Access::EXCLUSIVE, &TicketStatuses::new(), long),
            check
        );
        assert_eq!(decide(ALIVE), AcquireDecision::BusyUntil(SOON));
        assert_eq!(decide(TicketStatus::Open(Expiry::Expired(ExpiryRule::Observation))), check);
        assert_eq!(acquired(decide(TicketStatus::Ended)).holders[0].id, id(99));
    }

    #[test]
    fn entry_under_a_live_ticket_does_not_expire_by_the_stores_clock() {
        let record = held_under(&[writer(1)]);
        let entry = &record.holders[0];
        let tickets = &[(writer(1).id, ALIVE)].into();
        let much_later = entry.renewed_at.plus(TTL * 10);

        let liveness = decide_after(Some(&record), Duration::ZERO, |_, evidence| {
            let store = Some(StoreTime {
                at_least: much_later,
                at: evidence.now.boot,
                wall: much_later,
                last_modified: entry.renewed_at,
                margin: Duration::ZERO,
            });
            holder_liveness(entry, &Evidence { store, tickets, ..evidence.clone() })
        });

        assert!(matches!(liveness, HolderLiveness::AliveUntil(until) if until == SOON));
    }

    #[test]
    fn history_says_how_the_ticket_of_a_removed_entry_has_ended() {
        for (ticket, status, reason) in [
            (writer(1), TicketStatus::Ended, EndReason::Expired),
            (reader(1), TicketStatus::Ended, EndReason::Expired),
            (writer(1), TicketStatus::Closed, EndReason::Abandoned),
            (reader(1), TicketStatus::Closed, EndReason::Abandoned),
        ] {
            let tickets = [(ticket.id, status)].into();
            let record = acquired(decide_as_writer(&held_under(&[ticket]), &tickets));
            assert_eq!(record.history[0].ended, reason);
        }
    }

    #[test]
    fn deleted_ticket_is_a_release_in_a_crowd_even_after_that_has_shrunk() {
        let crowd: Vec<_> = (0..5).map(reader).collect();
        let mut record = held_under(&crowd);
        queue::note_crowd(&mut record);
        record.holders.truncate(1);

        let tickets = [(crowd[0].id, TicketStatus::Closed)].into();
        let record = acquired(decide_as_writer(&record, &tickets));

        assert_eq!(record.history[0].ended, EndReason::Released);
    }

    #[test]
    fn crash_stays_in_the_history_when_a_crowd_leaves_with_it() {
        let crowd: Vec<_> = (0..MAX_HISTORY as u32 * 2).map(reader).collect();
        let mut tickets: TicketStatuses =
            crowd.iter().map(|ticket| (ticket.id, TicketStatus::Closed)).collect();
        tickets.insert(crowd[0].id, TicketStatus::Ended);

        let record = acquired(decide_as_writer(&held_under(&crowd), &tickets));

        assert_eq!(record.history.last().unwrap().ended, EndReason::Expired);
    }

    #[test]
    fn contender_with_room_asks_for_no_ticket() {
        let record = acquired(decide(&held_under(&[reader(1)]), 2, shared(1, 1)));
        assert_eq!(record.holders.len(), 2);
    }

    #[test]
    fn contender_waits_for_the_first_of_several_leases_to_end() {
        let tickets = [reader(1), reader(2)];
        let later = TicketStatus::Open(Expiry::AliveUntil(SOON.plus(TTL)));
        for [first, second] in [[ALIVE, later], [later, ALIVE]] {
            let statuses = [(tickets[0].id, first), (tickets[1].id, second)].into();
            let decision = decide_as_writer(&held_under(&tickets), &statuses);
            assert_eq!(decision, AcquireDecision::BusyUntil(SOON));
        }
    }

    #[test]
    fn lower_limit_keeps_all_holders_and_lets_nobody_in_until_enough_have_left() {
        let mut record = resize(&semaphore(3, 3), 1);
        record.encode().expect("is a record");
        for number in 0..3 {
            assert!(matches!(decide(&record, 9, shared(1, 1)), AcquireDecision::BusyUntil(_)));
            record = released(&record, number);
        }
        assert_eq!(acquired(decide(&record, 9, shared(1, 1))).permits_held(), 1);
    }

    #[test]
    fn request_above_the_limit_waits_without_an_end() {
        assert_eq!(decide(&semaphore(2, 0), 0, shared(3, 2)), AcquireDecision::BusyUntil(NEVER));
    }

    #[test]
    fn reader_above_the_maximum_waits_for_another_to_leave() {
        let crowd: Vec<_> = (0..MAX_HOLDERS as u32).map(reader).collect();
        let full = held_under(&crowd);
        let mut tickets: TicketStatuses = crowd.iter().map(|ticket| (ticket.id, ALIVE)).collect();
        let decide = |tickets: &TicketStatuses| {
            decide_knowing(&full, 99, shared(1, 1), tickets, Duration::ZERO)
        };
        assert_eq!(decide(&tickets), AcquireDecision::BusyUntil(SOON));

        tickets.insert(crowd[5].id, TicketStatus::Closed);

        assert_eq!(acquired(decide(&tickets)).holders.len(), MAX_HOLDERS);
    }
}
