//! Two locks at once. The checker tracks them as two calls and two guards. Both guards are lost
//! together.

use leaselock::HolderId;
use leaselock::inspect::Owner;

use super::Checker;
use super::ledger::locks::Acquisition;
use super::ledger::users::{Mode, call_of};
use crate::clock::Time;

impl Checker {
    /// Registers a call for the first two locks. Returns the first of its two numbers, one for each
    /// lock.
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
        self.calls[first].with = Some(second);
        self.calls[second].with = Some(first);
        first
    }

    /// Finds the acquisition by its token, because a guard of several locks does not report its
    /// ids. An unknown token gets an id that was never in the record.
    pub(crate) fn entry_of(&self, call: usize, token: u64) -> HolderId {
        let entries = &self.locks[self.calls[call].lock].acquisitions;
        let is_it = |entry: &Acquisition| (entry.call, entry.token) == (Some(call), token);
        let found = entries.iter().find(|(_, entry)| is_it(entry)).map(|(id, _)| *id);
        found.unwrap_or(HolderId::from_random(0))
    }

    /// The call behind an entry of this lock. One label may mean two calls.
    pub(super) fn call_on(&self, lock: usize, owner: &Owner) -> Option<usize> {
        let call = call_of(owner)?;
        let with = self.calls.get(call).and_then(|call| call.with);
        with.filter(|with| self.calls[*with].lock == lock).or(Some(call))
    }

    /// The last acquisition of the other lock by the same call.
    pub(super) fn other_acquisition(&self, one: Option<&Acquisition>) -> Option<&Acquisition> {
        let with = self.calls[one?.call?].with?;
        let others = self.locks[self.calls[with].lock].acquisitions.values();
        others.filter(|other| other.call == Some(with)).max_by_key(|other| other.token)
    }
}
