//! Decides whether a contender can be admitted, that is, become a holder alongside the current
//! ones.
//!
//! This module enforces mutual exclusion. Most of the work is determining which holders are still
//! alive, which depends on the kind of entry that a holder has in the record:
//!
//! - An entry with its own lease expires with time.
//! - An entry *under a ticket* lasts as long as that ticket. A *ticket* is a waiter's place in the
//!   queue, and is itself a lease in a separate record.
//!
//! This module does no I/O. If a decision depends on tickets that the caller hasn't read, we return
//! those tickets, and the caller reads them and asks again.
//!
//! Whether it's the contender's *turn* is a separate question, answered by [`queue`]. A bug there
//! can make a lock unfair, but can never give it two holders.

pub mod handoff;
pub mod queue;
pub mod quorum;

use std::time::Duration;

use crate::protocol::expiry::{Evidence, Expiry, ExpiryRule, TicketStatus, check_expiry};
use crate::record::{EndReason, HolderEntry, Mode, Record, Ticket};
use crate::types::time::BootTime;

/// The deadline for a wait that won't end just through the passage of time.
const NEVER: BootTime = BootTime::new(Duration::MAX);

/// The access that a contender requests, and how it waits for the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Access {
    /// Whether the contender wants exclusive or shared access.
    pub mode: Mode,
    /// The number of permits requested. Always 1 unless the lock is a semaphore.
    pub permits: u32,
    /// The limit that the contender expects the semaphore to have. Always 1 for other locks.
    pub limit: u32,
    /// Whether the contender is *fair*, meaning that it takes a ticket as soon as another process
    /// blocks it.
    pub queue: bool,
}

impl Access {
    /// Exclusive access to the whole lock, with its own lease and without fairness.
    pub const EXCLUSIVE: Self = Self { mode: Mode::Exclusive, permits: 1, limit: 1, queue: false };
}

/// Whether a contender may become a holder.
pub(super) enum Admission {
    /// The caller can add the contender to `record`, from which the ended entries have been
    /// removed.
    Admit {
        record: Box<Record>,
        /// If we removed a holder whose lease had expired, the rule that proved the expiry.
        takeover: Option<ExpiryRule>,
    },
    /// Current holders block the contender. The earliest expires at `until`, unless it renews.
    Blocked { until: BootTime },
    /// The answer depends on these tickets. The caller must read them, and end any that have
    /// expired.
    NeedsTickets(Vec<Ticket>),
}

/// Decides whether a contender with this `access` may become a holder.
pub(super) fn admit(current: &Record, evidence: &Evidence<'_>, access: &Access) -> Admission {
    let has_capacity = current.has_capacity(access.mode, access.permits);

    let mut ended = Vec::new();
    let mut unknown = Vec::new();
    let mut takeover = None;
    // Stays `NEVER` if no holder can expire, as when the contender wants more permits than an empty
    // semaphore has.
    let mut next_expiry = NEVER;
    for entry in &current.holders {
        match holder_liveness(entry, evidence) {
            HolderLiveness::NeedsTicket(ticket) => unknown.push(ticket),
            HolderLiveness::AliveUntil(until) => next_expiry = next_expiry.min(until),
            HolderLiveness::TicketEnded(reason) => ended.push((entry.id, reason)),
            // Leave an expired holder alone if it isn't blocking us. It may still renew late and
            // continue.
            HolderLiveness::Expired(_) if has_capacity => {}
            HolderLiveness::Expired(rule) => {
                ended.push((entry.id, EndReason::Expired));
                takeover = Some(rule);
            }
        }
    }

    // Most polls change nothing, so clone the record only if this could lead to a write.
    if has_capacity || !ended.is_empty() {
        // The history is short, and the next holder needs to know about crashes. Append those last,
        // so that a crowd (many shared holders) leaving normally can't push them out.
        ended.sort_by_key(|(_, reason)| *reason == EndReason::Expired);
        let mut record = Box::new(current.clone());
        for (id, reason) in ended {
            // `Released` here always means that the holder deleted its ticket.
            if reason == EndReason::Released {
                record.move_departed_holder_to_history(id, evidence.now.wall);
            } else {
                record.move_holder_to_history(id, reason, evidence.now.wall);
            }
        }
        if record.has_capacity(access.mode, access.permits) {
            return Admission::Admit { record, takeover };
        }
    }

    if unknown.is_empty() {
        return Admission::Blocked { until: next_expiry };
    }
    // Several entries can share one ticket.
    unknown.sort();
    unknown.dedup();
    Admission::NeedsTickets(unknown)
}

/// Removes the holders whose own leases have expired. Returns the new record and the rule by which
/// one of them expired, or `None` if none has.
///
/// This is a takeover on another contender's behalf, and is as safe as taking over ourselves.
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
#[derive(Debug)]
enum HolderLiveness {
    /// Not yet. It expires at this time unless the entry or its ticket is renewed.
    AliveUntil(BootTime),
    /// Yes: its own lease has expired, according to this rule.
    Expired(ExpiryRule),
    /// Yes: its ticket has ended. The reason is recorded in the history.
    TicketEnded(EndReason),
    /// Unknown until the caller has checked this ticket.
    NeedsTicket(Ticket),
}

/// Checks whether `entry` has ended, either because its own lease expired or because its ticket
/// ended.
fn holder_liveness(entry: &HolderEntry, evidence: &Evidence<'_>) -> HolderLiveness {
    // An entry without its own TTL is never renewed, so don't judge it by its age. That would take
    // the lock from a holder whose ticket is still alive.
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
        // An expired ticket isn't enough. A renewal of it may still be in flight, and writing the
        // lock's record wouldn't make that renewal fail, so the owner would keep trusting its
        // entry. The caller must first end the ticket by writing the ticket's own record (hazard
        // H25).
        Some(TicketStatus::Open(Expiry::Expired(_))) | None => {
            HolderLiveness::NeedsTicket(ticket.clone())
        }
    }
}

/// Returns the reason to record in the history for an entry whose owner closed its ticket.
pub(crate) fn reason_for_closing(entry: &HolderEntry) -> EndReason {
    // A holder in a crowd releases by closing its ticket. Any other holder would have written its
    // release, so this must be a waiter that left before learning that it had been admitted.
    // Recording that as a release would hide a crash of the previous holder.
    if entry.was_in_crowd { EndReason::Released } else { EndReason::Abandoned }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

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

    /// Returns the decision for contender `number`, which has observed `current` for `watched`.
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

    /// Returns the decision for an exclusive contender that has read these `tickets`.
    fn decide_as_writer(current: &Record, tickets: &TicketStatuses) -> AcquireDecision {
        decide_knowing(current, 99, Access::EXCLUSIVE, tickets, Duration::ZERO)
    }

    /// Returns a semaphore whose holders each have one permit and their own lease.
    fn semaphore(limit: u32, holders: u128) -> Record {
        let mut record = Record::free(Kind::Semaphore, limit, token(0));
        for number in 0..holders {
            record = acquired(decide(&record, number, shared(1, limit)));
        }
        record
    }

    /// Returns a read-write lock whose holders are under these tickets.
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

        assert_matches!(liveness, HolderLiveness::AliveUntil(until) if until == SOON);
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
            assert_matches!(decide(&record, 9, shared(1, 1)), AcquireDecision::BusyUntil(_));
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
