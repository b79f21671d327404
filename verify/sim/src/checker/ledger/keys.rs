//! The checker's state for each key: its results, failed attempts and periods.
//!
//! The checker counts attempts and periods itself, and never takes either count from the record.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leaselock::HolderId;
use leaselock::clock::WallTime;

use crate::clock::Time;
use crate::plan::AttemptLimits;

/// The work of one key.
#[derive(Debug, Default)]
pub(crate) struct TrackedWork {
    /// The work that has run to completion. Maps each result, as JSON, to the id of its run.
    pub(crate) succeeded: BTreeMap<String, HolderId>,
    /// Every result that was ever in the record, oldest first.
    pub(crate) recorded: Vec<Recorded>,
    /// The results whose runs were told that they weren't recorded.
    pub(crate) refused: BTreeSet<String>,
    /// Every entry that was written for a run.
    pub(crate) runs: BTreeMap<HolderId, TrackedRun>,
    /// The failed attempts since the last success, new period or `forget`.
    pub(crate) failures: Vec<Failure>,
    /// For each reset of `failures`, its length beforehand and the time of the reset.
    pub(crate) resets: Vec<(u32, Time)>,
    /// The start of the first period without a success, counting from the last success, the first
    /// call or the last `forget`.
    pub(crate) unsuccessful_from: Option<WallTime>,
    /// The start of the latest period that the record has ever had.
    pub(crate) latest_period: Option<WallTime>,
    /// When the record's period last changed.
    pub(crate) period_changed: Option<Time>,
    /// The `wanted_since` values set by calls that were waiting to run the work.
    pub(crate) wanted_since: BTreeSet<WallTime>,
    /// The latest repair.
    pub(crate) repaired: Option<Repaired>,
    pub(crate) load: TrackedLoad,
}

/// The write in which a repair forgot a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Repaired {
    pub(crate) at: Time,
    /// The id of the history entry that it added.
    pub(crate) entry: HolderId,
    /// Whether it also rejects a late success with a fingerprint, because it has erased a result or
    /// set the cursor.
    pub(crate) rejects_all: bool,
}

/// A scheduled job's incremental load. A cursor is the number of a row, or 0 for none.
#[derive(Debug, Default)]
pub(crate) struct TrackedLoad {
    /// How many rows the source has.
    pub(crate) rows: u64,
    /// The outputs, by the cursor that they're named after.
    pub(crate) outputs: BTreeMap<u64, Output>,
    /// The cursor that each run has set.
    pub(crate) cursors_set: BTreeMap<HolderId, u64>,
    /// The counter when an operator last set the cursor. Runs with such tokens can't write outputs.
    pub(crate) fenced_up_to: u64,
    /// The cursor from earlier periods, or from an operator.
    pub(crate) received: u64,
    /// The cursor that the current period's success has stored.
    pub(crate) left: Option<u64>,
}

impl TrackedLoad {
    /// Returns the cursor that the next period receives.
    pub(crate) fn next_cursor(&self) -> u64 {
        self.left.unwrap_or(self.received)
    }
}

/// The rows from just after a cursor up to `last`, as written by the run with `token`.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) last: u64,
    pub(crate) token: u64,
}

impl TrackedWork {
    pub(crate) fn failed_attempts(&self) -> u32 {
        self.failures.len() as u32
    }

    pub(crate) fn reset_attempts(&mut self, now: Time) {
        self.resets.push((self.failed_attempts(), now));
        self.failures.clear();
    }
}

#[derive(Debug)]
pub(crate) struct Recorded {
    pub(crate) token: u64,
    pub(crate) result: String,
    pub(crate) retention: Option<Duration>,
    /// The start of the record's period when the result was recorded.
    pub(crate) period: Option<WallTime>,
    pub(crate) from: Time,
    /// When it stopped being the record's current result.
    pub(crate) until: Option<Time>,
    /// When it left the record. Once its period is over, a result stays on as the last success.
    pub(crate) gone: Option<Time>,
}

/// A run's entry, with the state of its key when the entry was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TrackedRun {
    pub(crate) entered: Time,
    pub(crate) facts: RunFacts,
    pub(crate) last_failure: Option<Failure>,
}

/// What a run is told when it begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunFacts {
    /// The start of the run's period.
    pub(crate) period: Option<WallTime>,
    pub(crate) missed_periods: u32,
    pub(crate) failed_attempts: u32,
    /// The job's cursor, or 0 if it has none.
    pub(crate) cursor: u64,
}

/// A failed attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    /// When the attempt's entry left the record, in true time.
    pub(crate) at: Time,
    /// The same moment, as timestamped in the record's history.
    pub(crate) date: WallTime,
}

/// The extra state of a call for a key's work, which a plain hold doesn't have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkCall {
    pub(crate) limits: AttemptLimits,
    /// The host's wall time when the call began.
    pub(crate) host_time: WallTime,
}
