//! Checks hand-offs, in which the users of one opened store (a *group*) pass a lease on without
//! writing the record.
//!
//! The record shows a single entry for all of these holders, so the checker follows the lease
//! through their guards. Each token must have been reserved by a write, and tokens must increase. A
//! process may keep handing off a lease for only a limited time, and must hand off or release a
//! lease that has no holder.

use leaselock::{HolderId, LeaseStatus, LossReason};
use proto::record::Kind;

use super::Checker;
use super::guards::{is_held, trusts};
use super::ledger::locks::{Acquisition, HandoffLease};
use super::ledger::users::{CallState, HandoffGroup};
use crate::clock::Time;
use crate::events::{Check, Event, Events};
use crate::host::{Host, State};

/// A process hands off a lease for at most 5 s before other processes get a chance (hazard H29).
/// The excess allows for rounding in the simulated clocks.
const MAX_BATCH: Time = Time::from_micros(5_000_010);

impl Checker {
    /// Notes that a call may share its group's lease.
    pub(crate) fn call_joins_group(&mut self, call: usize, group: HandoffGroup) {
        self.calls[call].group = Some(group);
    }

    /// Notes the tokens that an applied write has reserved for hand-offs.
    pub(super) fn note_reserved(&mut self, lock: usize) {
        let tracked = &mut self.locks[lock];
        let Some(record) = &tracked.record else { return };
        let Some(lease) = record.holders.first() else { return };
        let acquisition = tracked.acquisitions.get_mut(&lease.id);
        let Some(handoff) = acquisition.and_then(|acquisition| acquisition.handoff.as_mut()) else {
            return;
        };
        let before = std::mem::replace(&mut handoff.reserved, record.token.get());
        if before < handoff.reserved {
            let how = if lease.renewals == 0 { "an acquisition" } else { "a renewal" };
            self.counts.add(&format!("tokens reserved by {how}"));
        }
    }

    /// Checks the hand-off to a new guard in a group, and returns the id of the lease that it
    /// holds.
    pub(super) fn find_handoff_lease(
        &mut self,
        now: Time,
        call: usize,
        (id, token): (HolderId, u64),
        status: &LeaseStatus,
        hosts: &[Host],
    ) -> HolderId {
        let (lock, Some(group)) = (self.calls[call].lock, self.calls[call].group) else {
            return id;
        };
        let its = |acquisition: &Acquisition| {
            acquisition.token <= token
                && acquisition.handoff.as_ref().is_some_and(|it| it.group == group)
        };
        let acquisitions =
            self.locks[lock].acquisitions.iter_mut().filter(|(_, acquisition)| its(acquisition));
        let Some((lease, acquisition)) =
            acquisitions.max_by_key(|(_, acquisition)| acquisition.token)
        else {
            return id;
        };
        let (lease, first) = (*lease, acquisition.token);
        let Some(handoff) = &mut acquisition.handoff else { return id };
        let process = group.process;
        if lease == id {
            handoff.began.get_or_insert(now);
            if token != first {
                self.violate(now, "one owner in the record", || {
                    format!("p{process} acquired {token} for {first}")
                });
            }
            return lease;
        }
        let (reserved, began) = (handoff.reserved, handoff.began);
        let host = &hosts[process];
        self.counts.add("hand-offs inside a process");
        if self.locks[lock].record.as_ref().is_some_and(|record| record.kind == Kind::Once) {
            self.counts.add("hand-offs of a key");
        }
        if !is_held(status) && !host.shutting_down {
            self.violate(now, "a lock that is handed on is held", || {
                format!("p{process} acquired {token}: {:?}", status.phase)
            });
        }
        if token > reserved {
            self.violate(now, "a token is handed on only after a write has reserved it", || {
                format!("p{process} acquired {token} of {reserved}")
            });
        }
        let calm = |began: &Time| host.disturbed_at.is_none_or(|at| at < *began);
        if let Some(began) = began.filter(calm) {
            let clock = &host.clock;
            if clock.boot(now).since(clock.boot(began)) > MAX_BATCH {
                self.violate(now, "a process hands a lock on for at most 5 s", || {
                    format!("p{process} has held since {:.6} s", began.as_secs_f64())
                });
            }
        }
        lease
    }

    /// Checks that a new guard's token is larger than that of every earlier trusted guard.
    pub(super) fn judge_entry(&mut self, now: Time, number: usize, token: u64, hosts: &[Host]) {
        let guard = &self.guards[number];
        let (lock, process) = (guard.lock, guard.process);
        let tracked = &mut self.locks[lock];
        let excused =
            tracked.acquisitions.get(&guard.id).and_then(|acquisition| acquisition.excused);
        if tracked.is_polled || excused.is_some() || !trusts(guard, now, hosts) {
            return;
        }
        let entered = tracked.highest_trusted;
        tracked.highest_trusted = entered.max(token);
        if token <= entered {
            self.violate(now, "tokens rise", || {
                format!("p{process} acquired {token} after {entered}")
            });
        }
    }

    /// Notes that a user in a group has stopped holding the lease. `loss` is set if the lease was
    /// lost.
    pub(super) fn handoff_holder_left(
        &mut self,
        now: Time,
        number: usize,
        loss: Option<&LossReason>,
    ) {
        let guard = &self.guards[number];
        if guard.handoff_token.is_none() {
            return;
        }
        let (lock, id) = (guard.lock, guard.id);
        let acquisition = self.locks[lock].acquisitions.get_mut(&id);
        let Some(handoff) = acquisition.and_then(|acquisition| acquisition.handoff.as_mut()) else {
            return;
        };
        handoff.left = Some(now);
        let group = handoff.group;
        if loss.is_some()
            && !std::mem::replace(&mut handoff.lost, true)
            && self.group_waits(lock, group)
        {
            self.counts.add("leases lost with waiters in the process");
        }
    }

    /// Whether any user in `group` is waiting for `lock`.
    pub(super) fn group_waits(&self, lock: usize, group: HandoffGroup) -> bool {
        self.calls.iter().rev().any(|call| {
            call.lock == lock && call.group == Some(group) && call.state == CallState::Pending
        })
    }

    /// Whether any user in `group` holds `lock`.
    pub(super) fn group_holds(&self, lock: usize, group: HandoffGroup) -> bool {
        let its = |id: &HolderId| {
            let acquisition = self.locks[lock].acquisitions.get(id);
            let handoff = acquisition.and_then(|acquisition| acquisition.handoff.as_ref());
            handoff.is_some_and(|handoff| handoff.group == group)
        };
        self.guards.iter().any(|guard| guard.lock == lock && !guard.over && its(&guard.id))
    }

    /// Whether a user in `process` is queued behind another user in its group, who either holds the
    /// lock or is contending on the group's behalf.
    pub(crate) fn has_queue(&self, process: usize) -> bool {
        let waiting = self.calls.iter().filter(|call| call.state == CallState::Pending);
        let waiting = waiting.filter_map(|call| Some((call.lock, call.group?)));
        let waiting: Vec<_> = waiting.filter(|(_, group)| group.process == process).collect();
        waiting
            .iter()
            .enumerate()
            .any(|(number, one)| waiting[..number].contains(one) || self.group_holds(one.0, one.1))
    }

    /// Schedules a check of a shared lease after one of its holders has left it.
    pub(crate) fn watch_shared_lease(&self, now: Time, number: usize, events: &mut Events) {
        let guard = &self.guards[number];
        if guard.handoff_token.is_some() {
            self.watch_orphan(now, guard.lock, guard.id, events);
        }
    }

    /// Returns the shared leases that this entry's ticket had in a record that was then deleted by
    /// hand. Nothing shows that the ticket has had its turn any more, so other processes admit it
    /// again.
    fn deleted_leases_of_ticket(
        &self,
        lock: usize,
        acquisition: &Acquisition,
    ) -> impl Iterator<Item = (HolderId, &HandoffLease)> {
        let ticket = acquisition.ticket;
        self.locks[lock].acquisitions.iter().filter_map(move |(id, earlier)| {
            let is_its = ticket.is_some() && earlier.ticket == ticket && earlier.excused.is_some();
            is_its.then_some((*id, earlier.handoff.as_ref()?))
        })
    }

    fn has_guard(&self, lock: usize, id: HolderId) -> bool {
        self.guards.iter().rev().any(|guard| (guard.lock, guard.id) == (lock, id) && !guard.over)
    }

    /// Checks a shared lease that has no holder. Unless the lease was lost, its process must have
    /// handed it off or released it.
    pub(super) fn check_unused(
        &mut self,
        now: Time,
        (lock, id): (usize, HolderId),
        hosts: &[Host],
        events: &mut Events,
    ) {
        let Some(acquisition) = self.locks[lock].acquisitions.get(&id) else { return };
        let Some(handoff) = &acquisition.handoff else { return };
        let group = handoff.group;
        let host = &hosts[group.process];
        let gone = host.incarnation != group.incarnation || host.state != State::Running;
        let excused = acquisition.excused.is_some() || self.is_ticket_over(Some(acquisition));
        if gone || handoff.lost || excused || self.has_guard(lock, id) {
            return;
        }

        let mut since = handoff.left.unwrap_or(acquisition.applied);
        for (earlier, lease) in self.deleted_leases_of_ticket(lock, acquisition) {
            // A lost lease leaves its ticket to expire.
            if lease.lost {
                return;
            }
            // The group doesn't read the record until its holder has noticed the deletion, or left.
            // `guards` checks that the holder notices in time.
            let left = if self.has_guard(lock, earlier) { Some(now) } else { lease.left };
            since = since.max(left.unwrap_or_default());
        }

        let late_until = host.troubled_until();
        // The process may have failed to delete a ticket, which another process then admitted.
        let opened = acquisition.ticket.and_then(|ticket| self.tickets.opened(ticket));
        if late_until > opened.unwrap_or(acquisition.applied) {
            return;
        }
        let due = since + self.time_to_use(acquisition);
        if now < due {
            events.add(due, Event::Check(Check::Orphan { lock, id }));
            return;
        }
        let since = since.as_secs_f64();
        if self.group_waits(lock, group) {
            self.violate(now, "a lease with waiters in its process is handed on", || {
                format!("p{}'s {id} has had no holder since {since:.6} s", group.process)
            });
        } else {
            self.violate(now, "an abandoned acquisition leaves the record", || {
                format!("p{}'s {id} has had no holder since {since:.6} s", group.process)
            });
        }
    }
}
