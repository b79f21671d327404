//! Runs in which the real `Store::prune` deletes records beside their users.
//!
//! A record must be an hour old to be pruned. So such a run has three busy periods, with a *lull* of
//! an hour and a half after the first two, in which users begin nothing new. That costs nothing,
//! because time is virtual. Pruners start when a lull ends, and race with the users that wake up.
//!
//! Two faults belong to these runs. A conditional delete may arrive late or twice. And the creation
//! of a record may be held back for a whole lull, so that it arrives after others have created the
//! record, used it, and had it pruned.

use std::time::Duration;

use leaselock::{PruneOptions, Store};
use object_store::PutMode;
use rand::rngs::SmallRng;

use crate::clock::{SimClock, Time};
use crate::faults::{Failure, Fault, FaultKind, FaultTime, RequestFault};
use crate::objects::Operation;
use crate::plan::Plan;
use crate::rng::{Draw, stream};
use crate::world::{World, lock};

/// Long enough for an hour to pass on the slowest clock after the last lease has ended.
const LULL: Duration = Duration::from_secs(90 * 60);
const LULLS: u32 = 2;

/// When pruners run, and what they may delete.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PruningPlan {
    /// The length of each busy period.
    busy: Duration,
    /// How long the pruners are ahead of the first user after a lull.
    head_start: Duration,
    payloads: bool,
    crashes: bool,
}

impl PruningPlan {
    /// When the lull with this `number` ends, counted from one.
    fn end_of_lull(self, number: u32) -> Time {
        (self.busy + LULL) * number
    }

    /// The end of the lull that has begun, or else of the next. `None` after the last.
    fn next_end_of_lull(self, now: Time) -> Option<Time> {
        (1..=LULLS).map(|number| self.end_of_lull(number)).find(|end| now < *end)
    }

    /// For how long a user has to rest that would begin a round `now`.
    pub(crate) fn rest(self, now: Time, plan: &Plan, rng: &mut SmallRng) -> Option<Duration> {
        let left = self.next_end_of_lull(now)? - now;
        if left > LULL {
            return None;
        }
        Some(left + self.head_start + rng.up_to(plan.round_trip() * 3))
    }
}

impl Plan {
    /// Adds lulls and pruners to some runs. All faults must have been drawn, because they move to
    /// the busy periods. The checker of latches and shards expects their records to stay.
    pub(crate) fn add_pruning(&mut self, rng: &mut SmallRng) {
        if self.latches.is_some() || self.shards.is_some() || !rng.chance(20) {
            return;
        }
        let pruning = PruningPlan {
            busy: self.length / (LULLS + 1),
            head_start: self.round_trip() * rng.one_of(&[0, 1, 3]),
            payloads: rng.chance(80),
            crashes: rng.chance(80),
        };
        self.pruning = Some(pruning);

        self.length += LULL * LULLS;
        for fault in &mut self.faults {
            if let FaultTime::At(at) = &mut fault.time {
                let earlier_lulls = at.div_duration_f64(pruning.busy) as u32;
                *at += LULL * earlier_lulls.min(LULLS);
            }
        }

        for number in 1..=LULLS {
            for _ in 0..rng.one_of(&[1, 1, 2]) {
                let at = pruning.end_of_lull(number) + rng.up_to(self.round_trip() / 4);
                let kind = FaultKind::Prune { process: rng.below(self.processes.len()) };
                self.faults.push(Fault { time: FaultTime::At(at), kind });
            }
        }
    }
}

impl World {
    /// The fault of a request that `process` sends now, if it has one of those that belong to
    /// pruning. The process may be paused until its request arrives.
    pub(crate) fn inject_pruning_fault(
        &mut self,
        process: usize,
        operation: &Operation,
    ) -> Option<RequestFault> {
        let pruning = self.plan.pruning?;
        let mut rng = stream(self.plan.seed, &[28, self.sent]);

        match operation {
            Operation::DeleteIf { .. } if rng.chance(40) => {
                let delay = rng.up_to(pruning.busy);
                Some(rng.one_of(&[
                    RequestFault::Late(delay),
                    RequestFault::Ghost(Failure::Generic, delay),
                    RequestFault::Twice { apart: delay, second: false },
                    RequestFault::Twice { apart: delay, second: true },
                ]))
            }
            Operation::Put { mode: PutMode::Create, key, .. }
                if self.checker.is_lock(key.as_ref()) && rng.chance(30) =>
            {
                // With one in each lull, nothing else of an acquisition is as late as its creation.
                // The guarantees do not cover that.
                let end = pruning.next_end_of_lull(self.now)?;
                if self.late_creation_due.replace(end) == Some(end) {
                    return None;
                }
                let delay = end - self.now + rng.up_to(self.plan.round_trip() * 3);
                if rng.chance(50) {
                    self.pause(process, delay + self.plan.round_trip(), false);
                }
                Some(RequestFault::Late(delay))
            }
            _ => None,
        }
    }
}

/// A pruner runs once over the whole store, which includes the members of a quorum.
pub(crate) async fn prune(store: Store, clock: SimClock) {
    let pruning = lock(&clock.world).plan.pruning.expect("only such a run has pruners");
    let options = PruneOptions::new()
        .older_than(PruneOptions::MIN_AGE)
        .payloads(pruning.payloads)
        .crashes(pruning.crashes);
    let result = store.prune("", &options).await;

    let mut world = lock(&clock.world);
    let report = match result {
        Ok(report) => report,
        Err(error) => return world.judge_error(clock.process, "pruning", error.kind()),
    };
    world.count("runs of a pruner");
    for (kind, count) in report.deleted {
        world.counts.add_many(&format!("pruners deleted: {}", kind.as_str()), count);
    }
    for (reason, count) in report.kept {
        world.counts.add_many(&format!("pruners kept: {}", reason.as_str()), count);
    }

    // An update that creates would bring a pruned record back with its old counter.
    if report.unfit.is_some() != world.plan.store.updates_create {
        world.violate("pruning refuses exactly the stores on which it is unsafe", || {
            format!("{:?}", report.unfit)
        });
    }
}
