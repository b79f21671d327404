//! Tracks each call that tries to acquire a lock, from its start to its result.
//!
//! This module checks two things:
//!
//! - Every error must be explained by something that happened in the run.
//! - A call that failed or was dropped must not leave its entry in the record as an *orphan*.
//!   Cleanup takes time, so this check is scheduled as an event for the cleanup deadline.

use std::time::Duration;

use leaselock::{ErrorKind, HolderId};

use super::Checker;
use super::ledger::history::UserEvent;
use super::ledger::locks::{Acquisition, QuorumRole, TrackedLock};
use super::ledger::users::{CallState, Claim, Mode, Outcome, TrackedCall};
use super::queue::POLL;
use crate::clock::Time;
use crate::events::{Check, Event, Events};
use crate::host::{Host, State};

impl Checker {
    pub(crate) fn call_begins(
        &mut self,
        now: Time,
        lock: usize,
        process: usize,
        incarnation: u32,
        user: usize,
        (mode, limited): (Mode, bool),
    ) -> usize {
        self.locks[lock].recording.add(user, UserEvent::Acquiring);
        let state = CallState::Pending;
        let (paired_call, began) = (None, now);
        let group = None;
        let tracked = TrackedCall {
            lock,
            process,
            incarnation,
            user,
            mode,
            paired_call,
            limited,
            group,
            work: None,
            claim: Claim::ALONE,
            began,
            state,
        };
        self.calls.push(tracked);
        self.calls.len() - 1
    }

    /// Called when a call ends without acquiring the lock.
    pub(crate) fn call_ends(
        &mut self,
        now: Time,
        call: usize,
        outcome: Outcome,
        shut_down: bool,
        events: &mut Events,
    ) {
        let TrackedCall { lock, user, process, .. } = self.calls[call];
        self.locks[lock].recording.add(user, UserEvent::Acquired(None));
        self.calls[call].state = CallState::GivenUp(now);
        let group = self.calls[call].group;
        if group.is_some_and(|group| self.group_holds(lock, group)) {
            match outcome {
                Outcome::Dropped => self.counts.add("waiters inside a process dropped"),
                Outcome::Held => self.counts.add("failed calls beside a holder in the process"),
                _ => {}
            }
        }
        match outcome {
            Outcome::Held => self.counts.add("calls that found the lock held"),
            Outcome::Done => self.counts.add("calls that found the work done"),
            Outcome::Refused => {}
            Outcome::Dropped => self.counts.add("calls dropped"),
            Outcome::Failed(kind) => {
                self.counts.add(&format!("calls failed: {kind:?}"));
                self.judge_error(now, process, "an acquisition", kind, shut_down);
            }
        }
        for lock in self.records_of(lock) {
            for id in self.entries_of(call, lock) {
                self.watch_orphan(now, lock, id, events);
            }
        }
    }

    /// Reports a violation if nothing in the run explains an error of this `kind`.
    pub(crate) fn judge_error(
        &mut self,
        now: Time,
        process: usize,
        what: &str,
        kind: ErrorKind,
        shut_down: bool,
    ) {
        let explained = match kind {
            ErrorKind::Unavailable | ErrorKind::PermissionDenied | ErrorKind::Lost => true,
            ErrorKind::ShutDown => shut_down,
            ErrorKind::Unconfirmed => ["a recording", "a batch", "the table"].contains(&what),
            ErrorKind::Fenced | ErrorKind::Conflict => what == "the table",
            ErrorKind::TokenMismatch => what == "a break" || what == "forgetting",
            ErrorKind::NotHeld => ["a break", "a resize", "forgetting", "a repair"].contains(&what),
            ErrorKind::Busy => what == "a repair",
            ErrorKind::LimitMismatch => what == "an acquisition" || what == "a resize",
            _ => false,
        };
        if !explained {
            let promise = match kind {
                ErrorKind::Internal => "no call ends with an internal error",
                ErrorKind::UnreadableRecord => "every record that the library writes is readable",
                ErrorKind::UnfitStore => "a store that honours conditions passes the check",
                _ => "a call fails only for a reason",
            };
            self.violate(now, promise, || format!("p{process}: {what} ended with {kind:?}"));
        }
    }

    /// Checks that a plain lock didn't fail for lack of list or delete permission. A plain lock can
    /// work without its queue.
    pub(crate) fn judge_denial(&mut self, now: Time, call: usize, hosts: &[Host]) {
        let TrackedCall { lock, process, .. } = self.calls[call];
        if hosts[process].was_denied {
            return;
        }
        self.counts.add("fair calls that were denied the queue");
        if !self.locks[lock].is_polled {
            self.violate(now, "a plain lock needs neither listings nor deletions", || {
                format!("p{process}'s c{call}")
            });
        }
    }

    pub(crate) fn process_of(&self, call: usize) -> usize {
        self.calls[call].process
    }

    pub(crate) fn user_of(&self, call: usize) -> usize {
        self.calls[call].user
    }

    pub(crate) fn process_died(&mut self, process: usize) {
        for call in self.calls.iter_mut().filter(|call| call.process == process) {
            if call.state == CallState::Pending {
                call.state = CallState::Dead;
            }
        }
        for number in 0..self.guards.len() {
            let guard = &self.guards[number];
            if guard.process == process && !guard.over {
                self.guard_disappears(number);
            }
        }
    }

    pub(crate) fn check(&mut self, now: Time, check: Check, hosts: &[Host], events: &mut Events) {
        match check {
            Check::Orphan { lock, id } => self.check_orphan(now, lock, id, hosts, events),
            Check::Successor(vacancy) => self.check_successor(now, vacancy, hosts, events),
            Check::Return { call, may_pause } => {
                self.check_return(now, (call, may_pause), hosts, events)
            }
            Check::Ticket(id) => self.check_ticket(now, id, hosts, events),
        }
    }

    /// Schedules a check that an abandoned acquisition has left the record.
    pub(super) fn watch_orphan(&self, now: Time, lock: usize, id: HolderId, events: &mut Events) {
        events.add(now + self.grace(), Event::Check(Check::Orphan { lock, id }));
    }

    /// The time allowed for an abandoned acquisition to leave the record.
    pub(super) fn grace(&self) -> Duration {
        Duration::from_secs_f64(4.0 * self.slow_second) + self.round_trip * 8
    }

    /// The time allowed for a process to use or remove an entry. If another process wrote the
    /// entry, this includes the poll by which the owner finds out.
    pub(super) fn time_to_use(&self, acquisition: &Acquisition) -> Duration {
        let poll = if acquisition.is_admitted { POLL } else { Duration::ZERO };
        self.grace() + poll.mul_f64(self.slow_second)
    }

    /// Checks an entry whose call has failed or is still waiting. If such an entry stays in the
    /// record, its process has either mistaken it for a rival's or left it behind (hazards H1, H2).
    fn check_orphan(
        &mut self,
        now: Time,
        lock: usize,
        id: HolderId,
        hosts: &[Host],
        events: &mut Events,
    ) {
        let tracked = &self.locks[lock];
        let Some(record) = &tracked.record else { return };
        let Some(lease) = record.entry(id) else { return };
        let Some(acquisition) = tracked.acquisitions.get(&id) else { return };
        if acquisition.handoff.is_some() {
            return self.check_unused(now, (lock, id), hosts, events);
        }
        let (ttl, ticket, applied) = (lease.ttl, lease.ticket_id(), acquisition.applied);
        let Some(call) = acquisition.call.map(|call| &self.calls[call]) else { return };
        let host = &hosts[call.process];
        let gone = host.incarnation != call.incarnation || host.state == State::Dead;
        if gone {
            return;
        }
        let since = match call.state {
            CallState::Acquired(acquired) if acquired == id => return,
            CallState::GivenUp(at) => at.max(applied),
            // Only the quorum acquisition knows which of its entries it still needs.
            CallState::Acquired(_) | CallState::Pending
                if tracked.quorum_role == QuorumRole::Member =>
            {
                return;
            }
            // A call for two locks holds one while it waits for the next, and releases the held
            // lock if its lease is lost.
            CallState::Acquired(_) | CallState::Pending if call.paired_call.is_some() => return,
            CallState::Acquired(_) | CallState::Pending => applied,
            CallState::Dead => return,
        };
        if now < since + self.grace() {
            // The call ended after this check was scheduled, and has scheduled another.
            return;
        }
        let due = applied + self.time_to_use(acquisition);
        if call.state == CallState::Pending && now < due {
            return events.add(due, Event::Check(Check::Orphan { lock, id }));
        }
        let late_until = host.troubled_until();
        // A process keeps trying to clean up an entry for at least 0.9 of its TTL, and then lets it
        // expire. We use less, because its clock may be fast and it backs off between attempts.
        let cleanup_window = ttl.mul_f64(0.7);
        // If an acquisition ended before its call did, cleanup began at that point. A quorum vote
        // ends with its round, so its time counts from its write. If the store is unresponsive for
        // that long, the lock is freed by lease expiry instead.
        let vote =
            tracked.acquisitions.get(&id).filter(|_| tracked.quorum_role == QuorumRole::Member);
        let ended = vote.map_or(applied, |vote| vote.sent);
        let unending = match call.state {
            CallState::GivenUp(at) => late_until > at.min(ended) + cleanup_window,
            // The call abandoned this id and acquired the lock under another.
            CallState::Acquired(_) => late_until > ended + cleanup_window,
            CallState::Pending | CallState::Dead => false,
        };
        // A call for two locks may have lost one while waiting for the next. That entry is also
        // left to expire.
        let lost = call.paired_call.is_some() && late_until > applied;
        // A run that lost its entry acquires another to record its success. If faults keep it from
        // recording, it leaves that entry to expire: a release would let others repeat the work.
        let is_unrecorded = is_for_recording(tracked, call, acquisition) && late_until > applied;
        if call.limited || unending || lost || is_unrecorded {
            return;
        }
        let mut is_watched = false;
        if host.state == State::Paused || late_until > since {
            is_watched = now < since + self.ttl;
            if is_watched {
                self.watch_orphan(now.max(late_until), lock, id, events);
            }
            // Give the process some time after it recovers.
            let settled = late_until + Duration::from_secs_f64(3.9 * self.slow_second);
            let poll = self.time_to_use(acquisition) - self.grace();
            if host.state == State::Paused || now < settled + poll + self.round_trip * 8 {
                return;
            }
        }
        let state = call.state;
        if let Some(ticket) = ticket {
            // A process cleans up entries only while it holds their ticket. A lost ticket isn't
            // renewed, and its entries have no owner.
            let Some(renewed) = self.tickets.renewed(ticket) else { return };
            if renewed < since.max(late_until) + self.grace() {
                // Schedule at most one follow-up, or the number of checks would keep doubling.
                if !is_watched && now < since.max(late_until) + self.ttl * 4 {
                    self.watch_orphan(now, lock, id, events);
                }
                return;
            }
        }
        self.counts.add("orphans");
        self.violate(now, "an abandoned acquisition leaves the record", || {
            format!("{id} was applied at {:.3} s, its call is {state:?}", since.as_secs_f64())
        });
    }

    fn entries_of(&self, call: usize, lock: usize) -> Vec<HolderId> {
        let tracked = &self.locks[lock];
        let Some(record) = &tracked.record else { return Vec::new() };
        let holders = record.holders.iter().map(|lease| lease.id);
        let is_its = |id: &HolderId| {
            tracked.acquisitions.get(id).is_some_and(|acquisition| acquisition.call == Some(call))
        };
        holders.filter(is_its).collect()
    }
}

/// Whether `call` made `acquisition` after its run had begun, and that run's work has succeeded.
fn is_for_recording(tracked: &TrackedLock, call: &TrackedCall, acquisition: &Acquisition) -> bool {
    let CallState::Acquired(run) = call.state else { return false };
    tracked.work.succeeded.values().any(|id| *id == run)
        && tracked.acquisitions.get(&run).is_some_and(|first| first.applied < acquisition.sent)
}
