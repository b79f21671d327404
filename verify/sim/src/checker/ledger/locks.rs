//! The locks, and every acquisition that the store has seen in their records.

use std::collections::BTreeMap;

use leaselock::HolderId;
use leaselock::clock::WallTime;
use proto::record::{EndReason, Kind, Record};

use super::history::Recording;
use super::keys::TrackedWork;
use super::users::HandoffGroup;
use crate::clock::Time;

/// A lock, or work that runs once, as the checker tracks it.
#[derive(Debug)]
pub(crate) struct TrackedLock {
    pub(crate) kind: Kind,
    pub(crate) key: String,
    pub(crate) record: Option<Record>,
    /// When a write last showed a sign of life: an acquisition, a renewal or a release.
    pub(crate) used: Time,
    /// Every acquisition that was ever in the record.
    pub(crate) acquisitions: BTreeMap<HolderId, Acquisition>,
    pub(crate) highest: u64,
    /// The largest token of any trusted guard.
    pub(crate) highest_trusted: u64,
    /// Time of the last deletion of its record.
    pub(crate) deleted: Option<Time>,
    /// Whether pruners have deleted it. No person does in the same run.
    pub(crate) was_pruned: bool,
    /// The entries that its last late creation has brought.
    pub(crate) late_entries: Vec<HolderId>,
    pub(crate) recording: Recording,
    /// What has become of its work, if it is a key.
    pub(crate) work: TrackedWork,
    /// Whether its history need not be that of a lock: several users may hold it, or its record was
    /// deleted or broken while held.
    pub(crate) history_unchecked: bool,
    /// Whether the checker polls its guards, because they may follow a ticket.
    pub(crate) is_polled: bool,
    /// The largest limit that its record has had.
    pub(crate) largest_limit: u32,
    pub(crate) quorum_role: QuorumRole,
    /// Where an operator has let its queue start, which puts earlier tickets out of it.
    pub(crate) emptied_until: Option<WallTime>,
    /// By process.
    pub(crate) races: BTreeMap<usize, Races>,
}

/// The writes of one process for the record of one lock.
#[derive(Debug, Default)]
pub(crate) struct Races {
    /// How many have been refused, have had a fault, or are on their way.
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
        }
    }

    /// Whether `acquisition` was in the record at its last deletion.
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
    /// How it ended, if the author of that write proves it.
    pub(crate) ended: Option<EndReason>,
    pub(crate) call: Option<usize>,
    pub(crate) token: u64,
    /// The ticket that it is under, or was under when it left.
    pub(crate) ticket: Option<HolderId>,
    /// Whether others may have written it for a waiter, who learns of that by a poll.
    pub(crate) is_admitted: bool,
    /// Since this time its holder may be wrong about it, because its lease was broken or its record
    /// deleted.
    pub(crate) excused: Option<Time>,
    /// Its hand-offs inside a process.
    pub(crate) handoff: Option<HandoffLease>,
}

/// Role of a lock in a lock over several stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum QuorumRole {
    /// None.
    #[default]
    None,
    /// The quorum lock, which has no record of its own.
    Lock,
    /// Its record on one store.
    Member,
}

/// A lease that is handed on.
#[derive(Clone, Debug)]
pub(crate) struct HandoffLease {
    pub(crate) group: HandoffGroup,
    /// The largest token that a write has reserved.
    pub(crate) reserved: u64,
    /// Time at which its first holder got it.
    pub(crate) began: Option<Time>,
    /// Time at which its last holder left it.
    pub(crate) left: Option<Time>,
    /// Whether it was lost. A lost lease is not released.
    pub(crate) lost: bool,
}

impl HandoffLease {
    pub(crate) fn new(group: HandoffGroup, token: u64) -> Self {
        Self { group, reserved: token, began: None, left: None, lost: false }
    }
}
