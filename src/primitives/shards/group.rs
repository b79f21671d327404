//! What one worker knows of its group's record, and how it changes that record.

use std::collections::{BTreeMap, BTreeSet};

use crate::lease::guard::lost;
use crate::lease::state::LossReason;
use crate::protocol::lock::{OwnEntry, confirm};
use crate::protocol::shards::{
    Assignment, MemberChanges, ShardHold, assign, note_holds, note_orphaned_shards,
};
use crate::record::{EndReason, Record};
use crate::runtime::clock::{BootTime, WallTime};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

/// The latest version of the group's record that the worker has read or written.
pub(super) struct GroupView {
    /// `None` before the first read, and if the record was deleted.
    record: Option<Record>,
    /// The record's payload, parsed. It is empty until the first member has written one.
    assignment: Assignment,
    /// When we first saw this version.
    seen_at: BootTime,
}

impl GroupView {
    /// A view of `record`, for a worker that expects `count` shards.
    pub(super) fn new(record: Option<Record>, count: u32, now: BootTime) -> Self {
        let stored = record.as_ref().and_then(Assignment::from_record);
        let assignment = stored.unwrap_or_else(|| Assignment::new(count));
        Self { record, assignment, seen_at: now }
    }

    pub(super) fn record(&self) -> Option<&Record> {
        self.record.as_ref()
    }

    pub(super) fn assignment(&self) -> &Assignment {
        &self.assignment
    }

    pub(super) fn seen_at(&self) -> BootTime {
        self.seen_at
    }

    /// Whether `record` is the version that we have. Every write has a nonce of its own.
    pub(super) fn has_version_of(&self, record: Option<&Record>) -> bool {
        record.map(|record| record.nonce) == self.record().map(|record| record.nonce)
    }

    /// The members, in the order in which they joined.
    pub(super) fn members(&self) -> Vec<HolderId> {
        self.record.iter().flat_map(|record| &record.holders).map(|entry| entry.id).collect()
    }

    /// How many members have joined after `member`.
    pub(super) fn joined_after(&self, member: HolderId) -> usize {
        self.members().into_iter().rev().take_while(|other| *other != member).count()
    }

    /// Whether the record says that some member has missed a renewal.
    pub(super) fn has_silent_members(&self) -> bool {
        !self.assignment.silent.is_empty()
    }

    /// Whether the record says that `member` has missed a renewal.
    pub(super) fn is_silent(&self, member: HolderId) -> bool {
        self.assignment.silent.contains(&member)
    }
}

/// The group's record, if it still has an entry of `member` that is not broken.
pub(super) fn require_member(
    record: Option<&Record>,
    member: HolderId,
) -> Result<&Record, LossReason> {
    let record = record.ok_or(LossReason::RecordDeleted)?;
    confirm(record, OwnEntry::from_record(record, member))?;
    Ok(record)
}

/// What one worker wants to change in the group's record. It owns its data, because the driver
/// applies it again after each conflict.
pub(super) struct Rebalance {
    /// The group's name, for errors.
    pub(super) name: String,
    /// The number of shards that the worker expects.
    pub(super) count: u32,
    pub(super) member: HolderId,
    /// The shards that the worker gives up, because their guards have ended.
    pub(super) finished: BTreeSet<u32>,
    /// How the work on those shards has ended, as far as any was begun.
    pub(super) holds: Vec<ShardHold>,
    /// Whether the worker is leaving, and so wants no more shards.
    pub(super) leaves: bool,
    /// The members to remove: others whose sessions have ended, or the worker itself.
    pub(super) removed: BTreeMap<HolderId, EndReason>,
    /// The members that the worker has found to have missed a renewal.
    pub(super) silent: Vec<HolderId>,
}

impl Rebalance {
    /// The record after these changes, with all free shards assigned. `None` if nothing changes.
    pub(super) fn apply(&self, current: Option<&Record>, now: WallTime) -> Result<Option<Record>> {
        // Only a member in good standing may assign shards. The exception is its own departure,
        // which must also work after a break, and again after a write whose response was lost.
        let record = match current {
            Some(record) if self.removed.contains_key(&self.member) => record,
            _ => require_member(current, self.member).map_err(|reason| lost(&reason))?,
        };

        // Workers that disagree about the number would not mean the same work by one shard.
        let assignment =
            Assignment::from_record(record).unwrap_or_else(|| Assignment::new(self.count));
        if assignment.count != self.count {
            let stored = assignment.count;
            let message =
                format!("the group {:?} has {stored} shards, not {}", self.name, self.count);
            let hint = "give every worker the same number; to change it, stop all workers, and \
                        start them under a new name";
            return Err(Error::new(ErrorKind::LimitMismatch { stored }, message).with_hint(hint));
        }

        let holders = record.holders.iter().map(|entry| entry.id);
        let members: Vec<_> = holders.filter(|id| !self.removed.contains_key(id)).collect();
        let changes = MemberChanges {
            member: self.member,
            finished: &self.finished,
            leaves: self.leaves,
            silent: &self.silent,
        };
        let next = assignment.rebalanced(&members, changes, record.token.next());

        // Removing a member that has no shards leaves the assignment as it is, but needs a write
        // too.
        let removes_member = members.len() < record.holders.len();
        if next.is_none() && !removes_member {
            return Ok(None);
        }

        let mut record = record.clone();
        note_holds(&mut record, self.member, &self.holds, now);
        let mut record = assign(&record, next.as_ref().unwrap_or(&assignment), &self.removed, now)?;
        note_orphaned_shards(&mut record, &assignment);
        Ok(Some(record))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::shards::MAX_WORKERS;
    use crate::record::{HolderEntry, Kind};
    use crate::types::holder::Owner;
    use crate::types::token::FencingToken;

    const NOW: WallTime = WallTime::from_micros(0);
    const MEMBER: HolderId = HolderId::from_random(1);

    fn group_of_one() -> Record {
        let token = FencingToken::ZERO.next();
        let ttl = Duration::from_secs(30);
        let mut record = Record::free(Kind::Semaphore, MAX_WORKERS, token);
        record.holders.push(HolderEntry::acquired(MEMBER, token, ttl, NOW, Owner::default()));
        record
    }

    fn rebalance(member: HolderId, count: u32) -> Rebalance {
        Rebalance {
            name: "group".to_owned(),
            count,
            member,
            finished: BTreeSet::new(),
            holds: Vec::new(),
            leaves: false,
            removed: BTreeMap::new(),
            silent: Vec::new(),
        }
    }

    #[test]
    fn first_member_takes_all_shards_and_then_has_nothing_to_write() {
        let assigned = rebalance(MEMBER, 4).apply(Some(&group_of_one()), NOW).unwrap();

        let view = GroupView::new(assigned, 4, BootTime::default());
        assert_eq!(view.assignment().shards_of(MEMBER).len(), 4);
        assert_eq!(rebalance(MEMBER, 4).apply(view.record(), NOW).unwrap(), None);
    }

    #[test]
    fn worker_with_another_number_of_shards_is_refused() {
        let assigned = rebalance(MEMBER, 4).apply(Some(&group_of_one()), NOW).unwrap();

        let error = rebalance(MEMBER, 8).apply(assigned.as_ref(), NOW).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::LimitMismatch { stored: 4 });
    }

    #[test]
    fn worker_without_an_entry_assigns_nothing() {
        let outsider = rebalance(HolderId::from_random(2), 4);
        assert_eq!(outsider.apply(Some(&group_of_one()), NOW).unwrap_err().kind(), ErrorKind::Lost);
    }
}
