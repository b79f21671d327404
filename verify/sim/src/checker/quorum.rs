//! Checks a quorum lock over three stores: the entries in its member records, and which guard may
//! be trusted. Two stores make a majority.

use leaselock::HolderId;
use proto::record::{Kind, Record};

use super::Checker;
use super::ledger::locks::{Acquisition, QuorumRole, TrackedLock};
use super::ledger::users::{CallState, call_of};
use crate::clock::Time;
use crate::plan::Plan;

impl TrackedLock {
    /// Returns the quorum lock, followed by its member records.
    pub(super) fn for_quorum() -> Vec<Self> {
        let quorum_lock = Self {
            quorum_role: QuorumRole::Lock,
            ..Self::polled(Kind::Lock, "no record".to_owned())
        };
        let member = |number| {
            let key = format!("{}/{}.lock", Plan::QUORUM_STORES[number], Plan::QUORUM);
            Self { quorum_role: QuorumRole::Member, ..Self::new(Kind::Lock, key) }
        };
        std::iter::once(quorum_lock).chain((0..Plan::QUORUM_STORES.len()).map(member)).collect()
    }
}

impl Checker {
    /// Returns the indices of a lock's records: the members for a quorum lock, otherwise `lock`
    /// itself.
    pub(super) fn records_of(&self, lock: usize) -> Vec<usize> {
        match self.locks[lock].quorum_role {
            QuorumRole::Lock => (lock + 1..=lock + Plan::QUORUM_STORES.len()).collect(),
            QuorumRole::None | QuorumRole::Member => vec![lock],
        }
    }

    /// Returns how many member records have an entry for `call` with this `token`.
    pub(super) fn stores_with(&self, call: usize, token: u64) -> usize {
        let stores = self.locks.iter().filter(|tracked| tracked.quorum_role == QuorumRole::Member);
        let records = stores.filter_map(|tracked| tracked.record.as_ref());
        let has_it = |record: &&Record| {
            record
                .holders
                .iter()
                .any(|lease| (call_of(&lease.owner), lease.token.get()) == (Some(call), token))
        };
        records.filter(has_it).count()
    }

    /// Counts a new entry in a member store, as either a vote or a later join.
    pub(super) fn count_entry(&mut self, call: Option<usize>) {
        let won = call.is_some_and(|call| matches!(self.calls[call].state, CallState::Acquired(_)));
        self.counts.add(if won { "stores entered after a majority" } else { "votes" });
    }

    /// Whether one of `call`'s entries has been removed from a member record.
    pub(super) fn has_lost_a_store(&self, call: Option<usize>) -> bool {
        let stores = self.locks.iter().filter(|tracked| tracked.quorum_role == QuorumRole::Member);
        let mut acquisitions = stores.flat_map(|tracked| tracked.acquisitions.values());
        acquisitions.any(|acquisition| acquisition.call == call && acquisition.left.is_some())
    }

    /// Whether the record was deleted in a store where `call` had an entry.
    pub(super) fn has_lost_a_record(&self, call: Option<usize>) -> bool {
        self.locks.iter().any(|store| {
            let had_entry = store.acquisitions.values().any(|it| it.call == call);
            store.quorum_role == QuorumRole::Member && store.deleted.is_some() && had_entry
        })
    }

    /// Called when `call` wins a majority.
    pub(super) fn wins(&mut self, now: Time, call: usize, id: HolderId, token: u64) {
        let (lock, process) = (self.calls[call].lock, self.calls[call].process);
        let stores = self.stores_with(call, token);
        if stores < MAJORITY {
            self.violate(now, "a quorum holder has a majority", || {
                format!("p{process} acquired token {token} with {stores} stores")
            });
        }
        let tracked = &mut self.locks[lock];
        if token <= tracked.highest {
            let highest = tracked.highest;
            self.violate(now, "tokens rise", || {
                format!("p{process} acquired {token} by a majority after {highest}")
            });
        }
        let tracked = &mut self.locks[lock];
        tracked.highest = tracked.highest.max(token);
        let acquisition = Acquisition {
            is_admitted: false,
            has_returned: false,
            sent: now,
            applied: now,
            left: None,
            ended: None,
            call: Some(call),
            token,
            ticket: None,
            excused: None,
            handoff: None,
        };
        tracked.acquisitions.insert(id, acquisition);
        self.counts.add("quorum locks acquired");
    }

    /// Checks that a trusted guard has a majority at this instant.
    pub(super) fn judge_majority(&mut self, now: Time, number: usize) {
        let guard = &self.guards[number];
        if self.locks[guard.lock].quorum_role != QuorumRole::Lock {
            return;
        }
        let (id, process) = (guard.id, guard.process);
        let acquisition = self.locks[guard.lock].acquisitions.get(&id);
        let Some((call, token)) = acquisition.and_then(|found| Some((found.call?, found.token)))
        else {
            return;
        };
        let stores = self.stores_with(call, token);
        if stores < MAJORITY {
            self.violate(now, "a trusted quorum guard has a majority", || {
                format!("p{process} trusts token {token} with {stores} stores")
            });
        } else if stores < Plan::QUORUM_STORES.len() {
            self.counts.add("guards trusted by a bare majority");
        }
    }

    /// Checks a confirmed release of the quorum lock.
    pub(super) fn check_quorum_release(&mut self, now: Time, number: usize) {
        let guard = &self.guards[number];
        let tracked = &self.locks[guard.lock];
        let Some(acquisition) =
            tracked.acquisitions.get(&guard.id).filter(|_| tracked.quorum_role == QuorumRole::Lock)
        else {
            return;
        };
        let (token, stores) = (
            acquisition.token,
            acquisition.call.map_or(0, |call| self.stores_with(call, acquisition.token)),
        );
        if stores >= MAJORITY {
            self.violate(now, "a released lock is free", || {
                format!("token {token} is still on {stores} stores")
            });
        }
    }
}

/// Two of three stores.
const MAJORITY: usize = 2;
