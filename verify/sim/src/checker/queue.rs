//! Checks the queues: the tickets in the folder of each lock, and the order of their turns.
//!
//! A ticket is a session, so `sessions` checks who renews, ends and deletes it. This module checks
//! what only holds for tickets. A process must not keep one that it no longer needs, nor leave one
//! behind when it shuts down. And in a run without faults, nobody may pass a waiter whose ticket has
//! been in the queue for some time.

use std::time::Duration;

use leaselock::HolderId;
use leaselock::clock::WallTime;
use leaselock::internals::id_at_token;
use leaselock::internals::record::{HolderEntry, Mode, Ticket};

use super::Checker;
use super::ledger::sessions::TrackedTicket;
use super::ledger::users::{CallState, TrackedCall, Writer};
use crate::clock::Time;
use crate::events::{Check, Event, Events};
use crate::host::Host;

/// The longest pause between two polls of a waiter: 5 s, or 7.5 s after many polls.
pub(super) const POLL: Duration = Duration::from_millis(7500);

/// For how long waiters assume that one who could have the lock is about to take it.
pub(super) const BENEFIT_OF_DOUBT: Duration = Duration::from_secs(1);

/// The tickets that may have held up a waiter.
pub(super) enum Obstacles {
    /// One belongs to a process that lives but was disturbed, so there is no bound.
    Unbounded,
    /// Those of dead waiters and of waiters that have left may have cost this much time.
    Cost(Duration),
}

/// The key of the lock, and the ticket, if `key` is in the folder of a queue.
pub(super) fn ticket_at(key: &str) -> Option<(&str, Ticket)> {
    let (lock, name) = key.strip_prefix(".leaselock/queue/")?.rsplit_once('/')?;
    Some((lock, Ticket::from_name(name.strip_suffix(".session")?)?))
}

impl Checker {
    /// A write of `ticket` has been applied. The first one registers it.
    pub(super) fn ticket_applied(
        &mut self,
        now: Time,
        lock: usize,
        writer: Writer,
        ticket: Ticket,
        events: &mut Events,
    ) {
        let id = ticket.id;
        if self.tickets.contains_key(&id) {
            return;
        }
        let tracked = TrackedTicket {
            call: self.call_on(lock, &ticket.owner()),
            ticket,
            lock,
            process: writer.process,
            incarnation: writer.incarnation,
            sent: writer.sent,
            created: now,
            is_served: false,
            unneeded_since: None,
        };
        self.tickets.insert(id, tracked);
        self.counts.add("tickets");
        events.add(now + self.grace(), Event::Check(Check::Ticket(id)));
    }

    /// Counts the first deletion of a ticket.
    pub(super) fn count_ticket_deletion(&mut self, id: HolderId, process: usize) {
        let Some(tracked) = self.tickets.get(&id) else { return };
        if tracked.process != process {
            self.counts.add("dead tickets removed");
        } else if !tracked.is_served {
            self.counts.add("tickets withdrawn");
        }
    }

    /// Notes whose turns the `entered` holders are, and checks that they have passed nobody.
    pub(super) fn judge_turns(&mut self, now: Time, lock: usize, entered: &[&HolderEntry]) {
        for lease in entered {
            if let Some(tracked) = self.tickets.get_mut(&id_at_token(lease.id, lease.token)) {
                let was_served = std::mem::replace(&mut tracked.is_served, true);
                self.counts.add(if was_served {
                    "second turns of a ticket"
                } else {
                    "turns of a queue"
                });
            }
            if let Some(ticket) = lease.ticket_id()
                && self.tickets.get(&ticket).is_none_or(|tracked| tracked.lock != lock)
            {
                self.violate(now, "an entry is only under a ticket of its lock", || {
                    format!("{} under {ticket}", lease.owner.label)
                });
            }
        }
        if !self.is_calm {
            return;
        }

        // A newcomer learns of the queue from the record, so the first waiter needs time to mark that.
        // It may learn only from its next poll that it has become the first.
        let notice = POLL + (BENEFIT_OF_DOUBT + self.round_trip * 8) * 2;
        for lease in entered {
            let Some(call) = self.call_on(lock, &lease.owner) else { continue };
            // "A `LeaseStore` ignores the queue of a lock, so it can overtake waiters."
            if self.calls[call].uses_lease_store {
                continue;
            }
            let began = self.calls[call].began;
            let mut earlier = self
                .tickets
                .values()
                .filter(|other| other.lock == lock && other.created + notice < began)
                .filter(|other| other.created < now && other.call != Some(call))
                .filter(|other| {
                    other.call.is_some_and(|it| self.calls[it].state == CallState::Pending)
                });
            let passed = earlier.find(|other| !other.is_served).map(|it| it.ticket.owner().label);

            self.counts.add("turns whose order was checked");
            if let Some(passed) = passed {
                self.violate(now, "without faults no holder passes an earlier waiter", || {
                    format!("{} entered past {passed}", lease.owner.label)
                });
            }
        }
    }

    /// Whether a ticket for this lock that `call` has not taken is dated `since`.
    pub(super) fn is_time_of_a_ticket(
        &self,
        lock: usize,
        since: WallTime,
        call: Option<usize>,
    ) -> bool {
        // A call that has lost a ticket takes a new one. Others cannot tell that the old one was its own.
        let has_old_ticket = self.tickets.values().filter(|ticket| ticket.call == call).count() > 1;
        self.tickets.values().any(|other| {
            let is_of_another = other.call.is_none() || other.call != call || has_old_ticket;
            other.lock == lock && other.ticket.since == since && is_of_another
        })
    }

    /// The tickets of `lock` that existed at some time after `since`, apart from `except`.
    pub(super) fn obstacles(
        &self,
        lock: usize,
        since: Time,
        except: Option<HolderId>,
        hosts: &[Host],
    ) -> Obstacles {
        let mut cost = Duration::ZERO;
        for (id, tracked) in &self.tickets {
            // A listing is used for 2 s, so a ticket that has gone may still get a turn.
            let deleted = self.sessions.deleted_at(*id);
            let is_long_gone = deleted.is_some_and(|at| at + self.grace() < since);
            if tracked.lock != lock || Some(*id) == except || is_long_gone {
                continue;
            }
            let host = &hosts[tracked.process];
            let is_dead = tracked.has_lost_its_process(host);
            if !is_dead && host.troubled_until() > since {
                return Obstacles::Unbounded;
            }

            // A newcomer whose clock is behind goes before earlier waiters, and starts its own timer. The
            // holder's TTL is at most twice the usual one.
            let is_new = |id| self.sessions.origin(id).is_some_and(|(_, opened)| opened > since);
            let has_overtaken = self.tickets.iter().any(|(other, earlier)| {
                earlier.lock == lock
                    && !is_new(*other)
                    && tracked.ticket.since < earlier.ticket.since
            });
            if is_new(*id) && has_overtaken {
                cost += self.ttl.mul_f64(2.04) + POLL;
            }

            // Its owner may have given it up, and have been denied the deletion.
            let is_stale = self.sessions.last_renewal(*id).sent + tracked.ticket.ttl < since;
            let is_unused =
                is_stale || tracked.unneeded_since.is_some() || self.sessions.is_copy(*id);
            if is_dead || is_unused || self.sessions.is_over(*id) {
                cost += POLL + BENEFIT_OF_DOUBT + self.round_trip * 4;
            }
            if is_dead || is_unused || self.sessions.has_expired(*id) {
                cost += (tracked.ticket.ttl.mul_f64(1.02) + Duration::from_millis(50)) * 2;
            }
        }
        Obstacles::Cost(cost.mul_f64(self.slow_second))
    }

    /// Checks that a ticket is still needed, and schedules the next check.
    pub(super) fn check_ticket(
        &mut self,
        now: Time,
        id: HolderId,
        hosts: &[Host],
        events: &mut Events,
    ) {
        let tracked = &self.tickets[&id];
        let host = &hosts[tracked.process];
        if self.sessions.is_over(id) || tracked.has_lost_its_process(host) {
            return;
        }
        events.add(now + self.grace(), Event::Check(Check::Ticket(id)));

        let unneeded_since = tracked.unneeded_since.unwrap_or(now);
        let is_needed = self.is_needed(tracked);
        let settled = unneeded_since.max(host.troubled_until()) + self.grace();
        let is_renewed = self.sessions.last_renewal(id).sent > settled;
        let is_left = now >= settled && self.must_be_deleted(tracked, host);
        if !is_needed && (is_renewed || is_left) {
            let name = tracked.ticket.name().to_owned();
            self.violate(now, "a ticket that nothing needs leaves the queue", || name);
        }
        if let Some(tracked) = self.tickets.get_mut(&id) {
            tracked.unneeded_since = if is_needed { None } else { Some(unneeded_since) };
        }
    }

    /// Checks that a process which has shut down has left no ticket.
    pub(crate) fn process_shut_down(&mut self, now: Time, process: usize, hosts: &[Host]) {
        let host = &hosts[process];
        let is_its =
            |it: &&TrackedTicket| it.process == process && it.incarnation == host.incarnation;
        let left = self.tickets.values().filter(is_its).find(|tracked| {
            !self.sessions.is_over(tracked.ticket.id) && self.must_be_deleted(tracked, host)
        });
        if let Some(name) = left.map(|tracked| tracked.ticket.name().to_owned()) {
            self.violate(now, "a process that shuts down leaves no ticket", || name);
        }
    }

    /// Counts the death or the shutdown of a process that has a ticket which still waits.
    pub(crate) fn count_waiting_process(&mut self, process: usize, event: &str) {
        let waits = |tracked: &TrackedTicket| {
            tracked.process == process
                && !tracked.is_served
                && tracked.call.is_some_and(|call| self.calls[call].state == CallState::Pending)
                && !self.sessions.is_over(tracked.ticket.id)
        };
        if self.tickets.values().any(waits) {
            self.counts.add(event);
        }
    }

    /// Whether an entry is under the ticket, or a call may still use it.
    fn is_needed(&self, tracked: &TrackedTicket) -> bool {
        let mut holders = self.locks[tracked.lock].record.iter().flat_map(|record| &record.holders);
        if holders.any(|lease| lease.session == Some(tracked.ticket.id)) {
            return true;
        }
        let is_pending = |call: &TrackedCall| {
            call.state == CallState::Pending
                && call.lock == tracked.lock
                && call.process == tracked.process
        };
        match tracked.call {
            Some(call) if tracked.ticket.mode == Mode::Exclusive => is_pending(&self.calls[call]),
            // Other calls of its process may share it.
            _ => self.calls.iter().any(is_pending),
        }
    }

    /// Whether its process has no excuse for letting the ticket expire. It has one if its requests
    /// may have failed, or if a lease under the ticket was lost, whose work may still be running.
    fn must_be_deleted(&self, tracked: &TrackedTicket, host: &Host) -> bool {
        let id = tracked.ticket.id;
        let lock = &self.locks[tracked.lock];
        let may_be_lost = lock.acquisitions.iter().any(|(entry, acquisition)| {
            let is_limited = acquisition
                .call
                .is_some_and(|call| self.calls[call].limited || self.calls[call].with.is_some());
            // The holder of a record that a person has deleted works on until its next renewal.
            let is_deleted = lock.deleted.is_some() && acquisition.left == lock.deleted;
            let may_be_lost = is_limited || is_deleted || self.sessions.is_marked(*entry);
            acquisition.session == Some(id) && may_be_lost
        });
        host.troubled_until() <= tracked.sent && !may_be_lost
    }
}
