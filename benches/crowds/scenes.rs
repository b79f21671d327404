//! The scenes, the best time that each allows, and our targets.

use crate::simulation::StoreModel::{Gcs, S3, Strict};
use crate::simulation::{
    Ending, LIST, Outcome, Primitive, READ, StoreModel, Trial, WRITE, Workload,
};

/// How long a waiter must see no renewal before it takes over, with the default TTL of 30 s.
const EXPIRY: f64 = 30.65;
/// A waiter needs a few requests to get into the queue, so the order of arrival is not defined more
/// finely than this, in seconds.
const ORDER_TOLERANCE: f64 = 0.25;
/// What must not get worse may grow by this factor.
const TOLERANCE: f64 = 1.1;

pub(crate) struct Scene {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) workload: Workload,
    pub(crate) cases: &'static [Case],
}

/// A scene on one store with one number of processes. A case without targets is there for the chart.
#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub(crate) store: StoreModel,
    pub(crate) size: usize,
    pub(crate) targets: &'static [Target],
}

/// An upper bound or a condition. In addition, no call may fail and no release stay unconfirmed.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    Seconds(f64),
    TimesFloor(f64),
    AsFastAsCreateDelete,
    AsFastAsBaseline,
    Writes(f64),
    /// This many reads, within the tolerance.
    AboutReads(f64),
    /// This many requests of all kinds, within the tolerance.
    AboutRequests(f64),
    AllAtOnce,
    InOrder,
}

use Target::*;

pub(crate) const SCENES: &[Scene] = &[
    Scene {
        name: "readers",
        description: "readers, held 5 s",
        workload: one_turn(Primitive::ReadLock, 5.0),
        cases: &[
            Case { store: S3, size: 8, targets: &[] },
            Case { store: S3, size: 32, targets: &[] },
            Case { store: S3, size: 128, targets: &[Seconds(7.0), Writes(4.0)] },
            Case { store: S3, size: 1000, targets: &[Seconds(8.0), AllAtOnce] },
            Case { store: Gcs, size: 128, targets: &[Seconds(8.0)] },
            Case { store: Gcs, size: 1000, targets: &[Seconds(8.0), AllAtOnce] },
            Case { store: Strict, size: 32, targets: &[Seconds(8.0)] },
        ],
    },
    Scene {
        name: "permits",
        description: "500 permits, held 5 s",
        workload: one_turn(Primitive::Semaphore { permits: 500 }, 5.0),
        cases: &[Case { store: S3, size: 2000, targets: &[Seconds(32.0)] }],
    },
    Scene {
        name: "latch",
        description: "a latch that waits for all",
        workload: one_turn(Primitive::Latch, 0.0),
        cases: &[
            Case { store: S3, size: 8, targets: &[] },
            Case { store: S3, size: 32, targets: &[] },
            Case { store: S3, size: 128, targets: &[Seconds(1.0)] },
            Case { store: S3, size: 1000, targets: &[Seconds(2.0)] },
            Case { store: Gcs, size: 128, targets: &[Seconds(1.0)] },
            Case { store: Gcs, size: 1000, targets: &[Seconds(2.0)] },
            Case { store: Strict, size: 32, targets: &[Seconds(2.0)] },
        ],
    },
    Scene {
        name: "lock",
        description: "one lock, released at once",
        workload: one_turn(Primitive::Lock, 0.0),
        cases: &[
            Case { store: S3, size: 8, targets: &[] },
            Case { store: S3, size: 32, targets: &[] },
            Case { store: S3, size: 128, targets: &[] },
            Case { store: S3, size: 512, targets: &[] },
            Case { store: S3, size: 2000, targets: &[TimesFloor(1.3)] },
            Case { store: Strict, size: 128, targets: &[Seconds(20.0)] },
        ],
    },
    Scene {
        name: "lock-200ms",
        description: "one lock, held 200 ms",
        workload: one_turn(Primitive::Lock, 0.2),
        cases: &[
            Case { store: S3, size: 8, targets: &[] },
            Case { store: S3, size: 32, targets: &[] },
            Case { store: S3, size: 128, targets: &[] },
            Case { store: S3, size: 512, targets: &[AsFastAsCreateDelete, InOrder] },
        ],
    },
    Scene {
        name: "command",
        description: "one lock, for which all wait as `leaselock run` does",
        workload: one_turn(Primitive::CommandLock, 0.0),
        cases: &[
            Case { store: S3, size: 128, targets: &[Seconds(12.0)] },
            Case { store: Strict, size: 128, targets: &[Seconds(20.0)] },
        ],
    },
    Scene {
        name: "shards",
        description: "workers of 1,024 shards, until each has its share",
        workload: one_turn(Primitive::Shards, 0.0),
        cases: &[
            Case { store: S3, size: 128, targets: &[Writes(10.0), AllAtOnce] },
            Case { store: Strict, size: 32, targets: &[AllAtOnce] },
        ],
    },
    Scene {
        name: "killed",
        description: "a lock's queue is killed after 5 s, then 8 newcomers; time from the kill",
        workload: Workload { ending: Ending::RecoveredFromKill, ..one_turn(Primitive::Lock, 0.2) },
        cases: &[Case { store: S3, size: 128, targets: &[Seconds(55.0)] }],
    },
    // The remaining scenes have no crowd. They show that nobody else pays for crowds.
    Scene {
        name: "new-process",
        description: "a free lock; on a real bucket, a fourth request reads the cached check",
        workload: one_turn(Primitive::Lock, 0.0),
        cases: &[Case { store: S3, size: 1, targets: &[AboutRequests(3.0)] }],
    },
    Scene {
        name: "reader-tasks",
        description: "100 reader tasks in each process, until all hold",
        workload: Workload { ending: Ending::AllHold, ..READER_TASKS },
        cases: &[Case { store: S3, size: 1, targets: &[AboutRequests(3.0)] }],
    },
    Scene {
        name: "reader-cycle",
        description: "100 reader tasks in each process, held 5 s, with releases and shutdown",
        workload: READER_TASKS,
        cases: &[Case { store: S3, size: 1, targets: &[AboutRequests(7.0)] }],
    },
    Scene {
        name: "turns",
        description: "100 turns of each process at one lock; requests are for one turn",
        workload: Workload { turns: 100, ..one_turn(Primitive::Lock, 0.0) },
        cases: &[
            Case { store: S3, size: 8, targets: &[AsFastAsBaseline] },
            Case { store: Strict, size: 8, targets: &[AsFastAsBaseline] },
        ],
    },
    Scene {
        name: "standby",
        description: "an election; requests are those of one standby in a minute",
        workload: one_turn(Primitive::Election, 0.0),
        cases: &[Case { store: S3, size: 32, targets: &[AboutReads(14.0), Writes(0.0)] }],
    },
];

const READER_TASKS: Workload = Workload { tasks: 100, ..one_turn(Primitive::ReadLock, 5.0) };

const fn one_turn(primitive: Primitive, hold: f64) -> Workload {
    Workload { primitive, hold, tasks: 1, turns: 1, ending: Ending::AllHaveExited }
}

impl Scene {
    /// Whether a create/delete lock could do the same job.
    pub(crate) fn suits_create_delete(&self) -> bool {
        let is_lock = matches!(self.workload.primitive, Primitive::Lock | Primitive::CommandLock);
        is_lock && self.workload.ending == Ending::AllHaveExited
    }
}

/// The least time in seconds for a design that writes one record for each turn, or once for all who
/// acquire together. It assumes mean latencies, so a lucky trial can be slightly faster. An
/// election has no floor, because it never ends.
pub(crate) fn floor(trial: &Trial) -> Option<f64> {
    let workload = trial.workload;
    // A release reaches the store, and the answer to a read then reaches the next holder.
    let handover = (WRITE + READ) / 2.0;
    match workload.primitive {
        Primitive::Election => None,
        Primitive::Latch | Primitive::Shards => Some(WRITE + LIST + handover),
        // This assumes a crowd so large that someone still holds the lock at the kill.
        _ if workload.ending == Ending::RecoveredFromKill => Some(EXPIRY),
        _ if workload.ending == Ending::AllHold => Some(READ + WRITE),
        _ => {
            let rounds = (trial.size * workload.tasks * workload.turns).div_ceil(trial.permits());
            let round = (workload.hold + handover).max(trial.store.write_interval());
            // Early processes can have their turns before the last one starts.
            let all_turns = READ + WRITE + rounds as f64 * round - trial.spread;
            let last_process = READ + WRITE + workload.hold + handover;
            Some(all_turns.max(last_process))
        }
    }
}

/// The worst results of one case and one spread of starts, over all seeds.
pub(crate) struct Row {
    pub(crate) scene: &'static Scene,
    pub(crate) trial: Trial,
    pub(crate) targets: &'static [Target],
    pub(crate) current: Outcome,
    pub(crate) baseline: Option<Outcome>,
    pub(crate) create_delete: Option<Outcome>,
}

impl Target {
    pub(crate) fn describe(self) -> String {
        match self {
            Seconds(seconds) => format!("{seconds} s"),
            TimesFloor(factor) => format!("{factor} x floor"),
            AsFastAsCreateDelete => "create/delete".to_owned(),
            AsFastAsBaseline => format!("{TOLERANCE} x baseline"),
            Writes(writes) => format!("{writes} writes"),
            AboutReads(reads) => format!("{reads} reads"),
            AboutRequests(requests) => format!("{requests} requests"),
            AllAtOnce => "all at once".to_owned(),
            InOrder => "in order".to_owned(),
        }
    }

    /// Whether this build meets the target, or `None` if there is nothing to compare it with.
    pub(crate) fn is_met(self, row: &Row) -> Option<bool> {
        let ours = &row.current;
        Some(match self {
            Seconds(seconds) => ours.time <= seconds,
            TimesFloor(factor) => ours.time <= factor * floor(&row.trial)?,
            AsFastAsCreateDelete => ours.time <= row.create_delete.as_ref()?.time,
            AsFastAsBaseline => ours.time <= TOLERANCE * row.baseline.as_ref()?.time,
            Writes(writes) => ours.writes <= writes,
            AboutReads(reads) => ours.reads <= TOLERANCE * reads,
            AboutRequests(requests) => {
                ours.writes + ours.reads + ours.deletions <= TOLERANCE * requests
            }
            AllAtOnce => ours.most_holders == row.trial.size,
            InOrder => ours.overtaken_by <= ORDER_TOLERANCE,
        })
    }
}
