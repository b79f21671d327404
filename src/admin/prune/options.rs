//! Options for [`Store::prune`](crate::Store::prune).

use std::time::Duration;

use proto::protocol::prune::Rules;
use proto::types::error::{Error, ErrorKind, Result};

use crate::admin::prune::report::PruneProgress;

/// Options that select what [`Store::prune`](crate::Store::prune) deletes.
///
/// By default, it deletes objects that have been unused for 30 days and contain nothing that a
/// program could still need.
#[derive(Clone, Debug)]
#[must_use = "`Store::prune` uses the options"]
pub struct PruneOptions {
    rules: Rules,
    min_age: Duration,
    is_dry_run: bool,
    progress: Option<PruneProgress>,
}

impl Default for PruneOptions {
    fn default() -> Self {
        let older_than = Self::DEFAULT_AGE;
        let rules = Rules { older_than, payloads: false, crashes: false };
        Self { rules, min_age: Self::MIN_AGE, is_dry_run: false, progress: None }
    }
}

impl PruneOptions {
    /// The default for [`older_than`](Self::older_than): 30 days.
    pub const DEFAULT_AGE: Duration = Duration::from_hours(30 * 24);
    /// The minimum for [`older_than`](Self::older_than): one hour.
    ///
    /// By the time a record is deleted, every request sent before its last write must have either
    /// arrived or been dropped.
    pub const MIN_AGE: Duration = Duration::from_hours(1);

    /// Creates the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long an object must have been unused before it is deleted.
    ///
    /// Defaults to 30 days. Must be at least one hour. The object must be this old by both the
    /// store's clock and this host's.
    pub fn older_than(mut self, age: Duration) -> Self {
        self.rules.older_than = age;
        self
    }

    /// Sets whether to delete records that have a [payload](crate::Payload), such as a cursor or a
    /// former leader's address.
    ///
    /// Defaults to `false`.
    pub fn payloads(mut self, on: bool) -> Self {
        self.rules.payloads = on;
        self
    }

    /// Sets whether to delete records whose last holder crashed, failed or was stopped.
    ///
    /// Defaults to `false`. Once such a record is deleted, the next holder isn't told that work may
    /// be half done, and a key that was [given up on](crate::once::Once::max_attempts) runs again.
    pub fn crashes(mut self, on: bool) -> Self {
        self.rules.crashes = on;
        self
    }

    /// Sets whether to only count what would be deleted.
    ///
    /// Defaults to `false`. A dry run writes and deletes nothing except the scratch objects that it
    /// uses to check the store.
    pub fn dry_run(mut self, on: bool) -> Self {
        self.is_dry_run = on;
        self
    }

    /// Reports the counts to `progress` as the run proceeds. They remain available if the run fails
    /// or is dropped.
    #[doc(hidden)]
    pub fn progress(mut self, progress: &PruneProgress) -> Self {
        self.progress = Some(progress.clone());
        self
    }

    /// Removes the minimum on [`older_than`](Self::older_than). Meant for verifiers whose requests
    /// are never delayed for that long.
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn allow_any_age(mut self) -> Self {
        self.min_age = Duration::ZERO;
        self
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    /// Returns the caller's progress handle, or a new one if none was set.
    pub(super) fn progress_view(&self) -> PruneProgress {
        self.progress.clone().unwrap_or_default()
    }

    /// Validates the options and returns the rules to apply to each record.
    ///
    /// # Errors
    /// Fails if `older_than` is below the minimum age.
    pub(super) fn check(&self) -> Result<Rules> {
        if self.rules.older_than < self.min_age {
            let message =
                format!("the minimum age for pruning is 1h, not {:?}", self.rules.older_than);
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        Ok(self.rules)
    }
}
