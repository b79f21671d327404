//! Checks a simulated run against the guarantees in `docs/internals/protocol.md`.
//!
//! The checker sees every applied write and everything that users observe. It relies only on facts:
//! the objects in the store, the status of each guard, and the true time.
//!
//! Besides the five guarantees, it tests invariants such as these:
//!
//! - A success is recorded only for work that ran to completion, for that key and period. No period
//!   is skipped without a report, and no work starts beyond its caller's `max_attempts`.
//! - Outputs that are named after a job's cursor contain each row exactly once.
//! - A repair rejects the late successes of earlier runs, and nothing else does without a reason.
//! - An entry that has left a record never returns, and an ended ticket never reopens.
//! - Unless a fault affects it, a waiter acquires a free lock, or a dead holder's lock, in time and
//!   in order. Once the faults stop, every user gets every lock.
//! - A distant holder keeps its lease if its TTL is long enough.
//! - No holder trusts a pruned record.
//! - A batch item is never held under two leases at once, and never reruns within its retention
//!   period. Reports and `inspect` agree with the records.
//!
//! [`ledger`] holds the checker's state. Each of the other modules checks one group of guarantees.
//! In those modules, a *user* is a simulated task that calls the library, and a *call* is one
//! attempt by a user to acquire a lock or run some work. Other terms are defined in the vocabulary
//! in `ARCHITECTURE.md`.

mod attempts;
mod batch;
mod batch_info;
mod busy;
mod calls;
mod cursors;
mod guards;
mod holders;
mod knowledge;
mod ledger;
mod local_handoff;
mod multi_lock;
mod once;
mod periods;
mod plain_holds;
mod priority;
mod progress;
mod pruning;
mod queue;
mod quorum;
mod repairs;
mod succession;
mod summary;
mod table;
mod tickets;
mod writes;

use std::time::Duration;

use proto::record::Kind;

use crate::clock::{ClockControl, Time};
use crate::counts::Counts;
use crate::objects::Operation;
use crate::options::Options;
use crate::plan::Plan;
use ledger::batch::TrackedBatch;
use ledger::locks::TrackedLock;
use ledger::table::Table;
use ledger::tickets::Tickets;
use ledger::users::{TrackedCall, TrackedGuard};

pub(crate) use ledger::batch::{Attempt, BatchCall};
pub(crate) use ledger::keys::RunFacts;
pub(crate) use ledger::repairs::RepairOrder;
pub(crate) use ledger::users::{Claim, HandoffGroup, Mode, Observer, Outcome, Writer};
pub(crate) use summary::summary;

/// A guarantee that was broken during a run.
#[derive(Clone, Debug)]
pub struct Violation {
    /// Time since the start of the run.
    pub at: Duration,
    /// The guarantee that was broken.
    pub promise: &'static str,
    /// Details of the violation.
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "at {:.6} s: {} ({})", self.at.as_secs_f64(), self.promise, self.what)
    }
}

#[derive(Debug)]
pub(crate) struct Checker {
    locks: Vec<TrackedLock>,
    guards: Vec<TrackedGuard>,
    calls: Vec<TrackedCall>,
    violation: Option<Violation>,
    counts: Counts,
    ttl: Duration,
    round_trip: Duration,
    /// How many seconds of true time pass during one second on the slowest clock.
    slow_second: f64,
    records: bool,
    users: usize,
    store_clock: ClockControl,
    batch: TrackedBatch,
    table: Table,
    tickets: Tickets,
    /// Whether the run is *calm*: no request has a fault, and all clocks agree.
    is_calm: bool,
    listings_tell_ages: bool,
    answers_have_dates: bool,
    /// The period length, if the keys' work runs on a schedule.
    period: Option<Duration>,
    /// Whether the keys' work has a fingerprint.
    has_fingerprints: bool,
}

impl Checker {
    pub(crate) fn new(plan: &Plan, options: &Options) -> Self {
        let locks = (0..plan.locks)
            .map(|number| TrackedLock::new(Kind::Lock, format!("{}.lock", Plan::name(number))))
            .chain(plan.once_keys().map(|number| {
                TrackedLock::new(Kind::Once, format!("{}.lock", plan.name_of(number)))
            }))
            .chain(plan.all_queue_locks().iter().map(|member| TrackedLock::for_queue_lock(*member)))
            .chain(plan.quorum.then(TrackedLock::for_quorum).into_iter().flatten())
            .collect();
        let knows_time = (0..plan.processes.len()).map(|it| plan.knows_time(it)).collect();
        Self {
            locks,
            guards: Vec::new(),
            calls: Vec::new(),
            violation: None,
            counts: Counts::default(),
            ttl: plan.longest_ttl(),
            round_trip: plan.round_trip(),
            slow_second: plan.on_slowest_clock(Duration::from_secs(1)).as_secs_f64(),
            records: plan.seed.is_multiple_of(options.histories_of.max(1)),
            users: 0,
            store_clock: plan.store.clock(),
            batch: TrackedBatch { knows_time, ..TrackedBatch::default() },
            table: Table::default(),
            tickets: Tickets::default(),
            is_calm: plan.is_calm,
            listings_tell_ages: plan.store.dates_objects,
            answers_have_dates: plan.store.cloud.is_some() && !plan.store.behind_proxy,
            period: plan.once.and_then(|once| once.period),
            has_fingerprints: plan.has_fingerprints(),
        }
    }

    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Records a violation. Only the first one in a run is kept.
    pub(crate) fn violate(
        &mut self,
        at: Time,
        promise: &'static str,
        what: impl FnOnce() -> String,
    ) {
        if self.violation.is_none() {
            self.violation = Some(Violation { at, promise, what: what() });
        }
    }

    pub(crate) fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    /// Drops all guards to break a reference cycle: guards own clocks, clocks own the world, and
    /// the world owns the checker.
    pub(crate) fn forget_guards(&mut self) {
        self.guards.clear();
        self.batch.attempts.clear();
    }

    /// Allocates a number for a new user.
    pub(crate) fn new_user(&mut self) -> usize {
        self.users += 1;
        self.users
    }

    /// Checks that each lock's history is linearizable. Called at the end of the run.
    pub(crate) fn check_histories(&mut self, now: Time) {
        if !self.records {
            return;
        }
        for number in 0..self.locks.len() {
            let tracked = &self.locks[number];
            if tracked.history_unchecked {
                self.counts.add("histories not checked");
                continue;
            }
            self.counts.add("histories checked");
            if let Err(fault) = tracked.recording.check() {
                self.violate(now, "histories are linearizable", || fault.to_string());
            }
        }
    }

    /// Called when a lock's record is deleted by hand.
    pub(crate) fn deleted(&mut self, now: Time, lock: usize) {
        let tracked = &mut self.locks[lock];
        let record = tracked.record.take();
        tracked.deleted = Some(now);
        let Some(record) = record else { return };
        if let Some(lease) = record.holders.first() {
            tracked.history_unchecked = true;
            if let Some(acquisition) = tracked.acquisitions.get_mut(&lease.id) {
                acquisition.left = Some(now);
                acquisition.excused = Some(now);
            }
            self.counts.add("deletions while held");
        } else {
            self.counts.add("deletions while free");
        }
    }

    /// Whether `operation` is a create that was sent before the record was last deleted by hand.
    /// Such a create may carry too small a token, which is the documented limit of guarantee 2.
    pub(crate) fn is_from_before_a_deletion(&self, operation: &Operation, sent: Time) -> bool {
        let Operation::Put { key, mode, .. } = operation else { return false };
        let tracked = self.locks.iter().find(|tracked| tracked.key == key.as_ref());
        let deleted =
            tracked.filter(|tracked| !tracked.was_pruned).and_then(|tracked| tracked.deleted);
        *mode == object_store::PutMode::Create && deleted.is_some_and(|at| sent <= at)
    }

    fn lock_of(&self, key: &str) -> Option<usize> {
        self.locks.iter().position(|tracked| tracked.key == key)
    }
}
