//! Converts a plan into one in which all users work on a single `each` batch.

use std::time::Duration;

use rand::rngs::SmallRng;

use super::items::{LONG_LIST, MOST_ITEMS};
use super::{AttemptLimits, BatchPlan, LULL, Plan};
use crate::options::Options;
use crate::rng::{Draw, stream};

/// Lower seeds are reserved for locks, because the mutants and the documentation rely on them.
const FIRST_SEED: u64 = 1000;

pub(super) fn has_batch(seed: u64, options: &Options) -> bool {
    options.only_each || (seed >= FIRST_SEED && stream(seed, &[60]).chance(15))
}

impl Plan {
    /// Replaces all other work with a batch. The plan must not have any faults yet.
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
            // The checker needs to know which call received a stale listing, but a request
            // identifies only its process.
            for process in &mut self.processes {
                process.handles = 1;
            }
        }

        // Spread the work over much of the run, or it would be done before most faults occur.
        self.habits.hold = self.length * rng.one_of(&[1, 2, 4]) / (2 * items as u32);
        // But often finish early: a survey's findings are used only by reruns of a finished list.
        if items >= LONG_LIST && rng.chance(60) {
            self.habits.hold /= 10;
        }
        self.habits.idle = self.ttl * rng.one_of(&[1, 2, 3]);

        let within_run = Duration::from_secs(rng.between(self.ttl, self.length).as_secs());
        // In a run with pruners, the two long retentions end during the first and second lull.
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

        // With the usual clock rates, most processes would soon distrust the store's clock.
        if !self.is_calm && rng.chance(60) {
            self.set_clocks(self.ttl, rng);
        }
    }
}

/// Draws the number of old records in the batch's listings. A worker abandons a listing after 64
/// names per item in its list, so we pick values near that limit.
fn draw_history(items: usize, rng: &mut SmallRng) -> usize {
    if items < LONG_LIST || rng.chance(65) {
        return 0;
    }
    let limit = 64 * items;
    // With the first value, only calls with a partial list abandon their listings, so they
    // encounter the other calls' summaries. With the second, a call with the full list starts
    // abandoning its listings once half of the items have a record.
    rng.one_of(&[limit * 9 / 10, limit - items / 2, limit * 11 / 10])
}
