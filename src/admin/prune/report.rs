//! The final report and live progress of [`Store::prune`](crate::Store::prune).

use std::collections::BTreeMap;
use std::sync::Arc;

use leaselock_io::runtime::mutex::Mutex;
use proto::protocol::prune::KeptReason;
use proto::types::error::Error;
use serde::{Serialize, Serializer};

/// The counts from one run of [`Store::prune`](crate::Store::prune).
///
/// Objects that don't belong to this library aren't counted.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct PruneReport {
    /// Whether this was a dry run, in which nothing was actually deleted.
    #[serde(rename = "dry_run")]
    pub is_dry_run: bool,
    /// The number of objects of each kind that were deleted, or in a dry run would have been.
    ///
    /// Zero counts are omitted. Concurrent runs may both count the same object.
    pub deleted: BTreeMap<PrunedKind, u64>,
    /// The number of objects kept for each reason. Zero counts are omitted.
    pub kept: BTreeMap<KeptReason, u64>,
    /// The number of objects that may or may not have been deleted, because the store gave no clear
    /// response.
    ///
    /// Both outcomes are safe, and the next run handles any objects that remain.
    pub unknown: u64,
    /// Set if the store failed the check for conditional deletes, in which case no records are
    /// deleted.
    ///
    /// The error's kind is [`UnfitStore`](crate::ErrorKind::UnfitStore), and its
    /// [hint](Error::hint) says what to do instead. In JSON, this field is the error's message.
    #[serde(serialize_with = "message_or_null")]
    pub unfit: Option<Error>,
}

impl PruneReport {
    /// Returns the total number of objects deleted.
    pub fn total_deleted(&self) -> u64 {
        self.deleted.values().sum()
    }

    /// Returns the total number of objects kept.
    pub fn total_kept(&self) -> u64 {
        self.kept.values().sum()
    }
}

/// The kinds of objects that [`Store::prune`](crate::Store::prune) deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PrunedKind {
    /// The record of a lock, read-write lock, semaphore or election.
    Lock,
    /// The record of a run-once key, including its result if it has one.
    Once,
    /// A dead waiter's place in a lock's queue.
    Ticket,
    /// A temporary object that a process used to check the store or read its time.
    Scratch,
}

impl PrunedKind {
    /// Returns the name used for this kind in JSON, such as `ticket`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Once => "once",
            Self::Ticket => "ticket",
            Self::Scratch => "scratch",
        }
    }
}

/// A live view of a [`Store::prune`](crate::Store::prune) run, readable from any thread.
///
/// Pass it to [`PruneOptions::progress`](crate::prune::PruneOptions::progress). Clones show the
/// same run. Don't share one between concurrent runs.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct PruneProgress {
    report: Arc<Mutex<PruneReport>>,
}

impl PruneProgress {
    /// Creates a view with all counts at zero.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the counts so far.
    ///
    /// They remain available after the run has ended, failed or been dropped, but don't include
    /// deletions that were still in flight at that point.
    pub fn report(&self) -> PruneReport {
        self.report.lock().clone()
    }

    /// Resets the report for a new run.
    pub(super) fn begin(&self, is_dry_run: bool) {
        *self.report.lock() = PruneReport { is_dry_run, ..PruneReport::default() };
    }

    pub(super) fn set_unfit(&self, unfit: Option<Error>) {
        self.report.lock().unfit = unfit;
    }

    pub(super) fn count(&self, outcome: PruneOutcome) {
        let mut report = self.report.lock();
        match outcome {
            PruneOutcome::Deleted(kind) => *report.deleted.entry(kind).or_default() += 1,
            PruneOutcome::Kept(reason) => *report.kept.entry(reason).or_default() += 1,
            PruneOutcome::Unknown => report.unknown += 1,
            PruneOutcome::Absent | PruneOutcome::LeftToRecord => {}
        }
    }
}

/// The outcome of pruning one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PruneOutcome {
    Deleted(PrunedKind),
    Kept(KeptReason),
    /// The store gave no clear response.
    Unknown,
    /// The object disappeared after it was listed.
    Absent,
    /// The object is a crashed holder's ticket. It is deleted and counted only if the lock's record
    /// is deleted.
    LeftToRecord,
}

fn message_or_null<S: Serializer>(error: &Option<Error>, serializer: S) -> Result<S::Ok, S::Error> {
    error.as_ref().map(|error| error.without_hint()).serialize(serializer)
}
