//! The checker's state for each ticket in the store, including who wrote it.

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
    /// The acquisitions that an operator has marked as broken, in either the record or the ticket.
    pub(crate) marked: BTreeSet<HolderId>,
    /// Whether an event since the last poll may affect guards under tickets.
    pub(crate) poll_pending: bool,
}

/// The write that opened or renewed a ticket.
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

    /// Whether the ticket has ended in the store, or never existed.
    pub(crate) fn is_over(&self, ticket: HolderId) -> bool {
        self.all.get(&ticket).is_none_or(|tracked| tracked.is_over())
    }

    /// Returns when the ticket's owner sent the request to create it.
    pub(crate) fn opened(&self, ticket: HolderId) -> Option<Time> {
        self.all.get(&ticket).map(|tracked| tracked.sent)
    }

    /// Returns when the ticket's record was deleted, if it's gone.
    pub(crate) fn deleted_at(&self, ticket: HolderId) -> Option<Time> {
        self.all.get(&ticket).filter(|tracked| tracked.deleted)?.ended_at
    }

    /// Whether the ticket's record has been deleted, or released by its owner.
    pub(crate) fn was_deleted(&self, ticket: HolderId) -> bool {
        self.all.get(&ticket).is_some_and(|tracked| {
            tracked.deleted || tracked.is_copy || (tracked.is_over() && !tracked.has_expired)
        })
    }

    /// Whether a contender has ended the ticket as expired.
    pub(crate) fn has_expired(&self, ticket: HolderId) -> bool {
        self.all.get(&ticket).is_some_and(|tracked| tracked.has_expired)
    }

    /// Whether a late write has recreated the ticket's record.
    pub(crate) fn is_copy(&self, ticket: HolderId) -> bool {
        self.all.get(&ticket).is_some_and(|tracked| tracked.is_copy)
    }

    /// Returns when the ticket was last renewed, if it's still open.
    pub(crate) fn renewed(&self, ticket: HolderId) -> Option<Time> {
        self.all.get(&ticket).filter(|tracked| !tracked.is_over()).map(|tracked| tracked.renewed)
    }

    /// Returns the ticket's last renewal, even if the ticket has since ended.
    pub(crate) fn last_renewal(&self, ticket: HolderId) -> Renewal {
        self.all.get(&ticket).map_or_default(|tracked| tracked.last_renewal)
    }

    /// Returns the longest TTL that the ticket was opened or renewed with.
    pub(crate) fn ttl(&self, ticket: HolderId) -> Duration {
        self.all.get(&ticket).map_or_default(|tracked| tracked.ttl)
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
    /// Whether the ticket belongs to an operator. An operator's store is never shut down.
    pub(crate) is_operators: bool,
    /// The call that took the ticket. `None` for a priority ticket, or if the call belongs to a
    /// hand-off group.
    pub(crate) call: Option<usize>,
    /// When the create request was sent. `created` is when it was applied.
    pub(crate) sent: Time,
    pub(crate) created: Time,
    /// When the ticket had its first turn.
    pub(crate) served: Option<Time>,
    /// How many writes have let a later caller overtake this ticket, since the last turn that was
    /// taken with a priority ticket.
    pub(crate) passes: u32,
    /// The first of the consecutive checks that have found the ticket unneeded.
    pub(crate) unneeded_since: Option<Time>,
    /// Whether the owner has tried to delete the ticket. Calls in a hand-off group share tickets,
    /// so this is the only sign that a later call doesn't need this one.
    pub(crate) is_given_up: bool,
    /// Whether the ticket's record contains its lease.
    pub(crate) is_open: bool,
    /// The ticket's lease, as last seen in its record.
    pub(crate) lease: Option<HolderEntry>,
    /// The longest TTL that the lease has had.
    pub(crate) ttl: Duration,
    /// When the owner last wrote the ticket.
    pub(crate) renewed: Time,
    pub(crate) last_renewal: Renewal,
    /// Whether a lock's record names the ticket, so that other processes rely on it.
    pub(crate) named: bool,
    /// Whether the ticket's record has been deleted.
    pub(crate) deleted: bool,
    /// When the ticket was ended or deleted. Other processes may remember that, even if a late
    /// write recreates it.
    pub(crate) ended_at: Option<Time>,
    /// Whether the ticket was ended because it had expired.
    pub(crate) has_expired: bool,
    /// Whether the ticket's record exists only because a duplicate of its create arrived late. A
    /// late duplicate of its delete may remove it again. That's allowed: the guarantees don't rule
    /// out late writes, and every entry under the ticket ended when the original did.
    pub(crate) is_copy: bool,
}

impl TrackedTicket {
    /// Whether the ticket has ended. The end is final only once a lock's record names the ticket.
    /// Until then nothing relies on it, and the create may be retried.
    pub(crate) fn is_over(&self) -> bool {
        !self.is_open || self.is_copy || (self.named && self.ended_at.is_some())
    }

    pub(crate) fn has_lost_its_process(&self, host: &Host) -> bool {
        host.incarnation != self.incarnation || host.state == State::Dead
    }
}
