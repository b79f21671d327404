//! Runs in which the real `Store::prune` deletes records beside their users.
//!
//! A record must be an hour old to be pruned. So such a run has three busy periods, with a *lull* of
//! an hour and a half after the first two, in which users begin nothing new. That costs nothing,
//! because time is virtual. Pruners start when a lull ends, and race with the users that wake up.

use rand::rngs::SmallRng;

use super::faults::{Fault, FaultKind, FaultTime};
use super::{LULL, LULLS, Plan, PruningPlan};
use crate::rng::Draw;

impl Plan {
    /// Adds lulls and pruners to some runs. All faults must have been drawn, because they move to
    /// the busy periods.
    pub(crate) fn add_pruning(&mut self, rng: &mut SmallRng) {
        if !rng.chance(20) {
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
