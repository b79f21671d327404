//! Checks the records that pruners delete, and any creates that arrive afterwards.
//!
//! Deleting a record by hand excuses its holder, but pruning excuses nothing. No guard may be
//! trusted when its record is pruned, any result must have outlived its retention, and tokens must
//! keep increasing.

use leaselock::HolderId;
use proto::record::{HolderEntry, Record};

use super::Checker;
use super::ledger::locks::QuorumRole;
use crate::clock::Time;
use crate::host::Host;
use crate::plan::items;

impl Checker {
    /// Whether `key` is the record of a lock or a run-once key, or one of the batch's records.
    pub(crate) fn is_lock(&self, key: &str) -> bool {
        self.lock_of(key).is_some() || items::record_at(key).is_some()
    }

    /// Called when a conditional delete from `process` removes the object at `key`.
    pub(crate) fn pruned(&mut self, now: Time, process: usize, key: &str, hosts: &[Host]) {
        if let Some(name) = items::record_at(key) {
            return self.batch_pruned(now, process, name);
        }
        let Some(lock) = self.lock_of(key) else {
            return self.violate(now, "only records are deleted conditionally", || key.to_owned());
        };
        self.key_pruned(now, lock, process);

        let tracked = &mut self.locks[lock];
        tracked.deleted = Some(now);
        tracked.was_pruned = true;
        tracked.late_entries.clear();
        let Some(record) = tracked.record.take() else { return };
        for entry in &record.holders {
            if let Some(acquisition) = tracked.acquisitions.get_mut(&entry.id) {
                acquisition.left = Some(now);
            }
        }
        self.counts.add(match record.holders.is_empty() {
            true => "free records pruned",
            false => "records of dead holders pruned",
        });

        // A final entry expires by time, so it's checked against its guard's deadline below.
        let under_tickets = record.holders.iter().filter(|entry| !entry.is_final);
        let mut tickets = under_tickets.filter_map(HolderEntry::ticket_id);
        if let Some(open) = tickets.find(|ticket| !self.tickets.is_over(*ticket)) {
            self.violate(now, "a holder with an open ticket stays in the record", || {
                format!("p{process} pruned {key} under {open}")
            });
        }
        self.check_trust(now, lock, hosts);
    }

    /// Returns whether `record` is a late create, which has brought back an old counter after
    /// pruning. If so, notes its entries.
    ///
    /// The library can't prevent a late create. But no guard may be given its tokens, and the next
    /// write must raise the counter again.
    pub(super) fn note_late_creation(&mut self, lock: usize, record: &Record) -> bool {
        let tracked = &mut self.locks[lock];
        let lowest = match record.holders.first() {
            // A quorum acquisition joins a member store with the token that it already has.
            Some(entry) if tracked.quorum_role != QuorumRole::Member => entry.token,
            _ => record.token,
        };
        if tracked.record.is_some() || !tracked.was_pruned || lowest.get() > tracked.highest {
            return false;
        }
        tracked.late_entries = record.holders.iter().map(|entry| entry.id).collect();
        self.counts.add("late creations with old tokens");
        true
    }

    /// Checks that a new guard's entry didn't come from a late create.
    pub(super) fn judge_not_late(&mut self, now: Time, lock: usize, id: HolderId) {
        if self.locks[lock].late_entries.contains(&id) {
            self.violate(now, "tokens rise", || format!("{id} came with a late creation"));
        }
    }
}
