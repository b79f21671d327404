//! The checker. It sees every write that is applied and everything that users observe, and checks
//! what `docs/PROTOCOL.md` promises. It relies only on facts: the objects on the store, the status
//! of guards, and the true time.

mod calls;
mod guards;
mod history;
mod holders;
mod knowledge;
mod latch;
mod local_handoff;
mod multi_lock;
mod once;
mod pruning;
mod queue;
mod quorum;
mod sessions;
mod shards;
mod table;
mod writes;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use leaselock::internals::record::{EndReason, Kind, Record};
use leaselock::{HolderId, LeaseStatus};

use crate::Options;
use crate::clock::{ClockControl, Time};
use crate::counts::Counts;
use crate::objects::Operation;
use crate::plan::Plan;
use calls::Vacancy;
use history::Recording;
use local_handoff::HandoffLease;
use once::Results;
use queue::Tickets;
use quorum::QuorumRole;
use sessions::Sessions;
use shards::ShardGroup;
use table::Table;

pub(crate) use calls::{Mode, Outcome};
pub(crate) use guards::Observer;
pub(crate) use latch::{LatchCall, Latches};
pub(crate) use local_handoff::HandoffGroup;
pub(crate) use sessions::Claim;
pub(crate) use writes::Writer;

/// A broken promise.
#[derive(Clone, Debug)]
pub struct Violation {
    /// Time since the beginning.
    pub at: Duration,
    /// The promise.
    pub promise: &'static str,
    /// Details of the violation.
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "at {:.6} s: {} ({})", self.at.as_secs_f64(), self.promise, self.what)
    }
}

/// A check that is due later.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Check {
    /// No process may have left this acquisition's entry behind.
    Orphan { lock: usize, id: HolderId },
    /// A contender must have replaced the entry of a dead holder, or taken a free lock.
    Successor(Vacancy),
    /// No process may keep this ticket without need.
    Ticket(HolderId),
    /// Others must have taken the shards of this dead worker.
    Shards { member: HolderId, died: Time },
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
    /// True time in seconds that one second of the slowest clock takes.
    slow_second: f64,
    records: bool,
    users: usize,
    store_clock: ClockControl,
    table: Table,
    sessions: Sessions,
    tickets: Tickets,
    /// Whether the run has no faults, and all its clocks agree.
    is_calm: bool,
    pub(crate) latches: Latches,
    shards: ShardGroup,
}

/// A lock, or work that runs once, as the checker tracks it.
#[derive(Debug)]
struct TrackedLock {
    kind: Kind,
    key: String,
    record: Option<Record>,
    /// Every acquisition that was ever in the record.
    acquisitions: BTreeMap<HolderId, Acquisition>,
    highest: u64,
    /// The largest token of any trusted guard.
    highest_trusted: u64,
    /// Time of the last deletion of its record.
    deleted: Option<Time>,
    /// Whether pruners have deleted it. No person does in the same run.
    was_pruned: bool,
    /// The entries that its last late creation has brought.
    late_entries: Vec<HolderId>,
    recording: Recording,
    results: Results,
    /// Whether its history need not be that of a lock: several users may hold it, or its record was
    /// deleted or broken while held.
    history_unchecked: bool,
    /// Whether the checker polls its guards, because they may follow a session.
    is_polled: bool,
    /// The largest limit that its record has had.
    largest_limit: u32,
    quorum_role: QuorumRole,
}

/// One acquisition, as the store has seen it.
#[derive(Clone, Debug)]
struct Acquisition {
    sent: Time,
    applied: Time,
    left: Option<Time>,
    /// How it ended, if the author of that write proves it.
    ended: Option<EndReason>,
    call: Option<usize>,
    token: u64,
    /// The session or ticket that it is under, or was under when it left.
    session: Option<HolderId>,
    /// Whether others may have written it for a waiter, who learns of that by a poll.
    is_admitted: bool,
    /// Since this time its holder may be wrong about it, because its lease was broken or its record
    /// deleted.
    excused: Option<Time>,
    /// Its hand-offs inside a process.
    handoff: Option<HandoffLease>,
}

/// One guard.
#[derive(Debug)]
struct TrackedGuard {
    lock: usize,
    process: usize,
    user: usize,
    id: HolderId,
    ttl: Duration,
    observer: Observer,
    status: LeaseStatus,
    /// Whether the guard has ended.
    over: bool,
    /// Whether it has ever reported that it is not held.
    said_lost: bool,
    /// Whether its holder has begun to release it.
    releasing: bool,
    /// Whether its holder has marked it as failed.
    has_failed: bool,
    last_check: usize,
    /// The share of the lock that its holder relies on.
    claim: Claim,
    /// Whether its holder waits for the result of a downgrade.
    busy: bool,
    /// Token of a guard whose lease was handed on.
    handoff_token: Option<u64>,
}

/// One call that acquires a lock.
#[derive(Debug)]
struct TrackedCall {
    lock: usize,
    process: usize,
    incarnation: u32,
    user: usize,
    mode: Mode,
    /// The same call's number for the other lock, if it acquires two.
    with: Option<usize>,
    /// Whether a hold limit applies. A lock that is lost to its limit expires instead of being
    /// released.
    limited: bool,
    /// The group that it shares a lease with.
    group: Option<HandoffGroup>,
    began: Time,
    state: CallState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallState {
    Pending,
    Acquired(HolderId),
    GivenUp(Time),
    Dead,
}

impl Checker {
    pub(crate) fn new(plan: &Plan, options: &Options) -> Self {
        let locks = (0..plan.locks)
            .map(|number| TrackedLock::new(Kind::Lock, format!("{}.lock", Plan::name(number))))
            .chain(plan.once.map(|_| TrackedLock::new(Kind::Once, format!("{}.once", Plan::ONCE))))
            .chain(
                plan.all_session_locks()
                    .iter()
                    .map(|member| TrackedLock::for_session_lock(*member)),
            )
            .chain(plan.quorum.then(TrackedLock::for_quorum).into_iter().flatten())
            .collect();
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
            table: Table::default(),
            sessions: Sessions::default(),
            tickets: Tickets::new(),
            is_calm: plan.is_calm,
            latches: Latches::new(plan),
            shards: ShardGroup::default(),
        }
    }

    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Records a violation. Only the first one counts.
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

    /// Drops all guards. They own clocks, which own the world, which owns the checker.
    pub(crate) fn forget_guards(&mut self) {
        self.guards.clear();
        self.shards.forget_guards();
    }

    /// Returns a number for a new user.
    pub(crate) fn new_user(&mut self) -> usize {
        self.users += 1;
        self.users
    }

    /// Checks all histories at the end of the run.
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

    /// A person has deleted a record.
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

    /// Whether this create is older than the record's last deletion by a person. It may carry a token
    /// that is too small, which is the documented limit of promise 2.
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

impl TrackedLock {
    fn new(kind: Kind, key: String) -> Self {
        Self {
            kind,
            key,
            record: None,
            acquisitions: BTreeMap::new(),
            highest: 0,
            highest_trusted: 0,
            deleted: None,
            was_pruned: false,
            late_entries: Vec::new(),
            recording: Recording::default(),
            results: Results::default(),
            history_unchecked: false,
            is_polled: false,
            largest_limit: 0,
            quorum_role: QuorumRole::None,
        }
    }
}

/// Summary of a record.
pub(crate) fn summary(body: &Bytes) -> String {
    let kinds = [Kind::Lock, Kind::Once, Kind::Session];
    let shows_queue = |record: &Record| {
        record.wanted_since.is_some() || record.holders.iter().any(|lease| lease.ticket.is_some())
    };
    match kinds.into_iter().find_map(|kind| Record::decode_of(kind, body).ok()) {
        None => format!("{} bytes", body.len()),
        Some(record) if record.holders.len() > 1 || shows_queue(&record) => {
            holders::summary(&record)
        }
        Some(record) => match (record.holders.first(), &record.done) {
            (None, Some(done)) => {
                let result = done.result.value().map(leaselock::Payload::to_json);
                format!("done, {} of token {}", result.unwrap_or_default(), done.token)
            }
            (None, None) => format!("free, token {}", record.token),
            (Some(lease), _) => {
                let lingers = if lease.released_at.is_some() { " lingering" } else { "" };
                let (label, renewals) = (&lease.owner.label, lease.renewals);
                format!("{label} token {} renewals {renewals}{lingers}", lease.token)
            }
        },
    }
}
