//! The methods that users and the main loop call to report their observations to the checker.
//!
//! The checker is a field of the world, and can't access the other fields. Most methods here
//! therefore just forward a call with the extra state that the checker needs, such as the true time
//! and the hosts with their clocks. The rest delete records, track shutdowns, and decide when a run
//! is over.

use std::sync::Arc;
use std::time::Duration;

use leaselock::{ErrorKind, HolderId, LeaseStatus, LeaseWatch, LossReason, ReleaseOutcome};

use super::World;
use crate::checker::{Attempt, Claim, Mode, Observer, Outcome, RunFacts};
use crate::clock::Time;
use crate::events::{Check, Event};
use crate::plan::faults::FaultTime;
use crate::plan::{AttemptLimits, Plan};
use crate::trace::Kind;

impl World {
    pub(crate) fn violate(&mut self, promise: &'static str, what: impl FnOnce() -> String) {
        self.checker.violate(self.now, promise, what);
    }

    pub(crate) fn count(&mut self, what: &str) {
        self.counts.add(what);
    }

    pub(crate) fn call_ends(&mut self, call: usize, outcome: Outcome) {
        let process = self.checker.process_of(call);
        let user = self.checker.user_of(call);
        let shut_down = self.hosts[process].shutting_down;
        self.note(Some(process), Kind::Idle, || {
            format!("u{user} does not acquire it: {outcome:?}")
        });
        if outcome == Outcome::Failed(ErrorKind::PermissionDenied) {
            self.checker.judge_denial(self.now, call, &self.hosts);
        }
        if outcome == Outcome::Held {
            self.checker.judge_busy(self.now, call, &self.hosts);
        }
        self.checker.call_ends(self.now, call, outcome, shut_down, &mut self.events);
    }

    /// Notes the call's `claim`. Also schedules a check that the call returns in time, if its
    /// `mode` doesn't wait, or waits only for `limit`.
    pub(crate) fn expect_return(&mut self, call: usize, mode: Mode, limit: Duration, claim: Claim) {
        self.checker.call_claims(call, claim);
        let limit = match mode {
            Mode::Once => Duration::ZERO,
            Mode::Until => limit,
            Mode::Forever | Mode::Dropped => return,
        };
        let (now, hosts) = (self.now, &self.hosts);
        self.checker.expect_return(now, call, (limit, claim.mode), hosts, &mut self.events);
    }

    /// Called when a break, resize or downgrade that started at `began` returns.
    pub(crate) fn update_ends<T>(
        &mut self,
        process: usize,
        began: Time,
        what: &str,
        result: &leaselock::Result<T>,
    ) {
        let error = result.as_ref().err().map(leaselock::Error::kind);
        self.checker.judge_update(self.now, (process, began), what, error, &self.hosts);
    }

    pub(crate) fn judge_error(&mut self, process: usize, what: &str, kind: ErrorKind) {
        let shut_down = self.hosts[process].shutting_down;
        self.checker.judge_error(self.now, process, what, kind, shut_down);
    }

    pub(crate) fn guard_begins(
        &mut self,
        call: usize,
        id: HolderId,
        token: u64,
        ttl: Duration,
        observer: Observer,
        status: LeaseStatus,
    ) -> usize {
        let (now, hosts) = (self.now, &self.hosts);
        self.checker.guard_begins(now, call, id, token, ttl, observer, status, hosts)
    }

    pub(crate) fn guard_checked(&mut self, guard: usize, held: bool) {
        self.checker.guard_checked(self.now, guard, held, &self.hosts);
    }

    /// Called with the result of a `confirm` call that started at `began`.
    pub(crate) fn guard_confirmed(
        &mut self,
        guard: usize,
        began: Time,
        confirmed: &leaselock::Result<()>,
    ) {
        match confirmed {
            Ok(()) => self.checker.confirmed(self.now, guard, began),
            Err(error) => {
                let process = self.checker.holder_of(guard);
                self.count("confirmations refused");
                self.judge_error(process, "a confirmation", error.kind());
            }
        }
    }

    pub(crate) fn guard_lost(&mut self, guard: usize, reason: &LossReason) {
        self.checker.guard_lost(self.now, guard, reason, &self.hosts);
        self.checker.watch_shared_lease(self.now, guard, &mut self.events);
    }

    /// Called when a detached lease is resumed.
    pub(crate) fn guard_resumed(&mut self, guard: usize, observer: Observer, status: LeaseStatus) {
        let process = self.checker.holder_of(guard);
        self.note(Some(process), Kind::Holding, || "resumes a lease".into());
        self.checker.guard_resumed(self.now, guard, observer, status, &self.hosts);
    }

    /// Called when a detached lease is released or lost.
    pub(crate) fn detached_guard_ended(&mut self, guard: usize) {
        self.checker.detached_guard_ended(self.now, guard);
        self.guard_ends(guard);
    }

    pub(crate) fn guard_ends(&mut self, guard: usize) {
        self.checker.guard_ends(self.now, guard, &self.hosts);
        self.checker.watch_shared_lease(self.now, guard, &mut self.events);
    }

    pub(crate) fn guard_failed(&mut self, guard: usize) {
        self.checker.guard_failed(guard);
    }

    pub(crate) fn guard_releasing(&mut self, guard: usize) {
        self.checker.guard_releasing(guard);
    }

    pub(crate) fn guard_released(
        &mut self,
        guard: usize,
        release: Option<&leaselock::Result<ReleaseOutcome>>,
    ) {
        self.checker.guard_released(self.now, guard, release, &self.hosts);
        self.checker.watch_shared_lease(self.now, guard, &mut self.events);
        // If the error was a loss, the checker has already checked its reason.
        if let Some(Err(error)) = release
            && error.loss_reason().is_none()
        {
            let process = self.checker.holder_of(guard);
            self.judge_error(process, "a release", error.kind());
        }
    }

    /// Marks a call that has just begun as asking to run its key's work, rather than for a plain
    /// hold.
    pub(crate) fn call_asks_for_work(&mut self, call: usize, limits: AttemptLimits) {
        self.checker.call_asks_for_work(self.now, call, limits, &self.hosts);
    }

    /// Called when `call` starts a run under `guard`.
    pub(crate) fn work_begins(&mut self, call: usize, guard: usize, told: RunFacts) {
        self.checker.work_begins(self.now, call, guard, told, &self.hosts);
    }

    /// Called when a call for a key's work fails.
    pub(crate) fn judge_failed_start(&mut self, call: usize, error: &leaselock::Error) -> Outcome {
        self.checker.judge_failed_start(self.now, call, error, &self.hosts)
    }

    /// Called when a call reports that the work is already done.
    pub(crate) fn reported_done(&mut self, call: usize, token: u64, result: &str) {
        self.checker.reported_done(self.now, call, token, result, &self.hosts);
    }

    /// Called when a run has tried to record its result.
    pub(crate) fn run_finished(
        &mut self,
        guard: usize,
        result: &str,
        finished: &leaselock::Result<()>,
    ) {
        let released = finished.as_ref().ok().map(|()| Ok(ReleaseOutcome::Released));
        self.guard_released(guard, released.as_ref());
        self.judge_recording(guard, result, finished);
    }

    /// Compares what a run was told about its result with the record.
    pub(crate) fn judge_recording(
        &mut self,
        guard: usize,
        result: &str,
        finished: &leaselock::Result<()>,
    ) {
        let json = format!("{result:?}");
        match finished {
            Ok(()) => self.checker.reported_recorded(self.now, guard, &json),
            Err(error) => {
                let process = self.checker.holder_of(guard);
                self.judge_error(process, "a recording", error.kind());
                match error.kind() {
                    ErrorKind::Unconfirmed => self.count("results unconfirmed"),
                    _ => self.checker.reported_refused(self.now, guard, &json),
                }
            }
        }
    }

    /// Called when work on a batch item starts. Triggers any faults aimed at this attempt, and
    /// returns the attempt's number.
    pub(crate) fn attempt_begins(&mut self, process: usize, attempt: Attempt) -> usize {
        for (number, fault) in self.plan.faults.iter().enumerate() {
            if let FaultTime::Attempt { process: whose, nth } = fault.time
                && (whose, nth) == (process, self.hosts[process].attempts)
                && self.enabled_faults[number]
            {
                self.events.add(self.now, Event::Fault(number));
            }
        }
        self.hosts[process].attempts += 1;
        self.checker.attempt_begins(self.now, attempt, &self.hosts)
    }

    pub(crate) fn judge_resumed(&mut self, process: usize) {
        self.checker.process_resumed(self.now, process, &self.hosts);
    }

    pub(crate) fn check(&mut self, check: Check) {
        self.checker.check(self.now, check, &self.hosts, &mut self.events);
    }

    pub(crate) fn expect_successors(&mut self, process: usize) {
        self.checker.expect_successors(self.now, process, &self.hosts, &mut self.events);
    }

    /// Simulates deleting a record by hand, unless the record is only a few seconds old. Tokens
    /// start from the store's time, so `docs/internals/protocol.md` guarantees nothing if such a
    /// new record is deleted.
    pub(crate) fn delete(&mut self, which: usize) {
        let key = format!("{}.lock", Plan::name(which));
        let Some(made) = self.objects.get(&key).map(|object| object.made) else { return };
        // If updates can create a missing object, a holder wouldn't notice the deletion.
        if self.now < made + self.min_deletion_age() || self.plan.store.updates_create {
            return;
        }
        // A create that is held back for a lull relies on only old records being deleted.
        if self.plan.pruning.is_some() {
            return;
        }
        self.objects.remove(&key);
        self.checker.deleted(self.now, which);
        self.count("deletions");
        self.note(None, Kind::Fault, || format!("a person deletes {key}"));
    }

    /// Returns the minimum age at which a record may be deleted by hand: the largest error in the
    /// store's dates, plus the time that the create takes.
    ///
    /// Dates are rounded down by up to 1 s, and the servers that timestamp objects differ by up to
    /// 2 s. The dates on a cloud's responses can lag those by another second.
    fn min_deletion_age(&self) -> Time {
        let seconds = if self.plan.store.cloud.is_some() { 4 } else { 3 };
        Duration::from_secs(seconds) + self.plan.round_trip() * 4
    }

    pub(crate) fn begin_shutdown(&mut self, process: usize, restart: Duration) {
        let host = &mut self.hosts[process];
        host.shutting_down = true;
        host.restart = Some(restart);
        self.count("shutdowns");
        self.checker.count_waiting_process(process, "shutdowns of a waiter with a ticket");
        if self.checker.has_queue(process) {
            self.count("shutdowns with a queue in the process");
        }
        self.note(Some(process), Kind::Fault, || "shuts down".into());
    }

    pub(crate) fn is_shut_down(&mut self, process: usize, incarnation: u32) {
        let host = &mut self.hosts[process];
        if host.incarnation == incarnation {
            host.shut_down = true;
            self.checker.process_shut_down(self.now, process, &self.hosts);
        }
    }

    pub(crate) fn take_shut_down(&mut self) -> Vec<usize> {
        let mut ended = Vec::new();
        for process in 0..self.hosts.len() {
            let host = &mut self.hosts[process];
            if std::mem::take(&mut host.shut_down) {
                let after = host.restart.take().unwrap_or_default();
                let at = self.now + if self.faults_ended() { Duration::ZERO } else { after };
                self.events.add(at, Event::Start(process));
                ended.push(process);
            }
        }
        ended
    }

    pub(crate) fn user_is_done(&mut self, process: usize) {
        let host = &mut self.hosts[process];
        host.users = host.users.saturating_sub(1);
    }

    /// Whether the faults have ended and all users have finished.
    pub(crate) fn is_over(&self) -> bool {
        self.faults_ended() && self.hosts.iter().all(|host| host.users == 0 && !host.shutting_down)
    }

    pub(crate) fn expect_the_end(&mut self) {
        let late: Vec<_> = (0..self.hosts.len())
            .filter(|process| self.hosts[*process].users > 0)
            .map(|process| format!("p{process}"))
            .collect();
        self.violate("without faults every user gets its locks in time", || late.join(" "));
    }

    /// Returns the time allowed for dead processes' leases to expire, and for every user to acquire
    /// each lock once.
    pub(crate) fn time_to_finish(&self) -> Time {
        let users: usize = self.hosts.iter().map(|host| host.users).sum();
        let turns = (users * self.plan.keys()) as u32 + 4;
        let turn = Duration::from_secs(5) + self.plan.round_trip() * 4;
        let lease = self.plan.longest_ttl() * 5 + Duration::from_secs(40);
        self.plan.on_slowest_clock(lease + turn * turns)
    }

    /// Returns the guards to poll now. The caller must unlock the world before polling them.
    pub(crate) fn guards_to_poll(&mut self) -> Vec<(usize, Arc<LeaseWatch>)> {
        self.checker.guards_to_poll(&self.hosts)
    }

    pub(crate) fn judge_polled_guards(&mut self, answers: Vec<(usize, LeaseStatus)>) {
        self.checker.judge_answers(self.now, answers, &self.hosts);
    }
}
