//! The checker's state for an `each` batch.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use leaselock::{HolderId, LeaseStatus, LeaseWatch, each};
use proto::record::Record;

use crate::clock::Time;

#[derive(Debug, Default)]
pub(crate) struct TrackedBatch {
    /// The plan in the store, once there is one.
    pub(crate) plan: Option<each::Plan>,
    /// The records in the store, by name, each with the time of its last write.
    pub(crate) records: BTreeMap<String, (Record, Time)>,
    /// The last time that a record changed or a listing was wrong.
    pub(crate) disturbed: Time,
    pub(crate) calls: Vec<BatchCall>,
    pub(crate) attempts: Vec<Attempt>,
    /// The items whose work has run to completion.
    pub(crate) finished: BTreeSet<usize>,
    /// Every success that has ever been in the store.
    pub(crate) successes: Vec<Success>,
    /// The item and time of each success that was erased by `forget` or a deletion.
    pub(crate) erased: Vec<(usize, Time)>,
    /// For each call, the items whose erasure was hidden from it by a stale listing.
    pub(crate) hidden_erasures: BTreeMap<usize, BTreeSet<usize>>,
    /// The leases that an operator removed without waiting for their holders.
    pub(crate) freed: HashSet<HolderId>,
    /// For each process, whether every read is certain to tell it the store's time.
    pub(crate) knows_time: Vec<bool>,
}

/// One call of `each`.
#[derive(Clone, Debug)]
pub(crate) struct BatchCall {
    pub(crate) process: usize,
    pub(crate) began: Time,
    pub(crate) list: Vec<usize>,
    pub(crate) waits: bool,
    /// Whether the call began after the faults ended, and has no reason to leave an item undone.
    pub(crate) is_final: bool,
}

/// One attempt at an item's work, under the lease on the item's key.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) call: usize,
    pub(crate) item: usize,
    pub(crate) lease: HolderId,
    pub(crate) watch: LeaseWatch,
    pub(crate) status: LeaseStatus,
    pub(crate) is_over: bool,
}

/// A success recorded in an item's key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Success {
    pub(crate) item: usize,
    pub(crate) retention: Option<Duration>,
    /// When its retention began.
    pub(crate) from: Time,
    /// When it was removed from the store.
    pub(crate) gone: Option<Time>,
}

impl TrackedBatch {
    /// Returns the success of `item` that is currently in the store, if any.
    pub(crate) fn success_of(&self, item: usize) -> Option<Success> {
        self.successes.iter().find(|it| it.item == item && it.gone.is_none()).copied()
    }
}
