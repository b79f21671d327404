//! The members of the group of workers, and their shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use leaselock::{HolderId, LeaseStatus, LeaseWatch};

use crate::clock::Time;

/// A shard with the token under which a worker got it.
pub(crate) type ShardToken = (u32, u64);

/// The group, as the checker tracks it.
#[derive(Debug, Default)]
pub(crate) struct ShardGroup {
    /// Every assignment that was ever in the record.
    pub(crate) assigned: BTreeMap<ShardToken, AssignedShard>,
    pub(crate) highest: BTreeMap<u32, u64>,
    /// The members in the record.
    pub(crate) members: BTreeMap<HolderId, GroupMember>,
    /// The members that have left the record.
    pub(crate) departed: BTreeMap<HolderId, GroupMember>,
    /// When each process died last.
    pub(crate) deaths: BTreeMap<usize, Time>,
    pub(crate) guards: Vec<TrackedShard>,
    /// Whether an event since the last poll may affect a guard.
    pub(crate) poll_pending: bool,
}

#[derive(Debug)]
pub(crate) struct AssignedShard {
    pub(crate) member: HolderId,
    pub(crate) session: HolderId,
    /// Whether its member still has it in the record.
    pub(crate) is_current: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupMember {
    /// The process of its worker.
    pub(crate) process: usize,
    pub(crate) session: HolderId,
    pub(crate) joined: Time,
    /// Whether its process has died since. The next start of that process does not continue it.
    pub(crate) is_dead: bool,
    /// Since when the record has named it as silent.
    pub(crate) reported: Option<Time>,
    pub(crate) left: Option<Time>,
}

/// The guard of one shard.
#[derive(Debug)]
pub(crate) struct TrackedShard {
    pub(crate) process: usize,
    pub(crate) held: ShardToken,
    pub(crate) watch: Arc<LeaseWatch>,
    pub(crate) status: LeaseStatus,
    /// Whether its worker gives it up, or its process is dead.
    pub(crate) over: bool,
}

impl ShardGroup {
    pub(crate) const KEY: &str = "crew.lock";

    /// Drops the guards, which own clocks.
    pub(crate) fn forget_guards(&mut self) {
        self.guards.clear();
    }
}
