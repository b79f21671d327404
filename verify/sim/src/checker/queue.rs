//! Checks who may hold a lock together, and in which order waiters get it.
//!
//! Each applied write of a record with a queue is compared with the record before it. A new holder
//! must have room and must not pass an earlier waiter, and a new waiter must join at the end. A
//! holder or waiter whose session is open may be removed only for a reason, such as a release or a
//! break.

use std::collections::BTreeMap;

use leaselock::HolderId;
use leaselock::internals::record::{EndReason, HolderEntry, Kind, Mode, Record, Ticket};

use super::writes::{Writer, call_of};
use super::{Checker, TrackedLock};
use crate::clock::Time;
use crate::events::Events;
use crate::plan::SessionLock;

/// Everything that was ever seen of a queue.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The largest limit so far.
    largest_limit: u32,
    /// For every ticket, when it was first in the record, and its call.
    tickets: BTreeMap<HolderId, (Time, Option<usize>)>,
}

impl Queue {
    pub(super) fn largest_limit(&self) -> u32 {
        self.largest_limit
    }

    /// When this ticket was first in the record, and its call.
    pub(super) fn ticket(&self, id: HolderId) -> Option<(Time, Option<usize>)> {
        self.tickets.get(&id).copied()
    }
}

impl TrackedLock {
    pub(super) fn for_session_lock(member: SessionLock) -> Self {
        Self::polled(member.kind(), format!("{}.lock", member.name()))
    }

    /// A lock whose guards the checker polls.
    pub(super) fn polled(kind: Kind, key: String) -> Self {
        let history_unchecked = kind != Kind::Lock;
        Self { queue: Some(Queue::default()), history_unchecked, ..Self::new(kind, key) }
    }
}

/// Difference that a write makes to holders and waiters.
struct Change<'a> {
    entered: Vec<&'a HolderEntry>,
    left: Vec<&'a HolderEntry>,
    /// Tickets that left the queue without becoming holders.
    withdrawn: Vec<&'a Ticket>,
}

impl<'a> Change<'a> {
    fn between(before: &'a Record, after: &'a Record) -> Self {
        let entered = after.holders.iter().filter(|lease| before.entry(lease.id).is_none());
        let left = before.holders.iter().filter(|lease| after.entry(lease.id).is_none());
        let withdrawn = before
            .waiters
            .iter()
            .filter(|ticket| after.ticket(ticket.id).is_none() && after.entry(ticket.id).is_none());
        Self { entered: entered.collect(), left: left.collect(), withdrawn: withdrawn.collect() }
    }
}

impl Checker {
    /// Checks a write of a record with a queue, before it replaces the old record.
    pub(super) fn judge_queue(
        &mut self,
        now: Time,
        lock: usize,
        writer: Writer,
        after: &Record,
        events: &mut Events,
    ) {
        let Some(queue) = &mut self.locks[lock].queue else { return };
        queue.largest_limit = queue.largest_limit.max(after.limit);
        let new: Vec<_> = after.waiters.iter().filter(|t| queue.ticket(t.id).is_none()).collect();
        for ticket in &new {
            queue.tickets.insert(ticket.id, (now, call_of(&ticket.owner)));
        }
        let new: Vec<_> = new.iter().map(|ticket| ticket.id).collect();
        for id in new {
            self.counts.add("tickets");
            self.watch_orphan(now, lock, id, events);
        }
        let sessions = after.holders.iter().filter_map(|lease| lease.session);
        for session in sessions.chain(after.waiters.iter().map(|ticket| ticket.session)) {
            self.sessions.mark_named(session);
        }
        let before = self.locks[lock].record.clone();
        let before = before.unwrap_or_else(|| {
            let mut empty = after.clone();
            empty.holders.clear();
            empty.waiters.clear();
            empty
        });
        let change = Change::between(&before, after);
        self.judge_room(now, after, &change);
        self.judge_order(now, &before, after, &change);
        self.judge_leavers(now, writer, after, &change);
        self.judge_withdrawals(now, writer, &change);
        self.count_turns(writer, &before, after, &change);
    }

    /// Checks that there is room for new holders.
    fn judge_room(&mut self, now: Time, after: &Record, change: &Change<'_>) {
        if change.entered.is_empty() {
            return;
        }
        let alone = after.holders.iter().any(|lease| lease.mode == Mode::Exclusive);
        let fits = match after.kind {
            Kind::Semaphore => after.permits_held() <= u64::from(after.limit),
            _ => after.holders.len() == 1 || !alone,
        };
        if !fits {
            self.violate(now, "a new holder has room", || summary(after));
        }
    }

    /// Checks that no holder passes an earlier waiter, and that new waiters join at the end.
    fn judge_order(&mut self, now: Time, before: &Record, after: &Record, change: &Change<'_>) {
        for lease in &change.entered {
            let place = before.waiters.iter().position(|ticket| ticket.id == lease.id);
            let ahead = &before.waiters[..place.unwrap_or(before.waiters.len())];
            let passed = ahead.iter().find(|ticket| {
                let later = after.entry(ticket.id).is_some_and(|other| other.token > lease.token);
                after.ticket(ticket.id).is_some() || later
            });
            if let Some(passed) = passed {
                let text = format!("{} entered past {}", lease.owner.label, passed.owner.label);
                self.violate(now, "no holder passes an earlier waiter", || text);
            }
        }
        let ids = |record: &Record| record.waiters.iter().map(|t| t.id).collect::<Vec<_>>();
        let stayed = ids(before).into_iter().filter(|id| after.ticket(*id).is_some());
        let came = ids(after).into_iter().filter(|id| before.ticket(*id).is_none());
        if stayed.chain(came).collect::<Vec<_>>() != ids(after) {
            self.violate(now, "a new waiter joins at the end", || summary(after));
        }
    }

    /// Checks that each holder that left was released or broken, or that its session has ended.
    fn judge_leavers(&mut self, now: Time, writer: Writer, after: &Record, change: &Change<'_>) {
        for lease in &change.left {
            let Some(past) = after.history_entry(lease.id) else { continue };
            let own = self.process_of_owner(call_of(&lease.owner)) == Some(writer.process);
            // A provisional lease ends by time, too. Its guard is checked against that like any
            // other.
            let by_time = lease.session.is_none() || lease.provisional_ttl.is_some();
            let over = by_time || lease.session.is_some_and(|id| self.sessions.is_over(id));
            let fine = match past.ended {
                EndReason::Released => own || lease.released_at.is_some(),
                EndReason::Abandoned => own,
                EndReason::Expired => over,
                EndReason::Broken => {
                    self.sessions.is_marked(lease.id) && (own || over || writer.may_free(lease))
                }
                _ => false,
            };
            if !fine {
                let text =
                    format!("{} by p{}: {:?}", lease.owner.label, writer.process, past.ended);
                self.violate(now, "a holder with an open session stays in the record", || text);
            }
        }
    }

    fn judge_withdrawals(&mut self, now: Time, writer: Writer, change: &Change<'_>) {
        for ticket in &change.withdrawn {
            let own = self.process_of_owner(call_of(&ticket.owner)) == Some(writer.process);
            if self.sessions.is_over(ticket.session) {
                self.counts.add("dead waiters skipped");
            } else if own {
                self.counts.add("tickets withdrawn");
            } else {
                let text = format!("{} by p{}", ticket.owner.label, writer.process);
                self.violate(now, "a waiter with an open session keeps its ticket", || text);
            }
        }
    }

    fn count_turns(
        &mut self,
        writer: Writer,
        before: &Record,
        after: &Record,
        change: &Change<'_>,
    ) {
        let from_queue =
            change.entered.iter().filter(|lease| before.ticket(lease.id).is_some()).count() as u64;
        let ended = |how: &EndReason| {
            let history = change.left.iter().filter_map(|lease| after.history_entry(lease.id));
            history.filter(|past| past.ended == *how).count() > 0
        };
        let by_others = |lease: &&&HolderEntry| {
            self.process_of_owner(call_of(&lease.owner)) != Some(writer.process)
        };
        let handed = change.entered.iter().filter(by_others).count() as u64;
        if ended(&EndReason::Released) {
            self.counts.add_many("hand-offs by release", handed);
        }
        let first = |lease: &HolderEntry| lease.provisional_ttl.is_some();
        if ended(&EndReason::Expired) && change.left.iter().any(|lease| lease.session.is_some()) {
            self.counts.add(match change.left.iter().any(|lease| first(lease)) {
                true => "takeovers of a provisional lease",
                false => "takeovers through an ended session",
            });
        }
        let entered = change.entered.iter().filter(|lease| first(lease));
        self.counts.add_many("provisional leases", entered.count() as u64);
        let renewed = before.holders.iter().filter(|lease| first(lease)).filter(|lease| {
            after.entry(lease.id).is_some_and(|lease| lease.provisional_ttl.is_none())
        });
        self.counts.add_many("provisional leases renewed", renewed.count() as u64);
        self.counts.add_many("turns of a queue", from_queue);
        if before.limit != after.limit && before.kind == Kind::Semaphore {
            self.counts.add("resizes");
        }
    }

    fn process_of_owner(&self, call: Option<usize>) -> Option<usize> {
        call.map(|call| self.calls[call].process)
    }
}

/// Summary of a record with several holders or with waiters.
pub(super) fn summary(record: &Record) -> String {
    let holders = record.holders.iter().map(|lease| {
        let alone = if lease.mode == Mode::Exclusive { "!" } else { "" };
        format!("{}{alone} token {} of {}", lease.owner.label, lease.token, lease.permits)
    });
    let waiters = record.waiters.iter().map(|ticket| ticket.owner.label.clone());
    let (holders, waiters): (Vec<_>, Vec<_>) = (holders.collect(), waiters.collect());
    format!("held by [{}], queue [{}]", holders.join("; "), waiters.join(" "))
}
