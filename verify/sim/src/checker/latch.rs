//! Latches and the rounds of a barrier: who has arrived, and what calls return.
//!
//! The checker derives possible arrivals from the calls, not from the record.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use leaselock::LatchInfo;
use leaselock::internals::record::{Kind, Record};

use super::Checker;
use crate::clock::Time;
use crate::plan::Plan;
use crate::world::World;

/// State of all latches.
#[derive(Debug, Default)]
pub(crate) struct Latches {
    needed: usize,
    by_name: BTreeMap<String, TrackedLatch>,
    /// The next round of each member. A member keeps this number with its work.
    rounds: BTreeMap<usize, u64>,
    /// The last round that every member must finish.
    last_round: Option<u64>,
}

#[derive(Debug, Default)]
struct TrackedLatch {
    /// Members for which a call has begun to arrive.
    called: BTreeSet<String>,
    in_record: Vec<String>,
    opened: Option<Time>,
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

    pub(super) fn new(plan: &Plan) -> Self {
        Self { needed: plan.latches.unwrap_or(1) as usize, ..Self::default() }
    }

    /// The name of the latch at this key, if it is one.
    pub(super) fn name_of(key: &str) -> Option<&str> {
        let (folder, _) = key.split_once('/')?;
        key.strip_suffix(".lock").filter(|_| [Self::BARRIER, Self::SINGLE].contains(&folder))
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

impl Checker {
    /// A write of a latch has been applied.
    pub(super) fn latch_applied(&mut self, now: Time, process: usize, name: &str, body: &Bytes) {
        let promise = "every record that the library writes is readable";
        let record = match Record::decode(body) {
            Ok(record) if record.kind == Kind::Latch => record,
            other => return self.violate(now, promise, || format!("p{process}: {other:?}")),
        };
        let after: Vec<_> = record.arrived.into_iter().map(|arrival| arrival.member).collect();
        let latch = self.latches.by_name.entry(name.to_owned()).or_default();
        let before = std::mem::replace(&mut latch.in_record, after.clone());
        let opens = after.len() == self.latches.needed;
        latch.opened = latch.opened.or(opens.then_some(now));
        let details = || format!("p{process} at {name}: {before:?}, then {after:?}");
        if !after.iter().all(|member| latch.called.contains(member)) {
            self.violate(now, "only members that have arrived are in the record", details);
        } else if after.len() != before.len() + 1 || !after.starts_with(&before) {
            self.violate(now, "a latch changes only by an arrival", details);
        }
        self.counts.add(match (opens, name.starts_with(Latches::BARRIER)) {
            (true, true) => "rounds of a barrier",
            (true, false) => "latches opened",
            (false, _) => "arrivals in the record",
        });
    }
}

impl World {
    /// A call has ended. One that waits without a limit returns no information: its latch is open.
    pub(crate) fn latch_call_ends(
        &mut self,
        call: &LatchCall,
        reply: &leaselock::Result<Option<LatchInfo>>,
    ) {
        let info = match reply {
            Ok(info) => info.as_ref(),
            Err(error) => return self.judge_error(call.process, "a latch", error.kind()),
        };
        let latch = &self.checker.latches.by_name[&call.name];
        let is_open = info.is_none_or(|info| info.is_open);
        // A waiter notices an open latch at its next poll, and every wait ends with a poll.
        let heard = self.now.saturating_sub(Duration::from_secs(1) + self.checker.round_trip * 4);
        let since = if self.faults_ended() { call.began.max(heard) } else { call.began };
        let shown =
            info.iter().flat_map(|info| &info.members).map(|arrival| arrival.member.clone());
        let promise = if is_open && latch.opened.is_none() {
            "a latch is reported open only after all members have arrived"
        } else if !is_open && latch.opened.is_some_and(|at| at < since) {
            "an open latch stays open, and waiters notice it"
        } else if !is_open && call.member.iter().any(|member| !latch.in_record.contains(member)) {
            "a member that is reported arrived is in the record"
        } else if !latch.in_record.starts_with(&shown.collect::<Vec<_>>()) {
            "an inspection shows a real state"
        } else {
            return self.count(if is_open { "latch calls: open" } else { "latch calls: closed" });
        };
        self.violate(promise, || format!("{call:?}: {reply:?}"));
    }
}
