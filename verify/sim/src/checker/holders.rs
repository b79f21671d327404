//! Checks which holders may share a lock, and who may remove a holder.
//!
//! Each write applied to a lock's record is compared with the previous version. There must be
//! capacity for every new holder. A holder whose ticket is open may be removed only for a reason,
//! such as a release or a break.

use proto::record::{EndReason, HolderEntry, Kind, Mode, Record};

use super::Checker;
use super::ledger::locks::TrackedLock;
use super::ledger::users::{HandoffGroup, Writer, call_of};
use super::summary::summary_of_holders;
use crate::clock::Time;
use crate::plan::QueueLock;

/// A record with more holders than this is a crowd, whose holders stay under their tickets.
const CROWD: usize = 4;

impl TrackedLock {
    pub(super) fn for_queue_lock(member: QueueLock) -> Self {
        Self::polled(member.kind(), format!("{}.lock", member.name()))
    }

    /// Creates a tracked lock whose guards the checker polls.
    pub(super) fn polled(kind: Kind, key: String) -> Self {
        let history_unchecked = kind != Kind::Lock;
        Self { is_polled: true, history_unchecked, ..Self::new(kind, key) }
    }
}

/// The holders that one write adds and removes.
struct Change<'a> {
    entered: Vec<&'a HolderEntry>,
    left: Vec<&'a HolderEntry>,
}

impl<'a> Change<'a> {
    fn between(before: &'a [HolderEntry], after: &'a Record) -> Self {
        let is_new = |lease: &&HolderEntry| before.iter().all(|old| old.id != lease.id);
        let left = before.iter().filter(|lease| after.entry(lease.id).is_none());
        Self { entered: after.holders.iter().filter(is_new).collect(), left: left.collect() }
    }
}

impl Checker {
    /// Checks a write that changes a lock's record from `before` to `after`.
    pub(super) fn judge_holders(
        &mut self,
        now: Time,
        lock: usize,
        writer: Writer,
        before: Option<&Record>,
        after: &Record,
    ) {
        let tracked = &mut self.locks[lock];
        tracked.largest_limit = tracked.largest_limit.max(after.limit);
        let is_free = before.is_some_and(|before| before.holders.is_empty());
        // A forced break that found the lock free still empties the queue, even if a waiter
        // acquires the lock first. See "Order of arrival" in docs/internals/protocol.md.
        let breaks_nobody = before
            .is_some_and(|before| before.holders == after.holders && before.breaks == after.breaks);
        if writer.operator && (is_free || breaks_nobody) {
            tracked.emptied_until = after.queue_from;
        }
        for ticket in after.holders.iter().filter_map(HolderEntry::ticket_id) {
            self.tickets.mark_named(ticket);
        }

        let holders_before = before.map_or(&[][..], |record| &record.holders);
        let change = Change::between(holders_before, after);
        self.judge_capacity(now, after, &change);
        self.judge_turns(now, lock, &change.entered);
        self.judge_leavers(now, lock, writer, after, &change);
        self.count_turns(writer, holders_before, after, &change);
        if !writer.operator
            && change.entered.iter().all(|it| self.process_of_entry(it) != Some(writer.process))
        {
            let has_expired = |lease: &&HolderEntry| {
                after.history_entry(lease.id).is_some_and(|past| past.ended == EndReason::Expired)
            };
            if change.left.iter().any(has_expired) {
                self.counts.add("expired entries removed for another waiter");
            }
        }
        self.count_crowd(after, &change);
        if before.is_some_and(|before| before.limit != after.limit) {
            self.counts.add("resizes");
        }
    }

    /// Checks that the lock has capacity for its new holders.
    fn judge_capacity(&mut self, now: Time, after: &Record, change: &Change<'_>) {
        if change.entered.is_empty() {
            return;
        }
        let alone = after.holders.iter().any(|lease| lease.mode == Mode::Exclusive);
        let fits = match after.kind {
            Kind::Semaphore => after.permits_held() <= u64::from(after.limit),
            _ => after.holders.len() == 1 || !alone,
        };
        if !fits {
            self.violate(now, "a new holder has room", || summary_of_holders(after));
        }
    }

    /// Checks that each removed holder was released or broken, or that its ticket has ended.
    fn judge_leavers(
        &mut self,
        now: Time,
        lock: usize,
        writer: Writer,
        after: &Record,
        change: &Change<'_>,
    ) {
        for lease in &change.left {
            if lease.ticket.is_none() && !self.locks[lock].is_polled {
                continue;
            }
            let own = self.process_of_entry(lease) == Some(writer.process);
            // An entry that expires by time is checked against its guard's deadline instead.
            let by_time = lease.ticket.is_none() || lease.is_final;
            let over = by_time || lease.ticket_id().is_some_and(|id| self.tickets.is_over(id));
            // A waiter that gives up just deletes its ticket, and so does a holder in a crowd.
            let is_deleted = lease.ticket_id().is_some_and(|id| self.tickets.was_deleted(id));

            let ended = after.history_entry(lease.id).map(|past| &past.ended);
            let fine = match ended {
                Some(EndReason::Released) => own || (is_deleted && lease.mode == Mode::Shared),
                // Only the holder can know that its work failed or was interrupted.
                Some(EndReason::Failed | EndReason::Interrupted) => own,
                Some(EndReason::Abandoned) => own || is_deleted,
                Some(EndReason::Expired) => over,
                Some(EndReason::Broken) => {
                    self.tickets.is_marked(lease.id) && (own || over || writer.may_free())
                }
                Some(_) => false,
                // More holders left in one write than the history can list.
                None => own || over || writer.may_free(),
            };
            if !fine {
                let text = format!("{} by p{}: {ended:?}", lease.owner.label, writer.process);
                self.violate(now, "a holder with an open ticket stays in the record", || text);
            }
        }
    }

    fn count_turns(
        &mut self,
        writer: Writer,
        before: &[HolderEntry],
        after: &Record,
        change: &Change<'_>,
    ) {
        for lease in change.left.iter().filter(|lease| lease.ticket.is_some()) {
            if self.process_of_entry(lease) == Some(writer.process) {
                continue;
            }
            let ended = after.history_entry(lease.id).map(|past| &past.ended);
            self.counts.add(match ended {
                Some(EndReason::Expired) => "takeovers through an ended ticket",
                Some(EndReason::Released) => "releases by deleting a ticket",
                Some(EndReason::Abandoned) => "turns of waiters that had left",
                _ => continue,
            });
        }

        let is_released = |lease: &&HolderEntry| {
            after.history_entry(lease.id).is_some_and(|past| past.ended == EndReason::Released)
        };
        let is_of_another =
            |lease: &&&HolderEntry| self.process_of_entry(lease) != Some(writer.process);
        let admitted = change.entered.iter().filter(is_of_another).count() as u64;
        if change.left.iter().any(is_released) {
            self.counts.add_many("hand-offs by release", admitted);
        }
        if admitted > 1 {
            self.counts.add("writes that admit several waiters");
        }

        for old in before.iter().filter(|old| old.ticket.is_some()) {
            if after.entry(old.id).is_some_and(|new| new.ticket.is_none()) {
                self.counts.add("holders that left their tickets");
            }
        }
    }

    fn count_crowd(&mut self, after: &Record, change: &Change<'_>) {
        if after.holders.len() <= CROWD {
            return;
        }
        let first = self.process_of_entry(&after.holders[0]);
        if after.holders.iter().any(|lease| self.process_of_entry(lease) != first) {
            self.counts.add("crowds of several processes");
        }
        if !after.breaks.is_empty() {
            self.counts.add("crowds with a broken holder");
        }
        for new in change.entered.iter().filter(|lease| lease.ticket.is_some()) {
            if after
                .holders
                .iter()
                .any(|other| other.id != new.id && other.ticket_id() == new.ticket_id())
            {
                self.counts.add("holders that share a ticket");
            }
        }
    }

    /// Called when a process is paused. Counts the pause if the process is a holder in a crowd.
    pub(crate) fn process_paused(&mut self, process: usize) {
        let records = self.locks.iter().filter_map(|tracked| tracked.record.as_ref());
        let mut holders =
            records.filter(|record| record.holders.len() > CROWD).flat_map(|it| &it.holders);
        if holders.any(|lease| self.process_of_entry(lease) == Some(process)) {
            self.counts.add("crowds with a paused holder");
        }
    }

    /// Returns the process of the call, or hand-off group, that an entry was written for.
    pub(super) fn process_of_entry(&self, lease: &HolderEntry) -> Option<usize> {
        match call_of(&lease.owner) {
            Some(call) => Some(self.calls[call].process),
            None => HandoffGroup::of(&lease.owner).map(|group| group.process),
        }
    }
}
