//! The sessions and tickets on the store, and who has written them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leaselock::HolderId;
use leaselock::internals::record::{EndReason, HolderEntry, Record, Ticket};

use super::users::Writer;
use crate::clock::Time;
use crate::host::{Host, State};

/// All sessions of the run.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    pub(crate) all: BTreeMap<HolderId, TrackedSession>,
    /// The acquisitions that an operator has broken, in their record or in their session.
    pub(crate) marked: BTreeSet<HolderId>,
    /// Whether an event since the last poll may affect guards under sessions.
    pub(crate) poll_pending: bool,
}

/// The write that has opened or renewed a session.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Renewal {
    pub(crate) sent: Time,
    pub(crate) applied: Time,
}

#[derive(Debug)]
pub(crate) struct TrackedSession {
    /// The process that owns it.
    pub(crate) process: usize,
    /// Whether it is the priority ticket of an operator in that process.
    pub(crate) is_operators: bool,
    /// When that process sent its creation.
    pub(crate) opened: Time,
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
    /// deletion may remove that: the guarantees do not rule out late writes, and all locks under
    /// the session have ended with it before.
    pub(crate) is_copy: bool,
}

impl TrackedSession {
    /// Until a record names it, nobody relies on its end, and its creation may be tried again.
    pub(crate) fn is_over(&self) -> bool {
        !self.is_open || self.is_copy || (self.named && self.ended_at.is_some())
    }
}

impl Sessions {
    /// Requests a poll of the guards under sessions after the current event.
    pub(crate) fn request_poll(&mut self) {
        self.poll_pending = true;
    }

    /// Whether the session has ended on the store, or never was there.
    pub(crate) fn is_over(&self, session: HolderId) -> bool {
        self.all.get(&session).is_none_or(|tracked| tracked.is_over())
    }

    /// The process that has opened the session, and when it sent that write.
    pub(crate) fn origin(&self, session: HolderId) -> Option<(usize, Time)> {
        self.all.get(&session).map(|tracked| (tracked.process, tracked.opened))
    }

    /// When the session's record was deleted, if it is gone.
    pub(crate) fn deleted_at(&self, session: HolderId) -> Option<Time> {
        self.all.get(&session).filter(|tracked| tracked.deleted)?.ended_at
    }

    /// Whether its record has been deleted, or released by its owner.
    pub(crate) fn was_deleted(&self, session: HolderId) -> bool {
        self.all.get(&session).is_some_and(|tracked| {
            tracked.deleted || tracked.is_copy || (tracked.is_over() && !tracked.has_expired)
        })
    }

    /// Whether a contender has ended it.
    pub(crate) fn has_expired(&self, session: HolderId) -> bool {
        self.all.get(&session).is_some_and(|tracked| tracked.has_expired)
    }

    /// Whether a late write has brought its record back.
    pub(crate) fn is_copy(&self, session: HolderId) -> bool {
        self.all.get(&session).is_some_and(|tracked| tracked.is_copy)
    }

    /// Time of the last renewal of an open session.
    pub(crate) fn renewed(&self, session: HolderId) -> Option<Time> {
        self.all.get(&session).filter(|tracked| !tracked.is_over()).map(|tracked| tracked.renewed)
    }

    /// The last renewal of a session, which may have ended since.
    pub(crate) fn last_renewal(&self, session: HolderId) -> Renewal {
        self.all.get(&session).map(|tracked| tracked.last_renewal).unwrap_or_default()
    }

    /// The longest TTL with which a session was opened or renewed.
    pub(crate) fn ttl(&self, session: HolderId) -> Duration {
        self.all.get(&session).map(|tracked| tracked.ttl).unwrap_or_default()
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

    /// Notes that a lock's record names the session.
    pub(crate) fn mark_named(&mut self, session: HolderId) {
        if let Some(tracked) = self.all.get_mut(&session) {
            tracked.named = true;
        }
    }
}

/// All tickets of the run, by their ids.
pub(crate) type Tickets = BTreeMap<HolderId, TrackedTicket>;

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
}

impl TrackedTicket {
    pub(crate) fn lock(&self) -> usize {
        self.lock
    }

    pub(crate) fn has_lost_its_process(&self, host: &Host) -> bool {
        host.incarnation != self.incarnation || host.state == State::Dead
    }
}
