//! The tickets on the store, and who has written them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leaselock::HolderId;
use proto::record::{EndReason, HolderEntry, Record, Ticket};

use super::users::Writer;
use crate::clock::Time;
use crate::host::{Host, State};

/// All tickets of the run.
#[derive(Debug, Default)]
pub(crate) struct Tickets {
    pub(crate) all: BTreeMap<HolderId, TrackedTicket>,
    /// The acquisitions that an operator has broken, in their record or in their ticket.
    pub(crate) marked: BTreeSet<HolderId>,
    /// Whether an event since the last poll may affect guards under tickets.
    pub(crate) poll_pending: bool,
}

/// The write that has opened or renewed a ticket.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Renewal {
    pub(crate) sent: Time,
    pub(crate) applied: Time,
}

impl Tickets {
    /// Requests a poll of the guards under tickets after the current event.
    pub(crate) fn request_poll(&mut self) {
        self.poll_pending = true;
    }

    /// Whether the ticket has ended on the store, or never was there.
    pub(crate) fn is_over(&self, ticket: HolderId) -> bool {
        self.all.get(&ticket).is_none_or(|tracked| tracked.is_over())
    }

    /// When its owner sent the creation of the ticket.
    pub(crate) fn opened(&self, ticket: HolderId) -> Option<Time> {
        self.all.get(&ticket).map(|tracked| tracked.sent)
    }

    /// When the ticket's record was deleted, if it is gone.
    pub(crate) fn deleted_at(&self, ticket: HolderId) -> Option<Time> {
        self.all.get(&ticket).filter(|tracked| tracked.deleted)?.ended_at
    }

    /// Whether its record has been deleted, or released by its owner.
    pub(crate) fn was_deleted(&self, ticket: HolderId) -> bool {
        self.all.get(&ticket).is_some_and(|tracked| {
            tracked.deleted || tracked.is_copy || (tracked.is_over() && !tracked.has_expired)
        })
    }

    /// Whether a contender has ended it.
    pub(crate) fn has_expired(&self, ticket: HolderId) -> bool {
        self.all.get(&ticket).is_some_and(|tracked| tracked.has_expired)
    }

    /// Whether a late write has brought its record back.
    pub(crate) fn is_copy(&self, ticket: HolderId) -> bool {
        self.all.get(&ticket).is_some_and(|tracked| tracked.is_copy)
    }

    /// Time of the last renewal of an open ticket.
    pub(crate) fn renewed(&self, ticket: HolderId) -> Option<Time> {
        self.all.get(&ticket).filter(|tracked| !tracked.is_over()).map(|tracked| tracked.renewed)
    }

    /// The last renewal of a ticket, which may have ended since.
    pub(crate) fn last_renewal(&self, ticket: HolderId) -> Renewal {
        self.all.get(&ticket).map(|tracked| tracked.last_renewal).unwrap_or_default()
    }

    /// The longest TTL with which a ticket was opened or renewed.
    pub(crate) fn ttl(&self, ticket: HolderId) -> Duration {
        self.all.get(&ticket).map(|tracked| tracked.ttl).unwrap_or_default()
    }

    pub(crate) fn note_marks(&mut self, writer: Writer, record: &Record) {
        if writer.operator {
            let ended = record.history.iter().filter(|past| past.ended == EndReason::Broken);
            self.marked
                .extend(record.breaks.iter().map(|mark| mark.id).chain(ended.map(|past| past.id)));
        }
    }

    pub(crate) fn is_marked(&self, id: HolderId) -> bool {
        self.marked.contains(&id)
    }

    /// Notes that a lock's record names the ticket.
    pub(crate) fn mark_named(&mut self, ticket: HolderId) {
        if let Some(tracked) = self.all.get_mut(&ticket) {
            tracked.named = true;
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct TrackedTicket {
    pub(crate) ticket: Ticket,
    pub(crate) lock: usize,
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    /// Whether an operator took it, whose store is never shut down.
    pub(crate) is_operators: bool,
    /// The call that took it. `None` for a priority ticket, and for a call of a group that shares
    /// its leases.
    pub(crate) call: Option<usize>,
    /// When its creation was sent, and when that was applied.
    pub(crate) sent: Time,
    pub(crate) created: Time,
    /// When it had its first turn.
    pub(crate) served: Option<Time>,
    /// How many writes have let later callers go first.
    pub(crate) passes: u32,
    /// The first of the checks in a row at which nothing needed it.
    pub(crate) unneeded_since: Option<Time>,
    /// Whether its owner has tried to delete it. The calls of a group share their tickets, so nothing
    /// else shows that a later call does not need this one.
    pub(crate) is_given_up: bool,
    /// Whether its lease is in the record.
    pub(crate) is_open: bool,
    /// Its lease, as it was last in the record.
    pub(crate) lease: Option<HolderEntry>,
    /// The longest TTL of that lease.
    pub(crate) ttl: Duration,
    /// Time of its owner's last write.
    pub(crate) renewed: Time,
    pub(crate) last_renewal: Renewal,
    /// Whether a lock's record names it, so that others rely on it.
    pub(crate) named: bool,
    /// Whether its record is deleted.
    pub(crate) deleted: bool,
    /// When it was ended or deleted. Others may remember that, even if a late write brings it back.
    pub(crate) ended_at: Option<Time>,
    /// Whether it was ended because it had expired.
    pub(crate) has_expired: bool,
    /// Whether its record is only a late duplicate of its creation. A late duplicate of its
    /// deletion may remove that: the guarantees do not rule out late writes, and all entries under
    /// the ticket have ended with it before.
    pub(crate) is_copy: bool,
}

impl TrackedTicket {
    /// Until a record names it, nobody relies on its end, and its creation may be tried again.
    pub(crate) fn is_over(&self) -> bool {
        !self.is_open || self.is_copy || (self.named && self.ended_at.is_some())
    }

    pub(crate) fn has_lost_its_process(&self, host: &Host) -> bool {
        host.incarnation != self.incarnation || host.state == State::Dead
    }
}
