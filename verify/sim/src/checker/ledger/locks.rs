//! The checker's state for each lock, including every acquisition that has been in its record.

use std::collections::BTreeMap;

use leaselock::HolderId;
use leaselock::clock::WallTime;
use proto::record::{EndReason, Kind, Record};

use super::history::Recording;
use super::keys::TrackedWork;
use super::users::HandoffGroup;
use crate::clock::Time;

/// A lock or a run-once key, as the checker tracks it.
#[derive(Debug)]
pub(crate) struct TrackedLock {
    pub(crate) kind: Kind,
    pub(crate) key: String,
    pub(crate) record: Option<Record>,
    /// The time of the last write that showed a sign of life: an acquisition, renewal or release.
    pub(crate) used: Time,
    /// Every acquisition that was ever in the record.
    pub(crate) acquisitions: BTreeMap<HolderId, Acquisition>,
    pub(crate) highest: u64,
    /// The largest token of any trusted guard.
    pub(crate) highest_trusted: u64,
    /// When the record was last deleted.
    pub(crate) deleted: Option<Time>,
    /// Whether a pruner has deleted the record. No run has both pruning and deletions by hand.
    pub(crate) was_pruned: bool,
    /// The entries that the most recent late create brought with it.
    pub(crate) late_entries: Vec<HolderId>,
    pub(crate) recording: Recording,
    /// The state of the work, if this is a key.
    pub(crate) work: TrackedWork,
    /// Whether to skip the linearizability check, because several users may hold this lock at once,
    /// or because its record was deleted or broken while held.
    pub(crate) history_unchecked: bool,
    /// Whether the checker polls this lock's guards, because they may be under a ticket.
    pub(crate) is_polled: bool,
    /// The largest limit that the record has ever had.
    pub(crate) largest_limit: u32,
    pub(crate) quorum_role: QuorumRole,
    /// The start of the queue, as set by an operator. Earlier tickets are no longer in the queue.
    pub(crate) emptied_until: Option<WallTime>,
    /// Write counts for each process.
    pub(crate) races: BTreeMap<usize, Races>,
    /// Each value that `wanted_since` has had in the record.
    pub(crate) wanted: BTreeMap<WallTime, Wanted>,
    /// How full each version of the record was, oldest first.
    pub(crate) occupancy: Vec<Occupancy>,
}

/// How much of a lock was held in one version of its record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occupancy {
    pub(crate) from: Time,
    pub(crate) holders: usize,
    pub(crate) has_exclusive_holder: bool,
    pub(crate) free_permits: u64,
}

/// Who wrote one value of `wanted_since`, and what may have kept them from clearing it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub(crate) process: usize,
    /// When the write was sent.
    pub(crate) sent: Time,
    /// When a fault last hit a request of `process` for the record, while it had this value.
    pub(crate) faulty_at: Option<Time>,
}

/// Counts one process's writes to one lock's record.
#[derive(Debug, Default)]
pub(crate) struct Races {
    /// How many writes were rejected, had a fault, or are still in flight.
    pub(crate) not_won: u32,
    pub(crate) last_sent: Time,
    pub(crate) priority_tickets: u32,
}

impl TrackedLock {
    pub(crate) fn new(kind: Kind, key: String) -> Self {
        Self {
            kind,
            key,
            record: None,
            used: Time::ZERO,
            acquisitions: BTreeMap::new(),
            highest: 0,
            highest_trusted: 0,
            deleted: None,
            was_pruned: false,
            late_entries: Vec::new(),
            recording: Recording::default(),
            work: TrackedWork::default(),
            history_unchecked: false,
            is_polled: false,
            largest_limit: 0,
            quorum_role: QuorumRole::None,
            emptied_until: None,
            races: BTreeMap::new(),
            wanted: BTreeMap::new(),
            occupancy: Vec::new(),
        }
    }

    /// Whether `acquisition` was in the record when the record was last deleted.
    pub(crate) fn was_deleted_with(&self, acquisition: &Acquisition) -> bool {
        self.deleted.is_some() && acquisition.left == self.deleted
    }
}

/// One acquisition, as the store has seen it.
#[derive(Clone, Debug)]
pub(crate) struct Acquisition {
    pub(crate) sent: Time,
    pub(crate) applied: Time,
    pub(crate) left: Option<Time>,
    /// How the hold ended, if that follows from who removed the entry.
    pub(crate) ended: Option<EndReason>,
    pub(crate) call: Option<usize>,
    pub(crate) token: u64,
    /// The ticket that the entry is under, or was under when it left the record.
    pub(crate) ticket: Option<HolderId>,
    /// Whether another process may have written the entry for a waiter, which finds out by polling.
    pub(crate) is_admitted: bool,
    /// Whether a second copy of its create brought the entry back after the record was deleted.
    pub(crate) has_returned: bool,
    /// When the lease was broken or its record deleted. From then on the holder is *excused*: it
    /// may wrongly believe that it still holds the lock.
    pub(crate) excused: Option<Time>,
    /// Set if the lease can be handed off within its process.
    pub(crate) handoff: Option<HandoffLease>,
}

/// A tracked lock's role in a quorum lock, which spans several stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum QuorumRole {
    /// Not part of a quorum lock.
    #[default]
    None,
    /// The quorum lock itself, which has no record of its own.
    Lock,
    /// The quorum lock's record in one store.
    Member,
}

/// A lease that is handed off between users in one process.
#[derive(Clone, Debug)]
pub(crate) struct HandoffLease {
    pub(crate) group: HandoffGroup,
    /// The largest token that a write has reserved.
    pub(crate) reserved: u64,
    /// When the first holder acquired the lease.
    pub(crate) began: Option<Time>,
    /// When the most recent holder left the lease.
    pub(crate) left: Option<Time>,
    /// Whether the lease was lost. A lost lease isn't released.
    pub(crate) lost: bool,
}

impl HandoffLease {
    pub(crate) fn new(group: HandoffGroup, token: u64) -> Self {
        Self { group, reserved: token, began: None, left: None, lost: false }
    }
}
