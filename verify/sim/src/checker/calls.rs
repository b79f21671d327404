//! Follows each call that tries to acquire a lock, from its start to its result.
//!
//! The checker verifies three things here. An error must be explained by something that happened in
//! the run. An undisturbed waiter must replace a dead holder in time. And a call that failed or was
//! dropped must not leave its entry in the record. The last two have deadlines, so they are
//! scheduled as events and checked when their time has come.

use leaselock::{ErrorKind, HolderId};

use super::history::UserEvent;
use super::quorum::QuorumRole;
use super::writes::call_of;
use super::{CallState, Check, Checker, TrackedCall};
use crate::clock::Time;
use crate::events::{Event, Events};
use crate::host::{Host, State};

/// How a user acquires a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// `acquire`.
    Forever,
    /// `try_acquire`.
    Once,
    /// `acquire_timeout`.
    Until,
    /// `acquire`, dropped before it ends.
    Dropped,
}

/// Result of a call that acquires nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Another user holds the lock.
    Held,
    /// The work is done.
    Done,
    /// The caller dropped the future.
    Dropped,
    /// The call failed.
    Failed(ErrorKind),
}

impl Outcome {
    pub(crate) fn of_error(error: &leaselock::Error) -> Self {
        match error.kind() {
            ErrorKind::Busy => Self::Held,
            kind => Self::Failed(kind),
        }
    }
}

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
        let (with, began) = (None, now);
        let group = None;
        let tracked = TrackedCall {
            lock,
            process,
            incarnation,
            user,
            mode,
            with,
            limited,
            group,
            began,
            state,
        };
        self.calls.push(tracked);
        self.calls.len() - 1
    }

    /// A call has ended without the lock.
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

    /// Reports errors that no event of the run explains.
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
            ErrorKind::Unconfirmed => what == "a recording" || what == "the table",
            ErrorKind::Fenced { .. } | ErrorKind::Conflict => what == "the table",
            ErrorKind::TokenMismatch { .. } => what == "a break",
            ErrorKind::NotHeld => what == "a break" || what == "a resize",
            ErrorKind::LimitMismatch { .. } => what == "an acquisition" || what == "a resize",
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

    pub(crate) fn process_of(&self, call: usize) -> usize {
        self.calls[call].process
    }

    pub(crate) fn user_of(&self, call: usize) -> usize {
        self.calls[call].user
    }

    pub(crate) fn process_died(&mut self, now: Time, process: usize) {
        self.shards_died(now, process);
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

    /// Schedules a check that a waiter replaces the dead holders of this process in time.
    pub(crate) fn expect_successors(&mut self, now: Time, process: usize, events: &mut Events) {
        self.expect_shards_to_move(now, process, events);
        for (number, tracked) in self.locks.iter().enumerate() {
            let Some(lease) = tracked.record.as_ref().and_then(|record| record.holders.first())
            else {
                continue;
            };
            // In a queue, the first live waiter takes over.
            let first = tracked.record.as_ref().and_then(|record| record.waiters.first());
            let waiter = first.and_then(|ticket| call_of(&ticket.owner));
            if tracked.queue.is_some()
                && waiter.is_none_or(|waiter| self.calls[waiter].process == process)
            {
                continue;
            }
            let (ttl, polls) = match (lease.provisional_ttl, lease.session) {
                // The session may have been renewed after the first poll. The waiter then watches
                // it once more.
                (None, Some(_)) => (lease.ttl, 2.0),
                (first, _) => (first.unwrap_or(lease.ttl), 1.0),
            };
            let acquisition = tracked.acquisitions.get(&lease.id);
            let caller =
                acquisition.and_then(|acquisition| Some(self.calls[acquisition.call?].process));
            let handoff = acquisition
                .and_then(|acquisition| Some(acquisition.handoff.as_ref()?.group.process));
            if caller.or(handoff) != Some(process) {
                continue;
            }
            let wait = (ttl.mul_f64(1.02).as_secs_f64() + 0.05) * polls;
            // Waiters poll at least every 5 s, or 7.5 s after many polls. The rest allows for late timers.
            let bound = (wait + 7.5 + 0.1) * self.slow_second;
            let at = now + std::time::Duration::from_secs_f64(bound) + self.round_trip * 4;
            let (id, renewals) = (lease.id, lease.renewals);
            let check = Check::Successor { lock: number, id, renewals, died: now, waiter };
            events.add(at, Event::Check(check));
        }
    }

    pub(crate) fn check(&mut self, now: Time, check: Check, hosts: &[Host], events: &mut Events) {
        match check {
            Check::Orphan { lock, id } => self.check_orphan(now, lock, id, hosts, events),
            Check::Successor { lock, id, renewals, died, waiter } => {
                self.check_successor(now, lock, id, renewals, (died, waiter), hosts);
            }
            Check::Shards { member, died } => {
                self.check_shards_moved(now, (member, died), hosts, events);
            }
        }
    }

    fn check_successor(
        &mut self,
        now: Time,
        lock: usize,
        id: HolderId,
        renewals: u64,
        (died, waiter): (Time, Option<usize>),
        hosts: &[Host],
    ) {
        let there = self.locks[lock].record.as_ref().and_then(|record| record.entry(id));
        let only = waiter.map(|waiter| &self.calls[waiter]);
        let waiter = self.calls.iter().find(|call| {
            let host = &hosts[call.process];
            // "Conditional writes must work. The library checks that", and cannot write before. But a waiter must
            // not put the check off until the lease has ended.
            let is_checking = host.checks_until > died
                && host.check_began.is_some_and(|began| began <= died + self.grace());
            call.lock == lock
                && only.is_none_or(|only| std::ptr::eq(only, *call))
                && call.mode == Mode::Forever
                && call.with.is_none()
                && call.state == CallState::Pending
                && call.began < died
                && call.incarnation == host.incarnation
                && host.state == State::Running
                && host.late_until <= died
                && !is_checking
                && host.disturbed_at.is_none_or(|at| at <= died)
        });
        let Some(waiter) = waiter else { return };
        self.counts.add("successions checked");
        if there.is_some_and(|lease| lease.renewals == renewals) {
            let process = waiter.process;
            self.violate(now, "every lease ends", || {
                format!(
                    "the holder died at {:.3} s, and p{process} still waits",
                    died.as_secs_f64()
                )
            });
        }
    }

    /// Schedules a check whether an abandoned acquisition is still in the record.
    pub(super) fn watch_orphan(&self, now: Time, lock: usize, id: HolderId, events: &mut Events) {
        events.add(now + self.grace(), Event::Check(Check::Orphan { lock, id }));
    }

    /// Time in which an abandoned acquisition must leave the record.
    pub(super) fn grace(&self) -> std::time::Duration {
        std::time::Duration::from_secs_f64(4.0 * self.slow_second) + self.round_trip * 8
    }

    /// Checks an entry whose call has failed or still waits. Such an entry must not stay in the
    /// record: the process took it for a rival's, or left it behind (hazards H1, H2).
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
        let (ttl, session, applied, call) = match (record.entry(id), record.ticket(id)) {
            (Some(lease), _) if lease.released_at.is_some() => return,
            (Some(lease), _) => {
                let Some(acquisition) = tracked.acquisitions.get(&id) else { return };
                if acquisition.handoff.is_some() {
                    return self.check_unused(now, (lock, id), hosts, events);
                }
                (lease.ttl, lease.session, acquisition.applied, acquisition.call)
            }
            (None, Some(ticket)) => {
                let Some((seen, call)) = tracked.queue.as_ref().and_then(|queue| queue.ticket(id))
                else {
                    return;
                };
                (ticket.ttl, Some(ticket.session), seen, call)
            }
            (None, None) => return,
        };
        let waits = record.entry(id).is_none();
        let Some(call) = call.map(|call| &self.calls[call]) else { return };
        let host = &hosts[call.process];
        let gone = host.incarnation != call.incarnation || host.state == State::Dead;
        if gone {
            return;
        }
        let since = match call.state {
            CallState::Acquired(acquired) if acquired == id => return,
            CallState::GivenUp(at) => at.max(applied),
            CallState::Pending if waits => return,
            // Only the quorum acquisition knows which of its entries it still needs.
            CallState::Acquired(_) | CallState::Pending
                if tracked.quorum_role == QuorumRole::Member =>
            {
                return;
            }
            // A call for two locks holds one while it waits for the next, and releases it if that
            // is lost.
            CallState::Acquired(_) | CallState::Pending if call.with.is_some() => return,
            CallState::Acquired(_) | CallState::Pending => applied,
            CallState::Dead => return,
        };
        if now < since + self.grace() {
            // The ticket has become an entry since, or the call has ended since. Another check
            // follows.
            return;
        }
        let late_until = host.late_until.max(host.disturbed_at.unwrap_or_default());
        // A process tries to undo an entry for at least 0.9 of its lease. Its clock may be fast,
        // and it pauses between attempts. After that the entry expires.
        let patience = ttl.mul_f64(0.7);
        // An acquisition that ended before its call has been undone since. A vote ends with its round, so its time
        // counts from its write. If the store fails to answer for that long, "the lock is free when the lease expires".
        let vote =
            tracked.acquisitions.get(&id).filter(|_| tracked.quorum_role == QuorumRole::Member);
        let ended = vote.map_or(applied, |vote| vote.sent);
        let unending =
            matches!(call.state, CallState::GivenUp(at) if late_until > at.min(ended) + patience);
        // A call for two locks may have lost one while it waited for the next. That entry expires,
        // too.
        let lost = call.with.is_some() && late_until > applied;
        if call.limited || unending || lost {
            return;
        }
        let mut is_watched = false;
        if host.state == State::Paused || late_until > since {
            is_watched = now < since + self.ttl;
            if is_watched {
                self.watch_orphan(now.max(late_until), lock, id, events);
            }
            // The process needs some time after its recovery.
            let settled = late_until + std::time::Duration::from_secs_f64(3.9 * self.slow_second);
            if host.state == State::Paused || now < settled + self.round_trip * 8 {
                return;
            }
        }
        let state = call.state;
        if let Some(session) = session {
            // A process undoes entries only while it holds their session. A lost session is not
            // renewed, and its entries have no owner.
            let Some(renewed) = self.sessions.renewed(session) else { return };
            if renewed < since.max(late_until) + self.grace() {
                // Two checks after each one would double their number again and again.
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
        let waiters = record.waiters.iter().filter(|ticket| call_of(&ticket.owner) == Some(call));
        holders.filter(is_its).chain(waiters.map(|ticket| ticket.id)).collect()
    }
}
