//! What a caller asks [`Store::prune`](crate::Store::prune) to delete.

use std::time::Duration;

use proto::protocol::prune::Rules;
use proto::types::error::{Error, ErrorKind, Result};

use crate::admin::prune::report::PruneProgress;

/// Options that select what [`Store::prune`](crate::Store::prune) deletes. By default, that is
/// whatever has been unused for 30 days and holds nothing that a program could still want.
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
    /// The default of [`older_than`](Self::older_than): 30 days.
    pub const DEFAULT_AGE: Duration = Duration::from_secs(30 * 24 * 3600);
    /// The minimum value of [`older_than`](Self::older_than): one hour. A request that was sent
    /// before a record's last write must have arrived, or have been dropped, before the record is
    /// deleted.
    pub const MIN_AGE: Duration = Duration::from_secs(3600);

    /// The default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// How long an object must have been unused: at least an hour. Default: 30 days.
    ///
    /// The store's clock and this host's must both show that age.
    pub fn older_than(mut self, age: Duration) -> Self {
        self.rules.older_than = age;
        self
    }

    /// Whether to delete records that have a [payload](crate::Payload), such as a cursor or the
    /// address of a former leader. Default: no.
    pub fn payloads(mut self, on: bool) -> Self {
        self.rules.payloads = on;
        self
    }

    /// Whether to delete records whose last holder crashed, failed or was stopped. The next holder
    /// then does not learn that work may be half done, and a key that was
    /// [given up](crate::once::Once::max_attempts) runs again. Default: no.
    pub fn crashes(mut self, on: bool) -> Self {
        self.rules.crashes = on;
        self
    }

    /// Whether only to count what would be deleted. A dry run writes and deletes nothing but the
    /// scratch objects with which it checks the store. Default: no.
    pub fn dry_run(mut self, on: bool) -> Self {
        self.is_dry_run = on;
        self
    }

    /// Keeps `progress` up to date. It shows the counts while the run goes on, and also after the
    /// run has failed or been dropped.
    #[doc(hidden)]
    pub fn progress(mut self, progress: &PruneProgress) -> Self {
        self.progress = Some(progress.clone());
        self
    }

    /// Lifts the bound of [`older_than`](Self::older_than), for verifiers whose requests are never
    /// late by that much.
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn allow_any_age(mut self) -> Self {
        self.min_age = Duration::ZERO;
        self
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    /// Where a run keeps its counts: in the caller's view, or else in one of its own.
    pub(super) fn progress_view(&self) -> PruneProgress {
        self.progress.clone().unwrap_or_default()
    }

    /// The rules for the decision about each record.
    ///
    /// # Errors
    /// The age is too short.
    pub(super) fn check(&self) -> Result<Rules> {
        if self.rules.older_than < self.min_age {
            let message = format!(
                "only what is older than an hour can be pruned, but the age is {:?}",
                self.rules.older_than
            );
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        Ok(self.rules)
    }
}
