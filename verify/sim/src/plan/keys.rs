//! Adds variety to runs that have run-once work: schedules, attempt limits, plain holds of the
//! keys, and operators.

use std::time::Duration;

use rand::rngs::SmallRng;

use super::{AttemptLimits, HandoffPlan, OncePlan, Plan};
use crate::rng::Draw;

const SECOND: Duration = Duration::from_secs(1);

impl Plan {
    pub(super) fn vary_keys(&mut self, rng: &mut SmallRng) {
        let Some(mut once) = self.once else { return };
        if rng.chance(15) {
            return;
        }
        once.share = 85;
        once.keys = if rng.chance(20) { 2 } else { 1 };
        once.has_operators = rng.chance(60);

        if rng.chance(50) {
            let seconds = self.ttl.as_secs_f64() * rng.one_of(&[0.1, 0.3, 0.7, 1.0, 2.0]);
            once.period = Some(Duration::from_secs((seconds as u64).max(1)));
            once.retention = None;
        }
        if rng.chance(50) {
            once.limits = Some(AttemptLimits {
                max_attempts: rng.one_of(&[None, Some(1), Some(2), Some(3)]),
                retry_after: self.ttl.mul_f64(rng.one_of(&[0.0, 0.2, 1.0])),
            });
        }

        once.plain_holds = rng.one_of(&[0, 20, 40, 70]);
        if once.plain_holds > 0 && rng.chance(30) {
            once.handoff = Some(HandoffPlan { share: 50, usual_hold: self.ttl / 50 });
            for process in &mut self.processes {
                process.hands_off = true;
                process.users = rng.one_of(&[1, 2, 3]);
            }
        }

        // With the usual clocks, few calls would agree with the store about the current period.
        if !self.is_calm && rng.chance(if once.period.is_some() { 80 } else { 40 }) {
            self.set_clocks(once.period.unwrap_or(self.ttl), rng);
        }
        self.once = Some(once);
    }

    /// Whether the work of each key has a fingerprint, as a payment would.
    pub(crate) fn has_fingerprints(&self) -> bool {
        self.once.is_some() && self.seed.is_multiple_of(3)
    }

    /// Devotes the run to one scheduled job. Its attempts often fail, and its periods are long
    /// enough for a success to be recorded after a takeover.
    pub(super) fn add_scheduled_job(&mut self, rng: &mut SmallRng) {
        let period = self.ttl * rng.one_of(&[1, 2, 4]);
        self.once = Some(OncePlan {
            keys: 1,
            share: 100,
            retention: None,
            period: Some(period),
            limits: Some(AttemptLimits::default()),
            plain_holds: rng.one_of(&[0, 20]),
            handoff: None,
            has_operators: true,
        });
        self.queue_locks = None;
        self.quorum = false;
        self.length *= 2;
        self.set_clocks(period, rng);
    }

    /// Makes all clocks agree to within a second, and then sometimes sets one of them wrong, by
    /// about a `period` or by far more.
    pub(super) fn set_clocks(&mut self, period: Duration, rng: &mut SmallRng) {
        for process in &mut self.processes {
            process.rate = self.store.rate;
            process.wall_offset = self.store.wall_offset + offset(Duration::ZERO, SECOND, rng);
        }

        let most = rng.one_of(&[period, period * 3, SECOND * 20, SECOND * 3600]);
        let error = offset(most / 4, most, rng);
        match rng.below(10) {
            0 => self.store.wall_offset += error,
            1..=4 => {
                let process = rng.below(self.processes.len());
                self.processes[process].wall_offset += error;
            }
            _ => {}
        }
    }
}

/// Draws an offset of `least` to `most` in either direction, in microseconds.
fn offset(least: Duration, most: Duration, rng: &mut SmallRng) -> i64 {
    let micros = rng.between(least, most).as_micros() as i64;
    if rng.chance(50) { micros } else { -micros }
}
