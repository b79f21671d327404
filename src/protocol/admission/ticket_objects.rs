//! Moves the tickets of waiters from ticket objects into the queue of a lock.
//!
//! Many waiters that write their tickets into one record conflict with each other and with the
//! holder. So a waiter for a plain lock may instead create a *ticket object*: an empty object of
//! its own whose name is the ticket. The holder, or the waiter that is next, lists these objects,
//! and its release adds them to the queue. A waiter deletes its object once it sees its id in the
//! record.
//!
//! A listing is never up to date. It can show an object whose waiter has had its turn or has given
//! up, and the lock would then be granted to nobody until that entry expires (hazards H33, H46).
//! The two types here leave out most such tickets. A mistake only costs time: the objects affect
//! the order of waiters, but who holds the lock is decided by the record alone.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::record::{Kind, MAX_HISTORY, MAX_WAITERS, Record, Ticket};
use crate::types::holder::HolderId;
use crate::types::time::BootTime;
use crate::types::token::FencingToken;

/// For how long a listing may be used after it was sent.
///
/// A waiter that gives up relies on this bound to know when its ticket can no longer appear.
pub const LIST_LIFETIME: Duration = Duration::from_secs(5);

/// The result of one listing of a lock's ticket objects.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListedTickets {
    /// When the request was sent.
    pub sent: BootTime,
    /// The tickets, in the order of their creation.
    pub tickets: Vec<Ticket>,
}

impl ListedTickets {
    /// A copy of `current` with the listed tickets that it does not know at the end of its queue.
    pub fn added_to(&self, current: &Record, now: BootTime) -> Record {
        let mut record = current.clone();

        // A ticket object always asks for a whole plain lock. And the waiters in an old listing may
        // have given up since.
        if record.kind != Kind::Lock || now.since(self.sent) >= LIST_LIFETIME {
            return record;
        }

        for ticket in &self.tickets {
            // Its waiter has just not deleted the object yet, and must not get a second turn.
            let is_known = record.entry(ticket.id).is_some()
                || record.ticket(ticket.id).is_some()
                || record.history_entry(ticket.id).is_some();
            // Readers refuse a longer queue. The object stays, so a later listing finds it again.
            let has_room = record.waiters.len() < MAX_WAITERS;
            if !is_known && has_room {
                record.waiters.push(ticket.clone());
            }
        }
        record
    }
}

/// The acquisitions that a waiter has seen in the record while it waited.
///
/// The history has only 16 holds, which a busy lock goes through in a moment. A late duplicate of a
/// request, or a slow listing, can show a ticket object after that. This is a longer memory with
/// which the waiter filters its listings (hazard H46).
#[derive(Clone, Debug, Default)]
pub struct SeenIds {
    /// The token of the oldest hold that we saw, if the history may have dropped earlier ones. We
    /// cannot know who held the lock with a smaller token.
    known_from: Option<FencingToken>,
    ids: BTreeSet<HolderId>,
}

impl SeenIds {
    /// With more ids than this we start again, so that a long wait takes bounded memory.
    const CAPACITY: usize = 4096;

    /// Remembers all holders, waiters and past holders of `record`.
    pub(crate) fn observe(&mut self, record: &Record) {
        if self.ids.is_empty() || self.ids.len() > Self::CAPACITY {
            self.start_from(record);
        }
        self.ids.extend(record.history.iter().map(|hold| hold.id));
        self.ids.extend(record.holders.iter().map(|entry| entry.id));
        self.ids.extend(record.waiters.iter().map(|ticket| ticket.id));
    }

    /// Forgets all ids, and notes how far back the history of `record` reaches.
    fn start_from(&mut self, record: &Record) {
        self.ids.clear();
        self.known_from = if record.history.len() == MAX_HISTORY {
            record.recent_history().first().map(|hold| hold.token)
        } else {
            None
        };
    }

    /// Whether `ticket` has never been in the record, as far as this waiter can know.
    ///
    /// A ticket that is old enough to have had its turn before our memory begins is not new. If it
    /// does have a waiter, that one will write its ticket into the record itself.
    pub fn is_new(&self, ticket: &Ticket) -> bool {
        // `None` is smaller than every token, so without `known_from` every ticket passes.
        ticket.earliest_token >= self.known_from && !self.ids.contains(&ticket.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::lock::acquire;
    use crate::protocol::testing::{NOW, TTL, acquired, decide_after, id, intent, released, token};
    use crate::record::Mode;
    use crate::types::holder::Owner;

    fn ticket(number: u128) -> Ticket {
        let session = id(1_000 + number);
        Ticket::new(id(number), session, Mode::Exclusive, 1, TTL, NOW.wall, Owner::default())
    }

    fn listed(numbers: impl IntoIterator<Item = u128>) -> ListedTickets {
        ListedTickets { sent: NOW.boot, tickets: numbers.into_iter().map(ticket).collect() }
    }

    /// A lock that 0 holds with the token 1, and for which these others wait.
    fn held_with_queue(waiters: &[u128]) -> Record {
        let mut record = acquired(decide_after(None, Duration::ZERO, |current, evidence| {
            acquire(current, evidence, &intent(Kind::Lock, 0, 0))
        }));
        record.waiters.extend(waiters.iter().copied().map(ticket));
        record
    }

    /// A lock that 20 holds with the token 21, after 0 to 19 have had their turns.
    fn held_with_full_history() -> Record {
        let mut record = held_with_queue(&[]);
        for number in 1..=20 {
            record = released(&listed([number]).added_to(&record, NOW.boot), number - 1);
        }
        record
    }

    fn waiters(record: &Record) -> Vec<HolderId> {
        record.waiters.iter().map(|ticket| ticket.id).collect()
    }

    #[test]
    fn release_adds_listed_tickets_behind_the_queue() {
        let record = released(&listed([2, 3]).added_to(&held_with_queue(&[1]), NOW.boot), 0);
        assert_eq!((record.holders[0].id, waiters(&record)), (id(1), vec![id(2), id(3)]));

        let record = released(&listed([2, 3]).added_to(&held_with_queue(&[]), NOW.boot), 0);
        assert_eq!((record.holders[0].id, waiters(&record)), (id(2), vec![id(3)]));
    }

    #[test]
    fn ticket_that_is_in_the_record_or_had_its_turn_is_not_added_again() {
        let held = released(&held_with_queue(&[1, 2]), 0);
        let record = listed([2, 1, 0, 3, 3]).added_to(&held, NOW.boot);
        assert_eq!(waiters(&record), [id(2), id(3)]);
    }

    #[test]
    fn old_listing_adds_nothing() {
        let held = held_with_queue(&[]);
        assert_eq!(listed([1]).added_to(&held, NOW.boot.plus(LIST_LIFETIME)), held);
    }

    #[test]
    fn listed_tickets_fill_the_queue_and_the_record_keeps_its_history() {
        let mut listing = listed(100..300);
        for ticket in &mut listing.tickets {
            let label = "l".repeat(Owner::MAX_LABEL);
            let host = "h".repeat(Owner::MAX_HOST);
            ticket.owner.known = Owner { label, host, pid: Some(u32::MAX), note: None };
        }

        let full = listing.added_to(&held_with_full_history(), NOW.boot);

        assert_eq!(full.waiters.len(), MAX_WAITERS);
        // Without the last holds, an old listing could add a ticket again.
        let written = Record::decode(&full.encode().unwrap()).unwrap();
        assert_eq!(written.history.len(), MAX_HISTORY);
    }

    #[test]
    fn ticket_is_new_unless_it_was_seen_or_is_older_than_the_history() {
        let mut seen = SeenIds::default();
        seen.observe(&held_with_full_history());
        let is_new = |number, earliest_token| {
            let mut ticket = ticket(number);
            ticket.earliest_token = Some(token(earliest_token));
            seen.is_new(&ticket)
        };

        assert!(is_new(99, 22));
        assert!(!is_new(19, 20), "it is in the history");
        assert!(!is_new(1, 2), "the history begins with the token 5");
    }
}
