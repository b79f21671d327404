//! A global observer of all processes, which checks mutual exclusion and records each call's
//! outcome.

use std::collections::BTreeMap;
use std::rc::Rc;

use leaselock::{FencingToken, LockGuard};

use super::Outcome;
use super::clock::now;

#[derive(Default)]
pub(super) struct Observer {
    outcome: Outcome,
    /// Guards whose release hasn't started yet, keyed by acquisition number.
    holders: BTreeMap<usize, Rc<LockGuard>>,
    acquisitions: usize,
    last_token: Option<FencingToken>,
}

impl Observer {
    /// Registers a holder, and returns its acquisition number.
    pub(super) fn on_acquired(&mut self, guard: Rc<LockGuard>, permits: usize) -> usize {
        if permits == 1 {
            if self.last_token.is_some_and(|last| guard.token() <= last) {
                self.on_violation("a token did not grow");
            }
            self.last_token = Some(guard.token());
        }

        self.acquisitions += 1;
        self.holders.insert(self.acquisitions, guard);
        // Don't count lost guards. Once the library has reported the loss to a guard's owner, it
        // may admit a successor.
        let at_once = self.holders.values().filter(|guard| guard.is_held()).count();
        self.outcome.most_holders = self.outcome.most_holders.max(at_once);
        if at_once > permits {
            self.on_violation(&format!("{at_once} held at once"));
        }
        self.acquisitions
    }

    /// Unregisters a holder, and drops our reference to its guard.
    pub(super) fn on_work_done(&mut self, acquisition: usize) {
        self.holders.remove(&acquisition);
    }

    pub(super) fn on_failed_call(&mut self, reason: &str) {
        *self.outcome.failed_calls.entry(reason.to_owned()).or_default() += 1;
    }

    pub(super) fn on_unconfirmed_release(&mut self) {
        self.outcome.unconfirmed_releases += 1;
    }

    /// Returns the observations so far. The caller fills in the time and the request counts.
    pub(super) fn outcome(&self) -> Outcome {
        self.outcome.clone()
    }

    fn on_violation(&mut self, what: &str) {
        self.outcome.violation.get_or_insert_with(|| format!("{what} at {:.3} s", now()));
    }
}
