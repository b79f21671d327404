//! Checks each write that the store applies to a record.
//!
//! Ticket writes are forwarded to `tickets`. For a lock, the checker notes which entries were added
//! and removed. Tokens must increase, a removed entry must never return, and no other holder may
//! acquire the lock while an earlier guard is still trusted.

use bytes::Bytes;
use proto::record::{EndReason, HolderEntry, Kind, Record};

use super::Checker;
use super::ledger::locks::{Acquisition, HandoffLease, QuorumRole};
use super::ledger::repairs::RepairOrder;
use super::ledger::users::{HandoffGroup, Writer};
use crate::clock::Time;
use crate::events::Events;
use crate::host::Host;
use crate::plan::items;

impl Checker {
    /// Called when a write to a record is applied.
    #[allow(clippy::too_many_arguments, reason = "what is known of a write")]
    pub(crate) fn applied(
        &mut self,
        now: Time,
        writer: Writer,
        key: &str,
        before: Option<&Bytes>,
        body: &Bytes,
        hosts: &[Host],
        events: &mut Events,
    ) {
        if let Some(name) = items::record_at(key) {
            return self.batch_written(now, writer, name, body);
        }
        let process = writer.process;
        let Some(lock) = self.lock_of(key) else {
            return self.ticket_applied(now, writer, key, body, hosts, events);
        };
        let record = match Record::decode_of(self.locks[lock].kind, body) {
            Ok(record) => record,
            Err(fault) => {
                let promise = "every record that the library writes is readable";
                self.violate(now, promise, || format!("p{process}: {fault}"));
                return;
            }
        };
        if before.is_some() != self.locks[lock].record.is_some() {
            self.violate(now, "the checker knows which records exist", || key.to_owned());
        }
        let kind = self.kind_after_write(lock, writer, &record);
        if record.kind != kind {
            let kinds = (kind, record.kind);
            self.violate(now, "a name has one kind", || format!("p{process}: {kinds:?}"));
        }
        if record.holders.len() > 1 && matches!(record.kind, Kind::Lock | Kind::Once) {
            self.violate(now, "one owner in the record", || super::summary(body));
        }
        let is_late = self.note_late_creation(lock, &record);
        if record.token.get() < self.locks[lock].highest && !is_late {
            let highest = self.locks[lock].highest;
            self.violate(now, "tokens rise", || {
                format!("p{process} wrote {} after {highest}", record.token)
            });
        }
        self.tickets.note_marks(writer, &record);
        self.note_wanted(lock, writer, &record);
        self.note_occupancy(now, lock, &record);
        let previous = self.locks[lock].record.take();
        if self.locks[lock].kind == Kind::Once {
            self.key_written(now, lock, writer, previous.as_ref(), &record);
        }
        self.judge_holders(now, lock, writer, previous.as_ref(), &record);
        if self.shows_life(previous.as_ref(), &record, hosts) {
            self.locks[lock].used = now;
        }
        self.locks[lock].record = previous;
        let entered = self.admit(now, lock, writer, &record, events);
        self.retire(now, lock, writer, &record);
        self.locks[lock].record = Some(record);
        self.note_reserved(lock);
        self.expect_taker(now, lock, hosts, events);
        self.check_trust(now, lock, hosts);
        if entered && !self.locks[lock].is_polled {
            self.check_losses_reported(now, lock, hosts);
        }
    }

    /// Returns the kind that `record` must have. A key is a plain lock until its first run,
    /// period or cursor.
    fn kind_after_write(&self, lock: usize, writer: Writer, record: &Record) -> Kind {
        let tracked = &self.locks[lock];
        // To cancel a create that may still arrive, a call creates a free record of its own kind.
        let is_created_free = tracked.record.is_none() && record.holders.is_empty();
        if is_created_free && self.calls.iter().any(|it| it.lock == lock && it.work.is_some()) {
            return record.kind;
        }
        let has_had_work = tracked.record.as_ref().is_some_and(|before| before.kind == Kind::Once)
            || record.period.is_some()
            || (writer.operator && (is_created_free || RepairOrder::last_in(record).is_some()))
            || record.holders.iter().any(|entry| self.is_run(entry));
        if tracked.kind == Kind::Once && !has_had_work { Kind::Lock } else { tracked.kind }
    }

    /// Whether a write does more than remove expired entries, or admit waiters that are gone.
    fn shows_life(&self, before: Option<&Record>, after: &Record, hosts: &[Host]) -> bool {
        let Some(before) = before else { return true };
        let is_new_or_renewed = |lease: &HolderEntry| match before.entry(lease.id) {
            Some(old) => old.renewals != lease.renewals,
            None => !self.is_under_lost_ticket(lease, hosts),
        };
        let is_given_back = |lease: &HolderEntry| {
            let has_expired =
                after.history_entry(lease.id).is_some_and(|past| past.ended == EndReason::Expired);
            after.entry(lease.id).is_none()
                && !has_expired
                && !self.is_under_lost_ticket(lease, hosts)
        };
        after.holders.iter().any(is_new_or_renewed) || before.holders.iter().any(is_given_back)
    }

    /// Registers the record's holders. Returns whether any of them is new.
    fn admit(
        &mut self,
        now: Time,
        lock: usize,
        writer: Writer,
        record: &Record,
        events: &mut Events,
    ) -> bool {
        let mut entered = false;
        for lease in &record.holders {
            entered |= self.admit_one(now, lock, writer, lease, events);
        }
        self.locks[lock].highest = self.locks[lock].highest.max(record.token.get());
        entered
    }

    fn admit_one(
        &mut self,
        now: Time,
        lock: usize,
        Writer { process, sent, .. }: Writer,
        lease: &HolderEntry,
        events: &mut Events,
    ) -> bool {
        let (id, token) = (lease.id, lease.token.get());
        // A contender may find no record while its own create is still in flight. It can't know
        // that the create was applied, its entry was removed, and the record was then deleted. So
        // it enters again with a new token.
        let deleted = self.locks[lock].deleted;
        let is_new_since_deletion =
            |left: Option<Time>| left.is_some_and(|left| deleted.is_some_and(|at| at >= left));
        let known = self.locks[lock]
            .acquisitions
            .get(&id)
            .filter(|acquisition| !is_new_since_deletion(acquisition.left));
        if let Some(acquisition) = known {
            if acquisition.left.is_some() {
                self.violate(now, "an entry that has left the record never comes back", || {
                    format!("p{process} wrote {id} again")
                });
            }
            if let Some(acquisition) = self.locks[lock].acquisitions.get_mut(&id) {
                acquisition.ticket = lease.ticket_id();
            }
            return false;
        }
        let highest = self.locks[lock].highest;
        // The same write may be applied twice if no other holder acquired in between.
        let again = self.locks[lock]
            .acquisitions
            .get(&id)
            .is_some_and(|acquisition| acquisition.token == token);
        // A quorum acquisition joins a member store with the token that it already has, although
        // that store's counter may be larger.
        let is_member = self.locks[lock].quorum_role == QuorumRole::Member;
        let is_late = self.locks[lock].late_entries.contains(&id);
        let may_be_old = is_member || is_late || (again && token == highest);
        if token <= highest && !may_be_old {
            self.violate(now, "tokens rise", || {
                format!("p{process} entered with {token} after {highest}")
            });
        }
        let (call, ticket) = (self.call_on(lock, &lease.owner), lease.ticket_id());
        // A break with `now` ends the ticket of a holder that may still be alive. Other processes
        // can admit that ticket again, and its owner trusts it until its next renewal
        // (protocol.md). So if the old entry was excused, the new one is too.
        let mut excused = None;
        if ticket.is_some_and(|ticket| self.tickets.is_over(ticket)) {
            let earlier = self.locks[lock].acquisitions.values().filter(|it| it.ticket == ticket);
            excused = earlier.filter_map(|it| it.excused).max();
        }

        let tracked = &mut self.locks[lock];
        tracked.highest = highest.max(token);
        let handoff = HandoffGroup::of(&lease.owner).map(|group| HandoffLease::new(group, token));
        let acquisition = Acquisition {
            sent,
            applied: now,
            left: None,
            ended: None,
            call,
            excused,
            token,
            ticket,
            is_admitted: lease.ticket.is_some(),
            has_returned: again,
            handoff,
        };
        let was_sent_before_pruning = tracked.was_pruned && deleted.is_some_and(|at| sent < at);
        tracked.acquisitions.insert(id, acquisition);
        self.counts.add("acquisitions in the record");
        if is_member {
            self.count_entry(call);
        }
        // The process may have finished its cleanup before the record was pruned. The entry is then
        // left to expire, as it would after a crash.
        if !is_late && !was_sent_before_pruning {
            self.watch_orphan(now, lock, id, events);
        }
        true
    }

    /// Notes the holders that left the record.
    fn retire(&mut self, now: Time, lock: usize, writer: Writer, record: &Record) {
        let tracked = &self.locks[lock];
        let before = tracked.record.iter().flat_map(|record| &record.holders);
        let left = before.filter(|lease| record.entry(lease.id).is_none());
        let call = |id| tracked.acquisitions.get(id).and_then(|acquisition| acquisition.call);
        let marks = tracked.record.iter().flat_map(|record| &record.breaks);
        let marked: Vec<_> = marks.map(|mark| mark.id).collect();
        let left: Vec<_> = left
            .map(|lease| {
                // If the work returns after a break but before the run has stopped, its result is
                // still recorded.
                let end = if record.done.as_ref().is_some_and(|done| done.token == lease.token) {
                    Some(EndReason::Finished)
                } else if marked.contains(&lease.id) {
                    Some(EndReason::Broken)
                } else {
                    self.end_of(lease, call(&lease.id), writer)
                };
                (lease.id, end, writer.may_free())
            })
            .collect();
        for (id, proven, is_freed) in left {
            let ended = record.history_entry(id).map(|past| past.ended.clone());
            let is_abandoned = ended == Some(EndReason::Abandoned);
            let was_used = self.guards.iter().any(|guard| guard.id == id);
            if is_abandoned && was_used {
                self.violate(now, "only an acquisition without a guard is abandoned", || {
                    id.to_string()
                });
            }
            let has_failed =
                self.guards.iter().any(|it| it.has_failed && it.lock == lock && it.id == id);
            // The hold's failure was recorded when its entry first left, in the deleted record.
            let has_returned =
                self.locks[lock].acquisitions.get(&id).is_some_and(|it| it.has_returned);
            if has_failed && !has_returned && ended == Some(EndReason::Released) {
                self.violate(now, "a failed hold never counts as released", || id.to_string());
            }
            let proven = proven.or(is_abandoned.then_some(EndReason::Abandoned));
            let tracked = &mut self.locks[lock];
            if let Some(acquisition) = tracked.acquisitions.get_mut(&id) {
                (acquisition.left, acquisition.ended) = (Some(now), proven);
                if is_freed {
                    acquisition.excused = Some(now);
                    tracked.history_unchecked = true;
                }
            }
            if ended == Some(EndReason::Broken) && !writer.operator {
                self.counts.add("marked entries released or taken over");
            }
            let word = ended.as_ref().map_or("without a trace", EndReason::as_str);
            self.counts.add(&format!("holds ended: {word}"));
        }
    }
}
