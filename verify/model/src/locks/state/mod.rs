//! A [`State`] is one point in the search: the current time, the nodes, the stored objects and the
//! requests in flight.

pub(super) mod node;
pub(super) mod past;
pub(super) mod store;
pub(super) mod ticket;

use proto::protocol::admission::queue::MAX_OWN_LEASES;
use proto::record::Record;
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;

use crate::locks::config::Budget;
use crate::locks::shared::{Shared, fingerprint};
use crate::locks::state::node::{Guard, Node};
use crate::locks::state::past::Past;
use crate::locks::state::store::{Object, Request};
use crate::locks::state::ticket::{BYSTANDERS, KnownTicket, TicketStage};
use crate::locks::terms::address::{AcquisitionId, Address, Key};

/// The maximum number of processes. The last process number is reserved for the bystanders.
pub(crate) const MOST_PROCESSES: usize = 4;

#[derive(Clone, Default, Hash)]
pub(crate) struct State {
    pub(crate) tick: u8,
    /// The remaining budget.
    pub(crate) budget: Budget,
    pub(crate) processes: [ProcessState; MOST_PROCESSES],
    /// This list and the next four are kept sorted, so that they don't depend on the order of
    /// events.
    pub(crate) nodes: Vec<(Address, Shared<Node>)>,
    pub(crate) objects: Vec<(Key, Object)>,
    pub(crate) requests: Vec<Request>,
    pub(crate) tickets: Vec<(AcquisitionId, KnownTicket)>,
    pub(crate) deletions: Vec<Deletion>,
    /// The crashed holder's entry that a watchdog is about to free.
    pub(crate) witnessed: Option<HolderId>,
    /// Set between the two writes of a break: the entry being broken, and the ticket that it was
    /// under.
    pub(crate) breaking: Option<(HolderId, AcquisitionId)>,
    pub(crate) past: Past,
}

#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct ProcessState {
    /// The number of acquisitions started so far.
    pub(crate) acquisitions: u8,
    pub(crate) restarts: u8,
    /// Whether a poll could reveal a change in the queue, even if the record is unchanged.
    pub(crate) has_news: bool,
    /// The number of requests for the lock's record since the wait ended, if the world counts them.
    pub(crate) last_requests: u8,
    pub(crate) round: Option<Round>,
}

/// One attempt to acquire a quorum lock. Each set of members is a bitmask.
#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct Round {
    pub(crate) pre_voted: u8,
    /// The members that are free, but haven't been asked to vote yet.
    pub(crate) open: u8,
    pub(crate) joined: u8,
    /// The members whose guard arrived while the lease was overdue (hazard H43).
    pub(crate) unwanted: u8,
    /// The largest token that any member has reported. Fixed once a token is proposed.
    pub(crate) floor: Option<FencingToken>,
    pub(crate) is_proposed: bool,
    pub(crate) is_won: bool,
}

impl Round {
    pub(crate) fn token(self) -> Option<FencingToken> {
        FencingToken::new(self.floor?.get() + 1)
    }
}

/// A conditional delete that a pruner has sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Deletion {
    pub(crate) key: Key,
    pub(crate) version: u64,
}

impl State {
    pub(crate) fn process(&self, process: u8) -> &ProcessState {
        &self.processes[usize::from(process)]
    }

    pub(crate) fn process_mut(&mut self, process: u8) -> &mut ProcessState {
        &mut self.processes[usize::from(process)]
    }

    pub(crate) fn node(&self, at: Address) -> Option<&Shared<Node>> {
        self.nodes.iter().find(|(other, _)| *other == at).map(|(_, node)| node)
    }

    pub(crate) fn guards(&self, at: Address) -> &[Guard] {
        self.node(at).map_or(&[], |node| &node.guards)
    }

    /// Returns a fingerprint of everything that a `Judge` can learn about the tickets of `process`.
    pub(crate) fn tickets_of(&self, process: u8) -> u64 {
        let own = self.nodes.iter().filter(|(at, _)| at.process == process && !at.is_lock());
        let mut sum = 0;
        for (at, node) in own {
            let Some(guard) = node.guards.first() else { continue };
            let broken = guard.broken.map(|(id, sent)| (id, sent.boot));
            let flags = (guard.renews_late, guard.is_new_ticket, guard.loss.is_some());
            sum = fingerprint((sum, at, guard.sent.boot, guard.ttl, broken, flags));
        }
        sum
    }

    /// Lets every waiter poll even though the record hasn't changed. This is how waiters notice
    /// that a ticket has gone, or that the queue has been stalled for too long.
    pub(crate) fn allow_polls(&mut self) {
        self.processes.iter_mut().take(MOST_PROCESSES - 1).for_each(|it| it.has_news = true);
    }

    /// Returns whether `process` has a waiting acquisition.
    pub(crate) fn waits(&self, process: u8) -> bool {
        self.node(Address::lock(process)).is_some_and(|node| !node.acquisitions.is_empty())
    }

    pub(crate) fn object(&self, key: Key) -> Option<&Object> {
        self.objects.iter().find(|(other, _)| *other == key).map(|(_, object)| object)
    }

    pub(crate) fn record(&self, key: Key) -> Option<&Record> {
        self.object(key).map(|object| &*object.body.record)
    }

    /// Returns whether `ticket` exists in the store and hasn't been ended.
    pub(crate) fn is_open(&self, ticket: AcquisitionId) -> bool {
        self.record(Key::Ticket(ticket)).is_some_and(|record| !record.holders.is_empty())
    }

    pub(crate) fn version(&self, key: Key) -> Option<u64> {
        self.object(key).map(|object| object.body.version)
    }
}

impl State {
    pub(crate) fn ticket(&self, id: AcquisitionId) -> Option<&KnownTicket> {
        self.tickets.iter().find(|(other, _)| *other == id).map(|(_, ticket)| ticket)
    }

    pub(crate) fn ticket_mut(&mut self, id: AcquisitionId) -> Option<&mut KnownTicket> {
        self.tickets.iter_mut().find(|(other, _)| *other == id).map(|(_, ticket)| ticket)
    }

    /// Returns the tickets that exist in the queue's folder.
    pub(crate) fn stored_tickets(&self) -> impl Iterator<Item = AcquisitionId> {
        let ids = self.tickets.iter().map(|(id, _)| *id);
        ids.filter(|id| self.object(Key::Ticket(*id)).is_some())
    }

    /// Returns the processes that have a priority ticket in use.
    pub(crate) fn priorities(&self) -> impl Iterator<Item = u8> {
        let open = self.tickets.iter().filter(|(_, known)| known.stage == TicketStage::Open);
        open.filter(|(_, known)| known.ticket.has_priority()).map(|(id, _)| id.process)
    }

    /// Returns the number of bystanders that still hold the lock.
    pub(crate) fn bystanders(&self) -> u32 {
        if self.object(Key::Ticket(BYSTANDERS)).is_some() { MAX_OWN_LEASES as u32 } else { 0 }
    }

    /// Called when a ticket has been ended or deleted.
    pub(crate) fn on_ticket_ended(&mut self, id: AcquisitionId) {
        if let Some(ticket) = self.ticket_mut(id) {
            ticket.has_ended = true;
            self.allow_polls();
        }
    }

    /// Drops the tickets that are gone and can't reappear, along with the machines for those
    /// tickets.
    pub(crate) fn forget_tickets(&mut self) {
        for index in (0..self.tickets.len()).rev() {
            let (id, known) = &self.tickets[index];
            let key = Key::Ticket(*id);
            let is_gone = known.stage == TicketStage::Closed
                && self.object(key).is_none()
                && self.requests.iter().all(|request| request.at.key != key)
                && self.nodes.iter().all(|(at, node)| at.key != key || node.is_idle());
            if is_gone {
                self.tickets.remove(index);
                self.nodes.retain(|(at, _)| at.key != key);
            }
        }
    }
}

/// Inserts or replaces the value for `key` in a sorted list.
pub(crate) fn set<K: Ord, V>(list: &mut Vec<(K, V)>, key: K, value: V) {
    match list.binary_search_by(|(other, _)| other.cmp(&key)) {
        Ok(index) => list[index].1 = value,
        Err(index) => list.insert(index, (key, value)),
    }
}
