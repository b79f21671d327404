//! What a worker tells about its batch while it runs and at its end.

use std::collections::{HashMap, HashSet};
use std::fmt;

use leaselock::inspect::{EndReason, LockInfo, PastHolder};
use leaselock::{Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};

/// The progress of a batch, as far as one worker knows. [`Each::inspect`](super::Each::inspect) counts
/// the items of all workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// The number of different items.
    pub total: usize,
    /// The items that the worker knows to be done. It learns of most items of others only near its end.
    pub done: usize,
    /// The items that the worker has found to be given up.
    pub failed: usize,
    /// The items that this worker has run, and whose success is in the store.
    pub ran_here: usize,
}

/// The outcome of a batch: how many items are done, and which failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The number of different items.
    pub total: usize,
    /// The items whose success is in the store, whichever worker or earlier call has run them.
    pub done: usize,
    /// How many of those this worker has run.
    pub ran_here: usize,
    /// The items that were given up. A worker that waits has them in the order of the list.
    pub failures: Vec<Failure>,
    /// The items that others were running when the worker left, because it does not
    /// [wait](super::Each::wait). Otherwise 0.
    pub open: usize,
    /// Which those are, so that [`merge`](Self::merge) can tell whether another worker has seen their end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) open_items: Vec<String>,
    /// Whether the worker has stopped at its [limit on failures](super::Each::max_failures). `done` then
    /// has only the items that it knows of, and `failures` also has those that have failed here.
    #[serde(rename = "halted", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_halted: bool,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { total, done, ran_here, .. } = self;
        write!(f, "{done} of {total} items succeeded, {ran_here} of them here")
    }
}

/// It is the cause of the error of a batch that has failed.
impl std::error::Error for Report {}

impl Report {
    /// Turns the report of a [`Batch`](super::Batch) into the result that [`Each::run`](super::Each::run)
    /// would have returned.
    ///
    /// # Errors
    /// [`GaveUp`](ErrorKind::GaveUp), unless every item is done or [`open`](Self::open).
    /// [`Error::find`] returns this report.
    pub fn into_result(self) -> Result<Self> {
        if self.done + self.open == self.total {
            return Ok(self);
        }
        let mut message = match &self.failures[..] {
            [] => "the batch stopped early".to_owned(),
            [only] => format!("an item failed: {only}"),
            all @ [first, ..] => format!("{} items failed, such as {first}", all.len()),
        };
        if self.is_halted {
            message += "; no further item was started, because of max_failures";
        }
        Err(Error::new(ErrorKind::GaveUp, format!("{self}; {message}")).caused_by(self))
    }

    /// Whether every item is done.
    pub fn is_success(&self) -> bool {
        self.done == self.total
    }

    /// The report of two workers with the same list, both of which have ended.
    #[doc(hidden)]
    pub fn merge(self, other: Self) -> Self {
        let ran_here = self.ran_here + other.ran_here;
        // One worker may have seen a later attempt at an item than the other.
        let mut seen = [&self.failures[..], &other.failures[..]].concat();
        seen.sort_by_key(|failure| failure.attempts);
        let latest: HashMap<_, _> = seen.iter().map(|failure| (&failure.key, failure)).collect();

        let mut merged = match (self.is_halted, other.is_halted) {
            (false, false) => self.intersect(other),
            // A worker that has seen the end of every item knows more than one that has halted.
            (false, true) if self.open == 0 => self,
            (true, false) if other.open == 0 => other,
            _ => {
                let known: HashSet<_> = other.failures.iter().map(|it| it.key.clone()).collect();
                let mut failures = self.failures;
                failures.retain(|failure| !known.contains(&failure.key));
                failures.extend(other.failures);
                let done = self.done.max(other.done).max(ran_here);
                // Each item that has failed for one worker may have succeeded for the other.
                if done == self.total {
                    failures.clear();
                }
                Self { total: self.total, done, failures, is_halted: true, ..Self::default() }
            }
        };
        merged.ran_here = ran_here;
        merged.failures = merged.failures.iter().map(|it| latest[&it.key].clone()).collect();
        merged
    }

    /// Keeps as failed or open only what neither worker has seen done. One worker may succeed with an
    /// item after the other has given it up, or has left.
    fn intersect(mut self, other: Self) -> Self {
        let failed_there: HashSet<_> = other.failures.iter().map(|it| &it.item).collect();
        let open_there: HashSet<_> = other.open_items.iter().collect();
        let open_here: HashSet<_> = self.open_items.iter().collect();

        self.failures.retain(|it| failed_there.contains(&it.item) || open_there.contains(&it.item));
        let failed_since = other.failures.iter().filter(|it| open_here.contains(&it.item));
        self.failures.extend(failed_since.cloned());
        self.open_items.retain(|item| open_there.contains(item));
        self.open = self.open_items.len();
        self.done = self.total - self.failures.len() - self.open;
        self
    }
}

/// An item whose last attempt went wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Failure {
    /// The item, as it was in the list. Without the list, a long one is truncated.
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
        // The debug form would also escape backslashes, and the accents of many scripts.
        let item = shorten(item).replace(char::is_control, "\u{fffd}");
        let reason = reason.replace(char::is_control, "\u{fffd}");
        match attempts {
            0 => write!(f, "\"{item}\": {reason}"),
            1 => write!(f, "\"{item}\" after 1 attempt: {reason}"),
            _ => write!(f, "\"{item}\" after {attempts} attempts: {reason}"),
        }
    }
}

/// An item as messages and tables show it: one of more than 150 characters keeps its first 80, and
/// ends with `…`. An item that holds a hundred file names would otherwise fill the screen.
#[doc(hidden)]
pub fn shorten(item: &str) -> String {
    if item.chars().count() <= 150 {
        return item.to_owned();
    }
    item.chars().take(80).chain(['…']).collect()
}

/// The [`Failure::reason`] for the key whose record is `info`.
pub(super) fn last_reason(info: &LockInfo) -> String {
    info.last_failure().map_or_else(|| "failed".to_owned(), describe)
}

/// How an attempt has gone wrong, such as `exit 3` or `expired`.
pub(super) fn describe(attempt: &PastHolder) -> String {
    match (&attempt.ended, &attempt.reason) {
        (EndReason::Failed, Some(reason)) => reason.clone(),
        (ended, Some(reason)) => format!("{ended}: {reason}"),
        (ended, None) => ended.to_string(),
    }
}
