//! Checks mutual exclusion by tracking which guards are trusted, and when.
//!
//! A guard is *trusted* while its process is running, its status says that it's held, and its
//! deadline hasn't passed by that process's own clocks. At most one guard per lock may be trusted,
//! and its entry must be in the record. We check this after writes, and whenever a user reports on
//! its guard.
//!
//! This module also checks that:
//!
//! - every loss has a cause and is reported in time;
//! - a lost guard is never held again;
//! - an overdue guard is held again only after a renewal.

use std::time::Duration;

use futures::FutureExt;
use leaselock::clock::{ClockReading, WallTime};
use leaselock::{HolderId, LeasePhase, LeaseStatus, LeaseWatch, LossReason, ReleaseOutcome};
use proto::record::Mode;

use super::Checker;
use super::ledger::history::UserEvent;
use super::ledger::locks::{Acquisition, QuorumRole};
use super::ledger::users::{CallState, Claim, Observer, TrackedGuard};
use crate::clock::{Time, with_fixed_reading};
use crate::host::{Host, State};

/// The time allowed for the library to notice a clock jump or a pause. It checks the clocks every
/// second.
pub(super) const DETECTION_DELAY: Duration = Duration::from_millis(1200);

impl Checker {
    /// Called when a call acquires a lock. Returns the new guard's number.
    #[allow(clippy::too_many_arguments, reason = "what is known of a guard")]
    pub(crate) fn guard_begins(
        &mut self,
        now: Time,
        call: usize,
        id: HolderId,
        token: u64,
        ttl: Duration,
        observer: Observer,
        status: LeaseStatus,
        hosts: &[Host],
    ) -> usize {
        let id = self.find_handoff_lease(now, call, (id, token), &status, hosts);
        let tracked = &mut self.calls[call];
        let handoff_token = tracked.group.map(|_| token);
        tracked.state = CallState::Acquired(id);
        let (lock, process, user) = (tracked.lock, tracked.process, tracked.user);
        let recording = &mut self.locks[lock].recording;
        recording.add(user, UserEvent::Acquired(Some(token)));
        let last_check = recording.reserve_slot();
        self.counts.add("acquisitions");
        if self.locks[lock].quorum_role == QuorumRole::Lock {
            self.wins(now, call, id, token);
        }
        self.judge_not_late(now, lock, id);
        let group = self.calls[call].group;
        let acquisition = self.locks[lock].acquisitions.get(&id);
        let is_its = |acquisition: &Acquisition| match group {
            Some(group) => {
                acquisition.handoff.as_ref().is_some_and(|handoff| handoff.group == group)
            }
            None => acquisition.call == Some(call),
        };
        if !acquisition.is_some_and(is_its) {
            self.violate(now, "one owner in the record", || {
                format!("p{process} acquired {id}, which was never in the record as its own")
            });
        }
        self.guards.push(TrackedGuard {
            lock,
            process,
            user,
            id,
            began: now,
            ttl,
            observer,
            status,
            over: false,
            said_lost: false,
            releasing: false,
            has_failed: false,
            last_check,
            claim: Claim::ALONE,
            busy: false,
            handoff_token,
        });
        self.judge_entry(now, self.guards.len() - 1, token, hosts);
        self.check_trust(now, lock, hosts);
        self.guards.len() - 1
    }

    /// Called when a holder checks its guard. `held` is what the guard reported.
    pub(crate) fn guard_checked(&mut self, now: Time, number: usize, held: bool, hosts: &[Host]) {
        self.refresh(now, number, hosts);
        let guard = &self.guards[number];
        let (lock, user, id, process) = (guard.lock, guard.user, guard.id, guard.process);
        if !held {
            self.guards[number].said_lost = true;
            return;
        }
        let (said_lost, trusted) = (guard.said_lost, trusts(guard, now, hosts));
        let status = format!("{:?}", guard.status);
        if said_lost {
            self.violate(now, "a lost guard is never held again", || format!("p{process}'s {id}"));
        }
        if !trusted {
            self.violate(now, "a guard is held only before its deadline", || {
                format!("p{process}'s {id}: {status}")
            });
        }
        let token = self.token_of(number);
        let recording = &mut self.locks[lock].recording;
        recording.add(user, UserEvent::Trusted(token));
        self.guards[number].last_check = recording.reserve_slot();
        self.check_trust(now, lock, hosts);
    }

    /// Stores a guard's new status, and checks the transition from the previous one.
    pub(crate) fn update_guard_status(&mut self, now: Time, number: usize, status: LeaseStatus) {
        let before = std::mem::replace(&mut self.guards[number].status, status.clone());
        let guard = &self.guards[number];
        let (id, process, tracked) = (guard.id, guard.process, &self.locks[guard.lock]);
        let acquisition = tracked.acquisitions.get(&id);
        let kind = match (tracked.quorum_role, acquisition.and_then(|it| it.ticket)) {
            (QuorumRole::Lock, _) => "quorums",
            (_, Some(_)) if tracked.is_polled => "leases under tickets",
            _ => "leases",
        };
        // A guard for two locks combines both leases in its status, which may hide a renewal of
        // one.
        let is_pair = self.other_acquisition(acquisition).is_some();
        let what = || format!("p{process}'s {id}");

        if has_ended(&before) && !has_ended(&status) {
            self.violate(now, "a lost guard is never held again", what);
        }
        match (is_overdue(&before), &status.phase) {
            (false, LeasePhase::Overdue) => self.counts.add(&format!("{kind} overdue")),
            (true, LeasePhase::Held | LeasePhase::AtRisk) => {
                self.counts.add(&format!("overdue {kind} held again"));
                let is_renewed = status.renewals > before.renewals
                    || status.wall_deadline != before.wall_deadline;
                if !is_renewed && !is_pair {
                    self.violate(now, "only a renewal makes an overdue lease held", what);
                }
            }
            (true, LeasePhase::Lost(LossReason::TakenOver { .. })) => {
                self.counts.add("overdue leases taken over");
            }
            _ => {}
        }
    }

    /// Called when a holder loses its lease.
    pub(crate) fn guard_lost(
        &mut self,
        now: Time,
        number: usize,
        reason: &LossReason,
        hosts: &[Host],
    ) {
        self.guard_ends(now, number, hosts);
        self.handoff_holder_left(now, number, Some(reason));
        self.judge_loss(now, number, reason, hosts);
    }

    /// Called when a detached lease is resumed.
    pub(crate) fn guard_resumed(
        &mut self,
        now: Time,
        number: usize,
        observer: Observer,
        status: LeaseStatus,
        hosts: &[Host],
    ) {
        self.refresh(now, number, hosts);
        let guard = &mut self.guards[number];
        let (lock, id, process) = (guard.lock, guard.id, guard.process);
        if trusts(guard, now, hosts) {
            self.violate(now, "a detached lease is not held", || format!("p{process}'s {id}"));
        }
        let guard = &mut self.guards[number];
        (guard.observer, guard.status, guard.said_lost) = (observer, status, false);
        self.check_trust(now, lock, hosts);
    }

    /// Called when a detached lease is released, or the library reports it lost.
    pub(crate) fn detached_guard_ended(&mut self, now: Time, number: usize) {
        let guard = &self.guards[number];
        let (id, process) = (guard.id, guard.process);
        let record = self.locks[guard.lock].record.as_ref();
        let there = record.and_then(|record| record.entry(id));
        if there.is_some() && !self.tickets.is_marked(id) {
            self.violate(now, "a detached lease is lost only for a reason", || {
                format!("p{process}'s {id}")
            });
        }
    }

    /// Called when a guard has ended, at some point since its holder last checked it.
    pub(crate) fn guard_ends(&mut self, now: Time, number: usize, hosts: &[Host]) {
        self.refresh(now, number, hosts);
        self.guard_disappears(number);
        self.handoff_holder_left(now, number, None);
        let guard = &self.guards[number];
        let (lock, user) = (guard.lock, guard.user);
        self.locks[lock].recording.add(user, UserEvent::Ended);
    }

    /// Called when a holder marks its guard as failed.
    pub(crate) fn guard_failed(&mut self, number: usize) {
        self.guards[number].has_failed = true;
    }

    /// Called when a holder starts to release its lock. From now on, the guard must not be held.
    pub(crate) fn guard_releasing(&mut self, number: usize) {
        let guard = &self.guards[number];
        let (lock, user, token) = (guard.lock, guard.user, self.token_of(number));
        self.locks[lock].recording.add(user, UserEvent::Ending(token));
        self.guards[number].releasing = true;
    }

    /// Called when a release ends. `release` is `None` if the caller dropped the future.
    pub(crate) fn guard_released(
        &mut self,
        now: Time,
        number: usize,
        release: Option<&leaselock::Result<ReleaseOutcome>>,
        hosts: &[Host],
    ) {
        self.refresh(now, number, hosts);
        let guard = &self.guards[number];
        let (lock, user, id, process) = (guard.lock, guard.user, guard.id, guard.process);
        if trusts(guard, now, hosts) {
            self.violate(now, "a released guard is not held", || format!("p{process}'s {id}"));
        }
        self.guards[number].over = true;
        let loss = release.and_then(|release| release.as_ref().err()?.loss_reason());
        self.handoff_holder_left(now, number, loss);
        self.locks[lock].recording.add(user, UserEvent::Ended);
        match release {
            Some(Ok(ReleaseOutcome::Released)) => {
                self.counts.add("releases");
                self.judge_release(now, number, true, hosts);
                self.check_quorum_release(now, number);
                let record = self.locks[lock].record.as_ref();
                let there = record.and_then(|record| record.entry(id));
                let is_handoff = self.guards[number].handoff_token.is_some();
                // A holder in a crowd releases by deleting its ticket.
                let is_held = there.is_some_and(|lease| {
                    let is_deleted = lease.ticket_id().is_some_and(|it| self.tickets.is_over(it));
                    !(is_deleted && lease.mode == Mode::Shared)
                });
                if !is_handoff && is_held {
                    self.violate(now, "a released lock is free", || format!("{id}"));
                }
            }
            Some(_) => match loss {
                Some(reason) => self.judge_loss(now, number, reason, hosts),
                None => {
                    self.counts.add("releases unconfirmed");
                    self.judge_release(now, number, false, hosts);
                }
            },
            None => self.counts.add("releases dropped"),
        }
    }

    /// Ends a guard whose process died or whose holder dropped it. In the history, the hold ends at
    /// some point after the guard's last check.
    pub(super) fn guard_disappears(&mut self, number: usize) {
        let token = self.token_of(number);
        let guard = &mut self.guards[number];
        guard.over = true;
        if !guard.releasing {
            let (lock, user, last_check) = (guard.lock, guard.user, guard.last_check);
            self.locks[lock].recording.fill_slot(last_check, user, UserEvent::Ending(token));
        }
    }

    /// Checks the guards of a process that has just resumed. They weren't trusted while it was
    /// paused, so they can only be found wrong now.
    pub(crate) fn process_resumed(&mut self, now: Time, process: usize, hosts: &[Host]) {
        for lock in 0..self.locks.len() {
            if self
                .guards
                .iter()
                .any(|guard| !guard.over && (guard.lock, guard.process) == (lock, process))
            {
                self.check_trust(now, lock, hosts);
            }
        }
    }

    /// Checks that at most one guard of a lock is trusted, and that its acquisition is in the
    /// record.
    pub(super) fn check_trust(&mut self, now: Time, lock: usize, hosts: &[Host]) {
        if self.locks[lock].is_polled || self.locks[lock].quorum_role == QuorumRole::Member {
            return self.tickets.request_poll();
        }
        let mut trusted = None;
        for number in 0..self.guards.len() {
            if self.guards[number].lock != lock || self.guards[number].over {
                continue;
            }
            self.refresh(now, number, hosts);
            let guard = &self.guards[number];
            if !trusts(guard, now, hosts) {
                continue;
            }
            let (id, process) = (guard.id, guard.process);
            let acquisition = self.locks[lock].acquisitions.get(&id);
            if let Some(since) = acquisition.and_then(|acquisition| acquisition.excused) {
                let longest = guard.ttl.as_secs_f64() * 0.9 * self.slow_second + 0.001;
                if now > since + Duration::from_secs_f64(longest) {
                    self.violate(now, "a broken lease is noticed in time", || {
                        format!("p{process}'s {id}")
                    });
                }
                self.counts.add("guards trusted after a break or a deletion");
                continue;
            }
            let is_ticket_over = self.is_ticket_over(acquisition);
            if let Some(left) = acquisition.and_then(|acquisition| acquisition.left) {
                self.violate(now, "a guard is lost before another holder may acquire", || {
                    let left = left.as_secs_f64();
                    format!("p{process} trusts {id}, which left the record at {left:.6} s")
                });
            }
            if is_ticket_over {
                self.violate(now, "a guard is lost before its ticket may be ended", || {
                    format!("p{process} trusts {id}")
                });
            }
            if let Some((other, by)) = trusted.replace((id, process)) {
                self.violate(now, "two guards of one lock are never trusted at once", || {
                    format!("p{by}'s {other} and p{process}'s {id}")
                });
            }
        }
    }

    /// Called when a new holder acquires the lock. Checks that every earlier guard in a running
    /// process has been reported lost or overdue.
    pub(super) fn check_losses_reported(&mut self, now: Time, lock: usize, hosts: &[Host]) {
        for number in 0..self.guards.len() {
            let guard = &self.guards[number];
            if guard.lock != lock || guard.over {
                continue;
            }
            self.refresh(now, number, hosts);
            let guard = &self.guards[number];
            let host = &hosts[guard.process];
            let excused = self.locks[lock].acquisitions.get(&guard.id);
            let calm = host.disturbed_at.is_none_or(|at| now > at + DETECTION_DELAY);
            if is_held(&guard.status)
                && host.state == State::Running
                && calm
                && excused.is_none_or(|acquisition| acquisition.excused.is_none())
            {
                let (id, process) = (guard.id, guard.process);
                self.violate(now, "lost() completes before another holder may acquire", || {
                    format!("p{process}'s {id}")
                });
            }
        }
    }

    fn judge_loss(&mut self, now: Time, number: usize, reason: &LossReason, hosts: &[Host]) {
        if let LossReason::Expired | LossReason::Unreachable { .. } | LossReason::TakenOver { .. } =
            reason
        {
            self.judge_expiry(now, number, &reason.to_string(), hosts);
        }
        let guard = &self.guards[number];
        let (lock, id, process) = (guard.lock, guard.id, guard.process);
        let tracked = &self.locks[lock];
        let acquisition = tracked.acquisitions.get(&id);
        let with = self.other_acquisition(acquisition);
        let both = || [acquisition, with].into_iter().flatten();
        // After the record is deleted by hand, a stale listing can get the guard's old ticket
        // admitted again. We then know only the new entry, but the guard's own entry has left.
        let was_replaced = both().any(|acquisition| acquisition.applied > guard.began);
        let left = was_replaced || both().any(|acquisition| acquisition.left.is_some());
        let word = format!("{reason:?}");
        let word = word.split([' ', '{']).next().unwrap_or_default();
        let justified = match reason {
            LossReason::TakenOver { .. } if tracked.quorum_role == QuorumRole::Lock => {
                self.has_lost_a_store(acquisition.and_then(|acquisition| acquisition.call))
            }
            LossReason::TakenOver { .. } => left || self.is_ticket_over(acquisition),
            LossReason::Broken { .. } => {
                let mut all = self.locks.iter().flat_map(|lock| &lock.acquisitions);
                all.any(|(id, one)| {
                    self.tickets.is_marked(*id) && both().any(|own| std::ptr::eq(own, one))
                })
            }
            LossReason::RecordDeleted if tracked.quorum_role == QuorumRole::Lock => {
                self.has_lost_a_record(acquisition.and_then(|acquisition| acquisition.call))
            }
            LossReason::RecordDeleted => {
                let call =
                    acquisition.and_then(|acquisition| self.calls[acquisition.call?].paired_call);
                let with = call.map(|call| &self.locks[self.calls[call].lock]);
                tracked.deleted.is_some() || with.is_some_and(|with| with.deleted.is_some())
            }
            // A late renewal may find a delayed duplicate of its ticket's create. The duplicate has
            // a different renewal count, so it looks like a clone's write (hazard H66).
            LossReason::Cloned => {
                let ticket = acquisition.and_then(|acquisition| acquisition.ticket);
                ticket.is_some_and(|ticket| self.tickets.is_copy(ticket))
            }
            LossReason::RecordUnreadable | LossReason::DriverStopped => false,
            LossReason::TicketClosed => guard.handoff_token.is_none(),
            _ => true,
        };
        self.counts.add(&format!("losses: {word}"));
        if !justified {
            self.violate(now, "a lease is lost only for a reason", || {
                format!("p{process}'s {id}: {reason}")
            });
        }
    }

    pub(crate) fn holder_of(&self, number: usize) -> usize {
        self.guards[number].process
    }

    pub(super) fn token_of(&self, number: usize) -> u64 {
        let guard = &self.guards[number];
        let acquisition = self.locks[guard.lock].acquisitions.get(&guard.id);
        guard.handoff_token.or(acquisition.map(|acquisition| acquisition.token)).unwrap_or_default()
    }

    /// Updates the status of a guard from its watch.
    pub(super) fn refresh(&mut self, now: Time, number: usize, hosts: &[Host]) {
        let reading = hosts[self.guards[number].process].clock.reading(now);
        while let Observer::Watch(watch) = &mut self.guards[number].observer {
            let Some(status) = next_status(watch, reading) else { return };
            self.update_guard_status(now, number, status);
        }
    }
}

/// Returns the next status change that `watch` has to report, if any.
///
/// We don't ask for the current status, because that would read the clocks. The watch of a shared
/// lease may read them anyway, so they're fixed at `reading` during the call.
pub(super) fn next_status(watch: &mut LeaseWatch, reading: ClockReading) -> Option<LeaseStatus> {
    with_fixed_reading(reading, || tokio::task::unconstrained(watch.changed()).now_or_never())
}

/// Whether `status` says that the lease is held. Deliberately avoids `LeasePhase::is_held`, which
/// is itself under test.
pub(super) fn is_held(status: &LeaseStatus) -> bool {
    matches!(status.phase, LeasePhase::Held | LeasePhase::AtRisk)
}

pub(super) fn is_overdue(status: &LeaseStatus) -> bool {
    status.phase == LeasePhase::Overdue
}

pub(super) fn has_ended(status: &LeaseStatus) -> bool {
    !is_held(status) && !is_overdue(status)
}

/// Whether the guard's process is running and would trust the guard, by its own clocks.
pub(super) fn trusts(guard: &TrackedGuard, now: Time, hosts: &[Host]) -> bool {
    trusts_status(&guard.status, now, &hosts[guard.process])
}

pub(super) fn trusts_status(status: &LeaseStatus, now: Time, host: &Host) -> bool {
    let reading = host.clock.reading(now);
    host.state == State::Running
        && is_held(status)
        && reading.boot.since_origin() < status.boot_deadline
        // A status rounds this deadline down to a microsecond.
        && reading.wall <= WallTime::from(status.wall_deadline)
}
