//! Latches and the rounds of a barrier: who has arrived, and what calls return.
//!
//! The checker derives possible arrivals from the calls, not from the store.

use std::time::Duration;

use bytes::Bytes;
use leaselock::internals::record::{Kind, Record};
use leaselock::latch::LatchInfo;

use super::Checker;
use super::ledger::latches::{LatchCall, Latches};
use crate::clock::Time;

impl Checker {
    /// A write of a latch has been applied.
    pub(super) fn latch_applied(&mut self, now: Time, process: usize, name: &str, body: &Bytes) {
        let promise = "every record that the library writes is readable";
        let record = match Record::decode(body) {
            Ok(record) if record.kind == Kind::Latch => record,
            other => return self.violate(now, promise, || format!("p{process}: {other:?}")),
        };
        let members: Vec<_> = record.arrived.into_iter().map(|arrival| arrival.member).collect();
        let latch = self.latches.by_name.entry(name.to_owned()).or_default();
        let details = || format!("p{process} at {name}: {members:?}");

        let opens = !members.is_empty();
        if latch.opened.is_some() || opens != latch.folder.is_some() {
            return self.violate(now, "a latch is created once, and then opened once", details);
        }
        if !opens {
            latch.folder = Some(record.nonce);
            return;
        }

        latch.opened = Some(now);
        latch.in_record.clone_from(&members);
        let all_arrived = members.iter().all(|member| latch.arrived.contains(member));
        if !all_arrived || members.len() != self.latches.needed {
            self.violate(now, "a latch opens only when all members have arrived", details);
        }
        let is_round = name.starts_with(Latches::BARRIER);
        self.counts.add(if is_round { "rounds of a barrier" } else { "latches opened" });
    }

    /// An arrival object has been created.
    pub(crate) fn arrival_created(&mut self, now: Time, process: usize, key: &str) {
        match self.latches.arrival_at(key) {
            Some((latch, member)) if latch.called.contains(&member) => {
                latch.arrived.insert(member);
            }
            _ => self.violate(now, "only members that arrive have objects", || {
                format!("p{process} created {key}")
            }),
        }
    }

    /// The deletion of an arrival object has reached the store.
    pub(crate) fn arrival_deleted(&mut self, now: Time, process: usize, key: &str) {
        if self.latches.arrival_at(key).is_none_or(|(latch, _)| latch.opened.is_none()) {
            self.violate(now, "a closed latch keeps its arrivals", || {
                format!("p{process} deleted {key}")
            });
        }
    }

    /// A call has succeeded. One that waits without a limit returns no information: its latch is open.
    pub(crate) fn latch_call_ends(
        &mut self,
        now: Time,
        call: &LatchCall,
        info: Option<&LatchInfo>,
        faults_ended: bool,
    ) {
        let latch = &self.latches.by_name[&call.name];
        let is_open = info.is_none_or(|info| info.is_open);
        // A waiter notices an open latch at its next poll, and every wait ends with a poll.
        let heard = now.saturating_sub(Duration::from_secs(1) + self.round_trip * 4);
        let since = if faults_ended { call.began.max(heard) } else { call.began };
        let shown: Vec<_> =
            info.iter().flat_map(|info| &info.members).map(|it| it.member.clone()).collect();
        let is_real = match info {
            Some(info) if info.is_open => shown == latch.in_record,
            _ => shown.iter().all(|member| latch.arrived.contains(member)),
        };
        let promise = if is_open && latch.opened.is_none() {
            "a latch is reported open only after all members have arrived"
        } else if !is_open && latch.opened.is_some_and(|at| at < since) {
            "an open latch stays open, and waiters notice it"
        } else if !is_open && call.member.iter().any(|member| !latch.arrived.contains(member)) {
            "a member that is reported arrived has an object"
        } else if !is_real {
            "an inspection shows a real state"
        } else {
            return self.counts.add(if is_open {
                "latch calls: open"
            } else {
                "latch calls: closed"
            });
        };
        self.violate(now, promise, || format!("{call:?}: {info:?}"));
    }
}
