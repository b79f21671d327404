//! Checks each lock's queue: the tickets in its folder, and the order in which they get their
//! turns.
//!
//! `tickets` checks who renews, ends and deletes a ticket. This module checks what happens to a
//! ticket in the queue:
//!
//! - A process must not keep a ticket that it no longer needs, or leave one behind at shutdown.
//! - In a calm run (no request has a fault, and all clocks agree), a waiter with a ticket may be
//!   overtaken only a few times, and not at all once the ticket has been queued for a while.

use std::time::Duration;

use leaselock::HolderId;
use leaselock::clock::WallTime;
use proto::record::{HolderEntry, Mode, Record, Ticket};

use super::Checker;
use super::guards::has_ended;
use super::ledger::tickets::{Renewal, TrackedTicket};
use super::ledger::users::{CallState, TrackedCall, Writer};
use crate::clock::Time;
use crate::events::{Check, Event, Events};
use crate::host::Host;

/// A waiter's longest poll interval.
pub(super) const POLL: Duration = Duration::from_secs(5);

/// How long waiters assume that another waiter who could take the lock is about to do so.
pub(super) const BENEFIT_OF_DOUBT: Duration = Duration::from_secs(1);

/// How many writes may let later callers overtake a ticket in a calm run, before another process
/// must have seen it. That is guaranteed within eight turns.
const MOST_PASSES: u32 = 8;

const LONGEST_WAITING_TTL: Duration = Duration::from_secs(60);

/// If `key` is in a queue's folder, returns the lock's key and the ticket.
pub(super) fn ticket_at(key: &str) -> Option<(String, Ticket)> {
    // Each of a quorum's stores has its own prefix.
    let (prefix, rest) = key.split_once(".leaselock/queue/")?;
    let (lock, name) = rest.rsplit_once('/')?;
    Some((format!("{prefix}{lock}"), Ticket::from_name(name.strip_suffix(".ticket")?)?))
}

impl Checker {
    /// Checks the TTL of a ticket that has just been written.
    pub(super) fn judge_ttl_of_ticket(&mut self, now: Time, id: HolderId) {
        let tracked = &self.tickets.all[&id];
        if tracked.ttl > LONGEST_WAITING_TTL {
            self.counts.add("writes of an extended ticket");
            if tracked.served.is_none() {
                let name = tracked.ticket.name().to_owned();
                self.violate(now, "a ticket that waits has a TTL of at most 60 s", || name);
            }
        }
    }

    /// Registers a ticket on its first write, which created `record`.
    pub(super) fn ticket_created(
        &mut self,
        now: Time,
        lock: usize,
        writer: Writer,
        ticket: Ticket,
        record: &Record,
        events: &mut Events,
    ) {
        let id = ticket.id;
        if ticket.has_priority() {
            self.judge_new_priority(now, lock, writer.process);
        }
        let lease = record.holders.first();
        let tracked = TrackedTicket {
            call: self.call_on(lock, &ticket.owner()),
            ticket,
            lock,
            process: writer.process,
            incarnation: writer.incarnation,
            is_operators: writer.operator,
            sent: writer.sent,
            created: now,
            served: None,
            passes: 0,
            unneeded_since: None,
            is_given_up: false,
            is_open: lease.is_some(),
            lease: lease.cloned(),
            ttl: lease.map_or_default(|lease| lease.ttl),
            renewed: now,
            last_renewal: Renewal { sent: writer.sent, applied: now },
            named: false,
            deleted: false,
            ended_at: None,
            has_expired: false,
            is_copy: false,
        };
        self.tickets.all.insert(id, tracked);
        self.counts.add("tickets");
        events.add(now + self.grace(), Event::Check(Check::Ticket(id)));
    }

    /// Called when `process` sends a delete for `key`. The request may still fail.
    pub(crate) fn deletion_sent(&mut self, process: usize, key: &str) {
        let Some((_, ticket)) = ticket_at(key) else { return };
        if let Some(tracked) = self.tickets.all.get_mut(&ticket.id) {
            tracked.is_given_up |= tracked.process == process;
        }
    }

    /// Counts the first deletion of a ticket.
    pub(super) fn count_ticket_deletion(&mut self, id: HolderId, process: usize) {
        let Some(tracked) = self.tickets.all.get(&id) else { return };
        if tracked.process != process {
            self.counts.add("dead tickets removed");
        } else if tracked.served.is_none() {
            self.counts.add("tickets withdrawn");
        }
    }

    /// Marks the tickets of the `entered` holders as served, and checks that they haven't overtaken
    /// another waiter.
    pub(super) fn judge_turns(&mut self, now: Time, lock: usize, entered: &[&HolderEntry]) {
        for lease in entered {
            if let Some(tracked) = self.tickets.all.get_mut(&lease.id.at_token(lease.token)) {
                let was_served = tracked.served.is_some();
                tracked.served.get_or_insert(now);
                let has_priority = tracked.ticket.has_priority();
                self.counts.add(if was_served {
                    "second turns of a ticket"
                } else {
                    "turns of a queue"
                });
                if has_priority {
                    self.violate(now, "a priority ticket is never admitted", || {
                        lease.id.to_string()
                    });
                }
            }
            if let Some(ticket) = lease.ticket_id()
                && self.tickets.all.get(&ticket).is_none_or(|tracked| tracked.lock != lock)
            {
                self.violate(now, "an entry is only under a ticket of its lock", || {
                    format!("{} under {ticket}", lease.owner.label)
                });
            }
        }
        if self.is_calm {
            self.judge_order(now, lock, entered);
        }
    }

    /// Checks the waiters that one write has overtaken, by letting in calls that began after those
    /// waiters' tickets were queued. A ticket may be overtaken only a few times, and only while
    /// it's new.
    fn judge_order(&mut self, now: Time, lock: usize, entered: &[&HolderEntry]) {
        let calls = entered.iter().filter_map(|lease| self.call_on(lock, &lease.owner));
        let Some(latest) = calls.max() else { return };
        let began = self.calls[latest].began;
        self.counts.add("turns whose order was checked");

        // A process that takes its turn with a priority ticket has seen the queue, so it resets
        // `unlisted`. But that ticket keeps it from admitting a waiter or setting `wanted_since`, so
        // the others may again take eight turns to see one.
        if self.has_priority(lock, self.calls[latest].process) {
            self.counts.add("turns with a priority ticket");
            for other in self.tickets.all.values_mut().filter(|other| other.lock == lock) {
                other.passes = 0;
            }
        }

        // A newcomer learns about the queue from the record, so the first waiter needs time to flag
        // it there. That waiter may not know that it's first until its next poll.
        let notice = POLL + (BENEFIT_OF_DOUBT + self.round_trip * 8) * 2;
        let mut broken = None;
        for other in self.tickets.all.values_mut() {
            let waits = other.served.is_none()
                && other.call.is_some_and(|call| self.calls[call].state == CallState::Pending)
                && !other.is_over()
                && Some(other.ticket.since) >= self.locks[lock].emptied_until;
            if other.lock != lock || other.created >= began || !waits {
                continue;
            }
            other.passes += 1;
            self.counts.add("waiters passed");
            if other.passes == MOST_PASSES / 2 {
                self.counts.add("waiters passed several times");
            }
            if other.created + notice < began {
                broken = Some(("without faults no holder passes an earlier waiter", other.call));
            } else if other.passes > MOST_PASSES {
                broken = Some(("a waiter with a ticket is passed only a few times", other.call));
            }
        }
        if let Some((promise, Some(passed))) = broken {
            self.violate(now, promise, || format!("c{latest} entered past c{passed}"));
        }
    }

    /// Whether `lock` has a ticket dated `since` that `call` didn't take.
    pub(super) fn is_time_of_a_ticket(
        &self,
        lock: usize,
        since: WallTime,
        call: Option<usize>,
    ) -> bool {
        // A call that loses its ticket takes a new one. Other processes can't tell that the old
        // ticket belonged to the same call.
        let has_old_ticket =
            self.tickets.all.values().filter(|ticket| ticket.call == call).count() > 1;
        self.tickets.all.values().any(|other| {
            let is_of_another = other.call.is_none() || other.call != call || has_old_ticket;
            let has_that_time = other.ticket.since == since && !other.ticket.has_priority();
            other.lock == lock && has_that_time && is_of_another
        })
    }

    /// Checks that a ticket is still needed, and schedules the next check.
    pub(super) fn check_ticket(
        &mut self,
        now: Time,
        id: HolderId,
        hosts: &[Host],
        events: &mut Events,
    ) {
        let tracked = &self.tickets.all[&id].clone();
        let host = &hosts[tracked.process];
        if self.tickets.is_over(id) || tracked.has_lost_its_process(host) {
            return;
        }
        events.add(now + self.grace(), Event::Check(Check::Ticket(id)));

        if tracked.ticket.has_priority() {
            self.check_priority_age(now, tracked, hosts);
        }

        let unneeded_since = tracked.unneeded_since.unwrap_or(now);
        let is_needed = self.is_needed(now, tracked);
        let settled = unneeded_since.max(host.troubled_until()) + self.grace();
        let is_renewed = self.tickets.last_renewal(id).sent > settled;
        let is_left = now >= settled && self.must_be_deleted(tracked, host);
        if !is_needed && (is_renewed || is_left) {
            let name = tracked.ticket.name().to_owned();
            self.violate(now, "a ticket that nothing needs leaves the queue", || name);
        }
        if let Some(tracked) = self.tickets.all.get_mut(&id) {
            tracked.unneeded_since = if is_needed { None } else { Some(unneeded_since) };
        }
    }

    /// Checks that a process hasn't left a ticket behind after shutting down.
    pub(crate) fn process_shut_down(&mut self, now: Time, process: usize, hosts: &[Host]) {
        let host = &hosts[process];
        let is_its = |it: &&TrackedTicket| {
            it.process == process && it.incarnation == host.incarnation && !it.is_operators
        };
        let left = self.tickets.all.values().filter(is_its).find(|tracked| {
            !self.tickets.is_over(tracked.ticket.id) && self.must_be_deleted(tracked, host)
        });
        if let Some(name) = left.map(|tracked| tracked.ticket.name().to_owned()) {
            self.violate(now, "a process that shuts down leaves no ticket", || name);
        }
    }

    /// Counts a process's death or shutdown if it has a ticket that is still waiting.
    pub(crate) fn count_waiting_process(&mut self, process: usize, event: &str) {
        let waits = |tracked: &TrackedTicket| {
            tracked.process == process
                && tracked.served.is_none()
                && tracked.call.is_some_and(|call| self.calls[call].state == CallState::Pending)
                && !self.tickets.is_over(tracked.ticket.id)
        };
        if self.tickets.all.values().any(waits) {
            self.counts.add(event);
        }
    }

    /// Whether an entry is under the ticket, or a call may still use it.
    fn is_needed(&self, now: Time, tracked: &TrackedTicket) -> bool {
        if tracked.ticket.has_priority() {
            return self.needs_priority(now, tracked);
        }
        let mut holders = self.locks[tracked.lock].record.iter().flat_map(|record| &record.holders);
        if holders.any(|lease| lease.ticket_id() == Some(tracked.ticket.id))
            || self.has_guard_of_deleted_record(tracked)
        {
            return true;
        }
        let is_pending = |call: &TrackedCall| {
            call.state == CallState::Pending
                && call.lock == tracked.lock
                && call.process == tracked.process
        };
        match tracked.call {
            Some(call) if tracked.ticket.mode == Mode::Exclusive => is_pending(&self.calls[call]),
            // Other calls in the same process may share the ticket.
            _ => self.calls.iter().any(is_pending),
        }
    }

    /// Whether a guard under the ticket has yet to learn that its record was deleted by hand.
    fn has_guard_of_deleted_record(&self, tracked: &TrackedTicket) -> bool {
        let lock = &self.locks[tracked.lock];
        let live = self.guards.iter().filter(|guard| !guard.over && !has_ended(&guard.status));
        let guards = live.filter(|guard| guard.lock == tracked.lock);
        guards.filter_map(|guard| lock.acquisitions.get(&guard.id)).any(|acquisition| {
            acquisition.ticket == Some(tracked.ticket.id) && lock.was_deleted_with(acquisition)
        })
    }

    /// Whether the process must delete the ticket, rather than let it expire. It's excused if its
    /// requests may have failed, or if a lease under the ticket was lost, because that lease's work
    /// may still be running.
    fn must_be_deleted(&self, tracked: &TrackedTicket, host: &Host) -> bool {
        let id = tracked.ticket.id;
        let lock = &self.locks[tracked.lock];
        let may_be_lost = lock.acquisitions.iter().any(|(entry, acquisition)| {
            let is_limited = acquisition.call.is_some_and(|call| {
                self.calls[call].limited || self.calls[call].paired_call.is_some()
            });
            // If the record is deleted by hand, its holder keeps working until its next renewal.
            let is_deleted = lock.was_deleted_with(acquisition);
            let may_be_lost = is_limited || is_deleted || self.tickets.is_marked(*entry);
            acquisition.ticket == Some(id) && may_be_lost
        });
        host.troubled_until() <= tracked.sent && !may_be_lost
    }
}
