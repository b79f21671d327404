//! Checks the leases of a `LeaseStore`, which are plain data and have no guard.
//!
//! A grant is trusted while its process runs and `remaining` is not zero. Its entry must then be in
//! the record, and no other grant or guard may have the same entry. Together with the checks of
//! each write, that is mutual exclusion. The checker asks every grant after each write of its lock,
//! also one that its user has put aside.
//!
//! It also holds a `LeaseStore` to the times that its documentation states.

use std::sync::Arc;
use std::time::Duration;

use leaselock::internals::record::EndReason;
use leaselock::lease_store::LeaseGrant;
use leaselock::{HolderId, LossReason};

use super::Checker;
use super::guards::NOTICING;
use super::ledger::grants::{Refusal, TrackedGrant};
use super::ledger::history::UserEvent;
use super::ledger::users::{CallState, TrackedCall};
use crate::clock::Time;
use crate::host::{Host, State};

/// Allows for the rounding of the simulated clocks.
const ROUNDING: Duration = Duration::from_micros(10);

impl Checker {
    pub(crate) fn call_uses_lease_store(&mut self, call: usize) {
        self.calls[call].uses_lease_store = true;
    }

    /// A call has returned a grant. Returns its number.
    pub(crate) fn grant_begins(
        &mut self,
        now: Time,
        call: usize,
        grant: Arc<LeaseGrant>,
        ttl: Duration,
        hosts: &[Host],
    ) -> usize {
        let TrackedCall { lock, process, incarnation, user, .. } = self.calls[call];
        let (id, token) = (grant.holder(), grant.token().get());
        self.calls[call].state = CallState::Acquired(id);
        self.judge_not_late(now, lock, id);

        // The entry may be that of an earlier call of the same `LeaseStore`.
        let acquisition = self.locks[lock].acquisitions.get(&id).filter(|it| it.token == token);
        let author = acquisition.and_then(|acquisition| acquisition.call);
        let is_its = author.map(|author| &self.calls[author]).is_some_and(|author| {
            author.uses_lease_store
                && (author.process, author.incarnation) == (process, incarnation)
        });
        if !is_its {
            self.violate(now, "one owner in the record", || {
                format!("p{process} was granted {id}, which was never in the record as its own")
            });
        }
        if self.has_grant(id) {
            self.violate(now, "an entry becomes at most one grant", || {
                format!("p{process}'s {id}")
            });
        }
        if author != Some(call) {
            self.counts.add("grants from the write of an earlier call");
        }
        self.count_grant(lock, &grant);

        let recording = &mut self.locks[lock].recording;
        recording.add(user, UserEvent::Acquired(Some(token)));
        let last_check = Some(recording.reserve_slot());
        let tracked = TrackedGrant {
            grant,
            lock,
            process,
            incarnation,
            user,
            ttl,
            is_kept: false,
            last_check,
        };
        self.grants.all.push(tracked);
        self.check_grants(now, lock, hosts);
        self.grants.all.len() - 1
    }

    fn count_grant(&mut self, lock: usize, grant: &LeaseGrant) {
        self.counts.add("grants");
        let tracked = &self.locks[lock];
        let own = tracked.acquisitions.get(&grant.holder());
        let (Some(record), Some(own)) = (&tracked.record, own) else { return };
        if record.holders.len() > 1 {
            self.counts.add("grants beside other readers");
        }
        if record.wanted_since.is_some() {
            self.counts.add("grants ahead of a queue");
        }
        for past in record.history.iter().filter(|past| past.ended == EndReason::Expired) {
            let former = tracked.acquisitions.get(&past.id);
            let Some(former) = former.filter(|it| it.left == Some(own.applied)) else { continue };
            self.counts.add(match former.session {
                Some(_) => "grants by a takeover through an ended session",
                None => "grants by a takeover",
            });
        }
    }

    /// Whether a `LeaseStore` has ever given this entry to a user.
    pub(super) fn has_grant(&self, id: HolderId) -> bool {
        self.grants.all.iter().any(|tracked| tracked.grant.holder() == id)
    }

    /// Checks a call that has found the lock busy. A `LeaseStore` "takes over once it has seen no
    /// renewal for 1.02 × TTL + 50 ms".
    pub(crate) fn judge_refusal(&mut self, now: Time, call: usize, hosts: &[Host]) {
        let TrackedCall { lock, process, user, began, .. } = self.calls[call];
        let (tracked, host) = (&self.locks[lock], &hosts[process]);
        let Some([entry]) = tracked.record.as_ref().map(|it| &it.holders[..]) else { return };
        if entry.session.is_some() {
            return;
        }

        let first = self.grants.first_refusals.get(&(user, lock)).copied();
        let changed = tracked.written.max(host.disturbed_at.unwrap_or_default());
        let Some(first) = first.filter(|first| changed < first.began) else {
            self.grants.first_refusals.insert((user, lock), Refusal { began, ended: now });
            return;
        };
        self.counts.add("refusals whose time was checked");
        let watched = host.clock.measure(began - first.ended);
        if watched > entry.ttl.mul_f64(1.02) + Duration::from_millis(50) + ROUNDING {
            let what = format!("p{process} has watched {} for {watched:?}", entry.id);
            self.violate(now, "a lease store takes over in time", || what);
        }
    }

    /// Notes whether `keep` is running.
    pub(crate) fn grant_is_kept(&mut self, number: usize, is_kept: bool) {
        self.grants.all[number].is_kept = is_kept;
    }

    /// A user has found that time remains of its lease.
    pub(crate) fn grant_trusted(&mut self, now: Time, number: usize, hosts: &[Host]) {
        let tracked = &mut self.grants.all[number];
        let lock = tracked.lock;
        let recording = &mut self.locks[lock].recording;
        recording.add(tracked.user, UserEvent::Trusted(tracked.grant.token().get()));
        tracked.last_check = Some(recording.reserve_slot());
        self.check_grants(now, lock, hosts);
    }

    /// A renewal or a confirmation that was called at `began` has succeeded.
    pub(crate) fn grant_confirmed(&mut self, now: Time, number: usize, began: Time) {
        self.counts.add("grants renewed or confirmed");
        if self.left_at(number).is_some_and(|left| left < began) {
            let what = self.name_of_grant(number);
            self.violate(now, "a confirmed lock was in the record during the call", || what);
        }
    }

    /// A release has succeeded.
    pub(crate) fn grant_released(&mut self, now: Time, number: usize) {
        self.counts.add("grants released");
        if self.left_at(number).is_none() {
            let what = self.name_of_grant(number);
            self.violate(now, "a released lock is free", || what);
        }
    }

    /// A call has reported a loss.
    pub(crate) fn grant_lost(&mut self, now: Time, number: usize, reason: &LossReason) {
        let tracked = &self.grants.all[number];
        let (word, is_justified) = match reason {
            LossReason::Expired => ("expired", true),
            LossReason::TakenOver { .. } => ("taken over", self.left_at(number).is_some()),
            LossReason::Broken { .. } => {
                ("broken", self.sessions.is_marked(tracked.grant.holder()))
            }
            LossReason::RecordDeleted => ("deleted", self.locks[tracked.lock].deleted.is_some()),
            _ => ("otherwise", false),
        };
        self.counts.add(&format!("grants lost: {word}"));
        if !is_justified {
            let what = format!("{}: {reason}", self.name_of_grant(number));
            self.violate(now, "a lease is lost only for a reason", || what);
        }
    }

    /// A user has stopped using its grant.
    pub(crate) fn grant_ends(&mut self, number: usize) {
        self.grant_disappears(number);
        let tracked = &self.grants.all[number];
        self.locks[tracked.lock].recording.add(tracked.user, UserEvent::Ended);
    }

    pub(super) fn grants_died(&mut self, process: usize) {
        for number in 0..self.grants.all.len() {
            if self.grants.all[number].process == process {
                self.grant_disappears(number);
            }
        }
    }

    /// The hold ended some time after its user had last relied on it.
    fn grant_disappears(&mut self, number: usize) {
        let tracked = &mut self.grants.all[number];
        if let Some(slot) = tracked.last_check.take() {
            let ending = UserEvent::Ending(tracked.grant.token().get());
            self.locks[tracked.lock].recording.fill_slot(slot, tracked.user, ending);
        }
    }

    /// Checks the grants of `lock` whose processes run.
    pub(super) fn check_grants(&mut self, now: Time, lock: usize, hosts: &[Host]) {
        for number in 0..self.grants.all.len() {
            let tracked = &self.grants.all[number];
            let host = &hosts[tracked.process];
            let runs = host.state == State::Running && host.incarnation == tracked.incarnation;
            if tracked.lock == lock && runs {
                self.check_grant(now, number, host);
            }
        }
    }

    fn check_grant(&mut self, now: Time, number: usize, host: &Host) {
        let tracked = &self.grants.all[number];
        let acquisitions = &self.locks[tracked.lock].acquisitions;
        let Some(acquisition) = acquisitions.get(&tracked.grant.holder()) else { return };
        let remaining = tracked.grant.remaining(host.clock.reading(now));

        // "At most 0.9 × TTL, measured from before the last confirmed write."
        let since_renewal = host.clock.measure(now - acquisition.renewed);
        let allowed = (tracked.ttl.mul_f64(0.9) + ROUNDING).saturating_sub(since_renewal);
        let is_gone = acquisition.left.is_some() && acquisition.excused.is_none();
        let is_calm = host.disturbed_at.is_none_or(|at| now > at + NOTICING);

        let promise = if remaining > allowed {
            "a grant lasts for at most 0.9 of its TTL"
        } else if is_gone && !remaining.is_zero() {
            "a grant ends before another holder may acquire"
        } else if is_gone && tracked.is_kept && is_calm {
            "keep ends before another holder may acquire"
        } else {
            return;
        };
        let what = format!("{} has {remaining:?} left", self.name_of_grant(number));
        self.violate(now, promise, || what);
    }

    /// When the entry of a grant left the record, if it has.
    fn left_at(&self, number: usize) -> Option<Time> {
        let tracked = &self.grants.all[number];
        self.locks[tracked.lock].acquisitions.get(&tracked.grant.holder())?.left
    }

    fn name_of_grant(&self, number: usize) -> String {
        let tracked = &self.grants.all[number];
        format!("p{}'s {}", tracked.process, tracked.grant.holder())
    }
}
