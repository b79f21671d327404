//! What a worker tells about its batch while it runs and at its end, and what the batch's record tells.

use std::collections::HashSet;
use std::fmt;
use std::time::SystemTime;

use leaselock::FencingToken;
use serde::{Deserialize, Serialize};

use crate::recipes::json::rfc3339_or_null;

/// How far a batch has come, as far as one worker knows. It includes the items of all workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// The number of different items.
    pub total: usize,
    /// An estimate of the items that are done. Until the worker has checked them, it includes those
    /// that others have only begun, so it can fall. It also grows in leaps.
    pub done: usize,
    /// The items that the worker has found to be given up.
    pub failed: usize,
    /// The items that this worker has run, and whose success is in the store.
    pub ran_here: usize,
}

/// What has become of the items of a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[must_use = "items may have failed"]
#[non_exhaustive]
pub struct Report {
    /// The number of different items.
    pub total: usize,
    /// The items whose success is in the store, whichever worker or earlier call has run them.
    pub done: usize,
    /// How many of those this worker has run.
    pub ran_here: usize,
    /// The items that were given up, in the order of the list.
    pub failures: Vec<Failure>,
    /// Whether the worker has stopped at its [limit on failures](super::Each::max_failures). `done` then
    /// has only the items that it knows of, and `failures` also has those that have failed here.
    #[serde(rename = "halted", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_halted: bool,
}

impl Report {
    /// Whether every item is done.
    pub fn is_success(&self) -> bool {
        self.done == self.total
    }

    /// The report of two workers with the same list, both of which have ended.
    pub fn merge(self, other: Self) -> Self {
        let ran_here = self.ran_here + other.ran_here;
        let known: HashSet<_> = other.failures.iter().map(|it| it.key.clone()).collect();
        let mut merged = match (self.is_halted, other.is_halted) {
            (false, true) => self,
            (true, false) => other,
            // One worker may succeed with an item after another has given it up.
            (false, false) => {
                let mut failures = self.failures;
                failures.retain(|failure| known.contains(&failure.key));
                Self { done: self.total - failures.len(), failures, ..other }
            }
            (true, true) => {
                let mut failures = self.failures;
                failures.retain(|failure| !known.contains(&failure.key));
                failures.extend(other.failures);
                Self { done: self.done.max(other.done).max(ran_here), failures, ..other }
            }
        };
        merged.ran_here = ran_here;
        merged
    }
}

/// An item that was given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Failure {
    /// The item, as it was in the list.
    pub item: String,
    /// Its key, for [`Store::once`](crate::Store::once).
    pub key: String,
    /// How many attempts have gone wrong, also in earlier calls. It is 0 if the item could not be
    /// tried, for example because its record is unreadable.
    pub attempts: u32,
    /// How the last attempt ended, such as `exit 3`, or `expired` after a crash.
    pub reason: String,
    /// The token of that attempt, if this worker knows it.
    #[serde(skip)]
    pub(super) token: Option<FencingToken>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { item, attempts, reason, .. } = self;
        match attempts {
            0 => write!(f, "{item:?}: {reason}"),
            1 => write!(f, "{item:?} after 1 attempt: {reason}"),
            _ => write!(f, "{item:?} after {attempts} attempts: {reason}"),
        }
    }
}

/// How a batch stands, by its own record: see [`Each::inspect`](super::Each::inspect).
///
/// Workers write that record when they begin a new list and when they end, but not in between.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Summary {
    /// The name of the batch.
    pub prefix: String,
    /// The state of its latest list.
    pub state: BatchState,
    /// The number of different items in that list.
    pub total: usize,
    /// How many of them are done. While the batch is unfinished, there may be more.
    pub done: usize,
    /// How many of them have failed. While the batch is unfinished, there may be more.
    pub failed: usize,
    /// The number of its [groups](super::Each::groups), if it has any.
    pub groups: Option<usize>,
    /// When these numbers were written, by the store's clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub updated_at: SystemTime,
    /// When this list or an earlier one last became complete, by the store's clock. A call that
    /// finds its list done already does not change it, and an empty list does not count.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub completed_at: Option<SystemTime>,
}

/// The state of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum BatchState {
    /// No worker has come to the end of the list. They are still running, or were stopped.
    Unfinished,
    /// Some items have failed, and all others are done.
    Failed,
    /// Every item is done.
    Complete,
}

/// The word for people, which is `succeeded` where JSON has `complete`.
impl fmt::Display for BatchState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unfinished => "unfinished",
            Self::Failed => "failed",
            Self::Complete => "succeeded",
        })
    }
}

/// Such as `23 of 24 succeeded, 1 failed`.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { total, done, failed, .. } = self;
        match (self.state, done) {
            (BatchState::Unfinished, 0) => write!(f, "a list of {total}, running or stopped")?,
            (BatchState::Unfinished, _) => write!(f, "at least {done} of {total} succeeded")?,
            _ => write!(f, "{done} of {total} succeeded")?,
        }
        if *failed > 0 { write!(f, ", {failed} failed") } else { Ok(()) }
    }
}
