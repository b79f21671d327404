//! Watches all processes from the outside: checks exclusion, and collects what became of each call.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use leaselock::shards::Shard;
use leaselock::{FencingToken, LockGuard};

use super::clock::now;
use super::{Outcome, SHARDS};

/// The guard of a lock or of a shard.
pub(super) trait Guard {
    fn lease(&self) -> &LockGuard;
}

impl Guard for LockGuard {
    fn lease(&self) -> &LockGuard {
        self
    }
}

impl Guard for Shard {
    fn lease(&self) -> &LockGuard {
        self.guard()
    }
}

/// Someone who has acquired, and has not yet begun to release.
pub(super) struct Holder {
    pub(super) process: usize,
    /// The create/delete lock has no guard, and is never lost.
    pub(super) guard: Option<Rc<dyn Guard>>,
}

impl Holder {
    /// The library has told the owner of a lost guard so, and may then admit a successor.
    fn is_holding(&self) -> bool {
        self.guard.as_ref().is_none_or(|guard| guard.lease().is_held())
    }
}

#[derive(Default)]
pub(super) struct Observer {
    outcome: Outcome,
    /// The holders, by the number of their acquisition.
    holders: BTreeMap<usize, Holder>,
    acquisitions: usize,
    last_token: Option<FencingToken>,
    /// The latest time at which any holder so far had asked.
    latest_request: f64,
    latch_arrivals: usize,
    leader: Option<usize>,
    shard_owners: BTreeMap<u32, Holder>,
    shard_workers: BTreeSet<usize>,
}

impl Observer {
    /// Adds a holder that asked at `asked_at`. Returns the number of the acquisition.
    pub(super) fn on_acquired(&mut self, holder: Holder, asked_at: f64, permits: usize) -> usize {
        if permits == 1
            && let Some(guard) = &holder.guard
        {
            if self.last_token.is_some_and(|last| guard.lease().token() <= last) {
                self.on_violation("a token did not grow");
            }
            self.last_token = Some(guard.lease().token());
        }

        self.acquisitions += 1;
        self.holders.insert(self.acquisitions, holder);
        let at_once = self.holders.values().filter(|holder| holder.is_holding()).count();
        self.outcome.most_holders = self.outcome.most_holders.max(at_once);
        if at_once > permits {
            self.on_violation(&format!("{at_once} held at once"));
        }

        self.latest_request = self.latest_request.max(asked_at);
        self.outcome.overtaken_by = self.outcome.overtaken_by.max(self.latest_request - asked_at);
        self.acquisitions
    }

    /// Removes a holder, and drops our reference to its guard.
    pub(super) fn on_work_done(&mut self, acquisition: usize) {
        self.holders.remove(&acquisition);
    }

    pub(super) fn on_all_killed(&mut self) {
        self.holders.clear();
    }

    pub(super) fn on_failed_call(&mut self, reason: &str) {
        *self.outcome.failed_calls.entry(reason.to_owned()).or_default() += 1;
    }

    pub(super) fn on_unconfirmed_release(&mut self) {
        self.outcome.unconfirmed_releases += 1;
    }

    pub(super) fn on_latch_arrival(&mut self) {
        self.latch_arrivals += 1;
    }

    pub(super) fn on_latch_passed(&mut self, members: usize) {
        if self.latch_arrivals < members {
            self.on_violation("the latch opened early");
        }
    }

    pub(super) fn on_elected(&mut self, process: usize) {
        if self.leader.is_some() {
            self.on_failed_call("the leader was replaced");
        }
        self.leader = Some(process);
    }

    pub(super) fn leader(&self) -> Option<usize> {
        self.leader
    }

    pub(super) fn on_worker_joined(&mut self, process: usize) {
        self.shard_workers.insert(process);
        self.outcome.most_holders = self.outcome.most_holders.max(self.shard_workers.len());
    }

    pub(super) fn on_worker_ended(&mut self, process: usize) {
        self.shard_workers.remove(&process);
    }

    pub(super) fn on_shard_assigned(&mut self, shard: u32, owner: Holder) {
        let previous = self.shard_owners.insert(shard, owner);
        if previous.is_some_and(|previous| previous.is_holding()) {
            self.on_violation("a shard had two owners");
        }
    }

    /// Drops our reference to the shard's guard, unless a successor has already replaced it.
    pub(super) fn on_shard_revoked(&mut self, shard: u32, process: usize) {
        if self.shard_owners.get(&shard).is_some_and(|owner| owner.process == process) {
            self.shard_owners.remove(&shard);
        }
    }

    /// Whether `workers` have joined, and each has its share of all shards, give or take one.
    pub(super) fn are_shards_balanced(&self, workers: usize) -> bool {
        if self.shard_workers.len() != workers || self.shard_owners.len() != SHARDS as usize {
            return false;
        }
        let mut shares = BTreeMap::<usize, usize>::new();
        for owner in self.shard_owners.values() {
            *shares.entry(owner.process).or_default() += 1;
        }
        self.shard_workers.iter().all(|worker| {
            let share = shares.get(worker).copied().unwrap_or_default();
            share.abs_diff(SHARDS as usize / workers) <= 1
        })
    }

    /// What we have seen so far. The caller adds the time and the requests.
    pub(super) fn outcome(&self) -> Outcome {
        self.outcome.clone()
    }

    fn on_violation(&mut self, what: &str) {
        self.outcome.violation.get_or_insert_with(|| format!("{what} at {:.3} s", now()));
    }
}
