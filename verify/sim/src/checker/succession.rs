//! Checks that an undisturbed waiter acquires an unused lock in time.
//!
//! A lock is *vacant* while it's free, or while all of its holders are dead or have left. Admitting
//! a dead waiter or removing an expired entry doesn't end the vacancy. Dead holders and dead
//! waiters expire concurrently, so however many there are, the deadline depends on the last one to
//! expire.

use std::time::Duration;

use leaselock::HolderId;
use proto::record::HolderEntry;

use super::Checker;
use super::guards::trusts;
use super::ledger::locks::QuorumRole;
use super::ledger::tickets::TrackedTicket;
use super::ledger::users::{CallState, HandoffGroup, Mode, call_of};
use super::queue::{BENEFIT_OF_DOUBT, POLL};
use crate::clock::Time;
use crate::events::{Check, Event, Events, Vacancy};
use crate::host::{Host, State};

/// How much the store's timestamps may understate an object's age.
const MARGIN: Duration = Duration::from_secs(5);

/// The length of the timer that a waiter starts when it sees a renewal.
fn takeover_delay(ttl: Duration) -> Duration {
    ttl.mul_f64(1.02) + Duration::from_millis(50)
}

/// How soon after its last renewal a ticket must be found expired. A waiter reads the ticket only
/// once per renewal interval, so its timer may start that much later.
fn ticket_delay(ttl: Duration) -> Duration {
    ttl * 2 / 5 + takeover_delay(ttl)
}

impl Checker {
    /// Called when `process` dies. For each lock that it held and that now has only dead holders,
    /// schedules a check that a waiter takes over in time.
    pub(crate) fn expect_successors(
        &self,
        now: Time,
        process: usize,
        hosts: &[Host],
        events: &mut Events,
    ) {
        for (lock, tracked) in self.locks.iter().enumerate() {
            let Some(record) = &tracked.record else { continue };
            let is_its = |lease: &HolderEntry| self.process_of_entry(lease) == Some(process);
            // If there's also a live holder, the dead one may not be blocking anyone.
            let is_vacant = record.holders.iter().any(is_its)
                && record.holders.iter().all(|it| is_its(it) || self.has_dead_owner(it, hosts));
            if tracked.quorum_role == QuorumRole::Member || !is_vacant {
                continue;
            }
            let delays = record.holders.iter().map(|lease| match lease.ticket {
                Some(_) => ticket_delay(lease.ttl),
                None => takeover_delay(lease.ttl),
            });
            let wait = delays.max().unwrap_or_default();
            self.expect_successor(now, lock, true, wait, hosts, events);
        }
    }

    /// Schedules a check that a waiter takes the lock in time, if the last write left it free or
    /// gave it only to waiters that are gone.
    pub(super) fn expect_taker(&self, now: Time, lock: usize, hosts: &[Host], events: &mut Events) {
        let tracked = &self.locks[lock];
        let Some(record) = &tracked.record else { return };
        let is_vacant = record.holders.iter().all(|lease| self.is_under_lost_ticket(lease, hosts));
        if is_vacant && tracked.quorum_role == QuorumRole::None {
            // After a series of hand-offs, a process leaves the lock to other processes for one
            // poll interval.
            self.expect_successor(now, lock, false, POLL + BENEFIT_OF_DOUBT, hosts, events);
        }
    }

    fn expect_successor(
        &self,
        now: Time,
        lock: usize,
        is_takeover: bool,
        wait: Duration,
        hosts: &[Host],
        events: &mut Events,
    ) {
        // The 100 ms allow for late timers.
        let bound = (wait + POLL + Duration::from_millis(100)).mul_f64(self.slow_second);
        // A waiter with a ticket also has to list the queue.
        let due = now + bound + self.round_trip * 5;
        let unaware = self.lease_unaware_of_break(now, lock, hosts);
        let vacancy = Vacancy { lock, since: now, is_takeover, due, unaware };
        events.add(due, Event::Check(Check::Successor(vacancy)));
    }

    /// Returns the lease on `lock`, if any, that a guard still trusts although an operator has
    /// removed its entry.
    fn lease_unaware_of_break(&self, now: Time, lock: usize, hosts: &[Host]) -> Option<HolderId> {
        let is_removed = |id: &HolderId| {
            self.locks[lock].acquisitions.get(id).is_some_and(|it| it.excused.is_some())
        };
        let in_use = self.guards.iter().filter(|guard| guard.lock == lock && !guard.over);
        in_use.filter(|guard| trusts(guard, now, hosts)).map(|guard| guard.id).find(is_removed)
    }

    /// Whether the process that the entry was written for has died.
    fn has_dead_owner(&self, lease: &HolderEntry, hosts: &[Host]) -> bool {
        let call = call_of(&lease.owner).map(|call| &self.calls[call]);
        let owner = match (call, HandoffGroup::of(&lease.owner)) {
            (Some(call), _) => (call.process, call.incarnation),
            (None, Some(group)) => (group.process, group.incarnation),
            (None, None) => return false,
        };
        let (process, incarnation) = owner;
        hosts[process].incarnation != incarnation || hosts[process].state == State::Dead
    }

    /// Whether the entry is under a ticket that has ended, or whose process has died.
    pub(super) fn is_under_lost_ticket(&self, lease: &HolderEntry, hosts: &[Host]) -> bool {
        let Some(ticket) = lease.ticket_id() else { return false };
        self.tickets.is_over(ticket) || self.has_dead_owner(lease, hosts)
    }

    pub(super) fn check_successor(
        &mut self,
        now: Time,
        vacancy: Vacancy,
        hosts: &[Host],
        events: &mut Events,
    ) {
        let Vacancy { lock, since, is_takeover, .. } = vacancy;
        let tracked = &self.locks[lock];
        let is_vacant = tracked.record.is_some() && tracked.used <= since;
        if !is_vacant {
            if is_takeover {
                self.count_takeover(vacancy, hosts);
            }
            return;
        }

        let unaware =
            vacancy.unaware.and_then(|id| tracked.acquisitions.get(&id)?.handoff.as_ref());
        let waiter = self.calls.iter().find(|call| {
            let host = &hosts[call.process];
            // "Waits for a free lock" in docs/internals/protocol.md allows the next two delays. But
            // a waiter must not postpone the store check until the lease has ended.
            let is_checking = host.checks_until > since
                && host.check_began.is_some_and(|began| began <= since + self.grace());
            let is_behind_guard = unaware.is_some_and(|handoff| call.group == Some(handoff.group));
            // A call with `retry_after` doesn't contend while it waits after a failed attempt.
            let is_too_early = call.work.is_some_and(|it| !it.limits.retry_after.is_zero());
            // A scheduled call that is slightly early first waits for the firing time.
            let period = call.work.and(self.period).unwrap_or_default();
            let early_allowance = (period / 10).min(Duration::from_secs(30));
            call.lock == lock
                && call.mode == Mode::Forever
                && !is_behind_guard
                && call.paired_call.is_none()
                && !is_too_early
                && call.state == CallState::Pending
                && call.began + early_allowance < since
                && call.incarnation == host.incarnation
                && host.state == State::Running
                && host.late_until <= since
                && !is_checking
                && host.disturbed_at.is_none_or(|at| at <= since)
        });
        let Some(process) = waiter.map(|waiter| waiter.process) else { return };
        let Some(due) = self.due_behind_tickets(vacancy, hosts) else { return };
        if now < due {
            return events.add(due, Event::Check(Check::Successor(vacancy)));
        }
        let promise = if is_takeover { "every lease ends" } else { "a waiter takes a free lock" };
        let key = self.locks[lock].key.clone();
        self.violate(now, promise, || {
            format!(
                "nobody has used {key} since {:.3} s, and p{process} waits",
                since.as_secs_f64()
            )
        });
    }

    /// Returns the tickets that may have held up a waiter during the vacancy.
    fn tickets_during(&self, vacancy: Vacancy) -> impl Iterator<Item = &TrackedTicket> {
        self.tickets.all.values().filter(move |tracked| {
            // A listing is reused for 2 s, so a deleted ticket may still get a turn.
            let deleted = self.tickets.deleted_at(tracked.ticket.id);
            let is_long_gone = deleted.is_some_and(|at| at + self.grace() < vacancy.since);
            tracked.lock == vacancy.lock && !is_long_gone
        })
    }

    /// Whether `newcomer` has overtaken a ticket that was queued before the vacancy began.
    fn has_overtaken(&self, newcomer: &TrackedTicket, vacancy: Vacancy) -> bool {
        newcomer.created > vacancy.since
            && self.tickets_during(vacancy).any(|earlier| {
                earlier.created <= vacancy.since && newcomer.ticket.since < earlier.ticket.since
            })
    }

    /// Returns the deadline for ending the vacancy, given the tickets in the queue. Returns `None`
    /// if there's no bound, because a ticket belongs to a process that is alive but was disturbed.
    fn due_behind_tickets(&self, vacancy: Vacancy, hosts: &[Host]) -> Option<Time> {
        let slow = |time: Duration| time.mul_f64(self.slow_second);
        // A waiter gives the one ahead of it some time, and learns the outcome at its next poll.
        let step = slow(POLL + BENEFIT_OF_DOUBT) + self.round_trip * 4;

        let mut due = vacancy.due;
        let mut requests = Duration::ZERO;
        for tracked in self.tickets_during(vacancy) {
            let (id, host) = (tracked.ticket.id, &hosts[tracked.process]);
            let is_dead = tracked.has_lost_its_process(host);
            if !is_dead && host.troubled_until() > vacancy.since {
                return None;
            }

            // The new first waiter has only just started its timer, so another waiter removes the
            // expired entry.
            if self.has_overtaken(tracked, vacancy) {
                due = due.max(vacancy.due + step * 2);
            }

            // The owner may have given up the ticket but failed to delete or close it. The ticket
            // then delays other waiters until it expires. See "Order of arrival" in
            // docs/internals/protocol.md.
            let renewal = self.tickets.last_renewal(id);
            let ttl = self.tickets.ttl(id);
            let has_left = self.tickets.is_over(id);
            let is_unused = renewal.sent + ttl < vacancy.since
                || tracked.unneeded_since.is_some()
                || (tracked.is_given_up && !has_left)
                || self.tickets.is_copy(id);
            if is_dead || is_unused || has_left {
                due = due.max(vacancy.due + step);
            }

            if is_dead || is_unused || self.tickets.has_expired(id) {
                // If listings show the ticket's age, no waiter needs to watch it until it's
                // admitted.
                let looks_alive_until = renewal.applied + slow(takeover_delay(ttl) + MARGIN) + step;
                let admitted = tracked.served.filter(|at| *at <= looks_alive_until);
                let mut watched_from = renewal.applied.max(vacancy.since);
                if self.listings_tell_ages
                    && let Some(admitted) = admitted
                {
                    watched_from = watched_from.max(admitted);
                }
                due = due.max(watched_from + slow(ticket_delay(ttl) + POLL) + step);
                requests += self.round_trip * 2;
            }
        }
        Some(due + requests)
    }

    /// Counts the obstacles that a timely takeover had to get past.
    fn count_takeover(&mut self, vacancy: Vacancy, hosts: &[Host]) {
        let is_dead = |it: &&TrackedTicket| it.has_lost_its_process(&hosts[it.process]);
        let dead = self.tickets_during(vacancy).filter(is_dead).count();
        let is_overtaken = self.tickets_during(vacancy).any(|it| self.has_overtaken(it, vacancy));

        self.counts.add("successions checked");
        if dead >= 3 {
            self.counts.add(match self.listings_tell_ages {
                true => "takeovers past several dead waiters",
                false => "takeovers past several dead waiters, without times",
            });
        }
        if is_overtaken {
            self.counts.add("takeovers beside newcomers whose clocks are behind");
        }
    }
}
