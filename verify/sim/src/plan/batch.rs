//! Turns a run into one in which all users work on one batch of `each`.

use std::time::Duration;

use rand::rngs::SmallRng;

use super::items::{LONG_LIST, MOST_ITEMS};
use super::{AttemptLimits, BatchPlan, LULL, Plan};
use crate::options::Options;
use crate::rng::{Draw, stream};

/// The seeds below this one are left to the locks, because the mutants and the documents rely on them.
const FIRST_SEED: u64 = 1000;

pub(super) fn has_batch(seed: u64, options: &Options) -> bool {
    options.only_each || (seed >= FIRST_SEED && stream(seed, &[60]).chance(15))
}

impl Plan {
    /// Replaces all other work of a plan that has no faults yet.
    pub(super) fn set_batch(&mut self, rng: &mut SmallRng) {
        self.locks = 1;
        self.once = None;
        self.queue_locks = None;
        self.quorum = false;
        self.multi_lock = false;
        self.local_handoff = None;
        self.table = false;
        for process in &mut self.processes {
            process.users = 1;
            process.is_short_lived = false;
        }

        let items = rng.one_of(&[2, 4, 4, 7, 7, 12, LONG_LIST, LONG_LIST, MOST_ITEMS]);
        if items >= LONG_LIST {
            // The checker has to know which call a stale listing was served to, and a request only names its process.
            for process in &mut self.processes {
                process.handles = 1;
            }
        }

        // The work lasts for a good part of the run, or most faults would find it done.
        self.habits.hold = self.length * rng.one_of(&[1, 2, 4]) / (2 * items as u32);
        // But only the reruns of a list that is done use what a survey has found.
        if items >= LONG_LIST && rng.chance(60) {
            self.habits.hold /= 10;
        }
        self.habits.idle = self.ttl * rng.one_of(&[1, 2, 3]);

        let within_run = Duration::from_secs(rng.between(self.ttl, self.length).as_secs());
        // In a run with pruners, the long ones end in the first lull and in the second.
        let retention = rng.one_of(&[within_run, within_run, LULL / 2, LULL * 3 / 2]);
        self.batch = Some(BatchPlan {
            items,
            history: draw_history(items, rng),
            retention: rng.chance(60).then_some(retention),
            limits: AttemptLimits {
                max_attempts: rng.one_of(&[None, None, Some(1), Some(2), Some(3), Some(5)]),
                retry_after: self.ttl.mul_f64(rng.one_of(&[0.0, 0.0, 0.2, 1.0])),
            },
            failures: rng.one_of(&[0, 20, 50, 50]),
            bad_item: rng.chance(25).then_some(rng.below(items)),
            broken_process: rng.chance(25).then_some(rng.below(self.processes.len())),
        });

        // With the usual rates, most processes would soon distrust the store's clock.
        if !self.is_calm && rng.chance(60) {
            self.set_clocks(self.ttl, rng);
        }
    }
}

/// A worker abandons a listing after 64 names for each item of its list.
fn draw_history(items: usize, rng: &mut SmallRng) -> usize {
    if items < LONG_LIST || rng.chance(65) {
        return 0;
    }
    let limit = 64 * items;
    // With the first, only the calls with a part of the list abandon theirs, so they meet the summaries of the
    // others. With the second, a call with the whole list begins to do so when half of the items have a record.
    rng.one_of(&[limit * 9 / 10, limit - items / 2, limit * 11 / 10])
}
