//! Remembers which tickets of other processes are alive.
//!
//! An entry under a ticket is valid for as long as its ticket is. The lock's record does not say
//! whether that is so: it takes a read of the ticket's own record. The protocol stops with
//! [`CheckTickets`](crate::protocol::lock::AcquireDecision::CheckTickets) when it needs such
//! answers, we look them up and put them here, and the decision is made again.
//!
//! Believing wrongly that a ticket is alive only makes us wait longer. Its end is what lets us
//! take a lock, so that only ever comes from the store, and it is final.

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
    /// The tickets of holders that a read has shown to last longer than that of any waiter.
    extended: BTreeSet<HolderId>,
    /// Whether the last decision has stopped to wait for a query.
    is_mid_decision: bool,
}

impl TicketCache {
    /// Remembers what we have found out about a ticket.
    pub(super) fn insert(&mut self, id: HolderId, state: TicketState) {
        self.states.insert(id, state);
    }

    /// Whether we know what has become of the ticket `id`.
    pub(super) fn contains(&self, id: HolderId) -> bool {
        self.states.contains_key(&id)
    }

    /// Whether we know that the ticket `id` has ended.
    pub(super) fn has_ended(&self, id: HolderId) -> bool {
        self.states.get(&id).is_some_and(|it| !matches!(it, TicketState::Open(_)))
    }

    /// When the ticket `id` expires unless it is renewed, if we know that it is open.
    pub(super) fn expiry_of(&self, id: HolderId) -> Option<BootTime> {
        match self.states.get(&id)? {
            TicketState::Open(liveness) => Some(liveness.until),
            TicketState::Ended | TicketState::Closed => None,
        }
    }

    /// Whether we have found before the last poll that the holder under the ticket `id` has
    /// extended it.
    pub(super) fn is_extended(&self, id: HolderId) -> bool {
        self.extended.contains(&id)
    }

    /// Notes that the decision will go on after a query of any kind, so that the next
    /// `begin_decision` keeps the results that it has collected so far.
    pub(super) fn on_query_sent(&mut self) {
        self.is_mid_decision = true;
    }

    /// Notes that the acquisitions read the record again.
    ///
    /// A holder may delete its ticket at any moment, and the record does not show that. So we trust
    /// a ticket only until the next poll. We also forget the ended tickets that the record no
    /// longer names, or a long wait would take more and more memory.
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

    /// Forgets the results that are too old, unless this continues a decision after a query.
    ///
    /// One admission can depend on several queries. If the first result could expire while we fetch
    /// the last, we might loop for ever on a slow store. So results expire only between decisions.
    pub(super) fn begin_decision(&mut self, snapshot: &Snapshot, now: BootTime) {
        if self.is_mid_decision {
            self.is_mid_decision = false;
            return;
        }
        // A ticket that has ended stays so and is kept. A live one is forgotten when its time is
        // up, which makes the next decision read it again. Otherwise we would never notice its
        // death.
        self.states.retain(|id, state| match state.status(*id, snapshot) {
            TicketStatus::Open(Expiry::AliveUntil(until)) => now < until,
            _ => true,
        });
    }

    /// The results in the form that the protocol takes.
    pub(super) fn statuses(&self, snapshot: &Snapshot) -> TicketStatuses {
        self.states.iter().map(|(id, state)| (*id, state.status(*id, snapshot))).collect()
    }
}

impl TicketState {
    /// The status of the ticket `id`. For a live one, it says when we have to read it again.
    ///
    /// If a holder dies, the time to its expiry runs from when we first saw its last renewal. So we
    /// read a holder's ticket after each renewal, or a takeover could take two TTLs. Other tickets
    /// are read when they would expire, and so are those of a crowd, which has too many.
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
