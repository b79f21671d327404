//! What a worker tells about its batch, while it runs and at its end.

use std::fmt;

use serde::Serialize;

/// How far a batch has come, as far as one worker knows. It includes the items of all workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Progress {
    /// The number of different items.
    pub total: usize,
    /// An estimate of the items that are done. Until the worker has checked them, it includes those
    /// that others have only begun, so it can fall. It also grows in leaps.
    pub done: usize,
    /// The items that the worker has found to be given up.
    pub failed: usize,
}

/// What has become of the items of a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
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
}

impl Report {
    /// Whether every item is done.
    pub fn is_success(&self) -> bool {
        self.done == self.total
    }
}

/// An item that was given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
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
