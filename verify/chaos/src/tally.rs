//! Event counters for one store.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::log::CommandLog;

/// Counters keyed by event name.
pub(crate) type NamedCounts = BTreeMap<&'static str, u64>;

#[derive(Debug, Default)]
pub(crate) struct Tally(Mutex<Counts>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    /// Runs that have exited.
    pub(crate) runs: u64,
    /// Runs that did all their work and released the lock.
    pub(crate) completed: u64,
    /// Runs that had a skewed clock.
    pub(crate) wrong_clocks: u64,
    /// This and the next five fields count events in the runs' logs. See `CommandLog`.
    pub(crate) acquired: u64,
    pub(crate) takeovers: u64,
    pub(crate) losses: u64,
    pub(crate) records_deleted: u64,
    pub(crate) ambiguous: u64,
    pub(crate) resolved: u64,
    pub(crate) process_faults: NamedCounts,
    pub(crate) network_faults: NamedCounts,
    pub(crate) restarts: u64,
    /// Pruners that have exited, and how many of them found that the store failed their check.
    pub(crate) pruners: u64,
    pub(crate) pruners_refused: u64,
    /// Records that pruners reported as deleted. Two pruners can report the same record.
    pub(crate) pruned: u64,
    /// Violations that don't belong to any section.
    pub(crate) violations: Vec<String>,
}

impl Tally {
    pub(crate) fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn process_fault(&self, name: &'static str) {
        *self.counts().process_faults.entry(name).or_default() += 1;
    }

    pub(crate) fn network_fault(&self, name: &'static str) {
        *self.counts().network_faults.entry(name).or_default() += 1;
    }

    pub(crate) fn violation(&self, text: String) {
        self.counts().violations.push(text);
    }

    pub(crate) fn command_ended(&self, log: &CommandLog) {
        let mut counts = self.counts();
        counts.runs += 1;
        counts.completed += u64::from(log.completed);
        counts.acquired += log.acquired;
        counts.takeovers += log.takeovers;
        counts.losses += log.losses;
        counts.records_deleted += log.records_deleted;
        counts.ambiguous += log.ambiguous;
        counts.resolved += log.resolved();
    }
}
