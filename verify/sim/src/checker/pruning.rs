//! Checks the records that pruners delete, and the creations that arrive after that.
//!
//! A deletion by hand excuses the holder that it hits, but pruning excuses nobody. No guard may be
//! trusted when its record goes, a result must have had its retention, and tokens go on rising.

use leaselock::HolderId;
use proto::record::{HolderEntry, Record};

use super::Checker;
use super::ledger::locks::QuorumRole;
use crate::clock::Time;
use crate::host::Host;
use crate::plan::items;

impl Checker {
    /// Whether `key` is that of a lock, of work that runs once, or of a record of the batch.
    pub(crate) fn is_lock(&self, key: &str) -> bool {
        self.lock_of(key).is_some() || items::record_at(key).is_some()
    }

    /// A conditional delete of `process` has removed the object at `key`.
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

        // A final entry ends by time, so it is checked against the deadline of its guard below.
        let under_tickets = record.holders.iter().filter(|entry| !entry.is_final);
        let mut tickets = under_tickets.filter_map(HolderEntry::ticket_id);
        if let Some(open) = tickets.find(|ticket| !self.tickets.is_over(*ticket)) {
            self.violate(now, "a holder with an open ticket stays in the record", || {
                format!("p{process} pruned {key} under {open}")
            });
        }
        self.check_trust(now, lock, hosts);
    }

    /// Notes the entries of `record` if it is a creation that has brought an old counter back after
    /// pruning, and returns whether it is. The library cannot prevent that. But no guard may get its
    /// tokens, and the next write has to raise the counter again.
    pub(super) fn note_late_creation(&mut self, lock: usize, record: &Record) -> bool {
        let tracked = &mut self.locks[lock];
        let lowest = match record.holders.first() {
            // An acquisition joins a member of its quorum with the token that it has.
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

    /// Checks that a new guard does not have the entry of a late creation.
    pub(super) fn judge_not_late(&mut self, now: Time, lock: usize, id: HolderId) {
        if self.locks[lock].late_entries.contains(&id) {
            self.violate(now, "tokens rise", || format!("{id} came with a late creation"));
        }
    }
}
