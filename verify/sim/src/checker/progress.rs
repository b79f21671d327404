//! Checks that, while the store is healthy, progress never depends on winning a race.
//!
//! However busy other processes keep the record:
//!
//! - a holder keeps its lease, and its release is confirmed;
//! - an operator's write gets through;
//! - a call returns once it may not wait any longer.
//!
//! High latency to the store is no excuse. Only a fault is, or a TTL that is too short for that
//! latency.

use std::time::Duration;

use leaselock::ErrorKind;
use proto::record::Mode;

use super::Checker;
use super::ledger::locks::QuorumRole;
use super::ledger::users::{CallState, Mode as CallMode, TrackedCall};
use crate::clock::Time;
use crate::events::{Check, Event, Events};
use crate::host::{Host, State};

/// After its listings fail, a process works without the queue for a minute, and so misses other
/// processes' tickets.
const WITHOUT_QUEUE: Duration = Duration::from_secs(60);

/// The longest poll interval of a process that is waiting for another process's store check.
const CHECK_POLL: Duration = Duration::from_secs(3);

/// How long a call may keep trying while it only loses races, however short its timeout.
const CONTENTION: Duration = Duration::from_secs(5);

/// How long a call with a timeout may then take to leave the queue.
const WITHDRAWAL: Duration = Duration::from_secs(2);

/// The record counts as busy if the lock was acquired this many more times during one hold.
const BUSY: u64 = 20;

impl Checker {
    /// Whether `process` has run undisturbed since `since`, and no request from any process has had
    /// a fault. A stall in another process doesn't count as a fault.
    pub(super) fn is_healthy(&self, process: usize, since: Time, hosts: &[Host]) -> bool {
        let host = &hosts[process];
        // A faulty request can arrive three TTLs late.
        let aftermath = (WITHOUT_QUEUE + self.ttl * 3).mul_f64(self.slow_second);
        let is_recovered = |host: &Host| host.faulty_at.is_none_or(|at| at + aftermath < since);
        host.state == State::Running
            && !host.shutting_down
            && host.troubled_until() <= since
            && hosts.iter().all(is_recovered)
    }

    /// Whether this guard's holder is guaranteed to keep its lease and get its release through.
    /// That requires a TTL of at least 40 of its round trips plus 4 s.
    fn must_keep_lease(&self, number: usize, hosts: &[Host]) -> bool {
        let guard = &self.guards[number];
        let tracked = &self.locks[guard.lock];
        let Some(acquisition) = tracked.acquisitions.get(&guard.id) else { return false };
        let Some(call) = acquisition.call.map(|call| &self.calls[call]) else { return false };

        // Users of the other locks may renew manually, or not at all.
        let is_renewed = tracked.is_polled && tracked.quorum_role == QuorumRole::None;
        let is_near_enough =
            guard.ttl >= hosts[guard.process].round_trip * 40 + Duration::from_secs(4);
        // The call's ticket may be older than the call.
        let since = call.began.saturating_sub(guard.ttl);
        is_renewed
            && is_near_enough
            && !self.tickets.is_marked(guard.id)
            && self.is_healthy(guard.process, since, hosts)
    }

    /// Called when a guard's lease runs out. `how` describes this for the violation message.
    pub(super) fn judge_expiry(&mut self, now: Time, number: usize, how: &str, hosts: &[Host]) {
        if self.must_keep_lease(number, hosts) {
            let guard = &self.guards[number];
            let what = format!("p{}'s {}: {how}", guard.process, guard.id);
            self.violate(now, "a holder keeps its lease on a healthy store", || what);
        }
    }

    /// Called when a release returns without having found the lease lost.
    pub(super) fn judge_release(
        &mut self,
        now: Time,
        number: usize,
        is_confirmed: bool,
        hosts: &[Host],
    ) {
        if !self.must_keep_lease(number, hosts) {
            return;
        }
        let guard = &self.guards[number];
        let (id, process, ttl) = (guard.id, guard.process, guard.ttl);
        if !is_confirmed {
            let what = || format!("p{process}'s {id}");
            return self.violate(now, "a release is confirmed on a healthy store", what);
        }

        let tracked = &self.locks[guard.lock];
        let acquisition = &tracked.acquisitions[&id];
        if tracked.highest.saturating_sub(acquisition.token) >= BUSY {
            self.counts.add("releases confirmed on a busy record");
            if now > acquisition.applied + ttl {
                self.counts.add("leases kept on a busy record");
            }
        }
    }

    /// Called when a break, resize or downgrade that started at `began` returns, with its `error`
    /// if it failed.
    pub(crate) fn judge_update(
        &mut self,
        now: Time,
        (process, began): (usize, Time),
        what: &str,
        error: Option<ErrorKind>,
        hosts: &[Host],
    ) {
        let is_near_enough = self.ttl >= hosts[process].round_trip * 40 + Duration::from_secs(4);
        if !is_near_enough || !self.is_healthy(process, began, hosts) {
            return;
        }
        self.counts.add("updates on a healthy store");
        if let Some(kind @ (ErrorKind::Unavailable | ErrorKind::Conflict)) = error {
            self.violate(now, "an update is carried through on a healthy store", || {
                format!("p{process}: {what} ended with {kind:?}")
            });
        }
    }

    /// Schedules a check that `call` returns in time. The call asks for `mode`, and may wait for up
    /// to `limit`.
    pub(crate) fn expect_return(
        &self,
        now: Time,
        call: usize,
        (limit, mode): (Duration, Mode),
        hosts: &[Host],
        events: &mut Events,
    ) {
        let TrackedCall { lock, process, .. } = self.calls[call];
        if self.locks[lock].quorum_role != QuorumRole::None {
            return;
        }
        // Losing a race tells an exclusive caller that the lock was busy. There may still be
        // capacity for a shared caller, so it retries a few times with backoff.
        let (round_trips, pauses) = match mode {
            Mode::Exclusive => (16, Duration::from_millis(250)),
            Mode::Shared => (32, Duration::from_secs(2)),
        };
        let wait = (limit + pauses).mul_f64(self.slow_second);
        let mut due = now + wait + hosts[process].round_trip * round_trips;
        if mode == Mode::Shared {
            due = due.max(self.end_of_contention(call, hosts));
        }
        events.add(due, Event::Check(Check::Return { call, may_pause: true }));
    }

    /// Returns when `call` must have returned if it only loses races, or pauses for priority
    /// tickets.
    fn end_of_contention(&self, call: usize, hosts: &[Host]) -> Time {
        let TrackedCall { process, began, mode, .. } = self.calls[call];
        let longest = if mode == CallMode::Once { CONTENTION } else { CONTENTION + WITHDRAWAL };
        began + longest.mul_f64(self.slow_second) + hosts[process].round_trip * 2
    }

    pub(super) fn check_return(
        &mut self,
        now: Time,
        (call, may_pause): (usize, bool),
        hosts: &[Host],
        events: &mut Events,
    ) {
        let TrackedCall { lock, process, began, state, mode, .. } = self.calls[call];
        // The first use of a new store can exceed the timeout, because of the store check.
        let host = &hosts[process];
        let is_checking = host.asked_for_check.is_some_and(|at| at + CHECK_POLL >= began);
        if is_checking || !self.is_healthy(process, began, hosts) {
            return;
        }
        // A call pauses for a priority ticket before it gives up.
        if state == CallState::Pending && may_pause && self.was_paused(lock, began) {
            let pause = Duration::from_secs(2).max(host.round_trip * 10).mul_f64(self.slow_second);
            let due = (now + pause).max(self.end_of_contention(call, hosts));
            return events.add(due, Event::Check(Check::Return { call, may_pause: false }));
        }
        self.counts.add("calls whose return was checked");
        if state == CallState::Pending {
            self.violate(now, "a call returns soon after its wait is over", || {
                format!("p{process}'s c{call}, {mode:?}, began at {:.3} s", began.as_secs_f64())
            });
        }
    }
}
