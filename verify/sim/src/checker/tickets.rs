//! Checks tickets, and the locks that are held under them.
//!
//! A ticket is itself a lease, which entries can depend on. The checker follows every write to a
//! ticket's record. Only the owner may renew a ticket, or delete it while it's open, and an ended
//! ticket must never reopen.
//!
//! Guards that may be under tickets are all polled at the same instant, after each event that could
//! affect them. The trusted ones must be in the record, and must be allowed to hold the lock
//! together. If one is under a ticket, that ticket must be open.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leaselock::{HolderId, LeaseStatus, LeaseWatch, LossReason};
use proto::record::{EndReason, Kind, Mode, Record};

use super::Checker;
use super::guards::{DETECTION_DELAY, is_overdue, trusts};
use super::ledger::locks::Acquisition;
use super::ledger::tickets::Renewal;
use super::ledger::users::{Claim, Observer, Writer};
use super::queue::ticket_at;
use crate::clock::Time;
use crate::events::Events;
use crate::host::{Host, State};
use crate::plan::items;

impl Checker {
    /// Called when a write to a ticket's record is applied.
    pub(super) fn ticket_applied(
        &mut self,
        now: Time,
        writer: Writer,
        key: &str,
        body: &Bytes,
        hosts: &[Host],
        events: &mut Events,
    ) {
        let Some((lock, ticket)) = ticket_at(key) else {
            return self.violate(now, "a record is that of a lock or a ticket", || key.to_owned());
        };
        // In a batch we track only the items, not their tickets.
        if items::record_at(&lock).is_some() {
            return;
        }
        let Some(lock) = self.lock_of(&lock) else {
            return self.violate(now, "a ticket is in the queue of a lock", || key.to_owned());
        };
        let record = match Record::decode_of(Kind::Ticket, body) {
            Ok(record) => record,
            Err(fault) => {
                let promise = "every record that the library writes is readable";
                return self.violate(now, promise, || format!("p{}: {fault}", writer.process));
            }
        };
        self.tickets.request_poll();
        self.tickets.note_marks(writer, &record);

        let id = ticket.id;
        if self.tickets.all.contains_key(&id) {
            self.judge_later_write(now, writer, id, &record);
        } else {
            self.ticket_created(now, lock, writer, ticket, &record, events);
        }
        if self.tickets.is_over(id) && self.tickets.was_deleted(id) && !self.tickets.is_copy(id) {
            self.counts.add("tickets closed by a write");
        }
        self.judge_ttl_of_ticket(now, id);
        self.check_trust(now, lock, hosts);
    }

    /// Checks any write to a ticket after its first.
    fn judge_later_write(&mut self, now: Time, writer: Writer, ticket: HolderId, record: &Record) {
        let Writer { process, operator, sent, .. } = writer;
        let Some(tracked) = self.tickets.all.get_mut(&ticket) else { return };
        let is_open = !record.holders.is_empty();
        let ttl = record.holders.first().map_or_default(|lease| lease.ttl);
        let (was_open, owner) = (std::mem::replace(&mut tracked.is_open, is_open), tracked.process);
        let (named, deleted) = (tracked.named, std::mem::take(&mut tracked.deleted));
        tracked.ttl = tracked.ttl.max(ttl);
        tracked.is_copy |= deleted;
        let (is_copy, is_operators) = (tracked.is_copy, tracked.is_operators);
        let is_expiry = record.history.last().is_some_and(|past| past.ended == EndReason::Expired);
        if was_open && !is_open {
            tracked.ended_at = Some(now);
            tracked.has_expired |= is_expiry;
        }
        if is_open && !was_open && !named && !is_copy {
            tracked.ended_at = None;
        }
        let lease = std::mem::replace(&mut tracked.lease, record.holders.first().cloned());
        // Other processes may add the store's Last-Modified time to the lease. That never extends a
        // deadline.
        let is_same =
            lease.zip(record.holders.first()).is_some_and(|(old, new)| old.is_same_write(new));
        // Marking a break isn't a renewal, even if the operator runs in the owner's process.
        let is_mark = operator && !is_operators;
        if owner == process && !is_mark {
            tracked.renewed = now;
        }
        if is_open && !is_same {
            tracked.last_renewal = Renewal { sent, applied: now };
        }
        match (was_open, is_open) {
            // An operator renews its priority ticket.
            (true, true) if operator && is_operators && owner == process => {}
            (true, true) if operator && is_same => self.counts.add("tickets told of a break"),
            (true, false) if !is_expiry && owner == process => self.counts.add("tickets released"),
            (true, false) => self.counts.add("tickets ended by contenders"),
            (true, true) if operator || owner != process => {
                self.violate(now, "only its owner renews a ticket", || {
                    format!("p{process} wrote {ticket} of p{owner}")
                });
            }
            // A write arrived late or twice: either the ticket's create, or an update that this
            // store treats as a create. No guard may depend on the copy, which will expire.
            (false, true) if is_copy => self.counts.add("tickets created again by a late write"),
            (false, true) if named => {
                self.violate(now, "an ended ticket never opens again", || {
                    format!("p{process} wrote {ticket}")
                });
            }
            _ => {}
        }
    }

    /// Checks the deletion of a ticket's record, and returns whether `key` is a ticket. The owner
    /// may end a ticket by deleting it, but other processes may delete it only after it has ended.
    pub(crate) fn ticket_deleted(
        &mut self,
        now: Time,
        process: usize,
        key: &str,
        hosts: &[Host],
    ) -> bool {
        let Some((_, ticket)) = ticket_at(key) else { return false };
        let Some(tracked) = self.tickets.all.get_mut(&ticket.id) else { return true };
        let lock = tracked.lock;
        let is_live = tracked.is_open && !tracked.is_copy;
        let is_own = tracked.process == process;
        let is_first = !tracked.deleted && !tracked.is_copy;
        if !tracked.deleted {
            tracked.ended_at = Some(now);
        }
        tracked.is_open = false;
        tracked.deleted = true;
        self.tickets.request_poll();
        self.counts.add("tickets deleted");

        if is_live && !is_own {
            self.violate(now, "a live ticket is deleted only by its owner", || {
                format!("p{process} deleted {}", ticket.id)
            });
        }
        if is_first {
            self.count_ticket_deletion(ticket.id, process);
        }
        self.check_trust(now, lock, hosts);
        true
    }

    pub(super) fn is_ticket_over(&self, acquisition: Option<&Acquisition>) -> bool {
        let ticket = acquisition.and_then(|acquisition| acquisition.ticket);
        ticket.is_some_and(|ticket| self.tickets.is_over(ticket))
    }

    /// Sets the share of the lock that the holder relies on.
    pub(crate) fn guard_claims(&mut self, number: usize, claim: Claim) {
        self.guards[number].claim = claim;
        self.tickets.request_poll();
    }

    /// Notes whether the holder is waiting for a result that would also report a loss.
    pub(crate) fn guard_is_busy(&mut self, number: usize, busy: bool) {
        self.guards[number].busy = busy;
    }

    /// Called when a writer has been downgraded to a reader.
    pub(crate) fn downgraded(&mut self, now: Time, number: usize) {
        self.counts.add("downgrades");
        let guard = &self.guards[number];
        let (lock, id) = (guard.lock, guard.id);
        let record = self.locks[lock].record.as_ref();
        if record
            .and_then(|record| record.entry(id))
            .is_some_and(|lease| lease.mode != Mode::Shared)
        {
            self.violate(now, "a downgraded writer is a reader", || format!("{id}"));
        }
    }

    /// Called when the holder of a polled guard loses its lock.
    pub(crate) fn polled_guard_lost(
        &mut self,
        now: Time,
        number: usize,
        reason: &LossReason,
        shut_down: bool,
    ) {
        let guard = &self.guards[number];
        let (id, process) = (guard.id, guard.process);
        let acquisition = self.locks[guard.lock].acquisitions.get(&id);
        if acquisition.is_some_and(|acquisition| acquisition.ticket.is_some()) {
            self.counts.add("leases lost under a ticket");
        }
        if *reason == LossReason::TicketClosed && !shut_down {
            self.violate(now, "a ticket in use is not closed", || format!("p{process}'s {id}"));
        }
    }

    /// Returns the guards to poll, or none if no event since the last poll could have affected
    /// them.
    pub(crate) fn guards_to_poll(&mut self, hosts: &[Host]) -> Vec<(usize, Arc<LeaseWatch>)> {
        if !std::mem::take(&mut self.tickets.poll_pending) {
            return Vec::new();
        }
        let guards = self.guards.iter().enumerate();
        let there =
            guards.filter(|(_, guard)| !guard.over && hosts[guard.process].state == State::Running);
        there
            .filter_map(|(number, guard)| match &guard.observer {
                Observer::Polled(watch) => Some((number, Arc::clone(watch))),
                Observer::Watch(_) => None,
            })
            .collect()
    }

    /// Checks the statuses of the polled guards, which were all read at the same instant.
    pub(crate) fn judge_answers(
        &mut self,
        now: Time,
        answers: Vec<(usize, LeaseStatus)>,
        hosts: &[Host],
    ) {
        for (number, status) in answers {
            self.update_guard_status(now, number, status);
            // With late renewals, `lost()` waits for the store's response.
            if is_overdue(&self.guards[number].status) {
                self.judge_expiry(now, number, "it is overdue", hosts);
            } else {
                self.check_ticket_loss_reported(now, number, hosts);
            }
        }
        for lock in 0..self.locks.len() {
            if self.locks[lock].is_polled {
                self.check_trust_of_many(now, lock, hosts);
            }
        }
    }

    /// Checks that a guard in a running process has been reported lost if its entry or ticket is
    /// gone from the store.
    fn check_ticket_loss_reported(&mut self, now: Time, number: usize, hosts: &[Host]) {
        let guard = &self.guards[number];
        let (id, process, host) = (guard.id, guard.process, &hosts[guard.process]);
        let calm = host.disturbed_at.is_none_or(|at| now > at + DETECTION_DELAY);
        let acquisition = self.locks[guard.lock].acquisitions.get(&id);
        let gone = acquisition.is_some_and(|acquisition| acquisition.left.is_some());
        let excused = acquisition.is_some_and(|acquisition| acquisition.excused.is_some());
        let over = gone || self.is_ticket_over(acquisition);
        if over && calm && !excused && !guard.releasing && !guard.busy && !host.shutting_down {
            self.violate(now, "lost() completes before another holder may acquire", || {
                format!("p{process}'s {id}")
            });
        }
    }

    /// Checks that all trusted guards of a lock may hold it together, and that each is in the
    /// record.
    fn check_trust_of_many(&mut self, now: Time, lock: usize, hosts: &[Host]) {
        let mut multi_lock: Vec<usize> = Vec::new();
        for number in 0..self.guards.len() {
            let guard = &self.guards[number];
            if guard.lock != lock || guard.over || !trusts(guard, now, hosts) {
                continue;
            }
            let (id, process) = (guard.id, guard.process);
            let acquisition = self.locks[lock].acquisitions.get(&id).cloned();
            if let Some(since) = acquisition.as_ref().and_then(|acquisition| acquisition.excused) {
                let longest = guard.ttl.as_secs_f64() * 0.9 * self.slow_second + 0.001;
                if now > since + Duration::from_secs_f64(longest) {
                    self.violate(now, "a broken lease is noticed in time", || {
                        format!("p{process}'s {id}")
                    });
                }
                self.counts.add("guards trusted after a break under a ticket");
                continue;
            }
            if let Some(left) = acquisition.as_ref().and_then(|acquisition| acquisition.left) {
                self.violate(now, "a guard is lost before another holder may acquire", || {
                    let left = left.as_secs_f64();
                    format!("p{process} trusts {id}, which left the record at {left:.6} s")
                });
            }
            if self.is_ticket_over(acquisition.as_ref()) {
                self.violate(now, "a guard is lost before its ticket may be ended", || {
                    format!("p{process} trusts {id}")
                });
            }
            self.judge_majority(now, number);
            multi_lock.push(number);
        }
        self.check_shares(now, lock, &multi_lock);
    }

    fn check_shares(&mut self, now: Time, lock: usize, multi_lock: &[usize]) {
        if multi_lock.is_empty() {
            return;
        }
        let name = |number: &usize| {
            let guard = &self.guards[*number];
            format!("p{}'s {}", guard.process, guard.id)
        };
        let names = || multi_lock.iter().map(name).collect::<Vec<_>>().join(", ");
        let claims: Vec<_> = multi_lock.iter().map(|number| self.guards[*number].claim).collect();
        let kind = self.locks[lock].kind;
        if kind == Kind::Semaphore {
            let permits: u32 = claims.iter().map(|claim| claim.permits).sum();
            let most = self.locks[lock].largest_limit;
            if permits > most {
                let what = format!("{permits} of {most}: {}", names());
                self.violate(now, "trusted permits stay within the limit", || what);
            }
        } else if claims.len() > 1 && claims.iter().any(|claim| claim.mode == Mode::Exclusive) {
            let what = names();
            self.violate(now, "an exclusive holder is trusted alone", || what);
        }
        if claims.len() > 1 {
            self.counts.add(match kind {
                Kind::Semaphore => "times with several permit holders",
                _ => "times with several readers",
            });
        }
    }
}
