//! The leases that users have from a `LeaseStore`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leaselock::lease_store::LeaseGrant;

use crate::clock::Time;

/// What the users of a `LeaseStore` call its methods when they report an error.
pub(crate) const LEASE_STORE_CALL: &str = "a call of a lease store";

#[derive(Debug, Default)]
pub(crate) struct Grants {
    pub(crate) all: Vec<TrackedGrant>,
    /// For a user and a lock: the first call that has found the present record busy.
    pub(crate) first_refusals: BTreeMap<(usize, usize), Refusal>,
}

#[derive(Debug)]
pub(crate) struct TrackedGrant {
    pub(crate) grant: Arc<LeaseGrant>,
    pub(crate) lock: usize,
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    pub(crate) user: usize,
    pub(crate) ttl: Duration,
    /// Whether `keep` is running for it.
    pub(crate) is_kept: bool,
    /// The slot for its end in the lock's history. `None` once that is filled.
    pub(crate) last_check: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Refusal {
    pub(crate) began: Time,
    pub(crate) ended: Time,
}
