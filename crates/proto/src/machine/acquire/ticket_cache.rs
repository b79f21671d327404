//! Caches which of other processes' tickets are alive.
//!
//! A ticket is a waiter's place in the queue, and also a lease. An entry *under* a ticket lasts as
//! long as that ticket does. The lock's record doesn't show whether a ticket is alive, so we have
//! to read the ticket's own record. When the protocol needs to know, it returns
//! [`CheckTickets`](crate::protocol::lock::AcquireDecision::CheckTickets). We read the tickets,
//! cache their states here, and run the decision again.
//!
//! Wrongly believing that a ticket is alive only makes us wait longer. Believing that it has ended
//! lets us take the lock, so we only ever learn that from the store. An ended ticket stays ended.

use std::collections::{BTreeMap, BTreeSet};

use crate::machine::io::TicketState;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::queue::is_crowded;
use crate::protocol::expiry::{Expiry, TicketStatus, TicketStatuses, takeover_delay};
use crate::record::Ticket;
use crate::types::holder::HolderId;
use crate::types::time::BootTime;

#[derive(Clone, Debug, Default)]
pub(super) struct TicketCache {
    states: BTreeMap<HolderId, TicketState>,
    /// Holders' tickets that a read has shown to be extended, meaning that they last longer than
    /// any waiter's ticket can.
    extended: BTreeSet<HolderId>,
    /// Whether the last decision stopped to wait for a query.
    is_mid_decision: bool,
}

impl TicketCache {
    pub(super) fn insert(&mut self, id: HolderId, state: TicketState) {
        self.states.insert(id, state);
    }

    /// Whether the state of ticket `id` is cached.
    pub(super) fn contains(&self, id: HolderId) -> bool {
        self.states.contains_key(&id)
    }

    /// Whether ticket `id` is known to have ended.
    pub(super) fn has_ended(&self, id: HolderId) -> bool {
        self.states.get(&id).is_some_and(|it| !matches!(it, TicketState::Open(_)))
    }

    /// Returns when ticket `id` expires unless renewed, if it's known to be open.
    pub(super) fn expiry_of(&self, id: HolderId) -> Option<BootTime> {
        match self.states.get(&id)? {
            TicketState::Open(liveness) => Some(liveness.until),
            TicketState::Ended | TicketState::Closed => None,
        }
    }

    /// Whether a read before the last poll showed that ticket `id` was extended by its holder.
    pub(super) fn is_extended(&self, id: HolderId) -> bool {
        self.extended.contains(&id)
    }

    /// Called when a query of any kind is sent. The decision resumes afterwards, so the next
    /// `begin_decision` keeps the states cached so far.
    pub(super) fn on_query_sent(&mut self) {
        self.is_mid_decision = true;
    }

    /// Called when the acquisitions poll the record.
    ///
    /// Forgets open tickets, because a holder can delete its ticket at any time without changing
    /// the record. Also forgets ended tickets that the record no longer names, or the cache would
    /// keep growing during a long wait.
    pub(super) fn on_poll(&mut self, snapshot: &Snapshot, now: BootTime) {
        if self.states.is_empty() {
            return;
        }
        let holders = snapshot.record().into_iter().flat_map(|record| &record.holders);
        let named: BTreeSet<_> = holders.filter_map(|entry| entry.ticket_id()).collect();

        let end_of_waiters = now.plus(takeover_delay(Ticket::MAX_WAITING_TTL));
        for (id, state) in &self.states {
            if matches!(state, TicketState::Open(it) if it.until > end_of_waiters) {
                self.extended.insert(*id);
            }
        }
        self.extended.retain(|id| named.contains(id));

        self.states.retain(|id, state| match state {
            TicketState::Open(_) => false,
            TicketState::Ended | TicketState::Closed => named.contains(id),
        });
    }

    /// Forgets outdated states, unless a decision is resuming after a query.
    ///
    /// One admission can depend on several queries. If the first result could expire while we fetch
    /// the last, we might loop forever on a slow store. So states expire only between decisions.
    pub(super) fn begin_decision(&mut self, snapshot: &Snapshot, now: BootTime) {
        if self.is_mid_decision {
            self.is_mid_decision = false;
            return;
        }
        // Keep ended tickets, because an end is final. Forget a live ticket when its time is up, so
        // that the next decision reads it again. Otherwise we would never notice that it had died.
        self.states.retain(|id, state| match state.status(*id, snapshot) {
            TicketStatus::Open(Expiry::AliveUntil(until)) => now < until,
            _ => true,
        });
    }

    /// Converts the cached states into the protocol's format.
    pub(super) fn statuses(&self, snapshot: &Snapshot) -> TicketStatuses {
        self.states.iter().map(|(id, state)| (*id, state.status(*id, snapshot))).collect()
    }
}

impl TicketState {
    /// Returns the status of ticket `id`. For a live ticket, the status says when to read it again.
    ///
    /// A dead holder's expiry is timed from when we first saw its last renewal. So we read a
    /// holder's ticket after every renewal, or a takeover could take two TTLs. Other tickets are
    /// read only when they would expire. That includes a crowd's tickets, which are too many to
    /// read more often.
    fn status(self, id: HolderId, snapshot: &Snapshot) -> TicketStatus {
        let liveness = match self {
            TicketState::Open(liveness) => liveness,
            TicketState::Ended => return TicketStatus::Ended,
            TicketState::Closed => return TicketStatus::Closed,
        };
        let until = match snapshot.record() {
            Some(record) if !is_crowded(record) && record.has_entry_under(id) => {
                liveness.renewed_by.min(liveness.until)
            }
            _ => liveness.until,
        };
        TicketStatus::Open(Expiry::AliveUntil(until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::io::TicketLiveness;
    use crate::machine::testing::{START, TTL, found, id, token};
    use crate::protocol::testing::{admitted, reader};
    use crate::record::{Kind, Record};

    fn open_until(until: BootTime) -> TicketState {
        TicketState::Open(TicketLiveness { until, renewed_by: until })
    }

    #[test]
    fn poll_forgets_live_tickets_and_the_ended_ones_that_the_record_does_not_name() {
        let [live, ended, unnamed] = [1, 2, 3].map(reader);
        let free = Record::free(Kind::RwLock, 1, token(0));
        let record = admitted(&free, &[live.clone(), ended.clone()]);
        let mut cache = TicketCache::default();
        cache.insert(live.id, open_until(START.boot.plus(TTL)));
        cache.insert(ended.id, TicketState::Ended);
        cache.insert(unnamed.id, TicketState::Closed);

        cache.on_poll(&Snapshot::default().after_read(found(record, 1)), START.boot);

        assert!(cache.contains(ended.id));
        assert!(!cache.contains(live.id) && !cache.contains(unnamed.id));
    }

    #[test]
    fn holder_beside_others_is_read_after_each_renewal_unless_they_are_a_crowd() {
        let (renewed_by, until) = (START.boot.plus(TTL / 3), START.boot.plus(TTL));
        for (count, expected) in [(1, renewed_by), (4, renewed_by), (5, until)] {
            let readers: Vec<_> = (1..=count).map(reader).collect();
            let record = admitted(&Record::free(Kind::RwLock, 1, token(0)), &readers);
            let mut cache = TicketCache::default();
            let state = TicketState::Open(TicketLiveness { until, renewed_by });
            cache.insert(readers[0].id, state);

            let statuses = cache.statuses(&Snapshot::default().after_read(found(record, 1)));

            assert_eq!(statuses[&readers[0].id], TicketStatus::Open(Expiry::AliveUntil(expected)));
        }
    }

    #[test]
    fn live_ticket_is_forgotten_only_between_decisions_and_an_ended_one_never() {
        let snapshot = Snapshot::default();
        let until = START.boot.plus(TTL);
        let mut cache = TicketCache::default();
        cache.insert(id(1), open_until(until));
        cache.insert(id(2), TicketState::Ended);

        cache.on_query_sent();
        cache.begin_decision(&snapshot, until);
        assert_eq!(cache.statuses(&snapshot).len(), 2);

        cache.begin_decision(&snapshot, until);
        assert_eq!(cache.statuses(&snapshot).into_keys().collect::<Vec<_>>(), [id(2)]);
    }
}
