//! Plans runs in which the real `Store::prune` deletes records while users are active.
//!
//! A record must be an hour old before it can be pruned. Such a run therefore has three busy
//! periods, separated by two *lulls* of an hour and a half in which users start nothing new. Lulls
//! cost nothing, because time is virtual. Pruners start when a lull ends, and race with the users
//! that are waking up.

use rand::rngs::SmallRng;

use super::faults::{Fault, FaultKind, FaultTime};
use super::{LULL, LULLS, Plan, PruningPlan};
use crate::rng::Draw;

impl Plan {
    /// Adds lulls and pruners to some runs. Must be called after all faults have been drawn,
    /// because it moves them into the busy periods.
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

        // Forget a scheduled job early in the first lull, so that only its cursor protects it.
        if self.once.is_some_and(|once| once.period.is_some()) {
            let kind = FaultKind::Forget { process: 0, lock: self.once_keys().start };
            self.faults.push(Fault { time: FaultTime::At(pruning.busy + LULL / 6), kind });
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
