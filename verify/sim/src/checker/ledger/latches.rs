//! The latches, with their arrivals and the calls that wait for them.

use std::collections::{BTreeMap, BTreeSet};

use leaselock::internals::record::{Nonce, member_of_arrival};

use crate::clock::Time;
use crate::plan::Plan;

/// State of all latches.
#[derive(Debug, Default)]
pub(crate) struct Latches {
    pub(crate) needed: usize,
    pub(crate) by_name: BTreeMap<String, TrackedLatch>,
    /// The next round of each member. A member keeps this number with its work.
    pub(crate) rounds: BTreeMap<usize, u64>,
    /// The last round that every member must finish.
    pub(crate) last_round: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct TrackedLatch {
    /// Members for which a call has begun to arrive.
    pub(crate) called: BTreeSet<String>,
    /// The nonce of its closed record, which names the folder of its arrival objects.
    pub(crate) folder: Option<Nonce>,
    /// Members whose arrival objects have been created.
    pub(crate) arrived: BTreeSet<String>,
    /// The members in its open record.
    pub(crate) in_record: Vec<String>,
    pub(crate) opened: Option<Time>,
}

/// One call.
#[derive(Debug)]
pub(crate) struct LatchCall {
    pub(crate) name: String,
    pub(crate) member: Option<String>,
    pub(crate) process: usize,
    pub(crate) began: Time,
}

impl Latches {
    /// The name of the barrier.
    pub(crate) const BARRIER: &str = "rounds";
    /// The folder of the other latches.
    pub(crate) const SINGLE: &str = "merges";
    /// What the keys of all arrival objects begin with.
    pub(crate) const ARRIVALS: &str = ".leaselock/arrivals/";

    pub(crate) fn new(plan: &Plan) -> Self {
        Self { needed: plan.latches.unwrap_or(1) as usize, ..Self::default() }
    }

    /// The name of the latch at this key, if it is one.
    pub(crate) fn name_of(key: &str) -> Option<&str> {
        let (folder, _) = key.split_once('/')?;
        key.strip_suffix(".lock").filter(|_| [Self::BARRIER, Self::SINGLE].contains(&folder))
    }

    /// The latch and the member of the arrival object at this key.
    pub(crate) fn arrival_at(&mut self, key: &str) -> Option<(&mut TrackedLatch, String)> {
        let (folder, name) = key.strip_prefix(Self::ARRIVALS)?.split_once('/')?;
        let folder = folder.parse().ok()?;
        let latch = self.by_name.values_mut().find(|latch| latch.folder == Some(folder))?;
        Some((latch, member_of_arrival(name)?))
    }

    /// The number of open latches in a folder.
    pub(crate) fn opened(&self, folder: &str) -> u64 {
        let open = self.by_name.iter().filter(|(_, latch)| latch.opened.is_some());
        open.filter(|(name, _)| name.starts_with(folder)).count() as u64
    }

    pub(crate) fn call_begins(&mut self, call: &LatchCall) {
        self.by_name.entry(call.name.clone()).or_default().called.extend(call.member.clone());
    }

    /// The next round of a member.
    pub(crate) fn round_of(&self, member: usize) -> u64 {
        self.rounds.get(&member).copied().unwrap_or_default()
    }

    pub(crate) fn round_is_done(&mut self, member: usize, round: u64) {
        self.rounds.insert(member, self.round_of(member).max(round + 1));
    }

    /// The last round for every member: one more than any member has begun.
    pub(crate) fn last_round(&mut self) -> u64 {
        let present = self.opened(Self::BARRIER);
        *self.last_round.get_or_insert(present + 1)
    }
}
