//! [`Tally`]: what a call knows about the items that are done, have failed or were given up.

use std::collections::BTreeMap;

use crate::each::items::Index;
use crate::each::report::{Failure, Progress, Report};
use crate::each::settings::Policy;

#[derive(Default)]
pub(super) struct Tally {
    total: usize,
    policy: Policy,

    done: usize,
    ran_here: usize,
    given_up: BTreeMap<Index, Failure>,
    /// The items that failed in this call, and are neither done, given up nor running again.
    failed_here: BTreeMap<Index, Failure>,
    failed_attempts: usize,
}

impl Tally {
    pub(super) fn new(policy: Policy, total: usize) -> Self {
        Self { total, policy, ..Self::default() }
    }

    pub(super) fn on_done(&mut self, index: Index, has_run_here: bool) {
        self.failed_here.remove(&index);
        self.done += 1;
        self.ran_here += usize::from(has_run_here);
    }

    /// Called when `count` more items were found done, all of which `is_done` accepts.
    pub(super) fn on_many_done(&mut self, count: usize, is_done: impl Fn(Index) -> bool) {
        self.failed_here.retain(|&index, _| !is_done(index));
        self.done += count;
    }

    pub(super) fn on_failure(&mut self, index: Index, failure: Failure) {
        self.failed_here.insert(index, failure);
        self.failed_attempts += 1;
    }

    /// Called when the item is claimed again. Returns its last failure in this call, for
    /// [`on_unused`](Self::on_unused).
    pub(super) fn on_claimed(&mut self, index: Index) -> Option<Failure> {
        self.failed_here.remove(&index)
    }

    /// Undoes [`on_claimed`](Self::on_claimed), because no work has run.
    pub(super) fn on_unused(&mut self, index: Index, last_failure: Option<Failure>) {
        self.failed_here.extend(last_failure.map(|failure| (index, failure)));
    }

    pub(super) fn give_up(&mut self, index: Index, failure: Failure) {
        self.failed_here.remove(&index);
        self.given_up.insert(index, failure);
    }

    /// Undoes [`give_up`](Self::give_up).
    pub(super) fn reopen(&mut self, index: Index) {
        self.given_up.remove(&index);
    }

    pub(super) fn must_halt(&self) -> bool {
        self.policy.max_failures.is_some_and(|limit| self.failed_attempts >= limit as usize)
    }

    /// Whether this call has made any attempt.
    pub(super) fn has_run(&self) -> bool {
        self.ran_here + self.failed_attempts > 0
    }

    pub(super) fn has_given_up(&self) -> bool {
        !self.given_up.is_empty()
    }

    /// Returns the progress, without `waiting_for`.
    pub(super) fn progress(&self) -> Progress {
        // Without an attempt limit, most items that failed here will eventually be given up.
        let failing = if self.policy.max_attempts.is_some() { 0 } else { self.failed_here.len() };
        let Self { total, done, ran_here, .. } = *self;
        Progress { total, done, failed: self.given_up.len() + failing, ran_here, waiting_for: 0 }
    }

    /// Returns the report, without `open`.
    pub(super) fn report(&self, is_halted: bool) -> Report {
        let mut failures = self.given_up.clone();
        if is_halted {
            failures.extend(self.failed_here.clone());
        }
        let failures = failures.into_values().collect();
        let Self { total, done, ran_here, .. } = *self;
        Report { total, done, ran_here, failures, open: 0, is_halted }
    }
}
