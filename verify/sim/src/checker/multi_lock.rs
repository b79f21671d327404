//! Tracks calls that acquire two locks at once. The checker treats each as two calls and two
//! guards. Both guards are lost together.

use leaselock::HolderId;
use leaselock::inspect::Owner;

use super::Checker;
use super::ledger::locks::Acquisition;
use super::ledger::users::{Mode, call_of};
use crate::clock::Time;

impl Checker {
    /// Registers a call for the first two locks. The call gets one number per lock, and this
    /// returns the first.
    pub(crate) fn calls_begin(
        &mut self,
        now: Time,
        process: usize,
        incarnation: u32,
        user: usize,
        (mode, limited): (Mode, bool),
    ) -> usize {
        let [first, second] = [0, 1]
            .map(|lock| self.call_begins(now, lock, process, incarnation, user, (mode, limited)));
        self.calls[first].paired_call = Some(second);
        self.calls[second].paired_call = Some(first);
        first
    }

    /// Looks up an entry's id by its token, because a guard for several locks doesn't expose its
    /// ids. For an unknown token, returns an id that was never in the record.
    pub(crate) fn entry_of(&self, call: usize, token: u64) -> HolderId {
        let entries = &self.locks[self.calls[call].lock].acquisitions;
        let is_it = |entry: &Acquisition| (entry.call, entry.token) == (Some(call), token);
        let found = entries.iter().find(|(_, entry)| is_it(entry)).map(|(id, _)| *id);
        found.unwrap_or(HolderId::from_random(0))
    }

    /// Returns the call that `owner`'s entry in `lock` belongs to. One label may stand for two
    /// calls, one per lock.
    pub(super) fn call_on(&self, lock: usize, owner: &Owner) -> Option<usize> {
        let call = call_of(owner)?;
        let paired_call = self.calls.get(call).and_then(|call| call.paired_call);
        paired_call.filter(|paired_call| self.calls[*paired_call].lock == lock).or(Some(call))
    }

    /// Returns the same call's latest acquisition of the other lock.
    pub(super) fn other_acquisition(&self, one: Option<&Acquisition>) -> Option<&Acquisition> {
        let paired_call = self.calls[one?.call?].paired_call?;
        let others = self.locks[self.calls[paired_call].lock].acquisitions.values();
        others.filter(|other| other.call == Some(paired_call)).max_by_key(|other| other.token)
    }
}
